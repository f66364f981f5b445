//! Tests the paths of errors.

use super::*;

#[test]
fn error_paths_use_the_field_names_of_the_request_body() {
    let cases = [
        ("input", None, "", "input"),
        ("input", Some(2), "", "input[2]"),
        ("input", Some(2), "token_ids[7]", "input[2][7]"),
        ("messages", None, "messages[1].role", "messages[1].role"),
        ("documents", Some(3), "responses[3]", "documents[3]"),
        ("query", Some(1), "rubric[2].a[b]..[3]", "rubric[2].a[b]..[3]"),
        ("query", None, "text", "query"),
    ];

    for (field, index, path, expected) in cases {
        assert_eq!(error_path(field, index, &path.into()).to_string(), expected, "{path}");
    }
}
