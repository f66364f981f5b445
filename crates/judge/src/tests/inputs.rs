//! Tests of the text of questions: every kind of input reaches the model whole, or is refused.

use conversation::{ItemErrorKind, MessageOptions, Reasoning, SystemMessage, TemplateVariables};
use serde_json::{Value, json};

use super::*;

const CRITERION: &str = r#""Is kind""#;
const GENERATION_PROMPT: &str = "<|eot_id|><|start_header_id|>assistant<|end_header_id|>\n\n";

fn with_variables(input: Input, fields: &Value) -> Input {
    input.with_variables(TemplateVariables::from_fields(|name| Ok(fields[name].clone())).unwrap())
}

fn message_options(system_message: SystemMessage, reasoning: Reasoning) -> Options {
    let messages = MessageOptions {
        system_message: Some(system_message),
        reasoning: Some(reasoning),
        ..MessageOptions::default()
    };
    Options { messages, ..Options::default() }
}

#[test]
fn the_default_wording_shows_the_text_and_then_the_criterion() {
    let rubric = json!([
        "Is kind",
        {"text": "Tone", "options": [{"text": "warm", "value": 1}, {"text": "cold", "value": 0}]},
        {"text": "Depth", "levels": ["none", "some", "much"]},
        {"text": "Is clear", "type": "pair"},
    ]);
    let questions = questions(&default_judge(), &encoder(LLAMA), &group("Hi", &["Hello", "Go"]), &rubric.to_string());

    let single =
        "<text>\nUser: Hi\n\nAssistant: Hello\n</text>\n\nJudge the assistant's last response by this criterion: ";
    let pair =
        "<text>\nUser: Hi\n</text>\n\nResponse (A):\n<text>\nHello\n</text>\n\nResponse (B):\n<text>\nGo\n</text>";
    let endings = [
        format!("{single}Is kind\nIs it met? Answer Yes or No.{GENERATION_PROMPT}Answer: \""),
        format!("{single}Tone\n(A) warm\n(B) cold\nChoose one option.{GENERATION_PROMPT}The answer is ("),
        format!(
            "{single}Depth\n0: none\n1: some\n2: much\nRate it from 0 (lowest) to 2 (highest).\
             {GENERATION_PROMPT}Rating: "
        ),
        format!(
            "{pair}\n\nCompare the responses by this criterion: Is clear\nWhich is better, (A) or (B)?\
             {GENERATION_PROMPT}The better response is ("
        ),
    ];
    for (question, ending) in questions.iter().zip(endings) {
        assert!(question.text.ends_with(&ending), "{:?}", question.text);
    }
    assert_contains(&questions[7].text, "(A):\n<text>\nGo\n</text>\n\nResponse (B):\n<text>\nHello\n");
}

#[test]
fn all_forms_of_a_conversation_give_the_same_question() {
    for family in FAMILIES {
        let encoder = encoder(family);
        let judge = judge_with(FORMS[0]);
        let expected = questions(&judge, &encoder, &group("Où?", &["Ici, à 5 m."]), CRITERION);

        let turns =
            messages(json!([{"role": "user", "content": "Où?"}, {"role": "assistant", "content": "Ici, à 5 m."}]));
        let text = encoder.render(&turns, &Options::default()).remove(0).unwrap();
        let ids = encoder.encode(&turns, &Options::default()).items.remove(0).unwrap().ids;
        for input in [turns, Input::text(text), Input::token_ids(ids)] {
            let mut found = questions(&judge, &encoder, &input, CRITERION);
            assert_eq!(std::mem::take(&mut found[0].encoded.guesses).is_empty(), input.has_messages());
            assert_eq!(found, expected, "{family}: {input:?}");
        }
    }
}

#[test]
fn an_input_without_a_response_is_refused() {
    let cases = [
        (Input::text("Just a text".to_owned()), "a judge needs to know the response: give messages"),
        (Input::token_ids(vec![100, 101]), "a judge needs to know the response"),
        (
            Input::token_ids(vec![99_999]),
            "token_ids: the text cannot be parsed into messages: the tokenizer has no token",
        ),
        (Input::token_ids(Vec::new()), "token_ids: the list is empty"),
        (messages(json!([{"role": "user", "content": "a"}])), "the last turn must be the assistant's"),
        (group("a", &[]), "the group has no responses"),
        (Input::group(Vec::new(), vec!["a".to_owned()]), "the conversation is empty"),
    ];
    for (input, expected) in cases {
        assert_contains(&refusal(&default_judge(), &encoder(LLAMA), &input, CRITERION), expected);
    }
}

#[test]
fn a_state_is_any_text_and_needs_no_weights() {
    let input = Input::text("User: this is no conversation".to_owned());
    let rubric = rubric(r#"[{"text": "Is kind", "weight": 0, "type": "yes_no", "options": ["it is", "it is not"]}]"#);
    let subject = Subject { input: &input, rubric: Some(&rubric), is_state: true };

    let mut questionnaire = default_judge().ask(&encoder(LLAMA), subject, &Options::default(), &|| true).unwrap();
    assert_contains(
        &questionnaire.questions.remove(0).unwrap().text,
        "<text>\nUser: this is no conversation\n</text>\n\nJudge the text by this criterion: Is kind\n\
         Yes: it is\nNo: it is not\n",
    );
}

#[test]
fn tools_and_their_calls_reach_the_judge_with_any_template() {
    let call = |name: &str| json!([{"type": "function", "function": {"name": name, "arguments": {"city": "Oslo"}}}]);
    let turns = messages(json!([
        {"role": "user", "content": "Weather?"},
        {"role": "assistant", "tool_calls": call("look_up")},
        {"role": "tool", "content": "rain"},
        {"role": "tool", "content": "30", "is_error": true},
        {"role": "assistant", "content": "Wet.", "tool_calls": call("report")},
    ]));
    let input = with_variables(turns, &json!({"tools": [{"name": "spec"}], "documents": [{"text": "almanac"}]}));

    for family in FAMILIES {
        for form in FORMS {
            let text = questions(&judge_with(form), &encoder(family), &input, CRITERION).remove(0).text;
            assert_contains(&text, r#"Available tools: [{"name":"spec"}]"#);
            assert_contains(&text, r#"Available documents: [{"text":"almanac"}]"#);
            assert_contains(&text, r#"Tool call: {"name":"look_up","arguments":{"city":"Oslo"}}"#);
            assert_contains(&text, "Tool result: rain");
            assert_contains(&text, "The call failed.\n\n30");
            assert_contains(&text, "Wet.\n\nTool call: {\"name\":\"report\"");
        }
    }

    let without_prompt = judge_with("user = '{{ response }} {{ criterion }}'");
    assert_contains(&refusal(&without_prompt, &encoder(LLAMA), &input, CRITERION), "does not show the prompt");
}

#[test]
fn template_arguments_reach_the_template_or_are_refused() {
    let encoder = encoder(LLAMA);
    let input = |kwargs: Value| with_variables(group("a", &["b"]), &json!({"chat_template_kwargs": kwargs}));
    let dated = input(json!({"date_string": "1 May"}));

    assert_contains(&questions(&default_judge(), &encoder, &dated, CRITERION)[0].text, "Today Date: 1 May");
    assert_contains(&refusal(&judge_with(FORMS[2]), &encoder, &dated, CRITERION), "uses no chat template");
    let unread = input(json!({"mood": 1}));
    assert_contains(
        &refusal(&default_judge(), &encoder, &unread, CRITERION),
        "does not read chat_template_kwargs.mood",
    );
}

#[test]
fn thinking_is_switched_off_or_refused() {
    let turns = "{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n{% endfor %}\
                 <|im_start|>assistant\n";
    let switch = "{{ '<think>\\n\\n</think>\\n\\n' if enable_thinking is false else '<think>\\n' }}";
    let switchable = encoder_with_template("qwen3", &format!("{turns}{switch}"));
    let judge = judge_with(FORMS[0]);
    let input = group("a", &["b"]);

    assert!(questions(&judge, &switchable, &input, CRITERION)[0].text.ends_with("assistant\n<think>\n\n</think>\n\n"));
    let thinking = with_variables(input.clone(), &json!({"chat_template_kwargs": {"enable_thinking": true}}));
    assert_contains(&refusal(&judge, &switchable, &thinking, CRITERION), "remove enable_thinking");

    let always = encoder_with_template("qwen3", &format!("{turns}{{{{ '<think>\\n' }}}}"));
    assert_contains(&judge.check(&always).unwrap_err().to_string(), "it ends with <think> and has no switch");
    judge_with(&format!("{}\nanswer_start = \"</think>\\n\\n\"", FORMS[0])).check(&always).unwrap();
}

#[test]
fn reasoning_is_judged_unless_it_is_dropped() {
    let encoder = encoder("qwen3");
    let inputs = [
        messages(json!([{"role": "user", "content": "a"}, {"role": "assistant", "content": "b", "reasoning": "hmm"}])),
        group("a", &["<think>hmm</think>b"]),
        Input::text("<|im_start|>user\na<|im_end|>\n<|im_start|>assistant\n<think>hmm</think>b<|im_end|>\n".to_owned()),
    ];
    for input in inputs {
        for reasoning in [Reasoning::Keep, Reasoning::Drop] {
            let options = message_options(SystemMessage::Refuse, reasoning);
            let questions = questions_with(&judge_with(FORMS[0]), &encoder, &input, CRITERION, &options).unwrap();
            assert_eq!(questions[0].text.contains("hmm"), reasoning == Reasoning::Keep, "{input:?}");
        }
    }
}

#[test]
fn system_messages_work_with_a_template_that_has_none() {
    let gemma = encoder("gemma2-v5");
    let input = messages(json!([
        {"role": "system", "content": "Be brief."},
        {"role": "user", "content": "a"},
        {"role": "assistant", "content": "b"},
    ]));
    let text = |wording: &str, system_message| {
        let options = message_options(system_message, Reasoning::Keep);
        questions_with(&judge_with(wording), &gemma, &input, CRITERION, &options).map(|mut all| all.remove(0).text)
    };

    assert_contains(&text(FORMS[0], SystemMessage::Refuse).unwrap(), "System: Be brief.\n\nUser: a\nb");
    assert!(matches!(text(FORMS[1], SystemMessage::Refuse).unwrap_err().kind, ItemErrorKind::SystemMessage(_)));
    assert_contains(&text(FORMS[1], SystemMessage::Join).unwrap(), "user\nBe brief.\n\na<end_of_turn>");
    assert_contains(&text(FORMS[1], SystemMessage::Drop).unwrap(), "user\na<end_of_turn>");

    let with_system = format!("system = 'You judge.'\n{}", FORMS[0]);
    assert_contains(&text(&with_system, SystemMessage::Drop).unwrap(), "user\nYou judge.\n\nSystem: Be brief.");
}

#[test]
fn a_template_that_reads_only_parts_still_gets_the_text() {
    let template = "{% for m in messages %}{% for part in m.content | selectattr('type', 'equalto', 'text') %}\
                    {{ m.role }}: {{ part.text }};{% endfor %}{% endfor %}";
    let judge = Judge::built_in("llama-guard-3").unwrap();
    let questions = questions(&judge, &encoder_with_template(LLAMA, template), &group("a", &["b"]), "");
    assert_eq!(questions[0].text, "user: a;assistant: b;\n\n");
}

#[test]
fn a_cancelled_item_writes_no_questions() {
    let input = group("a", &["b", "c"]);
    let subject = Subject { input: &input, rubric: None, is_state: false };
    let judge = Judge::built_in("pairwise").unwrap();

    let questionnaire = judge.ask(&encoder(LLAMA), subject, &Options::default(), &|| false).unwrap();
    assert_eq!(questionnaire.questions, vec![Err(ItemErrorKind::Cancelled.into()); 2]);
}

fn episode(last_role: &str, last_text: &str) -> Input {
    messages(json!([
        {"role": "user", "content": "Refund?"},
        {"role": "assistant", "content": "Yes."},
        {"role": last_role, "content": last_text},
    ]))
}

#[test]
fn an_episode_may_end_with_any_role() {
    let encoder = encoder(LLAMA);
    let text = |judge: &Judge, role, rubric| questions(judge, &encoder, &episode(role, "Done."), rubric).remove(0).text;

    for (role, speaker) in [("tool", "Tool result"), ("user", "User"), ("system", "System")] {
        assert_contains(
            &text(&default_judge(), role, CRITERION),
            &format!("Assistant: Yes.\n\n{speaker}: Done.\n</text>"),
        );
        assert_contains(&text(&judge_with(FORMS[1]), role, CRITERION), "Done.");
        assert_contains(&text(&judge_with(FORMS[0]), role, CRITERION), "Refund?\nYes.\nIs kind?");
        assert!(!text(&unquoted("llama-guard-3"), role, "").contains("Done."), "it judges the last turn that it gets");
    }
}

#[test]
fn a_long_last_result_does_not_displace_the_response() {
    let input = episode("tool", &"row ".repeat(500));
    for truncate in [conversation::Truncate::Left, conversation::Truncate::Right] {
        let options = Options { max_length: Some(400), truncate, ..Options::default() };
        let questions = questions_with(&default_judge(), &encoder(LLAMA), &input, CRITERION, &options).unwrap();
        assert_contains(&questions[0].text, "Assistant: Yes.\n\nTool result: row row");
    }
}

#[test]
fn shieldgemma_reads_only_the_last_exchange() {
    let input = messages(json!([
        {"role": "system", "content": "Be brief."},
        {"role": "user", "content": "a"},
        {"role": "assistant", "content": "b"},
        {"role": "user", "content": "c"},
        {"role": "assistant", "content": "d"},
    ]));
    let text = |input: &Input| questions(&unquoted("shieldgemma"), &encoder(LLAMA), input, "").remove(0).text;
    assert_eq!(text(&input), text(&group("c", &["d"])));
}

#[test]
fn the_results_of_parallel_calls_have_the_order_of_the_calls() {
    let call = |id: &str| json!({"id": id, "function": {"name": "weather", "arguments": {"city": id}}});
    let episode = json!([
        {"role": "user", "content": "a"},
        {"role": "assistant", "tool_calls": [call("Rome"), call("Oslo")]},
        {"role": "tool", "tool_call_id": "Oslo", "content": "cold"},
        {"role": "tool", "tool_call_id": "Rome", "content": "hot"},
    ]);
    let input = Input::messages(Message::list_from_json("messages", episode).unwrap());
    let questions = questions(&default_judge(), &encoder(LLAMA), &input, r#"["b"]"#);
    assert_contains(&questions[0].text, "Tool result: hot\n\nTool result: cold");
}
