//! Tests that scores survive a kill, and that scores of different origin are never mixed.

use std::fs;

use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::research::InputFile;

fn input_file(name: &str, sha256: &str) -> InputFile {
    InputFile { file: name.to_owned(), sha256: sha256.to_owned() }
}

fn header(fingerprint: &str) -> Header {
    Header {
        rubric: None,
        rubric_column: None,
        benchmark: "pairs".to_owned(),
        data: vec![input_file("rows.jsonl", "ab")],
        columns: None,
        comparisons: None,
        unreadable_after: Vec::new(),
        model: "m".to_owned(),
        judge: String::new(),
        fingerprint: fingerprint.to_owned(),
        dtype: Some("f32".to_owned()),
        bos: "kept".to_owned(),
        max_length: 2048,
        truncate: "left".to_owned(),
        strict_special_tokens: false,
        reward: None,
        readers: Readers::current(),
        reads_row_rubrics: false,
        messages: conversation::MessageOptions::default(),
    }
}

fn comparison(number: u64) -> ScoredComparison {
    ScoredComparison {
        number,
        id: json!(number),
        chosen: 1,
        scores: vec![0.1 + 0.2, -3.5],
        tokens: vec![7, 9],
        ..ScoredComparison::default()
    }
}

fn open(folder: &TempDir) -> Result<OpenedStore> {
    OpenedStore::open(Some(folder.path()))
}

fn begin(folder: &TempDir, header: Header) -> Result<ComparisonStore> {
    open(folder)?.begin(header, [])
}

/// Creates a folder with one score, whose fingerprint is `f`.
fn folder_with_a_score() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    begin(&folder, header("f")).unwrap().add(comparison(1), "f").unwrap();
    folder
}

#[track_caller]
fn assert_refused<T>(result: Result<T>, reason: &str) {
    let error = format!("{:#}", result.map(drop).unwrap_err());
    assert!(error.contains(reason), "{error}");
}

#[test]
fn reopening_a_store_keeps_only_complete_records() {
    let folder = tempfile::tempdir().unwrap();
    // a gateway without a replica does not know the fingerprint
    let mut store = begin(&folder, header("")).unwrap();
    for number in 1..=3 {
        store.add(comparison(number), "f").unwrap();
    }
    drop(store);

    let path = folder.path().join(SCORES_FILE);
    let complete = fs::read(&path).unwrap();
    let last_line_start = complete.iter().rposition(|byte| *byte == b'{').unwrap();
    for length in last_line_start..complete.len() {
        fs::write(&path, &complete[..length]).unwrap();
        let mut store = begin(&folder, header("f")).unwrap();
        assert_eq!(store.scored.keys().copied().collect::<Vec<_>>(), [1, 2]);

        store.add(comparison(3), "f").unwrap();
        assert_eq!(fs::read(&path).unwrap(), complete);
    }
}

#[test]
fn a_file_with_only_a_header_counts_as_empty() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join(SCORES_FILE), serde_json::to_string(&header("f")).unwrap() + "\n").unwrap();

    begin(&folder, header("g")).unwrap().add(comparison(1), "g").unwrap();

    let results = Results::read(folder.path(), &records::Columns::default()).unwrap();
    assert_eq!((results.header, results.scored), (Some(header("g")), vec![comparison(1)]));
}

#[test]
fn scores_of_two_kinds_are_not_mixed() {
    let folder = folder_with_a_score();

    let added = begin(&folder, header("f")).unwrap().add(comparison(2), "g");
    assert_refused(added.map_err(Into::into), "a new score has fingerprint g, but the existing scores have f");
    assert_refused(begin(&folder, header("g")), "fingerprint is \"g\", but was \"f\"");
    assert_refused(begin(&folder, Header { max_length: 9, ..header("f") }), "max_length is 9, but was 2048");
    assert_refused(begin(&folder, Header { data: vec![input_file("rows.jsonl", "cd")], ..header("f") }), "data is");
}

#[test]
fn the_same_data_and_model_may_have_other_names() {
    let folder = folder_with_a_score();
    let data = vec![input_file("elsewhere.jsonl", "ab")];

    begin(&folder, Header { data, model: "n".to_owned(), dtype: None, ..header("f") }).unwrap();
}

#[test]
fn scores_of_the_same_weights_by_earlier_kernels_can_be_continued() {
    let folder = folder_with_a_score();
    let begin_after_upgrade = |earlier: &str| {
        let earlier_fingerprints = vec![earlier.to_owned()];
        let mut store = open(&folder).unwrap();
        store.upgrade_fingerprint(&Model { fingerprint: "g".to_owned(), earlier_fingerprints, ..Model::default() });
        store.begin(header("g"), [])
    };

    assert_refused(begin_after_upgrade("e"), "fingerprint is \"g\", but was \"f\"");
    begin_after_upgrade("f").unwrap();
}

#[test]
fn files_of_other_programs_are_not_touched() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join(SCORES_FILE);
    let foreign = "{\"prompt\": \"a\"}\n{\"prompt\": \"b\"}";
    fs::write(&path, foreign).unwrap();

    assert_refused(open(&folder), "not a score file");
    assert_eq!(fs::read_to_string(&path).unwrap(), foreign);
}

#[test]
fn old_scores_of_rows_with_rubrics_are_removed_once() {
    let folder = folder_with_a_score();
    begin(&folder, header("f")).unwrap().add(comparison(2), "f").unwrap();
    let begin_judge =
        |fingerprint| open(&folder)?.begin(Header { reads_row_rubrics: true, ..header(fingerprint) }, [2]);

    assert_refused(begin_judge("g"), "fingerprint");
    assert_eq!(Results::read(folder.path(), &records::Columns::default()).unwrap().scored.len(), 2);

    let mut store = begin_judge("f").unwrap();
    assert_eq!(Results::read(folder.path(), &records::Columns::default()).unwrap().scored, [comparison(1)]);
    store.add(comparison(2), "f").unwrap();
    drop(store);
    assert_eq!(begin_judge("f").unwrap().scored.len(), 2);
}

#[test]
fn an_option_that_refuses_the_first_row_is_named_as_the_change() {
    let messages =
        conversation::MessageOptions { unread: Some(conversation::UnreadAction::Refuse), ..Default::default() };
    let refusing = Header { bos: "unspecified".to_owned(), messages, ..header("f") };
    assert_refused(begin(&folder_with_a_score(), refusing), "unread is \"refuse\"");
}

#[test]
fn scores_of_other_columns_are_not_reused() {
    let with_columns = |names: [&str; 3]| Header { columns: Some(names.map(str::to_owned).to_vec()), ..header("f") };
    let folder = tempfile::tempdir().unwrap();
    begin(&folder, with_columns(["q", "a", "b"])).unwrap().add(comparison(1), "f").unwrap();

    let error = begin(&folder, with_columns(["q", "b", "a"])).err().unwrap();
    assert!(error.to_string().starts_with("columns is"), "{error}");
    for folder in [folder, folder_with_a_score()] {
        assert_eq!(begin(&folder, with_columns(["q", "a", "b"])).unwrap().scored.len(), 1);
    }
}

#[test]
fn normalized_scores_do_not_continue_those_without_a_recorded_reward() {
    let continues = |normalize| {
        let options = reward::RewardOptions { normalize: Some(normalize), ..reward::RewardOptions::default() };
        let reward = Some(reward::RewardIdentity::new(&options, None, None));
        let store = OpenedStore { stored_header: Some(header("a")), ..OpenedStore::default() };
        store.begin(Header { reward, ..header("a") }, []).is_ok()
    };
    assert_eq!([false, true].map(continues), [true, false]);
}
