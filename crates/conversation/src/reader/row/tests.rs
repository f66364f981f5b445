//! Tests that the caller's own keys can contain anything, but that columns which are read must be JSON.

use proptest::prelude::*;
use serde_json::json;

use super::*;

/// Returns the columns of a row with the text of their values.
fn read(row: &str) -> Vec<(String, &str)> {
    JsonRow::parse(row.as_bytes()).unwrap().columns
}

#[test]
fn unread_columns_are_not_validated() {
    let deep = "[".repeat(5000) + &"]".repeat(5000);
    for value in [
        "NaN",
        "-Infinity",
        "1e999",
        &format!("1{}", "0".repeat(400)),
        r#""\ud83d""#,
        &deep,
        r#"{"a": [NaN, "]}\""]}"#,
        "nul",
    ] {
        let row = format!(r#"{{"w": {value}, "text": "a", "v":{value}}}"#);
        assert_eq!(read(&row).into_iter().map(|(_, value)| value).collect::<Vec<_>>(), [value, "\"a\"", value]);
        assert_eq!(split_elements(&format!("[{value}, \"a\",{value} ]")).unwrap(), [value, "\"a\"", value]);
    }

    assert_eq!(read("\u{feff} {\"text\" : \"a\\\"}\"} \r"), [("text".to_owned(), r#""a\"}""#)]);
    let row = JsonRow::parse(br#"{"te\u0078t": "a", "text": "b", "id": null}"#).unwrap();
    assert_eq!((row.json_text("text"), row.json_text("id"), row.columns().count()), (Some("\"b\""), None, 3));
    assert_eq!(read("{}"), []);
}

#[test]
fn arrays_are_split_into_elements_or_refused() {
    assert_eq!(split_elements(" [ ] "), Ok(Vec::new()));
    assert_eq!(split_elements("[{\"a\": [1, 2]}, 3]"), Ok(vec!["{\"a\": [1, 2]}", "3"]));
    for (text, expected) in
        [("{}", "array"), ("", "array"), ("[1 2]", "',' or ']'"), ("[1,]", "a value"), ("[1", "',' or ']'")]
    {
        let error = split_elements(text).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn malformed_rows_are_refused_with_a_reason() {
    for (row, expected) in [
        ("", "empty"),
        ("  ", "empty"),
        ("3", "not a JSON object"),
        ("[{}]", "jq -c"),
        (r#"{"text": "a"} x"#, "the end of the line"),
        (r#"{"text": "a""#, "',' or '}'"),
        (r#"{"text""#, "':'"),
        (r#"{"text": "#, "a value"),
        (r#"{"w": [1"#, "the end of a value"),
        (r#"{"w": "a"#, "the end of a string"),
        (r#"{"a": 1,}"#, "a key"),
        ("{'a': 1}", "a key"),
    ] {
        let error = JsonRow::parse(row.as_bytes()).unwrap_err();
        assert!(error.contains(expected), "{row}: {error}");
    }
    assert!(JsonRow::parse(b"{\"text\": \"\xff\"}").unwrap_err().contains("UTF-8"));
}

proptest! {
    #[test]
    fn valid_json_rows_parse_as_with_serde_json(value in "[a-z\"\\\\{}\\[\\],: é]{0,20}", other in any::<i64>()) {
        let row = json!({"own": {"a": [value, other]}, "text": value, "messages": [value]});
        let text = row.to_string();
        let columns = read(&text).into_iter().map(|(name, value)| (name, serde_json::from_str(value).unwrap()));
        prop_assert_eq!(serde_json::Value::Object(columns.collect()), row.clone());
        let list = json!([value, other, row]).to_string();
        prop_assert_eq!(split_elements(&list).unwrap().len(), 3);
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..64), words in prop::collection::vec(prop::sample::select(vec![
        "{", "}", "[", "]", ":", ",", "\"", "\\", "\"text\"", "1", " ", "é", "null",
    ]), 0..20)) {
        let _ = (JsonRow::parse(&bytes), split_elements(&words.concat()));
        let _ = JsonRow::parse(words.concat().as_bytes());
        let _ = JsonRow::parse(format!("{{{}", words.concat()).as_bytes());
    }
}
