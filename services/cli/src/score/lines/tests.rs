//! Tests that any input gives one line for each row, and a score or an error for each conversation.

use proptest::prelude::*;
use proptest::sample::{Index, select};
use serde_json::{Map, Value, json};

use super::*;

/// Valid rows of every kind, to be damaged.
const SOUND: [&str; 6] = [
    r#"{"id": 1, "messages": [{"role": "user", "content": "How many?"}, {"role": "assistant", "content": "4."}]}"#,
    r#"{"id": "é", "prompt": [{"role": "user", "content": "How\nmany?"}], "responses": ["Four.", "4", "<eos>"]}"#,
    r#"{"id": {"a": [1.50]}, "prompt": "How many?", "responses": [[{"type": "text", "text": "Four."}], ""]}"#,
    r#"{"id": null, "text": "<bos><start_of_turn>user\nHow many?<end_of_turn>\n"}"#,
    r#"{"input_ids": [2, 4, 325, 323, 384, 6, 767]}"#,
    r#"{"messages": [{"role": "assistant", "content": "\u00e9 \ud83d\ude00"}], "responses": [null], "note": 1e30}"#,
];

/// Reads a single row.
fn one(text: &str) -> ParsedRow {
    with_names(text, &[])
}

/// Reads a single row with renamed columns.
fn with_names(text: &str, names: &[(&str, &str)]) -> ParsedRow {
    let names = names.iter().map(|(name, column)| ((*name).to_owned(), (*column).to_owned())).collect();
    let row = Unparsed::new(RowLocation { file: "rows".into(), number: 1 }, text.as_bytes().to_vec());
    ParsedRow::read(row, &ColumnNames(names), 7)
}

/// Returns the error of each conversation, if it has one.
fn outcomes(text: &str) -> Vec<Result<(), String>> {
    one(text).line.items.into_iter().map(|item| item.map_err(|failure| failure.problem)).collect()
}

/// Reads lines and checks the invariants of every input.
fn check(bytes: &[u8]) -> Vec<ParsedRow> {
    let check = |line: &[u8]| {
        let place = RowLocation { file: "rows".into(), number: 1 };
        let parsed = ParsedRow::read(Unparsed::new(place, line.to_vec()), &ColumnNames::default(), 7);
        let ParsedRow { line, inputs, .. } = &parsed;
        assert!(!line.items.is_empty());
        assert_eq!(!inputs.is_empty(), line.items.iter().any(Result::is_ok));
        for failure in line.items.iter().filter_map(|item| item.as_ref().err()) {
            assert!(!failure.problem.is_empty() && (failure.status, failure.tokens) == (Status::Invalid, 0));
        }
        parsed
    };
    bytes.split(|byte| *byte == b'\n').map(check).collect()
}

// === examples ===

#[test]
fn sound_lines_of_every_kind_are_read() {
    let counts = SOUND.map(|line| one(line).line.items.iter().filter(|item| item.is_ok()).count());
    assert_eq!(counts, [1, 3, 2, 1, 1, 1]);
    assert_eq!(one(SOUND[4]).inputs, [Input::TokenIds(vec![2, 4, 325, 323, 384, 6, 767])]);
    let ends = format!("{0}\n{0}\r\n\r\n{0}", SOUND[4]);
    let sound: Vec<_> = check(ends.as_bytes()).iter().map(|parsed| parsed.line.items[0].is_ok()).collect();
    assert_eq!(sound, [true, true, false, true]);
}

#[test]
fn data_sets_are_recognised_or_named() {
    let (ask, right, wrong) = (
        json!({"role": "user", "content": "2 + 2?"}),
        json!({"role": "assistant", "content": "4"}),
        json!({"role": "assistant", "content": "5"}),
    );
    let expected = one(r#"{"prompt": "2 + 2?", "responses": ["4", "5"]}"#).inputs;
    assert_eq!(expected.len(), 1);
    for row in [
        json!({"prompt": "2 + 2?", "chosen": "4", "rejected": "5"}),
        json!({"chosen": [ask, right], "rejected": [ask, wrong], "messages": null}),
    ] {
        let parsed = one(&row.to_string());
        assert_eq!((parsed.line.items.len(), &parsed.inputs), (2, &expected), "{row}");
    }
    let row = json!({"id": 5, "q": {"a": "2 + 2?"}, "b": ["4", "5"], "text": "c"}).to_string();
    let parsed = with_names(&row, &[("prompt", "q.a"), ("responses", "b")]);
    assert_eq!((parsed.inputs, parsed.line.id.map(|id| id.get().to_owned())), (expected, Some("5".to_owned())));
    let one_response = one(r#"{"prompt": "a", "responses": ["b"]}"#).inputs;
    assert_eq!(one(r#"{"prompt": "a", "response": "b", "helpfulness": 4}"#).inputs, one_response);
    assert_eq!(with_names(r#"{"x": "a", "y": "b"}"#, &[("prompt", "x"), ("response", "y")]).inputs, one_response);
    // responses of several turns are not grouped, so their prompt is not shared
    let several = [ask.clone(), wrong, json!({"role": "user", "content": "sure?"}), right.clone()];
    let parsed = one(&json!({"chosen": [ask, right], "rejected": several}).to_string());
    assert_eq!((parsed.line.items.len(), parsed.inputs.len()), (2, 2));
    for (row, names, problem) in [
        (r#"{"chosen": [], "rejected": "b"}"#, &[][..], "chosen is an empty list"),
        (r#"{"chosen": "a", "rejected": "b", "prompt": "c", "tools": [1]}"#, &[], "tools are not supported"),
        (r#"{"text": "a"}"#, &[("text", "b")], "no column b, it has text"),
    ] {
        let parsed = with_names(row, names);
        let found = parsed.line.items[0].as_ref().unwrap_err();
        assert!(parsed.inputs.is_empty() && found.problem.contains(problem), "{row}: {}", found.problem);
    }
}

#[test]
fn ids_are_preserved_verbatim() {
    for id in ["1", "1.50", "123456789012345678901234567890", "-0.0", "null", r#""\u00e9""#, r#"{"b": 1,  "a": [2]}"#] {
        for line in [format!(r#"{{"id": {id}, "text": "a"}}"#), format!(r#"{{"messages": 3, "id":{id}}}"#)] {
            assert_eq!(one(&line).line.id.map(|id| id.get().to_owned()).as_deref(), Some(id), "{line}");
        }
    }
    assert!(one(r#"{"text": "a"}"#).line.id.is_none());
    // an escaped key is the same key
    assert_eq!(one(r#"{"\u0069d": 7, "text": "a"}"#).line.id.map(|id| id.get().to_owned()).as_deref(), Some("7"));
}

#[test]
fn responses_fail_alone_and_are_named_by_their_own_number() {
    let line = r#"{"prompt": "a", "responses": ["b", 3, [], [{"type": "image"}], "c", null]}"#;
    let problem = |i, found| Err(format!("responses[{i}]: content must be text, found {found}"));
    let [b, three, none, image, c, null] = &outcomes(line)[..] else { panic!("six responses, six conversations") };
    assert!(b.is_ok() && c.is_ok());
    assert_eq!(three, &problem(1, "the number 3"));
    assert_eq!(none, &problem(2, "an empty list"));
    assert_eq!(image, &Err(r#"responses[3][0]: content must be text, found a part of type "image""#.to_owned()));
    assert_eq!(null, &problem(5, "nothing"));
    // an error in the prompt applies to each response
    let refused = outcomes(r#"{"prompt": [{"role": "x", "content": "a"}], "responses": ["b", null]}"#);
    assert!(refused[0].as_ref().is_err_and(|problem| problem.starts_with("prompt[0].role")));
    assert!(refused[1].as_ref().is_err_and(|problem| problem.starts_with("responses[1]")));
    // with `text`, the key `responses` has no meaning
    assert_eq!(outcomes(r#"{"text": "a", "responses": ["b", null]}"#), outcomes(r#"{"text": "a"}"#));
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

/// Generates a random change to some bytes.
fn damage() -> impl Strategy<Value = (u8, Index, Index, u8)> {
    let telling = select(b"\n\r\"\\{}[]:,0-.eu\x00\xff\xc3 ".to_vec());
    (0u8..5, any::<Index>(), any::<Index>(), prop_oneof![telling, any::<u8>()])
}

fn damaged(mut bytes: Vec<u8>, changes: Vec<(u8, Index, Index, u8)>) -> Vec<u8> {
    for (kind, from, to, byte) in changes {
        let (from, to) = (from.index(bytes.len() + 1), to.index(bytes.len() + 1));
        let range = from.min(to)..from.max(to).min(from.min(to) + 20);
        match kind {
            0 => bytes.insert(from, byte),
            1 => drop(bytes.drain(range)),
            2 => bytes.extend_from_within(range),
            3 => bytes.truncate(from.max(to)),
            _ => bytes.iter_mut().skip(from).take(1).for_each(|at| *at = byte),
        }
    }
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_bytes_are_read_as_lines(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        check(&bytes);
    }

    #[test]
    fn damaged_input_is_read_as_lines(
        lines in prop::collection::vec(select(SOUND.to_vec()), 1..4),
        changes in prop::collection::vec(damage(), 1..6),
    ) {
        check(&damaged(lines.join("\n").into_bytes(), changes));
    }

    #[test]
    fn any_object_has_as_many_conversations_as_responses(object in object()) {
        let line = Value::Object(object.clone()).to_string();
        let lines = check(line.as_bytes());
        // with several kinds of input, the row is refused as a whole
        let has = |key: &&str| object.get(*key).is_some_and(|it| !it.is_null());
        let is_group = ["messages", "prompt", "text", "input_ids"].into_iter().filter(has).eq(["prompt"]);
        let responses = object.get("responses").and_then(Value::as_array).filter(|_| is_group);
        prop_assert_eq!(lines[0].line.items.len(), responses.map_or(1, |list| list.len().max(1)), "{}", line);
        let id = lines[0].line.id.as_ref().map(|id| serde_json::from_str::<Value>(id.get()).unwrap());
        let read: Value = serde_json::from_str(&line).unwrap();
        prop_assert_eq!(id.as_ref(), read.get("id"));
    }
}

#[test]
fn fuzz_lines() {
    let corpus = [SOUND.join("\n").into_bytes(), SOUND[2].as_bytes().to_vec()];
    fuzz::run("lines", fuzz::Kind::Parser, &corpus, |bytes| drop(check(bytes)));
}
