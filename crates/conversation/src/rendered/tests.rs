//! Tests that text from known templates is parsed back into messages, or refused.

use proptest::prelude::*;

use super::*;

proptest! {
    #[test]
    fn arbitrary_text_does_not_panic(text in "(<bos>|User: |\\[INST\\]|<s>)?(.|\n|<\\|im_start\\|>|\\[/INST\\]|\nAssistant: ){0,20}") {
        let _ = parse_rendered(&text);
    }
}

/// Returns the turns of a prompt, with the open one of the assistant. Fails if it has markers that are not parsed.
fn parse_rendered_prompt(prompt: &str) -> Result<Option<Vec<Message>>, ()> {
    match read_prompt(prompt, crate::PolicyFormat::default()).unwrap() {
        PromptReading::Turns(turns, rendered) => {
            Ok(Some([turns, vec![Message::new(Role::Assistant, rendered.prefill)]].concat()))
        }
        PromptReading::Message => Ok(None),
        PromptReading::Unparsed => Err(()),
    }
}

fn read(text: &str) -> Result<Vec<(Role, String)>, String> {
    let (_, messages) = parse_rendered(text).map_err(|error| error.to_string())?;
    Ok(messages
        .iter()
        .map(|message| (message.role(), message.fields()["content"].as_str().unwrap().to_owned()))
        .collect())
}

#[test]
fn texts_rendered_by_trainers_are_parsed() {
    let turns = |question: &str, answer: &str| {
        Ok(vec![(Role::User, question.to_owned()), (Role::Assistant, answer.to_owned())])
    };
    // a truncated response, followed by the tokens that a tokenizer appends
    assert_eq!(read("<|im_start|>user\nhi<|im_end|>\n<|im_start|>assistant\nwell, th"), turns("hi", "well, th"));
    let ended = "<|im_start|>user\nhi<|im_end|>\n<|im_start|>assistant\nyes<|im_end|>\n<|endoftext|>";
    assert_eq!(read(ended), turns("hi", "yes"));
    assert_eq!(read("User: hi\nAssistant: yes</s>"), turns("hi", "yes"));
    assert_eq!(read("Human: hi\n\nAssistant: yes"), turns("hi", "yes"));
    assert_eq!(read("<s><s>[INST] hi[/INST] yes</s>"), turns("hi", "yes"));
}

#[test]
fn a_start_token_that_the_policy_wrote_is_part_of_its_response() {
    for end in ["", "<|im_end|>\n"] {
        let text = format!("<|im_start|>user\nhi<|im_end|>\n<|im_start|>assistant\na<|im_start|>user\nb{end}");
        assert_eq!(read(&text).unwrap()[1..], [(Role::Assistant, "a<|im_start|>user\nb".to_owned())]);
    }
    assert!(read("<|im_start|>user\nhi<|im_start|>assistant\na<|im_end|>").is_err());
}

#[test]
fn text_after_the_end_of_the_last_turn_is_part_of_the_response() {
    let prompt = "<|im_start|>user\nhi<|im_end|>\n<|im_start|>assistant\n";
    for response in ["a<|im_end|> and b", "a<|im_end|>\nb<|im_end|>c", "a<|im_end|>\n<|im_start|>b\nc"] {
        for end in ["", "<|im_end|>", "<|im_end|>\n<|endoftext|>"] {
            let turns = read(&format!("{prompt}{response}{end}")).unwrap();
            assert_eq!(turns[1..], [(Role::Assistant, response.to_owned())], "{end}");
        }
    }
    assert_eq!(read("[INST] hi[/INST] a</s>b</s>").unwrap()[1..], [(Role::Assistant, "a</s>b".to_owned())]);

    for padding in ["<|im_end|><|im_end|>", "\n<pad><pad>", "<|finetune_right_pad_id|>"] {
        let error = read(&format!("{prompt}a<|im_end|>{padding}")).unwrap_err();
        assert!(error.contains("there is padding after <|im_end|>"), "{error}");
    }
    assert!(read("[INST] hi[/INST] a</s></s></s>").is_err());
    assert!(read(&format!("{prompt}a<|im_end|>b{prompt}c")).is_err(), "only the last response can go on");
}

#[test]
fn ambiguous_texts_are_refused() {
    for text in [
        "",
        "hi",
        "User: hi",
        "User: hi\nAssistant: yes\nUser: more\nAssistant: no",
        "<|im_start|>robot\nhi<|im_end|>\n",
        "<|im_start|>user\nhi<|im_end|> and <|im_start|>assistant\nyes<|im_end|>",
        "[INST] hi",
        "[SYSTEM_PROMPT] hi",
    ] {
        assert!(read(text).is_err(), "{text:?}: {:?}", read(text));
    }
    assert!(is_rendered("<bos><start_of_turn>user\n") && !is_rendered("What is <bos>?"));
}

#[test]
fn templates_with_a_token_for_each_role_are_parsed() {
    let turns = [(Role::System, "s"), (Role::User, "a"), (Role::Assistant, "b"), (Role::User, "c")];
    let conversation = |response: &str| {
        let turns = turns.into_iter().chain([(Role::Assistant, response)]);
        turns.map(|(role, content)| Message::new(role, content)).collect::<Vec<_>>()
    };

    for (prompt, end) in [
        (
            "<｜begin▁of▁sentence｜>s<｜User｜>a<｜Assistant｜>b<｜end▁of▁sentence｜><｜User｜>c<｜Assistant｜>",
            "<｜end▁of▁sentence｜>",
        ),
        ("s<｜User｜>a<｜Assistant｜></think>b<｜User｜>c<｜Assistant｜></think>", ""),
        (
            "[gMASK]<sop><|system|>\ns<|user|>\na<|assistant|>\nb<|user|>\nc/nothink<|assistant|>\n<think></think>",
            "<|user|>",
        ),
        (
            "[gMASK]<sop><|system|>Reasoning Effort: Max<|system|>s<|user|>a<|assistant|>b<|user|>c<|assistant|>",
            "<|observation|>",
        ),
        (
            "<|system|>s<|end|><|user|>a<|end|><|assistant|>b<|end|><|user|>c<|end|><|assistant|>",
            "<|end|><|endoftext|>",
        ),
        ("<|system|>\ns</s>\n<|user|>\na</s>\n<|assistant|>\nb</s>\n<|user|>\nc</s>\n<|assistant|>\n", "</s>\n"),
    ] {
        assert_eq!(parse_rendered_prompt(prompt).unwrap(), Some(conversation("")), "{prompt}");
        assert_eq!(parse_rendered(&format!("{prompt}d{end}")).unwrap().1, conversation("d"), "{prompt}");
    }

    for response in ["<think>\n", "b<｜User｜>c", "b<｜Assistant｜>c"] {
        let turns = read(&format!("<｜User｜>a<｜Assistant｜>{response}")).unwrap();
        assert_eq!(turns[1..], [(Role::Assistant, response.to_owned())]);
    }
    assert!(read("<｜User｜>a<｜Assistant｜>b<｜end▁of▁sentence｜><｜▁pad▁｜>").unwrap_err().contains("padding"));
}

#[test]
fn a_prompt_of_an_unknown_template_is_noticed_wherever_its_markers_are() {
    for prompt in [
        "<|start|>user<|message|>a<|end|><|start|>assistant",
        "<|im_user|>user<|im_middle|>a<|im_end|><|im_assistant|>assistant<|im_middle|>",
        "<|START_OF_TURN_TOKEN|><|USER_TOKEN|>a<|END_OF_TURN_TOKEN|><|START_OF_TURN_TOKEN|><|CHATBOT_TOKEN|>",
        "<|start_of_role|>user<|end_of_role|>a<|end_of_text|>\n<|start_of_role|>assistant<|end_of_role|>",
        "<|turn>user\na<turn|>\n<|turn>model\n",
        "<extra_id_1>User\na\n<extra_id_1>Assistant\n",
        "[|user|]a\n[|assistant|]",
        "]~b]user\na[e~[\n]~b]ai\n",
        // known templates, truncated on the left
        "a<|im_end|>\n<|im_start|>assistant\n<think>\n",
        "a<｜Assistant｜>",
        "a [/INST] ",
    ] {
        for text in [prompt.to_owned(), format!("Think first. {prompt}")] {
            assert!(is_rendered(&text) && parse_rendered_prompt(&text).is_err(), "{text}");
        }
    }
    assert!(parse_rendered_prompt("<|startoftext|>a<|extra_0|>").is_err());
    assert!(parse_rendered_prompt("user2 + 2?assistant").is_err());
}

#[test]
fn a_prompt_that_mentions_markers_is_not_rendered() {
    for prompt in [
        "What do <|user|> and <|assistant|> mean?",
        "Is `<｜User｜>` followed by `<｜Assistant｜>`, or by [/INST]?",
        "<|endoftext|> and <|im_end|> differ how?",
        "Parse <car><model>T</model><job_title>assistant</job_title><assistant>b</assistant></car>",
        "p <|> q, [|x|], a[0] < ü",
        "user stories for an assistant",
    ] {
        assert_eq!(parse_rendered_prompt(prompt).unwrap(), None, "{prompt}");
        assert!(!is_rendered(prompt), "{prompt}");
    }
}

#[test]
fn only_the_end_tokens_of_a_response_are_removed() {
    for response in ["4", "<b>4</b><br>", "<|begin_of_box|>4<|end_of_box|>", "p <|>", ""] {
        for end in ["", "<|im_end|>\n<|endoftext|>", "<｜end▁of▁sentence｜>", "<|eom_id|>", "<|user|>", "[|endofturn|]"]
        {
            assert_eq!(strip_turn_end(&format!("{response}{end}")), response, "{end}");
        }
    }
}
