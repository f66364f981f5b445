//! Tests a gateway with more large groups than it can score before their deadline: the computed ones are complete
//! groups, and small requests are still answered.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use proto::v1 as wire;
use serde_json::Value;
use tokio::task::{JoinHandle, spawn_blocking};
use wire::item::Input;

use crate::cluster::processes::{ClusterShape, ProcessCluster, dial};
use crate::support::assay::assay;

/// Number of responses in a group, and of words in a response. Each response fills most of a step.
const RESPONSES: usize = 8;
const WORDS: usize = 700;
/// Number of groups in the request, and of those that can be scored before the deadline.
const GROUPS: usize = 30;
const GROUPS_IN_TIME: u32 = 10;
/// Time between two small requests.
const SMALL_CALL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the groups with these numbers as JSON lines.
fn groups(numbers: std::ops::Range<usize>) -> String {
    let response = "the ".repeat(WORDS);
    let mut lines = String::new();
    for number in numbers {
        let responses: Vec<String> = (0..RESPONSES).map(|other| format!("{number} {other} {response}")).collect();
        writeln!(lines, "{}", serde_json::json!({ "prompt": format!("{number}?"), "responses": responses })).unwrap();
    }
    lines
}

/// Runs `assay spawn_scoring` and returns the number of scores in each line.
fn spawn_scoring(endpoint: String, input: String, flags: &'static [&'static str]) -> JoinHandle<Vec<usize>> {
    spawn_blocking(move || {
        let call = assay(&[&["score", "--endpoint", &endpoint], flags].concat(), input.as_bytes());
        let lines = call.stdout.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let count_scores =
            |line: Value| line["scores"].as_array().unwrap().iter().filter(|score| !score.is_null()).count();
        lines.map(count_scores).collect()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tight_deadline_yields_whole_groups_and_does_not_block_small_calls() {
    let shape = ClusterShape { gateways: 1, replicas: 1, tensor_parallel: 1, ranks: vec!["0..1"] };
    let cluster = ProcessCluster::start(1, &shape).await;

    let start = Instant::now();
    // other groups than those below, which would come from the prefix cache
    let without_deadline = spawn_scoring(cluster.endpoint(0), groups(GROUPS..GROUPS + 6), &[]).await.unwrap();
    assert_eq!(without_deadline, [RESPONSES; 6]);
    let group_time = start.elapsed() / 6;

    let timeout: &'static str = format!("{}ms", (group_time * GROUPS_IN_TIME).as_millis()).leak();
    let mut scoring = spawn_scoring(cluster.endpoint(0), groups(0..GROUPS), vec!["--timeout", timeout].leak());
    let mut client = dial(cluster.endpoint(0)).await.unwrap();
    let mut latencies = Vec::new();
    let scored = loop {
        tokio::select! {
            scored = &mut scoring => break scored.unwrap(),
            () = tokio::time::sleep(SMALL_CALL_INTERVAL) => {
                let sent = Instant::now();
                let items = vec![wire::Item::from(Input::Text(format!("a small one, {}", latencies.len())))];
                let response = client.score(wire::ScoreRequest { items, options: None }).await.unwrap().into_inner();
                assert_eq!(response.items[0].results[0].status(), wire::Status::Ok);
                latencies.push(sent.elapsed());
            }
        }
    };

    latencies.sort_unstable();
    println!("a group takes {group_time:?}, {timeout} for all: {scored:?}; small calls took {latencies:?}");
    let complete_groups = scored.iter().filter(|count| **count == RESPONSES).count();
    let conversations = scored.iter().sum::<usize>();
    assert!((4..GROUPS).contains(&complete_groups), "{complete_groups} whole groups");
    assert!(
        complete_groups * RESPONSES * 5 >= conversations * 4,
        "{complete_groups} whole groups, and {conversations} conversations with a score"
    );
    // groups are scored in order, so that an interrupted run can be resumed
    assert_eq!(scored[..3], [RESPONSES; 3]);
    // a small call waits for the step that is being computed, and is in the next one
    assert!(latencies[latencies.len() / 2] < 2 * group_time, "small calls wait for several groups");
}
