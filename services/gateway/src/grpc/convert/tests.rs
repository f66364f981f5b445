//! Tests the conversion of items, and the places that their errors name.

use proto::Message as _;
use proto::v1::ProblemCode as Code;

use super::*;

fn turn(role: &str, content: &str) -> v1::Message {
    v1::Message { role: role.to_owned(), content: content.to_owned(), ..v1::Message::default() }
}

fn item(input: WireInput) -> v1::Item {
    input.into()
}

fn group(prompt: Option<Prompt>, responses: &[&str]) -> v1::Item {
    item(WireInput::Group(v1::Group {
        prompt,
        responses: responses.iter().map(|response| (*response).to_owned()).collect(),
    }))
}

#[track_caller]
fn assert_fails(item: v1::Item, conversations: usize, code: Code, path: &str, message: &str) {
    let input = score_input(item, &FieldReader::of_head(), MessageOptions::default());
    let answer = Answer::failed(input.content.as_ref().unwrap_err().into());
    let result = item_result("items[3]", ReadoutKind::Score, vec![answer]).results.remove(0);

    let problem = result.problem.unwrap();
    assert_eq!((input.conversations, problem.code(), &*problem.path), (conversations, code, path));

    let separator = if path.is_empty() { "" } else { "." };
    assert_eq!(result.error, format!("items[3]{separator}{path}: {message}"));
    assert_eq!(problem.message, message);
}

#[test]
fn a_bad_item_names_its_place() {
    let turns = v1::Messages { messages: vec![turn("user", "a"), turn("robot", "b")] };
    let unknown = "unknown role \"robot\", expected one of system, developer, user, assistant, tool";

    assert_fails(v1::Item::default(), 1, Code::Empty, "", "the item is empty");
    assert_fails(item(WireInput::Messages(turns.clone())), 1, Code::UnknownRole, "messages[1].role", unknown);

    let prompt = Some(Prompt::Messages(turns));
    assert_fails(group(prompt, &["a", "b"]), 2, Code::UnknownRole, "prompt[1].role", unknown);
    assert_fails(group(None, &["a"]), 1, Code::Empty, "", "the prompt is empty");
}

#[test]
fn tool_calls_and_extra_fields_of_a_message_reach_the_template() {
    let calls = r#"[{"id":"1"}]"#.to_owned();
    let called = v1::Message { tool_calls: calls, extra: r#"{"thoughts":"b"}"#.to_owned(), ..turn("assistant", "") };
    let answered = v1::Message { name: "Jane".to_owned(), tool_call_id: "1".to_owned(), ..turn("tool", "c") };
    let extra_only =
        v1::Message { extra: r#"{"content":"","x":null,"role":"user"}"#.to_owned(), ..v1::Message::default() };

    let input = score_input(
        item(WireInput::Messages(v1::Messages { messages: vec![called, answered, extra_only] })),
        &FieldReader::of_head(),
        MessageOptions::default(),
    );
    let Ok(Input { content: conversation::Content::Messages(turns), .. }) =
        input.content.map(std::sync::Arc::unwrap_or_clone)
    else {
        panic!("they are turns")
    };
    let fields: Vec<_> = turns.iter().map(|turn| serde_json::to_string(turn.fields()).unwrap()).collect();
    let expected = [
        r#"{"thoughts":"b","tool_calls":[{"id":"1"}],"role":"assistant","content":""}"#,
        r#"{"role":"tool","content":"c","name":"Jane","tool_call_id":"1"}"#,
        r#"{"content":"","role":"user"}"#,
    ];
    assert_eq!(fields, expected);

    let item_with = |turn| item(WireInput::Messages(v1::Messages { messages: vec![turn] }));
    let no_list = v1::Message { tool_calls: "{}".to_owned(), ..turn("assistant", "a") };
    assert_fails(
        item_with(no_list),
        1,
        Code::WrongType,
        "messages[0].tool_calls",
        "expected a JSON list, found JSON of another type",
    );

    let null = v1::Message { extra: r#"{"role":"user","content":null}"#.to_owned(), ..v1::Message::default() };
    assert_fails(item_with(null), 1, Code::NotText, "messages[0].content", "content must be text, found nothing");
}

#[test]
fn a_deadline_error_has_no_item_path() {
    let answer = Answer { tokens: 7, ..Answer::failed(Problem::deadline()) };
    let result = item_result("items[3]", ReadoutKind::Score, vec![answer]).results.remove(0);
    assert_eq!((result.status(), &*result.error), (v1::Status::DeadlineExceeded, "the deadline has passed"));
    assert_eq!((result.tokens, result.score), (7, None));
}

/// Decodes bytes as each kind of message that holds items.
fn decode_and_convert(bytes: &[u8]) {
    for call in ["Score", "ScoreStream", "Tokenize"] {
        proto::estimate_decoded_bytes(&format!("/assay.v1.RewardService/{call}"), bytes);
    }

    let mut items = Vec::new();
    let mut all_options = Vec::new();
    if let Ok(request) = v1::ScoreRequest::decode(bytes) {
        items.extend(request.items);
        all_options.extend(request.options);
    }
    if let Ok(request) = v1::TokenizeRequest::decode(bytes) {
        items.extend(request.items);
        all_options.extend(request.options);
    }
    if let Ok(request) = v1::ScoreStreamRequest::decode(bytes) {
        items.extend(request.item);
        all_options.extend(request.options);
    }

    for item in items {
        drop(score_input(item, &FieldReader::of_head(), MessageOptions::default()));
    }
    for options in &all_options {
        drop(reward::RequestOptions::from_wire(options));
    }
}

#[test]
fn fuzz_messages_of_clients() {
    let extra = r#"{"name": "f", "tool_calls": [{"id": 1}]}"#.to_owned();
    let turns = vec![turn("user", "a"), v1::Message { extra, ..turn("assistant", "b") }];
    let turns = v1::Messages { messages: turns };
    let items = vec![
        item(WireInput::Text("some text".to_owned())),
        item(WireInput::TokenIds(v1::TokenIds { ids: vec![1, 300, 70_000] })),
        item(WireInput::Messages(turns.clone())),
        group(Some(Prompt::Messages(turns)), &["one", "", "three"]),
    ];

    let options = Some(v1::Options { model: "m".to_owned(), max_length: 9, truncation: 2, ..v1::Options::default() });
    let streamed = v1::ScoreStreamRequest { id: 7, item: Some(items[3].clone()), options: options.clone() };
    let corpus = [v1::ScoreRequest { items, options }.encode_to_vec(), streamed.encode_to_vec()];
    fuzz::run("messages of clients", fuzz::Kind::Parser, &corpus, decode_and_convert);
}
