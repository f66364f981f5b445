//! Tests that calls of all routes are sampled, that samples can be scored again, and that only their tenant reads them.

use proto::v1;
use serde_json::{Value, json};

use super::cluster::*;
use super::dialects::{CALLS_WITH_TEXT, CALLS_WITH_TURNS};
use super::http::{JSON, get, post, send};
use super::keys::{options_with_keys, paths, with_key};
use crate::runs::SampleOptions;
use crate::{ServiceOptions, TENANT_KEY};

const SCORE_PATH: &str = "/assay/v1/score";
const SAMPLES_PATH: &str = "/api/samples";

fn keeping(options: ServiceOptions) -> ServiceOptions {
    ServiceOptions { samples: SampleOptions { keep: true, ..SampleOptions::default() }, ..options }
}

fn parse_rows(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test]
async fn no_text_is_kept_by_default() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    cluster.score_of(conversation("p", "r")).await;

    let message = "this gateway keeps no text: start it with --keep-samples";
    assert_eq!(get(&cluster, SAMPLES_PATH).await.error(), (400, message.to_owned()));
    assert_eq!(get(&cluster, "/api/gateways").await.json()["keeps_samples"], false);
}

#[tokio::test]
async fn every_route_is_sampled_for_its_own_tenant_alone() {
    let (options, keys, _folder) = options_with_keys(&[("lab", ""), ("other", "")]);
    let (cluster, _fakes) = TestCluster::with(keeping(options), &["a"]).await;
    let request = async |key: &str, path: &str, body: Option<&str>| {
        let headers = [JSON, ("authorization", &format!("Bearer {key}"))];
        send(cluster.router.clone(), path, &headers, body.map(str::to_owned)).await.text
    };
    let kept = async |key: &str| request(key, SAMPLES_PATH, None).await.lines().count();

    for (own, foreign) in [(&keys[0], &keys[1]), (&keys[1], &keys[0])] {
        let foreign_rows = kept(foreign).await;
        for (path, body, _) in CALLS_WITH_TEXT.iter().chain(CALLS_WITH_TURNS) {
            let before = kept(own).await;
            request(own, path, Some(body)).await;
            assert!(kept(own).await > before, "{path} {body}");
        }

        let before = kept(own).await;
        let mut client = cluster.client.clone();
        client.score(with_key(v1::ScoreRequest { items: vec![text("a")], options: None }, own)).await.unwrap();
        let items = tokio_stream::iter([v1::ScoreStreamRequest { id: 0, item: Some(text("b")), options: None }]);
        client.score_stream(with_key(items, own)).await.unwrap().into_inner().message().await.unwrap();
        assert_eq!((kept(own).await, kept(foreign).await), (before + 2, foreign_rows));
    }
}

#[tokio::test]
async fn no_route_returns_the_text_of_another_tenant() {
    let tenants = [("lab", ""), ("other", ""), ("operator", "sees_all = true")];
    let (options, keys, _folder) = options_with_keys(&tenants);
    let (cluster, _fakes) = TestCluster::with(keeping(options), &["a"]).await;
    for ((tenant, _), key) in tenants.iter().zip(&keys) {
        let secret = format!("secret of {tenant}");
        let request = v1::ScoreRequest { items: vec![group(&secret, &[&secret, "r"])], options: None };
        cluster.client.clone().score(with_key(request, key)).await.unwrap();
    }

    let mut found = Vec::new();
    for path in paths(&cluster.router) {
        let path = path.replace(['{', '}', '*'], "");
        for ((reader, _), key) in tenants.iter().zip(&keys) {
            let authorization = ("authorization", &*format!("Bearer {key}"));
            for owner in ["lab", "other"] {
                let router = || cluster.router.clone();
                let answers = [
                    send(router(), &path, &[authorization], None).await,
                    send(router(), &format!("{path}?tenant={owner}"), &[authorization], None).await,
                    send(router(), &path, &[authorization, (TENANT_KEY, owner)], None).await,
                    send(router(), &path, &[authorization, JSON], Some(json!({ "tenant": owner }).to_string())).await,
                ];
                if answers.iter().any(|answer| answer.text.contains(&format!("secret of {owner}"))) {
                    found.push(format!("{reader} reads {owner} at {path}"));
                }
            }
        }
    }
    assert_eq!(found, ["lab reads lab at /api/samples", "other reads other at /api/samples"]);
    assert!(!format!("{:?}", cluster.observer.status().await).contains("secret"));
}

#[tokio::test]
async fn samples_of_every_form_get_the_same_scores_again() {
    let (cluster, _fakes) = TestCluster::with(keeping(options()), &["a"]).await;
    let items = json!([
        { "prompt": "p", "responses": ["x\n\"é\"", "", "long ".repeat(MAX_LENGTH)] },
        { "input_ids": [1, 2, 3] },
        { "messages": [{ "role": "user", "content": "p" }, { "role": "assistant", "content": "y" }] },
        // the template has no such variable, so this row must be refused again
        { "prompt": "p", "response": "x", "chat_template_kwargs": { "style": "short" } },
        { "text": "<|im_start|>user\np<|im_end|>\n<|im_start|>assistant\nz<|im_end|>\n" },
    ]);
    post(&cluster, SCORE_PATH, &json!({ "items": items })).await;

    let download = get(&cluster, SAMPLES_PATH).await.text;
    let rows = parse_rows(&download);
    let groups: Vec<_> = rows.chunk_by(|a, b| a["sample"]["group"] == b["sample"]["group"]).collect();
    assert_eq!((rows.len(), groups.len()), (5, 3), "{download}");

    let joined = groups.iter().find(|rows| rows.len() == 3).unwrap();
    let unscored = &joined[0]["sample"]["results"][2];
    assert_eq!(unscored["status"], "too_long");
    assert!(unscored["problem"].as_str().unwrap().contains(&MAX_LENGTH.to_string()), "{unscored}");
    assert_eq!(joined[2]["sample"]["turns"][1]["content"], "z");

    let body = json!({ "items": rows }).to_string();
    let again = send(cluster.router.clone(), SCORE_PATH, &[JSON, ("x-assay-probe", "1")], Some(body)).await.json();
    for (row, item) in rows.iter().zip(again["items"].as_array().unwrap()) {
        let results = item["results"].as_array().unwrap();
        assert_eq!(results.iter().map(|result| result["score"].clone()).collect::<Value>(), row["scores"]);
    }

    // the probe is no part of the run
    assert_eq!(get(&cluster, SAMPLES_PATH).await.text, download);
    let run = get(&cluster, "/api/run").await.json();
    let [point] = &run["points"].as_array().unwrap()[..] else { panic!("{run}") };
    assert_eq!((&point["spread"]["scores"], &point["unscored"]), (&json!(5), &json!(2)));
}

#[tokio::test]
async fn two_tenants_without_settings_are_two_runs() {
    let (cluster, _fakes) = TestCluster::with(keeping(options()), &["a"]).await;
    for tenant in ["run-a", "run-b", "run-b"] {
        let body = json!({ "prompt": "p", "response": tenant }).to_string();
        send(cluster.router.clone(), "/slime/reward", &[JSON, (TENANT_KEY, tenant)], Some(body)).await;
    }

    let usage = cluster.observer.status().await.usage;
    let runs: Vec<_> = usage.iter().map(|row| (row.tenant.as_str(), row.curve.len())).collect();
    assert_eq!(runs, [("run-a", 1), ("run-b", 2)]);

    let download = get(&cluster, "/api/samples?tenant=run-b").await.text;
    let [first, second] = &parse_rows(&download)[..] else { panic!("{download}") };
    assert_eq!(first["sample"]["group"], second["sample"]["group"]);
}

#[tokio::test]
async fn unnamed_calls_form_one_run_for_each_pin() {
    let terms = [("lab", ""), ("first", "generation = 3"), ("second", "generation = 3")];
    let (options, keys, folder) = options_with_keys(&terms);
    let path = folder.path().join("keys.toml");
    let file = std::fs::read_to_string(&path).unwrap();
    std::fs::write(path, file.replace("\"first\"", "\"lab\"").replace("\"second\"", "\"lab\"")).unwrap();
    let (cluster, _fakes) = TestCluster::with(keeping(options), &["a"]).await;
    let call = async |key: usize, path: &str, body: Option<Value>| {
        let bearer = format!("Bearer {}", keys[key]);
        let headers = [JSON, ("authorization", bearer.as_str())];
        send(cluster.router.clone(), path, &headers, body.map(|body| body.to_string())).await
    };
    let score = async |key: usize, run: &str| {
        let body = json!({ "items": [{ "prompt": "p", "responses": ["a", "b"] }], "options": { "run": run } });
        assert_eq!(call(key, SCORE_PATH, Some(body)).await.status, 200);
    };
    let describe = |rows: &[v1::Usage]| {
        Vec::from_iter(rows.iter().map(|row| format!("{}: {}", row.describe_owner(), row.generations[0].scores)))
    };

    // a tenant's only run stays beside its counts
    score(1, "").await;
    score(2, "").await;
    let status = cluster.observer.status().await;
    assert_eq!(describe(&status.usage), ["tenant lab, pinned to generation 3: 4"]);
    assert!(status.usage[0].tokens > 0 && status.named_runs.is_empty());
    assert_eq!(call(1, "/api/run", None).await.json()["points"].as_array().unwrap().len(), 2);

    for (key, run) in [(0, ""), (0, "ppo"), (1, "ppo")] {
        score(key, run).await;
    }
    let status = cluster.observer.status().await;
    assert_eq!(describe(&status.usage), ["tenant lab: 2"]);
    assert_eq!(describe(&status.named_runs), ["tenant lab, pinned to generation 3: 4", "tenant lab, run ppo: 4"]);
    for (query, groups) in [("", 3), ("?pin=", 1), ("?pin=generation+3", 2)] {
        assert_eq!(call(0, &format!("{SAMPLES_PATH}{query}"), None).await.text.lines().count(), groups, "{query}");
    }
}

#[tokio::test]
async fn samples_can_start_with_the_groups_before_a_time() {
    let (cluster, _fakes) = TestCluster::with(keeping(options()), &["a"]).await;
    for prompt in ["a", "b", "c", "d"] {
        post(&cluster, SCORE_PATH, &json!({ "items": [{ "prompt": prompt, "responses": ["x", "y"] }] })).await;
    }

    let rows = parse_rows(&get(&cluster, SAMPLES_PATH).await.text);
    let middle = rows[1..3].iter().map(|row| row["sample"]["time"].as_f64().unwrap()).sum::<f64>() / 2.0;
    for (time, order) in [("Infinity".to_owned(), [3, 2, 1, 0]), (middle.to_string(), [1, 0, 2, 3])] {
        let found = parse_rows(&get(&cluster, &format!("{SAMPLES_PATH}?back_from={time}")).await.text);
        assert_eq!(found, order.map(|index| rows[index].clone()));
    }
}
