//! Tests that any input gives one line for each row, and a score or an error for each conversation.

use conversation::{ColumnNames, Input};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proto::v1::Status;
use serde_json::{Map, Value, json};

use super::*;

/// Valid rows of every kind, to be damaged.
const VALID_ROWS: [&str; 6] = [
    r#"{"id": 1, "messages": [{"role": "user", "content": "How many?"}, {"role": "assistant", "content": "4."}]}"#,
    r#"{"id": "é", "prompt": [{"role": "user", "content": "How\nmany?"}], "responses": ["Four.", "4", "<eos>"]}"#,
    r#"{"id": {"a": [1.50]}, "prompt": "How many?", "responses": [[{"type": "text", "text": "Four."}], ""]}"#,
    r#"{"id": null, "text": "<bos><start_of_turn>user\nHow many?<end_of_turn>\n"}"#,
    r#"{"input_ids": [2, 4, 325, 323, 384, 6, 767]}"#,
    r#"{"messages": [{"role": "assistant", "content": "\u00e9 \ud83d\ude00"}], "responses": [null], "note": 1e30}"#,
];

fn parse(text: &str) -> JobRow<InputRow> {
    parse_with_columns(text.as_bytes(), &[])
}

fn parse_with_columns(text: &[u8], columns: &[(&str, &str)]) -> JobRow<InputRow> {
    let columns = columns.iter().map(|(name, column)| ((*name).to_owned(), (*column).to_owned())).collect();
    let row = Unparsed::new(RowLocation { file: "rows".into(), number: 1 }, text.to_vec());
    parse_row(row, &RowReader { names: ColumnNames::new(columns), ..RowReader::default() })
}

/// Returns the JSON text of a row's id.
fn id_text(row: &JobRow<InputRow>) -> Option<&str> {
    row.tag.id.as_deref().map(RawValue::get)
}

/// Returns the error of each conversation, if it has one.
fn problems(text: &str) -> Vec<Result<(), String>> {
    parse(text).conversations.into_iter().map(|validity| validity.map_err(|failure| failure.message)).collect()
}

/// Parses lines, and checks the invariants of every row.
fn parse_and_check(bytes: &[u8]) -> Vec<JobRow<InputRow>> {
    let rows: Vec<_> = bytes.split(|byte| *byte == b'\n').map(|line| parse_with_columns(line, &[])).collect();

    for JobRow { conversations, inputs, .. } in &rows {
        assert!(!conversations.is_empty());
        assert_eq!(!inputs.is_empty(), conversations.iter().any(Result::is_ok));
        for failure in conversations.iter().filter_map(|validity| validity.as_ref().err()) {
            assert!(!failure.message.is_empty());
            assert_eq!((failure.status, failure.tokens), (Status::Invalid, 0));
        }
    }
    rows
}

// === examples ===

#[test]
fn valid_lines_of_every_kind_are_read() {
    let counts = VALID_ROWS.map(|line| parse(line).conversations.iter().filter(|validity| validity.is_ok()).count());
    assert_eq!(counts, [1, 3, 2, 1, 1, 1]);
    assert_eq!(parse(VALID_ROWS[4]).inputs, [Input::token_ids(vec![2, 4, 325, 323, 384, 6, 767])]);

    let mixed_line_ends = format!("{0}\n{0}\r\n\r\n{0}", VALID_ROWS[4]);
    let rows = parse_and_check(mixed_line_ends.as_bytes());
    let is_valid: Vec<_> = rows.iter().map(|row| row.conversations[0].is_ok()).collect();
    assert_eq!(is_valid, [true, true, false, true]);
}

#[test]
fn data_sets_are_recognised_or_named() {
    let question = json!({"role": "user", "content": "2 + 2?"});
    let right = json!({"role": "assistant", "content": "4"});
    let wrong = json!({"role": "assistant", "content": "5"});
    let expected = parse(r#"{"prompt": "2 + 2?", "responses": ["4", "5"]}"#).inputs;
    assert_eq!(expected.len(), 1);

    for row in [
        json!({"prompt": "2 + 2?", "chosen": "4", "rejected": "5"}),
        json!({"chosen": [question, right], "rejected": [question, wrong], "messages": null}),
    ] {
        let mut parsed = parse(&row.to_string());
        parsed.inputs[0].start.has_plain_prompt = true;
        assert_eq!((parsed.conversations.len(), &parsed.inputs), (2, &expected), "{row}");
    }

    let row = json!({"id": 5, "q": {"a": "2 + 2?"}, "b": ["4", "5"], "text": "c"}).to_string();
    let parsed = parse_with_columns(row.as_bytes(), &[("prompt", "q.a"), ("responses", "b")]);
    assert_eq!((&parsed.inputs, id_text(&parsed)), (&expected, Some("5")));

    let one_response = parse(r#"{"prompt": "a", "responses": ["b"]}"#).inputs;
    assert_eq!(parse(r#"{"prompt": "a", "response": "b", "helpfulness": 4}"#).inputs, one_response);
    let renamed = parse_with_columns(br#"{"x": "a", "y": "b"}"#, &[("prompt", "x"), ("response", "y")]);
    assert_eq!(renamed.inputs, one_response);

    // responses of several turns are not grouped, so their prompt is not shared
    let several_turns = [question.clone(), wrong, json!({"role": "user", "content": "sure?"}), right.clone()];
    let parsed = parse(&json!({"chosen": [question, right], "rejected": several_turns}).to_string());
    assert_eq!((parsed.conversations.len(), parsed.inputs.len()), (2, 2));
}

#[test]
fn an_invalid_row_has_no_inputs_and_names_its_problem() {
    for (row, columns, problem) in [
        (r#"{"chosen": [], "rejected": "b"}"#, &[][..], "chosen is an empty list"),
        (r#"{"chosen": "a", "rejected": "b", "prompt": "c", "tools": [1]}"#, &[], "tools[0]: expected an object"),
        (r#"{"text": "a"}"#, &[("text", "b")], "no column b, it has text"),
    ] {
        let parsed = parse_with_columns(row.as_bytes(), columns);
        let failure = parsed.conversations[0].as_ref().unwrap_err();
        assert!(parsed.inputs.is_empty() && failure.message.contains(problem), "{row}: {}", failure.message);
    }
}

#[test]
fn ids_are_preserved_verbatim() {
    for id in ["1", "1.50", "123456789012345678901234567890", "-0.0", "null", r#""\u00e9""#, r#"{"b": 1,  "a": [2]}"#] {
        for line in [format!(r#"{{"id": {id}, "text": "a"}}"#), format!(r#"{{"messages": 3, "id":{id}}}"#)] {
            assert_eq!(id_text(&parse(&line)), Some(id), "{line}");
        }
    }

    assert_eq!(id_text(&parse(r#"{"text": "a"}"#)), None);
    // an escaped key is the same key
    assert_eq!(id_text(&parse(r#"{"\u0069d": 7, "text": "a"}"#)), Some("7"));
}

#[test]
fn responses_fail_alone_and_are_named_by_their_own_number() {
    let line = r#"{"prompt": "a", "responses": ["b", 3, [], [{"type": "image"}], "c", null]}"#;
    let problem = |i, found| Err(format!("responses[{i}]: content must be text, found {found}"));
    let [b, three, none, image, c, null] = &problems(line)[..] else { panic!("six responses, six conversations") };
    assert!(b.is_ok() && c.is_ok());
    assert_eq!(three, &problem(1, "the number 3"));
    assert_eq!(none, &problem(2, "an empty list"));
    assert_eq!(image, &Err(r#"responses[3][0]: content must be text, found a part of type "image""#.to_owned()));
    assert_eq!(null, &problem(5, "nothing"));

    // an error in the prompt applies to each response
    let refused = problems(r#"{"prompt": [{"role": "x", "content": "a"}], "responses": ["b", null]}"#);
    assert!(refused[0].as_ref().is_err_and(|problem| problem.starts_with("prompt[0].role")));
    assert!(refused[1].as_ref().is_err_and(|problem| problem.starts_with("responses[1]")));

    // with `text`, the key `responses` has no meaning
    assert_eq!(problems(r#"{"text": "a", "responses": ["b", null]}"#), problems(r#"{"text": "a"}"#));
}

// === properties ===

/// Generates small JSON values, with mostly meaningful strings.
fn value() -> impl Strategy<Value = Value> {
    let words = ["", "a", "user", "assistant", "system", "text", "image", "<end_of_turn>", "<bos>", "\u{0}", "é"];
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        prop_oneof![0i64..800, any::<i64>()].prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        select(words.to_vec()).prop_map(Value::from),
    ];
    let keys = select(vec!["role", "content", "type", "text", "tool_calls", "name"]);
    leaf.prop_recursive(4, 24, 5, move |inner| {
        let list = prop::collection::vec(inner.clone(), 0..5).prop_map(Value::from);
        let pairs = prop::collection::vec((keys.clone(), inner), 0..4);
        prop_oneof![
            list,
            pairs.prop_map(|pairs| pairs.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
        ]
    })
}

/// Generates messages, most of them valid.
fn message() -> impl Strategy<Value = Value> {
    let role = prop_oneof![4 => select(vec!["user", "assistant", "system"]).prop_map(Value::from), 1 => value()];
    let content = prop_oneof![4 => ".{0,12}".prop_map(Value::from), 1 => value()];
    (role, content).prop_map(|(role, content)| json!({ "role": role, "content": content }))
}

/// Generates objects that resemble rows.
fn object() -> impl Strategy<Value = Map<String, Value>> {
    let messages = || prop::collection::vec(message(), 0..4).prop_map(Value::from);
    let texts = prop::collection::vec(prop_oneof![3 => ".{0,12}".prop_map(Value::from), 1 => value()], 0..5);
    let member = prop_oneof![
        3 => messages().prop_map(|value| ("messages", value)),
        3 => prop_oneof![messages(), ".{0,12}".prop_map(Value::from)].prop_map(|value| ("prompt", value)),
        3 => texts.prop_map(|value| ("responses", value.into())),
        1 => prop::collection::vec(0u32..800, 0..80).prop_map(|ids| ("input_ids", ids.into())),
        2 => (select(vec!["id", "messages", "prompt", "responses", "text", "input_ids", "note"]), value()),
    ];
    let members = prop::collection::vec(member, 0..4);
    members.prop_map(|members| members.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
}

/// A change to some bytes.
#[derive(Debug)]
struct Damage {
    /// Selects the operation: insert, remove, repeat, truncate or overwrite.
    kind: u8,
    from: Index,
    to: Index,
    byte: u8,
}

fn damage() -> impl Strategy<Value = Damage> {
    let syntax_byte = select(b"\n\r\"\\{}[]:,0-.eu\x00\xff\xc3 ".to_vec());
    let fields = (0u8..5, any::<Index>(), any::<Index>(), prop_oneof![syntax_byte, any::<u8>()]);
    fields.prop_map(|(kind, from, to, byte)| Damage { kind, from, to, byte })
}

fn apply_damage(mut bytes: Vec<u8>, changes: Vec<Damage>) -> Vec<u8> {
    for Damage { kind, from, to, byte } in changes {
        let from = from.index(bytes.len() + 1);
        let to = to.index(bytes.len() + 1);
        let start = from.min(to);
        let end = from.max(to);
        let short_range = start..end.min(start + 20);

        match kind {
            0 => bytes.insert(from, byte),
            1 => drop(bytes.drain(short_range)),
            2 => bytes.extend_from_within(short_range),
            3 => bytes.truncate(end),
            _ if from < bytes.len() => bytes[from] = byte,
            _ => {}
        }
    }
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_bytes_are_read_as_lines(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        parse_and_check(&bytes);
    }

    #[test]
    fn damaged_input_is_read_as_lines(
        lines in prop::collection::vec(select(VALID_ROWS.to_vec()), 1..4),
        changes in prop::collection::vec(damage(), 1..6),
    ) {
        parse_and_check(&apply_damage(lines.join("\n").into_bytes(), changes));
    }

    #[test]
    fn any_object_has_as_many_conversations_as_responses(object in object()) {
        let line = Value::Object(object.clone()).to_string();
        let rows = parse_and_check(line.as_bytes());

        // with several kinds of input, the row is refused as a whole
        let has = |key: &&str| object.get(*key).is_some_and(|value| !value.is_null());
        let kinds: Vec<&str> = ["messages", "prompt", "text", "input_ids"].into_iter().filter(has).collect();

        // messages that do not end with the assistant are a prompt
        let last_message = object.get("messages").and_then(Value::as_array).and_then(|messages| messages.last());
        let awaits_response = last_message.is_some_and(|message| message["role"] != "assistant");
        let is_group = kinds == ["prompt"] || kinds == ["messages"] && awaits_response;
        let responses = object.get("responses").and_then(Value::as_array).filter(|_| is_group);
        prop_assert_eq!(rows[0].conversations.len(), responses.map_or(1, |list| list.len().max(1)), "{}", line);

        let id = id_text(&rows[0]).map(|id| serde_json::from_str::<Value>(id).unwrap());
        let reparsed: Value = serde_json::from_str(&line).unwrap();
        prop_assert_eq!(id.as_ref(), reparsed.get("id"));
    }
}

#[test]
fn fuzz_lines() {
    let corpus = [VALID_ROWS.join("\n").into_bytes(), VALID_ROWS[2].as_bytes().to_vec()];
    fuzz::run("lines", fuzz::Kind::Parser, &corpus, |bytes| drop(parse_and_check(bytes)));
}
