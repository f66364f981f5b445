//! Tests a gateway with more large groups than it can score before their deadline: the computed ones are complete
//! groups, and small requests are still answered.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use proto::v1 as wire;
use serde_json::Value;
use tokio::task::{JoinHandle, spawn_blocking};
use wire::item::Input;

use super::processes::{ClusterShape, ProcessCluster, dial};
use super::turn;
use crate::assay::assay;

/// Number of responses in a group, and of words in a response. Each response fills most of a step.
const RESPONSES: usize = 8;
const WORDS: usize = 700;
/// Number of groups in the request, and of those that can be scored before the deadline.
const GROUPS: usize = 30;
const IN_TIME: u32 = 10;
/// Time between two small requests.
const PAUSE: Duration = Duration::from_millis(200);

/// Returns this number of groups as JSON lines.
fn groups(count: usize) -> String {
    let response = "the ".repeat(WORDS);
    let mut lines = String::new();
    for number in 0..count {
        let responses: Vec<String> = (0..RESPONSES).map(|other| format!("{number} {other} {response}")).collect();
        writeln!(lines, "{}", serde_json::json!({ "prompt": format!("{number}?"), "responses": responses })).unwrap();
    }
    lines
}

/// Runs `assay score` and returns the number of scores in each line.
fn score(endpoint: String, input: String, flags: &'static [&'static str]) -> JoinHandle<Vec<usize>> {
    spawn_blocking(move || {
        let call = assay(&[&["score", "--endpoint", &endpoint], flags].concat(), input.as_bytes());
        let lines = call.stdout.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let scored = |line: Value| line["scores"].as_array().unwrap().iter().filter(|score| !score.is_null()).count();
        lines.map(scored).collect()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tight_deadline_yields_whole_groups_and_does_not_block_small_calls() {
    let _turn = turn().await;
    let shape = ClusterShape { gateways: 1, replicas: 1, tensor_parallel: 1, ranks: vec!["0..1"] };
    let cluster = ProcessCluster::start(1, &shape).await;
    let start = Instant::now();
    let known = score(cluster.endpoint(0), groups(6), &[]).await.unwrap();
    assert_eq!(known, [RESPONSES; 6]);
    let group = start.elapsed() / 6;

    let timeout: &'static str = format!("{}ms", (group * IN_TIME).as_millis()).leak();
    let mut scores = score(cluster.endpoint(0), groups(GROUPS), vec!["--timeout", timeout].leak());
    let (mut client, mut waits) = (dial(cluster.endpoint(0)).await.unwrap(), Vec::new());
    let scored = loop {
        tokio::select! {
            scored = &mut scores => break scored.unwrap(),
            () = tokio::time::sleep(PAUSE) => {
                let asked = Instant::now();
                let items = vec![wire::Item::from(Input::Text(format!("a small one, {}", waits.len())))];
                let answer = client.score(wire::ScoreRequest { items, options: None }).await.unwrap().into_inner();
                assert_eq!(answer.items[0].results[0].status(), wire::Status::Ok);
                waits.push(asked.elapsed());
            }
        }
    };
    waits.sort_unstable();
    println!("a group takes {group:?}, {timeout} for all: {scored:?}; small calls took {waits:?}");
    let (whole, all) = (scored.iter().filter(|it| **it == RESPONSES).count(), scored.iter().sum::<usize>());
    assert!((4..GROUPS).contains(&whole), "{whole} whole groups");
    assert!(whole * RESPONSES * 5 >= all * 4, "{whole} whole groups, and {all} conversations with a score");
    // groups are scored in order, so that an interrupted run can be resumed
    assert_eq!(scored[..3], [RESPONSES; 3]);
    // a small call waits for the step that is being computed, and is in the next one
    assert!(waits[waits.len() / 2] < 2 * group, "small calls wait for several groups");
}
