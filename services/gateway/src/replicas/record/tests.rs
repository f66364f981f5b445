//! Tests of valid and invalid keys and records of ranks.

use discovery::Incarnation;

use super::*;

fn record() -> RankRecord {
    RankRecord {
        model: "m".to_owned(),
        state: RankState::Serving.into(),
        address: "h:1".to_owned(),
        world_size: 2,
        epoch: 7,
        generation: 1,
        fingerprint: "f".to_owned(),
        details: None,
        problem: String::new(),
        configured_replica: "a".to_owned(),
        ..RankRecord::default()
    }
}

fn try_read(key: &str, record: &RankRecord) -> Result<Option<RegisteredRank>, String> {
    read_rank(&member(key, record.encode_to_vec()))
}

fn member(key: &str, value: Vec<u8>) -> Member {
    Member { key: Key::new(key).unwrap(), value, holder: Incarnation::new(9), revision: 5 }
}

#[test]
fn a_record_is_read_from_its_key_and_value() {
    let expected = RegisteredRank {
        replica: "a".to_owned(),
        configured_replica: "a".to_owned(),
        rank: 1,
        model: "m".to_owned(),
        state: RankPhase::Serving,
        ranks: 2,
        holder: RankHolder { address: "h:1".to_owned(), epoch: 7, incarnation: 9 },
        version: Version { generation: 1, fingerprint: "f".into() },
        details: None,
        problem: String::new(),
    };
    assert_eq!(try_read("replicas/a/ranks/1", &record()), Ok(Some(expected)));
}

#[test]
fn the_configured_replica_is_read_from_its_field_whatever_the_key() {
    for (key, name) in [("replicas/a+1/ranks/1", "a+1"), ("replicas/other/ranks/1", "a")] {
        let record = RankRecord { configured_replica: name.to_owned(), ..record() };
        assert_eq!(try_read(key, &record).unwrap().unwrap().configured_replica, name);
    }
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
    let error_after = |change: fn(&mut RankRecord)| {
        let mut record = record();
        change(&mut record);
        try_read("replicas/a/ranks/1", &record).unwrap_err()
    };
    assert_eq!(error_after(|record| record.state = 0), "unknown state 0");
    assert_eq!(error_after(|record| record.state = 99), "unknown state 99");
    assert_eq!(error_after(|record| record.world_size = 1), "rank 1 of 1");
    assert_eq!(error_after(|record| record.epoch = 0), "it is serving, but has no address or no epoch");
    assert_eq!(error_after(|record| record.address.clear()), "it is serving, but has no address or no epoch");
    assert!(read_rank(&member("replicas/a/ranks/1", b"\xff\xff".to_vec())).is_err());
}

#[test]
fn fuzz_records() {
    let read_rank = |bytes: &[u8]| drop(read_rank(&member("replicas/a/ranks/1", bytes.to_vec())));
    fuzz::run("records", fuzz::Kind::Parser, &[record().encode_to_vec()], read_rank);
}

/// Gateways of two releases share the hold during an upgrade, so each must read what the other writes.
#[test]
fn the_stored_hold_of_a_release_is_read_and_written_again() {
    check_stored_hold("0.8.0");
    check_stored_hold("0.9.0");
    check_stored_hold("0.10.0");
    check_stored_hold("0.11.0");
    check_stored_hold("0.12.0");
    check_stored_hold("0.13.0");
}

fn check_stored_hold(version: &str) {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/stored").join(version);
    let stored = std::fs::read(folder.join("hold.bin")).unwrap();
    // etcdctl has printed the key and the entry as lines, and an entry begins with a line that names its writer
    let lines: Vec<_> = stored.strip_suffix(b"\n").unwrap().splitn(3, |byte| *byte == b'\n').collect();
    let [key, _writer, value] = lines[..] else { panic!("{lines:?}") };
    let key = str::from_utf8(key).unwrap().strip_prefix("assay/").unwrap();

    let Some(RegistryChange::Held { model, hold }) = read_choices(&member(key, value.to_vec())).pop() else {
        panic!("{key} is not read as a hold");
    };
    assert_eq!((&*model, &*hold.replica, hold.version.generation), ("qwen3", "a", 1));
    let identities = std::fs::read_to_string(folder.join("identities.json")).unwrap();
    let identities: serde_json::Value = identities.parse().unwrap();
    assert_eq!(identities["qwen3"]["fingerprints"]["qwen3"][0], *hold.version.fingerprint);

    assert_eq!(registry::hold(&model), key);
    // new fields may follow, because the release skips them
    assert!(encode_hold(&model, &hold).starts_with(value));
}

#[test]
fn a_hold_keeps_all_fingerprints_of_its_loaded_versions() {
    let mut fingerprints = protocol::Fingerprints { digest: Some("files".to_owned()), ..Default::default() };
    fingerprints.model = fingerprints.add("model".to_owned(), vec!["earlier model".to_owned()]);
    fingerprints.normalization = "[0.5,2.0]".to_owned();
    let of_adapter = fingerprints.add("adapter".to_owned(), vec!["earlier adapter".to_owned()]);
    fingerprints.adapters.insert("math".into(), of_adapter);

    let version = |generation| Version { generation, fingerprint: "all".into() };
    let other = LoadedVersion { version: version(1), numerics: "f32".into(), fingerprints: fingerprints.into() };
    let loaded = Arc::new([(1, other)].into());
    let hold = Hold { replica: "a".into(), version: version(2), details: None, peak_replicas: Some(1), loaded };
    assert_eq!(decode_hold(&member(&registry::hold("m"), encode_hold("m", &hold))), Some(("m".to_owned(), hold)));
}
