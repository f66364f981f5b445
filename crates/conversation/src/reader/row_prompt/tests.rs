//! Tests that a prompt is rendered once, however a trainer has logged it.

use serde_json::json;

use super::*;

/// Returns the conversation as `role: content` for each message, or the error.
fn conversation(prompt: &str, response: &str) -> Result<Vec<String>, String> {
    read("auto", prompt, response).map(|input| turns_of(&input))
}

fn options(format: &str) -> ReadOptions {
    ReadOptions { format: format.parse().unwrap(), ..ReadOptions::default() }
}

fn read(format: &str, prompt: &str, response: &str) -> Result<Input, String> {
    Input::from_response(json!(prompt), response.to_owned(), options(format)).map_err(|error| error.to_string())
}

fn turns_of(input: &Input) -> Vec<String> {
    input.conversation(0).iter().map(|message| format!("{}: {}", message.role(), message.text())).collect()
}

#[test]
fn a_rendered_prompt_becomes_its_messages() {
    for prompt in [
        "2 + 2?",
        "User: 2 + 2?\nAssistant: ",
        r#"[{"role": "user", "content": "2 + 2?"}]"#,
        "<|im_start|>user\n2 + 2?<|im_end|>\n<|im_start|>assistant\n",
        "<|im_start|>user\n2 + 2?<|im_end|>\n",
        "<|im_start|>user\n2 + 2?<|im_end|>\n<|im_start|>assistant\n<think>\n\n</think>\n\n",
        "<bos><start_of_turn>user\n2 + 2?<end_of_turn>\n<start_of_turn>model\n",
        "<s>[INST] 2 + 2? [/INST]",
        "system\nYou are a helpful assistant.\nuser\n2 + 2?\nassistant\n",
        "system\n\nCutting Knowledge Date: December 2023\nToday Date: 26 Jul 2024\n\nuser\n\n2 + 2?assistant\n\n",
        "user\n2 + 2?\nmodel\n",
    ] {
        assert_eq!(conversation(prompt, "4").unwrap(), ["user: 2 + 2?", "assistant: 4"], "{prompt}");
    }

    let turns = conversation("system\nBe brief.\nuser\na\nassistant\nb\nuser\nc\nassistant\n", "d").unwrap();
    assert_eq!(turns, ["system: Be brief.", "user: a", "assistant: b", "user: c", "assistant: d"]);
}

#[test]
fn a_response_continues_the_turn_that_the_prompt_begins() {
    for prompt in [
        "<|im_start|>user\na<|im_end|>\n<|im_start|>assistant\n<think>\n",
        "user\na\nassistant\n<think>\n",
        "User: a\nAssistant: <think>\n",
    ] {
        let turns = conversation(prompt, "b</think>c<|im_end|>\n<|endoftext|>").unwrap();
        assert_eq!(turns, ["user: a", "assistant: <think>\nb</think>c"]);
    }
}

#[test]
fn other_text_is_one_user_message() {
    for prompt in [
        "User: a\nAssistant: b\nWho is right?",
        r#"[{"role": "user"}]"#,
        "user\nwhat does this word mean?",
        "What is <|im_start|>?",
        "Write a regex that matches USER: or ASSISTANT:",
        "<s>a</s>",
        "",
    ] {
        let expected = [format!("user: {prompt}"), "assistant: b".to_owned()];
        assert_eq!(conversation(prompt, "b</s>").unwrap(), expected);
    }
}

#[test]
fn a_rendered_prompt_that_cannot_be_parsed_is_one_message_with_a_guess() {
    for prompt in [
        "<|start|>user<|message|>a<|end|><|start|>assistant",
        "<|im_start|>user\na<|im_start|>assistant\n",
        "<|im_start|>user\na<|im_end|>\n<|im_start|>assistant\nb<|im_end|>\n",
        "USER: a ASSISTANT: b USER: c ASSISTANT:",
        "Continue the scene.\n\nHuman: a\n\nAssistant:",
        "user\nList:\nuser\nadmin\nassistant\n",
    ] {
        let input = read("auto", prompt, "b").unwrap();
        assert_eq!(turns_of(&input)[0], format!("user: {prompt}"));
        assert_eq!(input.guesses_of(0).names(), ["prompt_text"]);
    }
}

#[test]
fn a_response_to_a_plain_prompt_loses_only_end_tokens() {
    for response in [
        "4",
        "4\n",
        "<s>5</s>",
        "<s id=a>5</s>",
        "a</s>b",
        "<|begin_of_box|>4<|end_of_box|>",
        "a step<|step|>",
        "a <pad>",
        "4<or_maybe_16_eos>",
        "",
    ] {
        for end in [
            "",
            "</s>",
            "<|im_end|>\n<|endoftext|>",
            "<|eot_id|><|end_of_text|><|end_of_text|>",
            "<end_of_turn><eos><pad><pad>",
            "<|endofturn|>",
            "<|message_end|>",
            "<｜hy_EOT｜>",
            "<end_of_text>",
        ] {
            assert_eq!(conversation("a", &format!("{response}{end}")).unwrap()[1], format!("assistant: {response}"));
        }
    }
}

#[test]
fn turns_are_found_in_the_prompt_and_in_the_response() {
    let chatml = |text: &str| format!("<|im_start|>user\n{text}<|im_end|>\n<|im_start|>assistant\n");
    for turns in [
        conversation("\n\nHuman: a\n\nAssistant: b\n\nHuman: c\n\nAssistant:", " d"),
        conversation("USER: a ASSISTANT: b</s>USER: c ASSISTANT:", " d"),
        conversation("USER: a\nASSISTANT: b</s>\nUSER: c\nASSISTANT:", " d"),
        conversation(&chatml("a"), &format!("b<|im_end|>\n{}d<|im_end|>", chatml("c"))),
    ] {
        assert_eq!(turns.unwrap(), ["user: a", "assistant: b", "user: c", "assistant: d"]);
    }

    let turns = conversation("<s>[INST] <<SYS>>\na\n<</SYS>>\n\nb [/INST]", "c</s>[PAD]").unwrap();
    assert_eq!(turns, ["system: a", "user: b", "assistant: c"]);
    assert!(conversation("[{'role': 'user', 'content': 'a'}]", "b").unwrap_err().contains("json.dumps"));
}

#[test]
fn the_preamble_of_declared_labels_is_the_system_message() {
    for prompt in [
        "Be brief.\nUser: a\nAssistant:",
        "Be brief.\r\nUser: a\r\nAssistant:",
        "Be brief. User: a Assistant:",
        "System: Be brief.\n\nHuman: a\n\nAssistant:",
        "Be brief. USER: a ASSISTANT:",
        "Be brief.\n\n### Instruction:\na\n\n### Response:\n",
        "### System:\nBe brief.\n\n### User:\na\n\n### Assistant:\n",
    ] {
        assert_eq!(
            turns_of(&read("plain", prompt, "b").unwrap()),
            ["system: Be brief.", "user: a", "assistant: b"],
            "{prompt}"
        );
    }

    let turns = conversation("User: a\nAssistant: Step by step.\n<think>", "b").unwrap();
    assert_eq!(turns, ["user: a", "assistant: Step by step.\n<think>b"]);
}

#[test]
fn a_prompt_with_its_response_has_the_turns_of_the_whole_text() {
    let header = |role: &str| format!("<|start_header_id|>{role}<|end_header_id|>\n\n");
    let llama = format!("{}a<|eot_id|>{}", header("user"), header("assistant"));
    let chatml = "<|im_start|>user\na<|im_end|>\n<|im_start|>assistant\n";
    let glm = "[gMASK]<sop><|user|>a<|assistant|>";
    let deepseek_results = "b<｜end▁of▁sentence｜><｜tool▁outputs▁begin｜><｜tool▁output▁begin｜>c\
                            <｜tool▁output▁end｜><｜tool▁outputs▁end｜>";
    let results = "b<|observation|><tool_response>c</tool_response>\n<tool_response>d</tool_response>";

    for (prompt, response, expected) in [
        (chatml, "b<|im_end|>\n<|im_start|>user\nc<|im_end|>\n", &["assistant: b", "user: c"][..]),
        (&llama, &format!("b<|eom_id|>{}c<|eot_id|>", header("ipython")), &["assistant: b", "tool: c"]),
        (glm, results, &["assistant: b", "tool: c", "tool: d"]),
        (glm, "\n    b\n<|user|>", &["assistant:     b\n"]),
        ("[INST]a[/INST]", "b</s>[TOOL_RESULTS]c[/TOOL_RESULTS]d</s>", &["assistant: b", "tool: c", "assistant: d"]),
        ("[INST]a[/INST]", "b[TOOL_RESULTS]c", &["assistant: b[TOOL_RESULTS]c"]),
        ("<｜User｜>a<｜Assistant｜>", deepseek_results, &["assistant: b", "tool: c"]),
        ("[INST] a [/INST]", "     b", &["assistant:     b"]),
        (&format!("{glm}\n"), " b", &["assistant: b"]),
        ("[INST] a [/INST]", "  b </s>", &["assistant: b"]),
        ("[INST] a [/INST]", "    b\n", &["assistant:     b\n"]),
    ] {
        assert_eq!(conversation(prompt, response).unwrap()[1..], *expected);

        let (_, whole) = crate::parse_rendered(&[prompt, response].concat()).unwrap();
        assert_eq!(read("auto", prompt, response).unwrap().conversation(0), whole);
    }
}

#[test]
fn only_messages_and_documents_keep_an_end_token() {
    for response in ["b<|im_end|>", "<|box_start|>b<|box_end|>"] {
        assert!(
            Input::from_texts("a".into(), vec![response.into()], options("auto"))
                .unwrap()
                .kept_end_token(&[0])
                .is_empty()
        );
    }

    for input in [
        Input::messages(vec![Message::new(Role::Assistant, "b</s>")]),
        Input::from_documents("a".into(), vec!["b</s>".into()], options("auto")).unwrap(),
    ] {
        assert_eq!(input.kept_end_token(&[0]).names(), ["end_token"]);
    }
}

#[test]
fn a_response_loses_one_end_token_and_its_padding() {
    for (format, response, content) in [
        ("auto", "8</s></s></s>", "8</s></s>"),
        ("literal", "8</s>", "8</s>"),
        ("literal,end=STOP", "8STOPSTOP<pad>", "8STOP"),
        ("plain", "8</s><|endoftext|>", "8</s>"),
        ("chatml", "8</s>", "8</s>"),
        ("chatml", "8<pad>", "8<pad>"),
        ("chatml", "8 <|im_end|><|im_end|>\n<|endoftext|><|endoftext|>", "8 <|im_end|>"),
        ("llama-3,pad=<|eot_id|>", "8<|eot_id|><|eot_id|>", "8"),
    ] {
        let input = read(format, "a", response).unwrap();
        assert_eq!(input.conversation(0)[1].text(), content, "{format}");
        assert_eq!(input.guesses_of(0).is_empty(), format != "auto");
        assert_eq!(options(format).format.to_string(), format);
    }
}

#[test]
fn a_format_says_whether_responses_have_turns() {
    for (format, response) in [
        ("chatml", "b<|im_end|>\n<|im_start|>user\nc<|im_end|>\n<|im_start|>assistant\nd<|im_end|>"),
        ("plain", "b\nUser: c\nAssistant: d</s>"),
    ] {
        assert_eq!(read(format, "a", response).unwrap().conversation(0).len(), 2);

        let episode = read(&format!("{format},turns"), "a", response).unwrap();
        assert_eq!(turns_of(&episode), ["user: a", "assistant: b", "user: c", "assistant: d"]);
        assert!(episode.guesses_of(0).is_empty());
    }
}

#[test]
fn a_wrong_format_is_an_error() {
    assert!(read("chatml", "[INST] a [/INST]", "b").unwrap_err().contains("like mistral, but policy_format is chatml"));
    for format in ["", "qwen", "auto,turns", "literal,turns", "chatml,end=", "chatml,end=a,end=b", "chatml,turn"] {
        assert!(format.parse::<crate::PolicyFormat>().is_err(), "{format}");
    }
}

#[test]
fn the_response_starts_after_the_prompt_however_that_was_decoded() {
    let prompt = "<|im_start|>user\nCafe\u{301} 咖啡?<|im_end|>\n<|im_start|>assistant\n";
    let response = format!(" b{prompt}c");
    let cut = (0..prompt.len() - 1).map(|start| String::from_utf8_lossy(&prompt.as_bytes()[start..]).into_owned());
    let changed = [format!("<s>{prompt}"), prompt.replace("|>", "|> "), prompt.replace("e\u{301}", "é")];

    for decoded in cut.chain(changed) {
        let input = Input::from_rendered(&format!("{decoded}{response}"), Some(prompt), options("chatml")).unwrap();
        let is_right = input.content == read("chatml", prompt, &response).unwrap().content;
        let is_too_short = decoded.len() < "assistant".len() && input.guesses_of(0).contains(Guess::ResponseStart);
        assert!(is_right || is_too_short, "{decoded}");
    }
}

#[test]
fn a_prompt_that_does_not_start_the_text_does_not_replace_its_own() {
    let chatml = |question: &str| format!("<|im_start|>user\n{question}<|im_end|>\n<|im_start|>assistant\n");
    for prompt in ["", "a", &chatml("another")] {
        let input = Input::from_rendered(&(chatml("a") + "b"), Some(prompt), options("chatml")).unwrap();
        assert_eq!(turns_of(&input), ["user: a", "assistant: b"]);
    }
}

#[test]
fn the_start_of_a_response_is_a_guess_only_without_its_prompt() {
    let prompt = "<|im_start|>user\na<|im_end|>\n<|im_start|>assistant\n";
    for response in ["<think>\n\n</think>\n\nb", "b<|im_start|>assistant\nc"] {
        let text = [prompt, response].concat();
        let guesses = |prompt| Input::from_rendered(&text, prompt, options("chatml")).unwrap().guesses_of(0);
        assert_eq!([guesses(None), guesses(Some(prompt))], [Guess::ResponseStart.into(), Guesses::default()]);
    }
}

#[test]
fn a_header_that_the_policy_wrote_after_a_closed_prompt_is_a_guess() {
    let prompt = "<|im_start|>user\na<|im_end|>\n";
    let text = [prompt, "<|im_start|>assistant\nb"].concat();
    let input = Input::from_rendered(&text, Some(prompt), options("chatml")).unwrap();
    assert_eq!(turns_of(&input), ["user: a", "assistant: b"]);
    assert_eq!(input.guesses_of(0), Guess::ResponseStart.into());
}
