//! Tests that rows over the REST API are the same as rows of a file: pairs, and additional keys with any value.

use super::cluster::*;
use super::http::{HttpAnswer, post};

async fn post_rows(cluster: &TestCluster, body: &str) -> HttpAnswer {
    post(cluster, "/assay/v1/score", body).await
}

#[tokio::test]
async fn pairs_get_two_scores_and_unread_columns_are_ignored() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let turns =
        |answer| format!(r#"[{{"role": "user", "content": "p"}}, {{"role": "assistant", "content": "{answer}"}}]"#);
    let chosen = turns("a");
    let rejected = turns("b");
    let rows = [
        r#"{"prompt": "p", "chosen": "a", "rejected": "b", "margin": NaN}"#.to_owned(),
        format!(r#"{{"chosen": {chosen}, "rejected": {rejected}, "messages": {chosen}, "prompt": "p"}}"#),
        format!(
            r#"{{"prompt": "p", "chosen": {chosen}, "rejected": ["b"], "label": [-Infinity, "]}}"], "tools": []}}"#
        ),
    ];

    let answer =
        post_rows(&cluster, &format!(r#"{{"items": [{}], "options": {{"max_length": 100}}}}"#, rows.join(","))).await;
    assert_eq!(answer.status, 200, "{}", answer.text);

    let group = cluster.score(vec![group("p", &["a", "b"])]).await.unwrap();
    let expected: Vec<_> = group.iter().map(|result| result.score.map(f64::from)).collect();
    for item in answer.json()["items"].as_array().unwrap() {
        let scores = item["results"].as_array().unwrap().iter().map(|result| result["score"].as_f64());
        assert_eq!(scores.collect::<Vec<_>>(), expected, "{item}");
    }
}

#[tokio::test]
async fn a_body_that_is_no_json_says_so() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    for (body, problem) in [
        ("not json", "not a JSON object: it begins with 'n'"),
        (r#"{"items": [{"text": "a"}"#, "not a JSON object: expected the end of a value"),
        (r#"{"items": [{"text": "a"} 1]}"#, "not a JSON array: expected ',' or ']'"),
        (r#"{"items": {"text": "a"}}"#, "expected a sequence"),
        (r#"{"items": [{"text": "a"}], "options": {"max_length": "a"}}"#, "options.max_length"),
        (r#"{"items": [{"text": "a"}], "option": {}}"#, "unknown field `option`"),
        ("{}", "missing field `items`"),
    ] {
        let answer = post_rows(&cluster, body).await;
        assert!(answer.status == 400 && answer.text.contains(problem), "{body}: {}", answer.text);
    }
}
