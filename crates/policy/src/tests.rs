//! Learns templates that are written for these tests, each with traits of published ones. `make test-policies` has those.

use conversation::{ColumnNames, Conversations, Guess, Guesses, Input, ItemError, JsonRow, Message, MessageOptions};
use serde_json::{Value, json};

use super::*;

/// A dated default prompt, tools as JSON, results in turns of the user, and a switch of reasoning.
const TAGGED: &str = "{{ bos_token }}<|go|>system: Date {{ strftime_now('%d %B %Y') }}. \
    {% if effort == 'low' %}Hurry. {% endif %}\
    {{ messages[0].content if messages[0].role == 'system' else persona | default('Be good.') }}\
    {% if tools %} Tools: {{ tools | tojson }}{% endif %}<|stop|>\
    {% for m in messages if m.role != 'system' %}\
    {% if m.role == 'tool' %}<|go|>user: <result>{{ m.content | tojson }}</result>\
    {% else %}<|go|>{{ m.role }}: {{ m.content }}{{ ' /fast' if fast and loop.last }}{% endif %}<|stop|>{% endfor %}\
    {% if add_generation_prompt %}<|go|>assistant: <think>{{ '</think>' if fast }}{% endif %}";

/// Channels, a printed variable, tools in a notation, and a system text that is joined to the question.
const CHANNELS: &str = "[LEVEL]{{ level | default('high') }}[/LEVEL]\
    {% for tool in tools or [] %}[TOOL]def {{ tool.function.name }}[/TOOL]{% endfor %}[ASK]\
    {% for m in messages %}{% if m.role == 'system' %}{{ m.content + '\n\n' }}\
    {% elif m.role == 'user' %}{{ m.content }}[REPLY]\
    {% else %}{% if m.thinking %}[TO]self:{{ m.thinking }}[NEXT]{% endif %}[TO]user:{{ m.content }}[DONE]\
    {{ eos_token if loop.last else '[ASK]' }}{% endif %}{% endfor %}";

/// ChatML, with calls as JSON in tags.
const CHATML: &str = "{% for m in messages %}<|im_start|>{{ m.role + '\n' + m.content }}\
    {% for call in m.tool_calls or [] %}<call>{{ call.function | tojson }}</call>{% endfor %}<|im_end|>\n{% endfor %}\
    {{ '<|im_start|>assistant\n' if add_generation_prompt }}";

const HEAD: &str = "<|go|>system: Date 01 May 2027. ";
const ASKED: &str = "<|stop|><|go|>user: Q<|stop|><|go|>assistant: <think>";

fn learn(template: &str, modifiers: &str) -> Result<PolicyFormat, Error> {
    let named_tokens = [("bos_token", "<B>"), ("eos_token", "<E>")].map(|(name, token)| (name.into(), token.into()));
    let files = ChatFiles {
        template: Some(template.to_owned()),
        tool_template: None,
        named_tokens: named_tokens.into(),
        added_tokens: [(7, "<halt>".to_owned())].into(),
    };
    crate::learn(&files, &[7], modifiers)
}

fn read(policy: PolicyFormat, prompt: impl Into<Value>, response: &str) -> Result<Input, ItemError> {
    Input::from_response(prompt.into(), response.to_owned(), policy.into())
}

/// Returns the values of all fields of all messages.
fn outline(input: &Input) -> String {
    let fields = |message: &Message| Vec::from_iter(message.fields().values().filter_map(Value::as_str)).join("=");
    Vec::from_iter(input.conversation(0).iter().map(fields)).join(" | ")
}

#[test]
fn additions_of_the_template_go_and_texts_of_the_user_stay() {
    let policy = learn(TAGGED, "").unwrap();
    let fast = ASKED.replace('Q', "Q /fast");
    for (prompt, response, expected) in [
        (format!("<B><B>{HEAD}Be good.{ASKED}"), "R</think>A<|stop|><E>", "user=Q | assistant=<think>R</think>A"),
        (format!("{HEAD}Hurry. Be good.{ASKED}"), "</think>A<halt>", "user=Q | assistant=A"),
        (format!("{HEAD}Hurry. Be bad.{ASKED}So"), " R", "system=Be bad. | user=Q | assistant=<think>So R"),
        (format!("{HEAD}Be good.{fast}</think>"), "A<|stop|><|stop|>", "user=Q | assistant=A<|stop|>"),
        (format!("{HEAD}Be good.{fast}"), "R", "user=Q /fast | assistant=<think>R"),
    ] {
        let input = read(policy, prompt, response).unwrap();
        assert_eq!(outline(&input), expected);
        assert!(input.guesses_of(0).is_empty(), "{expected}");
    }
}

#[test]
fn reasoning_in_other_delimiters_becomes_a_field() {
    let policy = learn(CHANNELS, "").unwrap();
    for (response, expected) in [
        ("[TO]user:A[DONE]<E>", "A"),
        ("[TO]self:R[NEXT][TO]user:A[DONE]", "A=R"),
        ("[TO]self:R", "=R"),
        ("[TO]user:A[NEXT][TO]user:B[DONE][ASK]C", "A[NEXT][TO]user:B[DONE][ASK]C"),
    ] {
        let input = read(policy, "[LEVEL]very low[/LEVEL][ASK]S\n\nQ[REPLY]", response).unwrap();
        assert_eq!(outline(&input), format!("user=S\n\nQ | assistant={expected}"));
    }
}

#[test]
fn after_messages_the_default_prefill_counts_and_doubt_is_named() {
    let policy = learn(TAGGED, "").unwrap();
    for (response, expected, guesses) in [
        ("R</think>A<|stop|>", "<think>R</think>A", ""),
        ("<think></think>A", "A", ""),
        ("R", "R", "open_reasoning"),
        ("A<|stop|>", "A", "reasoning"),
    ] {
        let input = read(policy, json!([{"role": "user", "content": "Q"}]), response).unwrap();
        assert_eq!(outline(&input), format!("user=Q | assistant={expected}"));
        assert_eq!(input.guesses_of(0).to_string(), guesses, "{response}");
    }
}

#[test]
fn a_prefill_before_earlier_answers_is_an_addition() {
    let template = "{% for m in messages %}{% if m.role == 'user' %}<U>{{ m.content }}<A>\
        {{ '<think>' if thinking else '</think>' }}{% else %}{{ m.content }}<E>{% endif %}{% endfor %}";
    let input = read(learn(template, "").unwrap(), "<U>Q<A><think>A<E><U>Q<A><think>", "R").unwrap();
    assert_eq!(outline(&input), "user=Q | assistant=A | user=Q | assistant=<think>R");
}

#[test]
fn tools_are_recovered_or_named() {
    let tools = json!([{"type": "function", "function": {"name": "add"}}]);
    let input = read(learn(TAGGED, "").unwrap(), format!("{HEAD}S Tools: {tools}{ASKED}"), "</think>A").unwrap();
    assert_eq!(outline(&input), "system=S | user=Q | assistant=A");
    assert_eq!(input.variables.values()["tools"], tools);

    let fallback = input.fallback.unwrap();
    assert!(fallback.variables.is_empty() && fallback.guesses_of(0).contains(Guess::PromptTools));

    let input = read(learn(CHANNELS, "").unwrap(), "[LEVEL]a[/LEVEL][TOOL]def add[/TOOL][ASK]Q[REPLY]", "A").unwrap();
    assert_eq!((outline(&input), input.guesses_of(0)), ("user=Q | assistant=A".to_owned(), Guess::PromptTools.into()));
}

#[test]
fn only_a_declared_episode_has_turns() {
    let prompt = format!("{HEAD}Be good.{ASKED}");
    let episode = r#"</think>C<|stop|><|go|>user: <result>"1\n2"</result><|stop|><|go|>assistant: <think></think>A"#;

    let with_turns = learn(TAGGED, ",turns").unwrap();
    assert_eq!(
        outline(&read(with_turns, &*prompt, episode).unwrap()),
        "user=Q | assistant=C | tool=1\n2 | assistant=A"
    );
    assert_eq!(read(learn(TAGGED, "").unwrap(), &*prompt, episode).unwrap().conversation(0).len(), 2);
    // a search that went back would not end
    assert_eq!(read(with_turns, prompt, &episode.repeat(20_000)).unwrap().conversation(0).len(), 40_002);
}

#[test]
fn other_markup_is_refused_and_a_quote_is_scored() {
    let policy = learn(TAGGED, "").unwrap();
    for prompt in [
        "<|im_start|>user\nQ<|im_end|>\n<|im_start|>assistant\n".to_owned(),
        "<x:bos>user\nQ<x:eos><x:bos>assistant\n".to_owned(),
        "<s>Be good.\n### Instruction:\nQ\n### Response:\n".to_owned(),
        format!("<|go|>system: Undated.{ASKED}"),
        format!("{HEAD}S<|stop|><|go|>critic: C{ASKED}"),
        format!("{HEAD}S{ASKED}A<|stop|>"),
    ] {
        assert!(read(policy, &*prompt, "A").unwrap_err().to_string().contains("as messages"), "{prompt}");
    }
    for prompt in ["<|go|> is which token?".to_owned(), format!("Explain {ASKED}, please.")] {
        assert_eq!(read(policy, &*prompt, "A").unwrap().conversation(0)[0].text(), prompt);
    }
}

/// Learns ChatML with a system turn that it always writes.
fn learn_with_default_system() -> PolicyFormat {
    let system = "{% if messages[0].role != 'system' %}<|im_start|>system\nBe good.<|im_end|>\n{% endif %}";
    learn(&[system, CHATML].concat(), ",turns").unwrap()
}

#[test]
fn a_prompt_without_the_default_system_turn_is_a_guess() {
    let text = "<|im_start|>user\nQ<|im_end|>\n<|im_start|>assistant\nA<|im_end|>";
    let input = Input::from_rendered(text, None, learn_with_default_system().into()).unwrap();
    assert_eq!(outline(&input), "user=Q | assistant=A");
    assert_eq!(input.guesses_of(0), Guess::PromptTurns.into());
}

#[test]
fn a_text_that_ends_in_its_question_has_no_answer() {
    let policy = learn_with_default_system();
    for system in ["", "<|im_start|>system\nBe good.<|im_end|>\n"] {
        for end in ["", "<|im_end|>"] {
            let input =
                Input::from_rendered(&format!("{system}<|im_start|>user\nQ{end}"), None, policy.into()).unwrap();
            assert_eq!(outline(&input), "user=Q | assistant=");
            assert!(input.rollout(0, policy).unwrap().has_given_up(false));
        }
    }
}

#[test]
fn an_answer_in_another_template_is_no_cut_prompt() {
    let policy = learn(CHATML, "").unwrap();
    for text in [
        "Q A",
        "User: Q\nAssistant: A",
        "<start_of_turn>user\nQ<end_of_turn>\n<start_of_turn>model\nA",
        "<|im_start|>user<|im_sep|>Q<|im_end|><|im_start|>assistant<|im_sep|>A<|im_end|>",
        "<|im_start|>user\nQ<|im_end|><|im_start|>assistant\nA<|im_end|>",
        "<|im_start|>user\nQ<|im_end|>\nassistant\nA<|im_end|>",
    ] {
        let error = Input::from_rendered(text, None, policy.into()).unwrap_err();
        assert!(error.to_string().contains("no turn of the assistant"), "{text}");
    }
}

#[test]
fn a_template_that_cannot_be_read_back_is_refused() {
    for (turn, reason) in [
        ("{{ m.content }} ", "separate texts"),
        ("<{{ m.role }}>{{ m.content | upper }}", "separate texts"),
        ("<{{ m.role }}>{{ m.content | replace('8', '9') }}<end>", "separate texts"),
        ("<{{ m.role }}>{{ loop.index }}{{ m.content }}<end>", "multi-turn rollout"),
        ("{{ raise_exception('no') }}", "template fails"),
    ] {
        let error = learn(&["{% for m in messages %}", turn, "{% endfor %}"].concat(), "").unwrap_err();
        assert!(error.to_string().contains(reason), "{turn}: {error}");
    }
    assert!(matches!(crate::learn(&ChatFiles::default(), &[], ""), Err(Error::NoTemplate(_))));
}

#[test]
fn a_format_refers_to_its_policy_by_content() {
    let format = learn(CHANNELS, ",turns").unwrap();
    assert_eq!(format.to_string().parse(), Ok(format));
    assert_ne!(learn(TAGGED, ",turns").unwrap(), format);

    let sent = serde_json::to_string(format.policy().unwrap()).unwrap();
    assert_eq!(PolicyFormat::of_policy(serde_json::from_str(&sent).unwrap(), ",turns"), Ok(format));
    assert!("policy:1".parse::<PolicyFormat>().unwrap().check_known().is_err());
}

#[test]
fn an_end_token_shows_no_answer_if_the_template_always_opens_reasoning() {
    let policy = learn(&TAGGED.replace("{{ '</think>' if fast }}", ""), "").unwrap();
    for response in ["R", "R<|stop|>"] {
        let input = read(policy, json!([{"role": "user", "content": "Q"}]), response).unwrap();
        assert_eq!(outline(&input), "user=Q | assistant=R");
        assert!(input.guesses_of(0).contains(Guess::OpenReasoning));
    }
}

#[test]
fn a_question_may_quote_a_header_of_plain_text() {
    let template = "{% for m in messages %}## {{ m.role }}: {{ m.content }}{{ eos_token if m.role == 'assistant' }} \
                    {% endfor %}{% if add_generation_prompt %}## assistant: {% endif %}";
    let input = read(learn(template, "").unwrap(), "## user: Q ## assistant: X ## assistant: ", "A").unwrap();
    assert_eq!(outline(&input), "user=Q ## assistant: X | assistant=A");
}

#[test]
fn a_prompt_may_be_padded_or_lack_its_special_tokens() {
    let policy = learn(TAGGED, "").unwrap();
    for prompt in [format!("<pad><pad>{HEAD}S{ASKED}</think>"), "system\nS\nuser\nQ\nassistant\n".to_owned()] {
        assert_eq!(outline(&read(policy, prompt, "A").unwrap()), "system=S | user=Q | assistant=A");
    }
}

#[test]
fn the_tools_of_a_separate_template_are_no_system_text() {
    let tool_template = Some(TAGGED.replace("Tools:", "Call these:"));
    let files = ChatFiles { template: Some(TAGGED.to_owned()), tool_template, ..ChatFiles::default() };
    let tools = json!([{"type": "function", "function": {"name": "add"}}]);

    let policy = crate::learn(&files, &[], "").unwrap();
    let input = read(policy, format!("{HEAD}S Call these: {tools}{ASKED}"), "</think>A").unwrap();
    assert_eq!(outline(&input), "system=S | user=Q | assistant=A");
}

#[test]
fn each_answer_of_an_episode_loses_one_end_token() {
    for end in ["", "{{ eos_token if m.role == 'assistant' }}"] {
        let turns = "{% for m in messages %}<|{{ m.role }}|>{{ m.content }}";
        let template = [turns, end, "{% endfor %}{{ '<|assistant|>' if add_generation_prompt }}"].concat();
        let episode = "A<E><|user|>B<E><|assistant|>C<E><E><|user|>D<|assistant|>F<E><E>";
        let input = read(learn(&template, ",turns").unwrap(), "<|user|>Q<|assistant|>", episode).unwrap();
        assert_eq!(outline(&input), "user=Q | assistant=A | user=B<E> | assistant=C<E> | user=D | assistant=F<E>");
    }
}

#[test]
fn padding_around_reasoning_counts_in_the_length() {
    let policy = learn(TAGGED, "").unwrap();
    for (line_breaks, length) in [(2, 2), (208, 202)] {
        let response = format!("a</think>{}8", "\n".repeat(line_breaks));
        let input = read(policy, format!("{HEAD}S{ASKED}"), &response).unwrap();
        assert_eq!(input.rollout(0, policy).unwrap().length(), length);
    }
}

#[test]
fn the_space_before_an_answer_leaves_every_form_and_indentation_stays() {
    let template = "{% for m in messages %}{% if m.role == 'user' %}[ASK]{{ m.content }}[REPLY]\
        {% else %} {{ m.content }}<E>{% endif %}{% endfor %}";
    let policy = learn(template, "").unwrap();
    for answer in ["8", "    x = 8"] {
        let written = format!(" {answer}");
        let rows = [
            json!({"prompt": "[ASK]Q[REPLY]", "response": written}),
            json!({"prompt": "[ASK]Q[REPLY]", "response": answer}),
            json!({"prompt": "Q", "response": [{"role": "assistant", "content": written}]}),
            json!({"prompt": "Q", "response": [{"role": "assistant", "content": answer}]}),
            json!({"messages": [{"role": "user", "content": "Q"}, {"role": "assistant", "content": written}]}),
            json!({"messages": [{"role": "user", "content": "Q"}, {"role": "assistant", "content": answer}]}),
        ];
        for row in rows {
            let text = row.to_string();
            let read =
                Conversations::read(&JsonRow::parse(text.as_bytes()).unwrap(), &ColumnNames::default(), policy.into());
            assert_eq!(outline(&read.inputs[0]), format!("user=Q | assistant={answer}"), "{row}");
        }
    }
}

#[test]
fn a_template_that_takes_too_long_is_refused() {
    let loops = "{% for i in range(1000) %}{% for j in range(1000) %}{% endfor %}{% endfor %}";
    let switches: String = (0..300).map(|number| format!("{{% if v{number} == 'on' %}}{{% endif %}}")).collect();
    for start in [loops, &switches] {
        assert!(matches!(learn(&format!("{start}{TAGGED}"), ""), Err(Error::TooMuchWork)));
    }
}

#[test]
fn the_assistant_may_speak_first_or_twice() {
    let policy = learn(CHATML, ",turns").unwrap();
    let greeting = "<|im_start|>assistant\nHi<|im_end|>\n<|im_start|>user\nQ<|im_end|>\n<|im_start|>assistant\n";
    assert_eq!(outline(&read(policy, greeting, "A").unwrap()), "assistant=Hi | user=Q | assistant=A");

    let with_system = format!("<|im_start|>system\nS<|im_end|>\n{greeting}");
    let input = read(policy, with_system, "A<|im_end|>\n<|im_start|>assistant\nB").unwrap();
    assert_eq!(outline(&input), "system=S | assistant=Hi | user=Q | assistant=A | assistant=B");
}

#[test]
fn the_line_break_after_an_end_token_is_optional() {
    let episode = "A<|im_end|><|im_start|>tool\nB<|im_end|><|im_start|>assistant\nC<|im_end|>";
    let input = read(learn(CHATML, ",turns").unwrap(), "Q", episode).unwrap();
    assert_eq!(outline(&input), "user=Q | assistant=A | tool=B | assistant=C");
}

#[test]
fn a_call_has_the_length_of_its_name_and_arguments_unless_it_hides_text() {
    let policy = learn(CHATML, "").unwrap();
    let call = r#"<call>{"name": "add", "arguments": {"a": 1}}</call>"#;
    let length = r#"add{"a":1}"#.len();
    for (response, parsed_length) in [
        (call.to_owned(), Some(length)),
        (call.replace(' ', ""), Some(length)),
        (format!("<think>ab</think>\n\nSo\n{call}\n{call}"), Some(4 + 2 * length)),
        (format!("<think>ab\n{call}"), Some(2 + length)),
        (format!("ab</think>{call}"), Some(2 + length)),
        (format!("{call} and more"), None),
        (call.replace('1', "one"), None),
        (call.replace('1', &format!(r#""{}", "a": 1"#, "work ".repeat(20))), None),
        (call.replace('1', &format!("{:100}", 1)), None),
    ] {
        let input = read(policy, "Q", &response).unwrap();
        let rollout = input.rollout(0, policy).unwrap();
        let guesses = rollout.notes(Guesses::default(), MessageOptions::default()).guesses;
        assert_eq!(rollout.length(), parsed_length.unwrap_or(response.len()), "{response}");
        assert_eq!(guesses.contains(Guess::CallText), parsed_length.is_none(), "{response}");
    }
}

#[test]
fn the_bare_name_of_a_channel_is_no_answer() {
    let policy = learn(&CHANNELS.replace("[TO]", "<to>"), "").unwrap();
    for (response, lacks_answer) in [("<to>self", true), ("<to>user[DONE]", true), ("<to>user:A", false)] {
        let input = read(policy, "Q", response).unwrap();
        assert_eq!(input.rollout(0, policy).unwrap().lacks_answer(), lacks_answer, "{response}");
    }
}

#[test]
fn a_result_may_follow_the_user() {
    let episode = "A<|im_end|>\n<|im_start|>user\n<|im_end|>\n<|im_start|>tool\nB";
    let input = read(learn(CHATML, ",turns").unwrap(), "Q", episode).unwrap();
    assert_eq!(outline(&input), "user=Q | assistant=A | user= | tool=B");
}
