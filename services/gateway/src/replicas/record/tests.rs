//! Tests of valid and invalid keys and records of ranks.

use discovery::Incarnation;

use super::*;

fn record() -> RankRecord {
    let (model, address, fingerprint) = ("m".to_owned(), "h:1".to_owned(), "f".to_owned());
    let state = RankState::Serving.into();
    RankRecord { model, state, address, world_size: 2, epoch: 7, generation: 1, fingerprint, problem: String::new() }
}

fn try_read(key: &str, record: &RankRecord) -> Result<Option<Record>, String> {
    read(&member(key, record.encode_to_vec()))
}

fn member(key: &str, value: Vec<u8>) -> Member {
    Member { key: Key::new(key).unwrap(), value, holder: Incarnation::new(9), revision: 5 }
}

#[test]
fn a_record_is_read_from_its_key_and_value() {
    let expected = Record {
        replica: "a".to_owned(),
        rank: 1,
        model: "m".to_owned(),
        state: RankPhase::Serving,
        ranks: 2,
        holder: RankHolder { address: "h:1".to_owned(), epoch: 7, incarnation: 9 },
        version: Version { generation: 1, fingerprint: "f".into() },
        problem: String::new(),
    };
    assert_eq!(try_read("replicas/a/ranks/1", &record()), Ok(Some(expected)));
}

#[test]
fn keys_other_than_rank_keys_are_ignored() {
    for key in ["replicas/a/epoch", "replicas/a/ranks", "replicas/a/ranks/x", "replicas/a/ranks/1/2", "nodes/a/ranks/1"]
    {
        assert_eq!(try_read(key, &record()), Ok(None), "{key}");
    }
}

#[test]
fn invalid_records_are_errors() {
    let bad = |change: fn(&mut RankRecord)| {
        let mut record = record();
        change(&mut record);
        try_read("replicas/a/ranks/1", &record).unwrap_err()
    };
    assert_eq!(bad(|record| record.state = 0), "unknown state 0");
    assert_eq!(bad(|record| record.state = 99), "unknown state 99");
    assert_eq!(bad(|record| record.world_size = 1), "rank 1 of 1");
    assert_eq!(bad(|record| record.epoch = 0), "it is serving, but has no address or no epoch");
    assert_eq!(bad(|record| record.address.clear()), "it is serving, but has no address or no epoch");
    assert!(read(&member("replicas/a/ranks/1", b"\xff\xff".to_vec())).is_err());
}

#[test]
fn fuzz_records() {
    let read = |bytes: &[u8]| drop(read(&member("replicas/a/ranks/1", bytes.to_vec())));
    fuzz::run("records", fuzz::Kind::Parser, &[record().encode_to_vec()], read);
}
