//! Tests that columns are found, parsed and replaced, and that the rest of a row keeps its text.

use serde_json::json;

use super::*;

fn row(text: &str) -> Row {
    Row::parse(RowLocation { file: "rows".into(), number: 1 }, text.as_bytes().to_vec()).unwrap()
}

#[test]
fn columns_are_read_by_name_and_path() {
    let row = row("\u{feff}{\"a\": {\"b\": {\"c\": 1.50}, \"b.d\": 2}, \"e\": null, \"f\": NaN, \"a.x\": 3}\r");
    assert_eq!(row.json_text("a.b.c"), Some("1.50"));
    assert_eq!((row.get("a.b.d"), row.get("a.x")), (Ok(Some(2)), Ok(Some(3))));
    assert_eq!(
        (row.get::<Value>("e"), row.get::<Value>("a.q"), row.get::<Value>("e.q")),
        (Ok(None), Ok(None), Ok(None))
    );
    assert_eq!(row.require::<f64>("g").unwrap_err().to_string(), "rows:1: no column g, it has a, e, f, a.x");
    assert!(row.get::<f64>("f").unwrap_err().problem.starts_with("f: "));
    assert!(row.text().starts_with('{') && row.text().ends_with('}'));
}

#[test]
fn columns_are_added_beside_what_was_there() {
    let row = row(r#"{"a" : 1.50, "b": "\u0041", "c": NaN}"#);
    assert_eq!(row.with_columns(&[("b", json!(2)), ("d\"", json!([1]))]), r#"{"a":1.50,"c":NaN,"b":2,"d\"":[1]}"#);
}

#[test]
fn rows_that_are_not_json_objects_are_refused() {
    for text in ["", "[1]", "{\"a\": 1", "{\"a\": \"\u{0}", "7"] {
        assert!(
            Row::parse(RowLocation { file: "rows".into(), number: 1 }, text.as_bytes().to_vec()).is_err(),
            "{text}"
        );
    }
    assert!(Row::parse(RowLocation { file: "rows".into(), number: 1 }, b"{\"a\": \"\xff\"}".to_vec()).is_err());
}
