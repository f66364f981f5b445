//! Tests the findings for complete and broken replicas.

use discovery::Incarnation;

use super::*;
use crate::check::finding::Severity;

/// Returns a serving rank of a replica with two, on a worker of its own.
pub(in crate::check) fn rank(replica: &str, number: u32) -> Rank {
    let record = RankRecord {
        model: "m".to_owned(),
        state: RankState::Serving.into(),
        address: format!("10.0.0.{number}:7610"),
        world_size: 2,
        epoch: 7,
        generation: 1,
        fingerprint: "0123456789abcdef".to_owned(),
        configured_replica: replica.to_owned(),
        ..RankRecord::default()
    };
    let holder = Incarnation::new(u128::from(number) + replica.bytes().map(u128::from).sum::<u128>() * 100);
    Rank { replica: replica.to_owned(), number, record, holder }
}

fn changed_rank(number: u32, change: impl Fn(&mut RankRecord)) -> Rank {
    let mut rank = rank("a", number);
    change(&mut rank.record);
    rank
}

#[track_caller]
fn check_finding(findings: impl IntoIterator<Item = Finding>, severity: Severity, words: &str) {
    let findings: Vec<_> = findings.into_iter().collect();
    assert!(
        findings.len() == 1 && findings[0].severity == severity && findings[0].text.contains(words),
        "{findings:?}"
    );
}

#[test]
fn missing_mismatched_and_loading_ranks_are_reported() {
    check_finding(judge_replicas(&[rank("a", 0), rank("a", 1)]), Severity::Ok, "a: serves m with 2 ranks, in epoch 7");
    check_finding(judge_replicas(&[rank("a", 1)]), Severity::Error, "a: rank 0 of 2 is missing");
    let huge = changed_rank(0, |record| record.world_size = u32::MAX);
    check_finding(judge_replicas(&[huge]), Severity::Error, "a: rank 1, 2, 3, 4, 5, 6, 7, 8 of 4294967295 is missing");

    let other = changed_rank(1, |record| record.fingerprint = "f".to_owned());
    check_finding(
        judge_replicas(&[rank("a", 0), other]),
        Severity::Error,
        "ranks 0 and 1 are configured differently: fingerprint 0123456789abcdef and fingerprint f",
    );

    let loading = changed_rank(1, |record| record.state = RankState::Loading.into());
    check_finding(judge_replicas(&[rank("a", 0), loading]), Severity::Warning, "rank 0 serving, rank 1 loading");
    let faulty = changed_rank(1, |record| record.problem = "other bits".to_owned());
    check_finding(judge_replicas(&[rank("a", 0), faulty]), Severity::Error, "other bits");
    let behind = changed_rank(1, |record| record.epoch = 6);
    check_finding(judge_replicas(&[rank("a", 0), behind]), Severity::Warning, "is not serving yet");
}

#[test]
fn versions_of_a_model_are_told_apart() {
    let mut other = rank("b", 0);
    assert_eq!(judge_versions(&[rank("a", 0), other.clone()]), []);
    other.record.generation = 2;
    check_finding(
        judge_versions(&[rank("a", 0), other]),
        Severity::Warning,
        "generation 2 with fingerprint 0123456789ab (b)",
    );
}

#[test]
fn each_worker_has_an_address_that_others_can_dial() {
    let at = |number, address: &str| changed_rank(number, |record| record.address = address.to_owned());
    assert_eq!(judge_addresses(&[rank("a", 0), rank("a", 1)]), []);
    assert_eq!(judge_addresses(&[at(0, "127.0.0.1:1"), at(1, "127.0.0.1:2")]), []);
    check_finding(
        judge_addresses(&[at(0, "127.0.0.1:1"), rank("a", 1)]),
        Severity::Error,
        "which only its own machine can reach",
    );
    check_finding(judge_addresses(&[at(0, "0.0.0.0:7610")]), Severity::Error, "which others cannot connect to");
    check_finding(
        judge_addresses(&[at(0, "10.0.0.9:1"), at(1, "10.0.0.9:1")]),
        Severity::Error,
        "two workers advertise",
    );

    // One worker with both ranks.
    let both = Rank { number: 1, ..at(0, "10.0.0.9:1") };
    assert_eq!(judge_addresses(&[at(0, "10.0.0.9:1"), both]), []);
}

#[test]
fn models_without_replicas_and_ranks_claimed_by_others_are_errors() {
    assert_eq!(judge_served_model("m", &[rank("a", 0)]), None);
    check_finding(
        judge_served_model("n", &[rank("a", 0)]),
        Severity::Error,
        "n: no replica is registered in etcd, only replicas of m",
    );

    let settings = |address: &str, ranks| ShardSettings {
        replica: "a".to_owned(),
        ranks: Some(format!("{ranks:?}").parse().unwrap()),
        advertise: Some(address.to_owned()),
        ..ShardSettings::default()
    };
    let ranks = [rank("a", 0), rank("a", 1)];
    let judge_at = |address: &str| {
        let settings = settings(address, 1..2);
        judge_rank_owner(&settings, find_own_rank(&settings, &ranks).unwrap())
    };

    assert_eq!((judge_at("10.0.0.1:7610"), judge_at("127.0.0.1:0")), (None, None));
    check_finding(judge_at("10.0.0.5:7610"), Severity::Error, "rank 1 belongs to the worker at 10.0.0.1:7610");
}

#[test]
fn an_unregistered_worker_and_its_different_fingerprint_are_warnings() {
    let settings = ShardSettings {
        replica: "c".to_owned(),
        model: crate::settings::ModelSettings::new("m"),
        ..ShardSettings::default()
    };
    let ranks = [rank("a", 0), rank("a", 1)];
    assert_eq!(find_own_rank(&settings, &ranks), None);

    let judge_with = |fingerprint: &str| judge_unregistered_worker(&settings, &ranks, Some(fingerprint.to_owned()));
    check_finding(
        judge_with(&ranks[0].record.fingerprint),
        Severity::Warning,
        "c: the ranks of these settings are not registered",
    );
    check_finding(
        judge_with("fedcba9876543210").pop(),
        Severity::Warning,
        "fingerprint fedcba987654, but other replicas have 0123456789ab",
    );
}

/// Returns the rank of a generation that was loaded into the process of another rank.
fn loaded_beside(configured: &Rank, fingerprint: &str) -> Rank {
    let record = RankRecord {
        generation: 2,
        fingerprint: fingerprint.to_owned(),
        configured_replica: configured.replica.clone(),
        ..configured.record.clone()
    };
    let holder = Incarnation::new(configured.holder.number() + 7);
    Rank { replica: format!("{}+2", configured.replica), number: configured.number, record, holder }
}

#[test]
fn the_versions_and_the_models_of_one_process_are_no_fault() {
    let [first, second] = [rank("a", 0), rank("b", 1)];
    let mut other_model = rank("a:n", 0);
    other_model.record.model = "n".to_owned();
    let mut ranks = vec![loaded_beside(&first, "f"), loaded_beside(&second, "f"), first, second, other_model];
    assert_eq!((judge_addresses(&ranks), judge_versions(&ranks)), (vec![], vec![]));

    let settings = ShardSettings { replica: "a".to_owned(), ..ShardSettings::default() };
    assert_eq!(find_own_rank(&settings, &ranks[..1]), Some(&ranks[0]));

    // real faults still show beside them
    ranks[1].record.fingerprint = "g".to_owned();
    check_finding(judge_versions(&ranks), Severity::Warning, "generation 2 with fingerprint g (b+2)");
    ranks.push(rank("c", 0));
    check_finding(judge_addresses(&ranks), Severity::Error, "a and c: two workers advertise");
}
