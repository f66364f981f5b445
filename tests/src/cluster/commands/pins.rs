//! Tests that a run with a pinned key keeps its reward while others change the weights at another gateway.

use std::io::{self, Write as _};
use std::net::TcpStream;

use discovery::etcd_cluster::EtcdCluster;
use proto::v1;
use serde_json::{Value, json};

use super::LONG_LEASE;
use super::machines::{Machines, assert_fails, assert_prints, until};
use crate::cluster::processes::{MODEL, dial};
use crate::support::assay::{CommandOutput, assay, command};
use crate::support::folder::ModelFolder;
use crate::support::up::get;

/// Two gateways with keys, and two replicas. Trainers call the first gateway, and the operator calls the second.
struct Lab {
    machines: Machines,
    operator: String,
    /// A key that manages models, but sees no other tenants.
    manager: String,
    unpinned: String,
    /// Keys with each kind of pin to generation 1.
    pinned: Vec<String>,
    /// A pinned key that may not use the model.
    foreign: String,
    folder: tempfile::TempDir,
}

const PINS: [&str; 3] = ["generation", "fingerprint", "reward-digest"];
const ROW: &str = r#"{"prompt": "12 - 4?", "response": "8"}"#;

impl Lab {
    fn start(etcd: &EtcdCluster) -> Self {
        let mut machines = Machines::start(etcd, 1, 2, LONG_LEASE);
        let status = machines.gateways.remove(0).status();
        let values = [&json!("1"), &status["models"][0]["fingerprint"], &status["rewards"][0]["digest"]];

        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("keys.toml").display().to_string();
        let create = |flags: &str| run(&format!("keys create --file {file} {flags}"), "").stdout.trim().to_owned();
        let pins = PINS.iter().zip(values);
        let pinned =
            pins.map(|(pin, value)| create(&format!("--tenant {pin} --id {pin} --{pin} {}", value.as_str().unwrap())));
        let pinned = pinned.collect();
        let operator = create("--tenant operator --manages-models --sees-all");
        let manager = create("--tenant manager --manages-models");
        let unpinned = create("--tenant team");
        let foreign = create("--tenant foreign --models other --generation 1");

        for _ in 0..2 {
            machines.add_gateway_with(&etcd.endpoints(), LONG_LEASE, &format!("--keys {file}"));
        }
        let lab = Self { machines, operator, manager, unpinned, pinned, foreign, folder };
        lab.until_ready();
        lab
    }

    fn until_ready(&self) {
        until("all replicas are ready", || {
            (0..2).all(|gateway| self.model(gateway, &self.operator)["replicas_ready"] == 2)
        });
    }

    /// Returns the model as a gateway lists it for a key.
    fn model(&self, gateway: usize, key: &str) -> Value {
        let address = &self.machines.gateways[gateway].address;
        let (_, response) = get(address, "/assay/v1/models", &format!("localhost\r\nauthorization: Bearer {key}"));
        let body = response.find('{').map_or("", |start| &response[start..]);
        serde_json::from_str::<Value>(body).unwrap_or_default()["models"][0].take()
    }

    fn models(&self, arguments: &str) -> CommandOutput {
        self.models_with(&self.operator, arguments)
    }

    fn models_with(&self, key: &str, arguments: &str) -> CommandOutput {
        let address = &self.machines.gateways[1].address;
        run(&format!("models {arguments} --endpoint {address} --api-key {key}"), "")
    }

    /// Returns the scores of a row; null if the key gets none.
    fn score(&self, key: &str) -> Value {
        let address = &self.machines.gateways[0].address;
        let scored = run(&format!("score --endpoint {address} --api-key {key} --retry-for 1ms"), ROW);
        scored.stdout.parse::<Value>().unwrap_or_default()["scores"].take()
    }

    /// Sends a row as the Python client does, without waiting for the response.
    fn post(&self, key: &str) -> TcpStream {
        let mut stream = TcpStream::connect(&self.machines.gateways[0].address).unwrap();
        let body = format!(r#"{{"items": [{ROW}]}}"#);
        let head = [
            "POST /assay/v1/score HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-type: application/json",
            &format!("authorization: Bearer {key}\r\nx-assay-stall-timeout: 60\r\ncontent-length: {}", body.len()),
        ];
        write!(stream, "{}\r\n\r\n{body}", head.join("\r\n")).unwrap();
        stream
    }

    /// Sends a call whose `min_generation` is 2.
    async fn call_for_generation_2(&self, key: &str) -> Result<(), tonic::Code> {
        let items = vec![v1::Item::from(v1::item::Input::TokenIds(v1::TokenIds { ids: vec![10, 11] }))];
        let options = Some(v1::Options { min_generation: 2, ..v1::Options::default() });
        let mut request = tonic::Request::new(v1::ScoreRequest { items, options });
        request.metadata_mut().insert("authorization", format!("Bearer {key}").parse().unwrap());

        let mut client = dial(format!("http://{}", self.machines.gateways[0].address)).await.unwrap();
        client.score(request).await.map(drop).map_err(|status| status.code())
    }

    fn pinned_scores(&self) -> Vec<Value> {
        self.pinned.iter().map(|key| self.score(key)).collect()
    }

    fn status(&self, gateway: usize) -> String {
        let address = &self.machines.gateways[gateway].address;
        run(&format!("status --json --endpoint {address} --api-key {}", self.operator), "").stdout
    }

    /// Waits until the operator's gateway knows this number of runs.
    fn until_shared(&self, runs: usize) {
        until("the runs are shared", || self.status(1).matches("\"updated_at\"").count() == runs);
    }
}

fn run(line: &str, input: &str) -> CommandOutput {
    assay(&Vec::from_iter(line.split_whitespace()), input.as_bytes())
}

#[track_caller]
fn assert_notes(output: &CommandOutput, parts: &[&str]) {
    parts.iter().for_each(|part| assert_fails(output, 0, part));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pinned_key_keeps_its_generation_until_the_operator_insists() {
    let etcd = EtcdCluster::start(1).await;
    let mut lab = Lab::start(&etcd);
    lab.machines.add_weights("new");
    let old = lab.score(&lab.unpinned);
    let old_fingerprint = lab.model(0, &lab.unpinned)["fingerprint"].take();
    assert!(old.is_array());
    assert_eq!(lab.pinned_scores(), [old.clone(), old.clone(), old.clone()]);
    lab.until_shared(4);

    let keys = "would get no more scores: fingerprint, generation, reward-digest;";
    assert_fails(&lab.models("load new --replace"), 2, keys);
    assert_prints(&lab.models("load new"), "generation 2 is loaded");
    let promoted = lab.models("promote 2");
    assert_notes(
        &promoted,
        &[
            "other rewards now: the run of the tenant team with",
            "stay with generation 1: fingerprint, generation, reward-digest",
        ],
    );
    assert!(!promoted.stderr.contains("tenant generation") && !promoted.stderr.contains("no more scores"));

    assert_ne!(lab.score(&lab.unpinned), old);
    assert_eq!(lab.pinned_scores(), [old.clone(), old.clone(), old.clone()]);
    assert_eq!(lab.call_for_generation_2(&lab.pinned[0]).await, Err(tonic::Code::Unavailable));
    assert_eq!(lab.call_for_generation_2(&lab.unpinned).await, Ok(()));
    assert_eq!([&lab.unpinned, &lab.pinned[2]].map(|key| lab.model(0, key)["generation"].take()), [2, 1]);

    // a job that waits for `wake` must not record the served weights for the scores of its key
    assert_eq!(lab.models("sleep").status, Some(0));
    until("the replicas sleep", || lab.model(0, &lab.operator)["replicas_ready"] == 0);
    for model in lab.pinned.iter().map(|key| lab.model(0, key)) {
        assert_eq!((&model["generation"], &model["fingerprint"]), (&json!(1), &old_fingerprint));
    }
    assert_eq!(lab.models("wake").status, Some(0));
    until("the keys get scores again", || lab.pinned_scores().iter().all(|scores| *scores == old));

    // a gateway that has never served these keys knows them from etcd
    lab.machines.gateways[1].process.signal("KILL");
    lab.machines.gateways[1].process.restart();
    lab.machines.gateways[1].until_listens();
    lab.until_ready();
    assert_fails(&lab.models("unload 1"), 2, keys);
    assert_fails(&lab.models_with(&lab.manager, "unload 1"), 2, "no more scores: 3 of other tenants;");

    assert_prints(&lab.models("unload 1 --force"), "generation 1 is unloaded");
    assert!(lab.pinned_scores().iter().all(|scores| !scores[0].is_number()));
    assert_eq!(lab.model(0, &lab.pinned[0])["fingerprint"], "");
}

#[tokio::test(flavor = "multi_thread")]
async fn pinned_calls_wait_in_the_queue_of_a_gateway_that_starts_in_a_sleep() {
    let etcd = EtcdCluster::start(1).await;
    let mut lab = Lab::start(&etcd);
    lab.machines.add_weights("new");
    assert_prints(&lab.models("load new --promote"), "generation 2 is served");
    assert_eq!(lab.models("sleep").status, Some(0));

    lab.machines.gateways[0].process.signal("KILL");
    lab.machines.gateways[0].process.restart();
    lab.machines.gateways[0].until_listens();
    until("the gateway has read etcd", || lab.model(0, &lab.pinned[0])["generation"] == 1);

    let calls = Vec::from_iter(lab.pinned.iter().map(|key| lab.post(key)));
    until("all calls wait in the queue", || lab.status(0).matches("oldest_seconds").count() == PINS.len());
    assert!(!lab.status(0).contains("is pinned to"), "{}", lab.status(0));
    let refusal = io::read_to_string(lab.post(&lab.foreign)).unwrap();
    assert!(refusal.contains("HTTP/1.1 403"), "{refusal}");
    let listed = lab.models("list").stdout;
    assert!(listed.contains("1  asleep") && listed.contains("2  promoted"), "{listed}");

    assert_eq!(lab.models("wake").status, Some(0));
    for response in calls.into_iter().map(|call| io::read_to_string(call).unwrap()) {
        assert!(response.contains(r#""status":"ok""#) && response.contains(r#""generation":1"#), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_starts_while_its_pinned_weights_sleep_records_them_and_clears_nothing() {
    let etcd = EtcdCluster::start(1).await;
    let lab = Lab::start(&etcd);
    lab.machines.add_weights("new");
    assert_prints(&lab.models("load new --promote"), "generation 2 is served");
    let folder = lab.folder.path();
    std::fs::write(folder.join("rows"), ROW).unwrap();
    let job = |output: &str| {
        let (address, key, folder) = (&lab.machines.gateways[0].address, &lab.pinned[1], folder.display());
        format!(
            "score --endpoint {address} --api-key {key} --skip-finished --input {folder}/rows --output {folder}/{output}"
        )
    };
    assert_prints(&run(&job("before"), ""), "");
    let scores = std::fs::read(folder.join("before")).unwrap();

    assert_eq!(lab.models("sleep").status, Some(0));
    until("the replicas sleep", || lab.model(0, &lab.operator)["replicas_ready"] == 0);
    let mut waiting = command(&Vec::from_iter(job("during").split(' '))).spawn().unwrap();
    assert_notes(&run(&job("before --retry-for 1ms"), ""), &["is finished"]);
    assert_eq!(std::fs::read(folder.join("before")).unwrap(), scores);

    assert_eq!(lab.models("wake").status, Some(0));
    assert!(waiting.wait().unwrap().success());

    assert_eq!(std::fs::read(folder.join("during")).unwrap(), scores);
    assert_notes(&run(&job("during"), ""), &["is finished"]);

    assert_prints(&lab.models("unload 1 --force"), "generation 1 is unloaded");
    // the words between the two parts depend on whether the end of the input or the refusal comes first
    let refused = run(&job("before --retry-for 1ms"), "");
    assert_fails(&refused, 2, "the job has not begun");
    assert_fails(&refused, 2, "the key fingerprint is pinned");
    std::fs::write(folder.join("rows"), "{}").unwrap();
    assert_fails(&run(&job("before"), ""), 2, "cannot be compared with the weights yet");
    assert_eq!(std::fs::read(folder.join("before")).unwrap(), scores);
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_and_rollback_name_what_stays_for_a_pinned_key() {
    let etcd = EtcdCluster::start(1).await;
    let lab = Lab::start(&etcd);
    let old = lab.score(&lab.pinned[0]);
    lab.until_shared(1);

    lab.machines.add_weights("new");
    assert_prints(&lab.models("load new --promote"), "generation 2 is served");
    let file = lab.folder.path().join("weights.toml");
    let copy = ModelFolder::copy_golden(MODEL).flip_unsampled_bit();
    std::fs::write(&file, format!("[{}]\nsource = {:?}", MODEL, copy.path_str())).unwrap();
    assert_notes(&lab.models(&format!("apply {}", file.display())), &["generation 1 is kept for its pinned keys"]);

    assert_notes(&lab.models("rollback"), &["these pinned keys stay with generation 1: generation"]);
    assert_eq!(lab.score(&lab.pinned[0]), old);
}

#[tokio::test(flavor = "multi_thread")]
async fn unload_and_replace_name_the_idle_keys_that_they_stop() {
    let etcd = EtcdCluster::start(1).await;
    let lab = Lab::start(&etcd);
    lab.machines.add_weights("new");
    assert_prints(&lab.models("load new --promote"), "generation 2 is served");
    assert_notes(&lab.models_with(&lab.manager, "unload 1"), &["no more scores: 3 of other tenants;"]);

    assert_prints(&lab.models("load --generation 1 --promote"), "generation 1 is served");
    assert_eq!(lab.models("sleep").status, Some(0));
    assert_notes(&lab.models("load new --replace"), &["no more scores: fingerprint, generation, reward-digest;"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pinned_generation_is_loaded_again_only_with_its_own_files() {
    let etcd = EtcdCluster::start(1).await;
    let lab = Lab::start(&etcd);
    let keys = lab.folder.path().join("keys.toml");
    let key = run(&format!("keys create --file {} --tenant late --generation 2", keys.display()), "").stdout;
    let own = ModelFolder::copy_golden(MODEL).flip_unsampled_bit();
    assert_prints(&lab.models(&format!("load {}", own.path_str())), "generation 2 is loaded");
    until("the key gets scores", || lab.score(key.trim())[0].is_number());
    let before = lab.score(key.trim());
    lab.until_shared(1);

    // after a later load, only the pin has the digest of generation 2
    assert_prints(&lab.models("unload 2 --force"), "generation 2 is unloaded");
    lab.machines.add_weights("new");
    assert_prints(&lab.models("load new --promote"), "generation 3 is served");
    let refused = lab.models("load new --generation 2");
    assert_fails(&refused, 2, "as a new generation, without --generation and --digest, pin keys to that");
    assert_fails(&refused, 2, "generation 2 is unloaded again");

    assert_prints(&lab.models(&format!("load {} --generation 2", own.path_str())), "generation 2 is loaded");
    until("the key gets its scores again", || lab.score(key.trim()) == before);

    assert_prints(&lab.models("unload 1"), "generation 1 is unloaded");
    assert_fails(&lab.models("load new --generation 1"), 2, "generation 1 stands for weights with the digest");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_call_gets_what_its_pin_accepts_when_the_replicas_return_changed() {
    for (flags, scored) in [("--dtype int8", [true, false, false]), ("--generation 2", [false, true, true])] {
        let etcd = EtcdCluster::start(1).await;
        let mut lab = Lab::start(&etcd);
        for mut shard in lab.machines.shards.drain(..) {
            shard.process.signal("TERM");
            assert_eq!(shard.process.wait(), Some(0));
        }
        let calls = Vec::from_iter(lab.pinned.iter().map(|key| lab.post(key)));
        until("all calls wait in the queue", || lab.status(0).matches("oldest_seconds").count() == PINS.len());

        for name in ["r0", "r1"] {
            lab.machines.add_shard_with(name, LONG_LEASE, flags);
        }
        let responses = Vec::from_iter(calls.into_iter().map(|call| io::read_to_string(call).unwrap()));
        let is_scored = Vec::from_iter(responses.iter().map(|response| response.contains(r#""status":"ok""#)));
        assert_eq!(is_scored, scored, "{flags}: {responses:?}");
    }
}
