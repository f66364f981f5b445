//! Tests that scores survive a kill, and that scores of different origin are never mixed.

use serde_json::json;

use super::*;

fn header(fingerprint: &str) -> Header {
    let source = InputFile { file: "rows.jsonl".to_owned(), sha256: "ab".to_owned() };
    Header {
        benchmark: "pairs".to_owned(),
        data: vec![source],
        model: "m".to_owned(),
        fingerprint: fingerprint.to_owned(),
        dtype: Some("f32".to_owned()),
        bos: "kept".to_owned(),
        max_length: 2048,
        truncate: "left".to_owned(),
        strict_special_tokens: false,
    }
}

fn scored(number: u64) -> ScoredComparison {
    ScoredComparison {
        number,
        id: json!(number),
        chosen: 1,
        scores: vec![0.1 + 0.2, -3.5],
        tokens: vec![7, 9],
        ..ScoredComparison::default()
    }
}

#[test]
fn reopening_a_store_keeps_only_complete_records() {
    let folder = tempfile::tempdir().unwrap();
    let open = || Store::open(Some(folder.path())).unwrap();
    let mut store = open();
    // a gateway without a replica does not know the fingerprint
    store.begin(header("")).unwrap();
    (1..=3).for_each(|number| store.add(scored(number), "f").unwrap());
    assert!(Store::open(Some(folder.path())).is_err_and(|error| format!("{error:#}").contains("another run")));
    drop(store);
    let path = folder.path().join(SCORES);
    let text = std::fs::read(&path).unwrap();
    let last = text.iter().rposition(|byte| *byte == b'{').unwrap();
    for length in last..text.len() {
        std::fs::write(&path, &text[..length]).unwrap();
        let mut store = open();
        assert_eq!(store.scored.keys().copied().collect::<Vec<_>>(), [1, 2]);
        store.begin(header("f")).unwrap();
        store.add(scored(3), "f").unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), text);
    }
    // a file with only the header counts as empty
    std::fs::write(&path, &text[..text.iter().position(|byte| *byte == b'\n').unwrap() + 1]).unwrap();
    let mut store = open();
    store.begin(header("g")).unwrap();
    store.add(scored(1), "g").unwrap();
    drop(store);
    let results = Results::read(folder.path()).unwrap();
    assert_eq!((results.header, results.scored), (Some(header("g")), vec![scored(1)]));
}

#[test]
fn scores_of_two_kinds_are_not_mixed() {
    let folder = tempfile::tempdir().unwrap();
    let mut store = Store::open(Some(folder.path())).unwrap();
    store.begin(header("f")).unwrap();
    store.add(scored(1), "f").unwrap();
    let refused = |result: Result<()>, why: &str| {
        let error = result.unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    };
    refused(store.add(scored(2), "g"), "a new score has fingerprint g, but the existing scores have f");
    refused(store.begin(header("g")), "fingerprint is \"g\", but was \"f\"");
    // scores of the same weights by earlier kernels can be continued
    let model = |earlier: &str| Model {
        fingerprint: "g".to_owned(),
        earlier_fingerprints: vec![earlier.to_owned()],
        ..Model::default()
    };
    store.renew(&model("e"));
    refused(store.begin(header("g")), "fingerprint is \"g\", but was \"f\"");
    store.renew(&model("f"));
    store.begin(header("g")).unwrap();
    store.header = Some(header("f"));
    refused(store.begin(Header { max_length: 9, ..header("f") }), "max_length is 9, but was 2048");
    let other = InputFile { file: "rows.jsonl".to_owned(), sha256: "cd".to_owned() };
    refused(store.begin(Header { data: vec![other], ..header("f") }), "data is");
    // the same contents under other names
    let moved = InputFile { file: "elsewhere.jsonl".to_owned(), sha256: "ab".to_owned() };
    store.begin(Header { data: vec![moved], model: "n".to_owned(), dtype: None, ..header("f") }).unwrap();
    drop(store);
    // files of other programs are not touched
    let other = "{\"prompt\": \"a\"}\n{\"prompt\": \"b\"}";
    std::fs::write(folder.path().join(SCORES), other).unwrap();
    let error = format!("{:#}", Store::open(Some(folder.path())).map(drop).unwrap_err());
    assert!(error.contains("not a score file"), "{error}");
    assert_eq!(std::fs::read_to_string(folder.path().join(SCORES)).unwrap(), other);
}
