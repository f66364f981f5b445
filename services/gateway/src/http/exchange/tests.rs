//! Tests the places of errors, the activations, and the status of rejections.

use super::*;

#[test]
fn error_paths_use_the_field_names_of_the_request_body() {
    let cases = [
        ("input", None, "", "input"),
        ("input", Some(2), "", "input[2]"),
        ("input", Some(2), "token_ids[7]", "input[2][7]"),
        ("messages", None, "messages[1].role", "messages[1].role"),
        ("documents", Some(3), "responses[3]", "documents[3]"),
        ("query", None, "text", "query"),
    ];
    for (field, number, path, expected) in cases {
        assert_eq!(place(field, number, path), expected, "{path}");
    }
}

#[test]
fn one_logit_becomes_its_sigmoid_and_several_their_softmax() {
    let activated = |outputs: &[f32]| {
        let mut scored = ConversationScore { steps: Vec::new(), outputs: outputs.to_vec(), tokens: 1 };
        (scored.activate(), scored.outputs)
    };
    assert_eq!(activated(&[0.0]), ("sigmoid", vec![0.5]));
    assert_eq!(activated(&[-1000.0]), ("sigmoid", vec![0.0]));
    assert_eq!(activated(&[3.0, 3.0]), ("softmax", vec![0.5, 0.5]));
    assert_eq!(activated(&[1000.0, -1000.0]), ("softmax", vec![1.0, 0.0]));
}

#[test]
fn trainers_get_503_where_others_get_429_or_504() {
    let status = |patience: Option<Duration>, problem: &Problem| {
        let clients = Clients { patience, error: |problem, _| problem.to_string().into() };
        let response = clients.refuse(problem);
        (response.status().as_u16(), response.headers().contains_key("retry-after"))
    };
    let full = Problem { retry_after: Some(Duration::from_millis(10)), ..Problem::new(ProblemCode::QueueFull, "") };
    let trainers = Some(Duration::from_secs(1));
    assert_eq!((status(None, &full), status(trainers, &full)), ((429, true), (503, true)));
    assert_eq!((status(None, &Problem::deadline()).0, status(trainers, &Problem::deadline()).0), (504, 503));
    let wrong = Problem::bad_request("input", "");
    assert_eq!((status(None, &wrong).0, status(trainers, &wrong).0), (400, 400));
}
