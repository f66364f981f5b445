//! Tests the findings for complete and broken replicas.

use discovery::Incarnation;

use super::*;
use crate::check::finding::Mark;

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
        ..RankRecord::default()
    };
    let holder = Incarnation::new(u128::from(number) + replica.bytes().map(u128::from).sum::<u128>() * 100);
    Rank { replica: replica.to_owned(), number, record, holder }
}

fn changed(number: u32, change: impl Fn(&mut RankRecord)) -> Rank {
    let mut rank = rank("a", number);
    change(&mut rank.record);
    rank
}

#[track_caller]
fn finds(found: impl IntoIterator<Item = Finding>, mark: Mark, words: &str) {
    let found: Vec<_> = found.into_iter().collect();
    assert!(found.len() == 1 && found[0].mark == mark && found[0].text.contains(words), "{found:?}");
}

#[test]
fn missing_mismatched_and_loading_ranks_are_reported() {
    finds(replicas(&[rank("a", 0), rank("a", 1)]), Mark::Ok, "a: serves m with 2 ranks, in epoch 7");
    finds(replicas(&[rank("a", 1)]), Mark::Wrong, "a: rank 0 of 2 is missing");
    let huge = changed(0, |record| record.world_size = u32::MAX);
    finds(replicas(&[huge]), Mark::Wrong, "a: rank 1, 2, 3, 4, 5, 6, 7, 8 of 4294967295 is missing");
    let other = changed(1, |record| record.fingerprint = "f".to_owned());
    finds(
        replicas(&[rank("a", 0), other]),
        Mark::Wrong,
        "ranks 0 and 1 are configured differently: fingerprint 0123456789abcdef and fingerprint f",
    );
    let loads = changed(1, |record| record.state = RankState::Loading.into());
    finds(replicas(&[rank("a", 0), loads]), Mark::Warning, "rank 0 serving, rank 1 loading");
    let behind = changed(1, |record| record.epoch = 6);
    finds(replicas(&[rank("a", 0), behind]), Mark::Warning, "is not serving yet");
}

#[test]
fn versions_of_a_model_are_told_apart() {
    let mut other = rank("b", 0);
    assert_eq!(versions(&[rank("a", 0), other.clone()]), []);
    other.record.generation = 2;
    finds(versions(&[rank("a", 0), other]), Mark::Warning, "generation 2 with fingerprint 0123456789ab (b)");
}

#[test]
fn each_worker_has_an_address_that_others_can_dial() {
    let at = |number, address: &str| changed(number, |record| record.address = address.to_owned());
    assert_eq!(addresses(&[rank("a", 0), rank("a", 1)]), []);
    assert_eq!(addresses(&[at(0, "127.0.0.1:1"), at(1, "127.0.0.1:2")]), []);
    finds(addresses(&[at(0, "127.0.0.1:1"), rank("a", 1)]), Mark::Wrong, "which only its own machine can reach");
    finds(addresses(&[at(0, "0.0.0.0:7610")]), Mark::Wrong, "which others cannot connect to");
    finds(addresses(&[at(0, "10.0.0.9:1"), at(1, "10.0.0.9:1")]), Mark::Wrong, "two workers advertise");
    // one worker with both ranks
    let both = Rank { number: 1, ..at(0, "10.0.0.9:1") };
    assert_eq!(addresses(&[at(0, "10.0.0.9:1"), both]), []);
}

#[test]
fn models_without_replicas_and_ranks_claimed_by_others_are_errors() {
    assert_eq!(served("m", &[rank("a", 0)]), None);
    finds(served("n", &[rank("a", 0)]), Mark::Wrong, "n: no replica is registered in etcd, only replicas of m");
    let settings = |address: &str, ranks| ShardSettings {
        replica: "a".to_owned(),
        ranks: Some(format!("{ranks:?}").parse().unwrap()),
        advertise: Some(address.to_owned()),
        ..ShardSettings::default()
    };
    let ranks = [rank("a", 0), rank("a", 1)];
    let own = |address: &str| {
        let settings = settings(address, 1..2);
        taken(&settings, own_rank(&settings, &ranks).unwrap())
    };
    assert_eq!((own("10.0.0.1:7610"), own("127.0.0.1:0")), (None, None));
    finds(own("10.0.0.5:7610"), Mark::Wrong, "rank 1 belongs to the worker at 10.0.0.1:7610");
}

#[test]
fn an_unregistered_worker_and_its_different_fingerprint_are_warnings() {
    let settings = ShardSettings { replica: "c".to_owned(), name: Some("m".to_owned()), ..ShardSettings::default() };
    let ranks = [rank("a", 0), rank("a", 1)];
    assert_eq!(own_rank(&settings, &ranks), None);
    let found = |fingerprint: &str| unregistered_worker(&settings, &ranks, Some(fingerprint.to_owned()));
    finds(found(&ranks[0].record.fingerprint), Mark::Warning, "c: the ranks of these settings are not registered");
    finds(
        found("fedcba9876543210").pop(),
        Mark::Warning,
        "fingerprint fedcba987654, but other replicas have 0123456789ab",
    );
}
