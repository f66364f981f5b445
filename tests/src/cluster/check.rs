//! Tests `assay check` on a healthy cluster and on one with faults: it names each problem and what to do next. Also
//! tests `assay plan` with measurements of `assay bench`.

use serde_json::Value;
use tests::golden;

use super::processes::{ClusterShape, MODEL, ProcessCluster, START_TIMEOUT, STEP_TOKENS, free_port};
use crate::support::assay::{CommandOutput, assay, wait_until};
use crate::support::authority::CertificateAuthority;

/// Runs `assay check gateway` with the settings of the cluster's gateway, and additional flags and settings.
fn check_as_gateway(cluster: &ProcessCluster, flags: &str, settings: &str) -> CommandOutput {
    let config = std::fs::read_to_string(cluster.config("gateway")).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), format!("{config}{settings}")).unwrap();

    let line = format!(
        "check gateway --config {} --model {} --max-length {STEP_TOKENS} {flags}",
        file.path().display(),
        golden(MODEL).display()
    );
    assay(&line.split_whitespace().collect::<Vec<_>>(), b"")
}

/// Checks that the report has no problems and contains these words.
#[track_caller]
fn assert_healthy(call: &CommandOutput, words: &[&str]) {
    assert_eq!(call.status, Some(0), "{}{}", call.stdout, call.stderr);
    for words in words {
        assert!(call.stdout.contains(words), "no {words:?} in\n{}", call.stdout);
    }
}

/// Checks that the report has a line for a problem with these words, followed by this hint.
#[track_caller]
fn assert_problem(call: &CommandOutput, words: &str, hint: &str) {
    assert_eq!(call.status, Some(1), "{}{}", call.stdout, call.stderr);
    let lines: Vec<_> = call.stdout.lines().collect();
    let found = lines.windows(2).any(|pair| {
        pair[0].starts_with("  wrong    ")
            && pair[0].contains(words)
            && pair[1].contains("-> ")
            && pair[1].contains(hint)
    });
    assert!(found, "no {words:?} with {hint:?} in\n{}", call.stdout);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_names_what_is_wrong_and_what_to_do() {
    let shape = ClusterShape { gateways: 1, replicas: 1, tensor_parallel: 2, ranks: vec!["0..1", "1..2"] };
    let mut cluster = ProcessCluster::start(1, &shape).await;

    let check_process = |id: String| assay(&["check", "--pid", &id], b"");
    let words = ["the service is running", "a write takes", "r0: serves", "(r0) answers", "r0: accepts this gateway"];
    assert_healthy(&check_process(cluster.gateways[0].id()), &words);
    assert_healthy(&check_process(cluster.replicas[0][1].id()), &["is complete", "r0: serves", "nothing is wrong"]);

    let from_outside = assay(&["check", "--endpoint", &cluster.endpoint(0), "--json"], b"");
    let report: Value = serde_json::from_str(&from_outside.stdout).unwrap();
    assert_eq!((from_outside.status, &report["ok"]), (Some(0), &true.into()));
    assert_eq!(report["sections"][0]["about"], "gateways");

    let authority = CertificateAuthority::new();
    let expired = authority.sign_until("127.0.0.1", 2020);
    let tls = format!("[tls]\ncertificate = {:?}\nkey = {:?}\n", expired.certificate, expired.key);
    assert_problem(
        &check_as_gateway(&cluster, "", &tls),
        "tls.certificate: has expired",
        "docs/reference/cluster.md#tls",
    );

    let unused_url = format!("http://127.0.0.1:{}", free_port());
    let etcd = check_as_gateway(&cluster, &format!("--etcd {unused_url}"), "");
    assert_problem(&etcd, &format!("{unused_url}: "), "docs/runbook.md#assayetcdhasnoleader");
    assert_problem(
        &assay(&["check", "--endpoint", &unused_url], b""),
        &unused_url,
        "check that a gateway is running there",
    );

    assert_problem(&check_incomplete_model(&cluster), "has no model-00002-of-", "copy or download it");
    assert_plan_uses_measurement(&cluster);

    cluster.replicas[0][1].signal("KILL");
    cluster.replicas[0][1].wait();
    assert_problem(&check_as_gateway(&cluster, "", ""), "(r0): ", "nothing listens there");
    // its claim stays until the lease expires
    let is_rank_missing = || check_as_gateway(&cluster, "", "").stdout.contains("is missing");
    wait_until("rank 1 is missing", START_TIMEOUT, is_rank_missing);
    let without_rank = check_as_gateway(&cluster, "", "");
    assert_problem(&without_rank, "r0: rank 1 of 2 is missing", "docs/runbook.md#assayworkerwaits");
}

/// Runs `assay check shard` with a model that lacks a file.
fn check_incomplete_model(cluster: &ProcessCluster) -> CommandOutput {
    let complete = golden("llama-sharded");
    let folder = tempfile::tempdir().unwrap();
    for entry in std::fs::read_dir(complete).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name();
        if !name.to_string_lossy().starts_with("model-00002-of-") {
            std::fs::copy(entry.path(), folder.path().join(name)).unwrap();
        }
    }

    let config = cluster.config("shard");
    let model = folder.path().display().to_string();
    assay(&["check", "shard", "--config", config.to_str().unwrap(), "--model", &model], b"")
}

/// Checks that `assay plan` uses the speed that `assay bench` has measured on the cluster.
fn assert_plan_uses_measurement(cluster: &ProcessCluster) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let file = file.path().to_str().unwrap();
    let endpoint = cluster.endpoint(0);
    let model = golden(MODEL);
    let bench_flags =
        ["--duration", "1s", "--warmup", "0", "--concurrency", "4", "--tokens", "64", "--json", file, "--gpu", "h100"];
    let measured = assay(&[&["bench", "--endpoint", &endpoint], &bench_flags[..]].concat(), b"");
    assert_eq!(measured.status, Some(0), "{}{}", measured.stdout, measured.stderr);
    let figures: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();

    let plan_flags = ["--gpu", "h100", "--bench", file, "--bench-on", "1x2", "--json"];
    let planned = assay(&[&["plan", "--model", model.to_str().unwrap()], &plan_flags[..]].concat(), b"");
    let plan: Value = serde_json::from_str(&planned.stdout).unwrap();

    let two_ranks = &plan["layouts"][1];
    let one_rank = &plan["layouts"][0];
    assert_eq!((&two_ranks["speed"], &one_rank["speed"]), (&"measured".into(), &"scaled".into()));
    let found = two_ranks["tokens_per_second"].as_f64();
    let expected = figures["computed_tokens_per_second"].as_f64();
    assert!((found.unwrap() / expected.unwrap() - 1.0).abs() < 1e-9, "{found:?}, measured {expected:?}");
}
