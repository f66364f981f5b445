//! Tests the JSON, the readiness and the rates of a status.

use super::*;

pub(super) fn example_status() -> v1::GetStatusResponse {
    let model = v1::ModelStatus {
        name: "skywork".to_owned(),
        max_length: 4096,
        is_asleep: false,
        dtype: "int8".to_owned(),
        max_accepted_length: 4096,
        generation: 3,
        fingerprint: "0123456789abcdef0123".to_owned(),
        replicas_ready: 1,
        replicas_standby: 2,
        conversations: 40,
        waiting_tokens: 12_000,
        sent_tokens: 800,
        tokens_per_second: 1234.5,
        retried: 1,
        waiting: vec![v1::TenantStatus {
            tenant: "team-a".to_owned(),
            tokens: 12_000,
            oldest_seconds: 2.25,
            pieces: 3,
        }],
        scored_tokens: 1000,
        scores: 10,
    };

    let rank = |rank, progress: v1::RankProgress| v1::RankStatus { rank, progress: progress.into() };
    let replica = v1::ReplicaStatus {
        known_answer_error: None,
        known_answers: None,
        is_idle: false,
        name: "r0".to_owned(),
        model: "skywork".to_owned(),
        address: "10.0.0.1:50061".to_owned(),
        epoch: 7,
        world_size: 2,
        ranks: vec![rank(0, v1::RankProgress::Serving), rank(1, v1::RankProgress::Serving)],
        state: v1::ReplicaState::Ready.into(),
        reason: String::new(),
        tokens_per_second: 1300,
        slowdown: Some(9),
        duplicates: Vec::new(),
        kind: v1::ReplicaKind::Shards.into(),
    };
    let lost = v1::ReplicaStatus {
        name: "r1".to_owned(),
        ranks: vec![rank(1, v1::RankProgress::Ready), rank(2, v1::RankProgress::Loading)],
        world_size: 4,
        state: v1::ReplicaState::Lost.into(),
        reason: "connection refused".to_owned(),
        tokens_per_second: 0,
        slowdown: None,
        ..replica.clone()
    };

    v1::GetStatusResponse {
        rewards: Vec::new(),
        other_gateways: Vec::new(),
        vanished_gateways: Vec::new(),
        tenant: String::new(),
        warnings: Vec::new(),
        warning_details: Vec::new(),
        gateway: "gw-0".to_owned(),
        models: vec![model],
        replicas: vec![replica, lost],
        named_runs: Vec::new(),
        usage: vec![example_usage()],
        waits: Vec::new(),
        budgets: Vec::new(),
        registry_fault: String::new(),
    }
}

fn example_usage() -> v1::Usage {
    let lately = v1::ScoreSpread {
        scores: 120,
        mean: 3.456,
        deviation: 1.5,
        length_correlation: 0.25,
        truncated: 0.125,
        generation: 3,
        mean_response_characters: Some(41.7),
        repeated: Some(0.5),
        without_spread: Some(1.0),
        ..v1::ScoreSpread::default()
    };
    v1::Usage {
        tenant: "team-a".to_owned(),
        model: "27b".to_owned(),
        generations: vec![v1::ScoreSpread { scores: 900, ..lately.clone() }],
        lately: Some(lately),
        ..v1::Usage::default()
    }
}

#[test]
fn json_output_has_state_names_and_overall_readiness() {
    let json =
        serde_json::to_value(StatusJson { ready: is_ready(&example_status()), asleep: &[], status: &example_status() })
            .unwrap();
    assert_eq!((&json["ready"], &json["gateway"]), (&true.into(), &"gw-0".into()));

    let words = |number: usize| (&json["replicas"][number]["state"], &json["replicas"][number]["ranks"][1]["progress"]);
    assert_eq!(words(0), (&"ready".into(), &"serving".into()));
    assert_eq!(words(1), (&"lost".into(), &"loading".into()));

    let waiting = serde_json::json!([{ "tenant": "team-a", "tokens": 12_000, "oldest_seconds": 2.25, "pieces": 3 }]);
    assert_eq!(json["models"][0]["waiting"], waiting);
}

#[test]
fn each_model_needs_a_replica() {
    let mut status = example_status();
    assert!(is_ready(&status));

    let without_replica = v1::ModelStatus { replicas_ready: 0, ..status.models[0].clone() };
    status.models.push(without_replica);
    assert!(!is_ready(&status));
}

#[test]
fn the_rate_is_measured_between_two_readings_of_the_same_gateway() {
    let before = example_status();
    let rate_after = |gateway: &str, scored_tokens| {
        let mut status = example_status();
        status.gateway = gateway.to_owned();
        status.models[0].scored_tokens = scored_tokens;
        measure_since(&mut status, &before, Duration::from_secs(2));
        status.models[0].tokens_per_second
    };

    assert_eq!(rate_after("gw-0", 1500), 250.0);
    assert_eq!(rate_after("gw-0", 1000), 0.0);
    // Restarted, or another gateway.
    assert_eq!(rate_after("gw-0", 500), 1234.5);
    assert_eq!(rate_after("gw-1", 1500), 1234.5);
}

#[test]
fn warnings_come_first_and_flags_select_a_run() {
    #[derive(clap::Parser)]
    struct Flags {
        #[command(flatten)]
        status: args::Status,
    }
    let select = |status: &mut v1::GetStatusResponse, tenant| {
        select_runs(status, &<Flags as clap::Parser>::parse_from(["status", "--tenant", tenant]).status)
    };

    let mut status = example_status();
    let run = v1::RunStatus { warnings: vec!["hacked".to_owned()], ..v1::RunStatus::default() };
    status.usage.push(v1::Usage { tenant: "team-b".to_owned(), run: Some(run), ..example_usage() });
    assert!(tables::render(&status).starts_with("WARNING for tenant team-b: hacked\n\ngateway"));

    assert!(select(&mut status, "team-c").unwrap_err().to_string().contains("--tenant team-b --model 27b"));
    select(&mut status, "team-a").unwrap();
    let text = tables::render_runs(&status);
    assert!(text.starts_with("SCORES OF 27b") && !text.contains("team-b"), "{text}");
}
