//! Tests that a score file resumes from the files that released versions leave, and only with the same header.

use records::RowLocation;
use tempfile::TempDir;

use super::*;

/// The sidecar file of [`header`], as released versions write it.
const STORED_HEADER: &str = concat!(
    r#"{"input":["ab"],"columns":[["prompt","q"]],"fingerprint":"f","max_length":512,"truncate":"left","#,
    r#""strict_special_tokens":false,"normalize":false,"step_token":null}"#
);
const STORED_LINES: &str = concat!(
    "{\"scores\":[0.5],\"tokens\":[7],\"status\":[\"ok\"]}\n",
    "{\"scores\":[null],\"tokens\":[0],\"status\":[\"invalid\"],\"errors\":[\"rows:2: bad\"]}\n",
);

fn header() -> ScoreHeader {
    ScoreHeader {
        reward: None,
        readers: 4.into(),
        rubric: None,
        part: None,
        input_hashes: vec!["ab".to_owned()],
        columns: vec![("prompt".to_owned(), "q".to_owned())],
        judge: String::new(),
        fingerprint: "f".to_owned(),
        settings: ScoreSettings {
            max_length: Some(512),
            truncate: "left".to_owned(),
            strict_special_tokens: false,
            messages: conversation::MessageOptions::default(),
            normalize: false,
            step_token: None,
        },
    }
}

fn failed_row(number: u64) -> ScoredRow<InputRow> {
    let tag = InputRow { place: RowLocation { file: "rows".into(), number }, id: None, bytes: 0 };
    ScoredRow { tag, outcomes: vec![Err(client::ScoreFailure::invalid("bad"))] }
}

/// Returns a row whose conversations have these scores, or else an outage.
fn row_with(scores: &[Option<f32>]) -> ScoredRow<InputRow> {
    let outage =
        client::ScoreFailure { status: proto::v1::Status::Unavailable, ..client::ScoreFailure::invalid("down") };
    let mut outcomes = Vec::new();
    for score in scores {
        outcomes.push(score.map(|score| client::Score { score, ..Default::default() }).ok_or(outage.clone()));
    }
    ScoredRow { outcomes, ..failed_row(1) }
}

/// Begins a run, and passes it rows with these scores.
fn run(folder: &TempDir, rows: &[&[Option<f32>]]) -> ScoreFile {
    let mut file = open(folder);
    file.begin(Some(&header()), &[]).unwrap();
    for scores in rows {
        file.accept(row_with(scores)).unwrap();
    }
    file.flush().unwrap();
    file
}

fn stored_scores(folder: &TempDir) -> String {
    let lines = ScoreLines::open(&folder.path().join("scores.jsonl")).unwrap();
    lines.map(|line| line.unwrap().row().json_text("scores").unwrap().to_owned()).collect()
}

fn open(folder: &TempDir) -> ScoreFile {
    ScoreFile::open(&folder.path().join("scores.jsonl"), Output::Score, false).unwrap()
}

/// Creates a folder with the files of a run that was killed in its third line.
fn interrupted_run() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("scores.jsonl"), format!("{STORED_LINES}{{\"sco")).unwrap();
    fs::write(folder.path().join("scores.jsonl.run"), STORED_HEADER).unwrap();
    folder
}

#[test]
fn the_header_is_stored_until_the_file_is_complete() {
    let folder = tempfile::tempdir().unwrap();
    let sidecar = folder.path().join("scores.jsonl.run");
    let mut file = open(&folder);

    file.begin(Some(&header()), &[]).unwrap();
    assert_eq!(fs::read_to_string(&sidecar).unwrap().trim_end(), STORED_HEADER.replace('}', r#","reader":4}"#));

    file.finish(&JoinedInput::default()).unwrap();
    assert!(!sidecar.exists());
}

#[test]
fn a_run_with_the_same_header_continues_the_lines_and_their_totals() {
    let folder = interrupted_run();
    let mut file = open(&folder);

    file.begin(Some(&header()), &[]).unwrap();
    assert_eq!(file.rows(), 2);
    file.accept(failed_row(3)).unwrap();
    file.flush().unwrap();

    let stats = file.total_stats(Duration::from_secs(1));
    assert_eq!((stats.conversations, stats.failed, stats.input_tokens), (1, 2, 7));
    assert_eq!(file.first_failure(), Some("rows:2: bad"));

    let lines = ScoreLines::open(&folder.path().join("scores.jsonl")).unwrap();
    let errors: Vec<_> = lines.map(|line| line.unwrap().first_error().unwrap()).collect();
    assert_eq!(errors, [None, Some("rows:2: bad".to_owned()), Some("rows:3: bad".to_owned())]);
}

#[test]
fn a_run_with_another_header_is_refused_unless_only_the_kernels_differ() {
    let folder = interrupted_run();
    let upgraded = ScoreHeader { fingerprint: "g".to_owned(), ..header() };
    let mut file = open(&folder);

    let error = file.begin(Some(&upgraded), &[]).unwrap_err().to_string();
    assert!(error.ends_with("with a different fingerprint: remove it to start over"), "{error}");

    file.begin(Some(&upgraded), &["f".to_owned()]).unwrap();
    assert_eq!(file.rows(), 2);
}

#[test]
fn a_run_without_a_header_starts_over_and_leaves_nothing_to_resume() {
    let folder = interrupted_run();

    let mut file = open(&folder);
    file.begin(None, &[]).unwrap();
    file.accept(row_with(&[Some(1.0)])).unwrap();
    file.flush().unwrap();

    assert_eq!(stored_scores(&folder), "[1.0]");
    assert!(!folder.path().join("scores.jsonl.run").exists());
}

#[test]
fn an_output_that_cannot_be_written_is_an_error() {
    let folder = interrupted_run();
    let read_only = File::open(folder.path().join("scores.jsonl")).unwrap();
    let mut file = ScoreFile::from_stream(Path::new("-"), read_only, Output::Score);

    file.accept(failed_row(1)).unwrap();
    assert_eq!(file.flush().unwrap_err().to_string(), "cannot write -");
}

#[test]
fn lines_that_a_released_version_left_under_the_name_of_a_table_are_continued() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("scores.csv");
    fs::write(&path, STORED_LINES).unwrap();
    fs::write(sidecar_path(&path), STORED_HEADER).unwrap();
    let mut file = ScoreFile::open(&path, Output::Score, false).unwrap();

    file.begin(Some(&ScoreHeader { fingerprint: "g".to_owned(), ..header() }), &[]).unwrap_err();
    assert_eq!(fs::read_to_string(&path).unwrap(), STORED_LINES);

    drop(file);
    file = ScoreFile::open(&path, Output::Score, false).unwrap();
    file.begin(Some(&header()), &[]).unwrap();
    file.accept(failed_row(3)).unwrap();
    file.flush().unwrap();
    file.finish(&JoinedInput::default()).unwrap();

    let table =
        "scores,tokens,status,errors\n0.5,7,\"ok\",\n,0,\"invalid\",\"rows:2: bad\"\n,0,\"invalid\",\"rows:3: bad\"\n";
    assert_eq!(fs::read_to_string(&path).unwrap(), table);
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
}

#[test]
fn a_run_without_lines_leaves_no_temporary_file_and_spares_that_of_an_earlier_run() {
    let folder = tempfile::tempdir().unwrap();
    let open = || ScoreFile::open(&folder.path().join("scores.csv"), Output::Score, false).unwrap();
    let file_count = || fs::read_dir(folder.path()).unwrap().count();

    drop(open());
    open().begin(Some(&header()), &[]).unwrap();
    assert_eq!(file_count(), 0);

    let mut file = open();
    file.begin(Some(&header()), &[]).unwrap();
    file.accept(failed_row(1)).unwrap();
    drop(file);

    drop(open());
    let mut resumed = open();
    resumed.begin(Some(&header()), &[]).unwrap();
    assert_eq!(resumed.rows(), 1);
}

#[test]
fn an_output_with_a_temporary_failure_is_not_finished() {
    for (status, is_finished) in [("invalid", true), ("unavailable", false), ("deadline_exceeded", false)] {
        let folder = interrupted_run();
        fs::write(folder.path().join("scores.jsonl"), STORED_LINES.replace("invalid", status)).unwrap();
        fs::write(folder.path().join("scores.jsonl.run"), serde_json::to_vec(&header()).unwrap()).unwrap();
        let mut file = open(&folder);
        file.begin(Some(&header()), &[]).unwrap();
        if !is_finished {
            file.accept(row_with(&[None])).unwrap();
        }
        file.finish(&JoinedInput::default()).unwrap();
        file.write_manifest(header(), FinishedRun::default(), ScoreStats::default(), 512).unwrap();

        assert_eq!(file.finished_manifest(&header(), None, 512).unwrap().is_some(), is_finished, "{status}");
    }
}

#[test]
fn the_readers_of_all_runs_and_gateways_outlast_further_interruptions() {
    let folder = interrupted_run();
    let mut file = open(&folder);
    file.begin(Some(&header()), &[]).unwrap();
    file.record_readers(&5.into()).unwrap();
    drop(file);

    let sidecar = fs::read_to_string(folder.path().join("scores.jsonl.run")).unwrap();
    assert!(sidecar.trim_end().ends_with(r#""reader":5,"readers":[0,4,5]}"#), "{sidecar}");

    let mut rolled_back = open(&folder);
    rolled_back.begin(Some(&header()), &[]).unwrap();
    assert_eq!(rolled_back.rows(), 2);
    assert_eq!(rolled_back.total_stats(Duration::from_secs(1)).readers.to_string(), "0 and 4 and 5");
}

#[test]
fn temporary_failures_are_scored_again_and_no_score_is_dropped() {
    let folder = tempfile::tempdir().unwrap();
    run(&folder, &[&[None], &[Some(2.0)], &[Some(3.0), None], &[None], &[Some(5.0)]]);

    let wanted = Vec::from_iter(run(&folder, &[]).wanted_rows().unwrap().take(6));
    assert_eq!(wanted, [true, false, true, true, false, true]);
    let file = run(&folder, &[&[Some(1.0)], &[None, Some(3.5)], &[None], &[Some(6.0)]]);

    assert_eq!(stored_scores(&folder), "[1.0][2.0][3.0,null][null][5.0][6.0]");
    let stats = file.total_stats(Duration::from_secs(1));
    assert_eq!((file.rows(), stats.conversations, stats.failed), (6, 5, 2));
}

#[test]
fn an_output_that_was_finished_in_an_outage_keeps_its_scores_in_the_next_run() {
    let folder = tempfile::tempdir().unwrap();
    let mut file = run(&folder, &[&[Some(1.0)], &[None], &[Some(3.0)]]);
    file.finish(&JoinedInput::default()).unwrap();
    file.write_manifest(header(), FinishedRun::default(), ScoreStats::default(), 0).unwrap();
    drop(file);

    open(&folder).reopen_after_outage(&header(), None, 0).unwrap();
    run(&folder, &[&[Some(2.0)]]);
    assert_eq!(stored_scores(&folder), "[1.0][2.0][3.0]");
}

#[test]
fn a_copy_that_ends_at_any_byte_keeps_its_complete_lines_and_those_of_the_store() {
    let folder = tempfile::tempdir().unwrap();
    let [store, copy] = ["scores.jsonl", "scores.jsonl.retry"].map(|name| folder.path().join(name));
    run(&folder, &[&[Some(1.0)], &[None], &[None], &[Some(4.0)]]);
    run(&folder, &[&[Some(2.0)]]);
    let [stored, copied] = [&store, &copy].map(|path| fs::read(path).unwrap());

    for length in 0..=copied.len() {
        fs::write(&store, &stored).unwrap();
        fs::write(&copy, &copied[..length]).unwrap();
        run(&folder, &[]);
        let second = if length == copied.len() { "2.0" } else { "null" };
        assert_eq!(stored_scores(&folder), format!("[1.0][{second}][null][4.0]"), "{length}");
    }

    // a run that starts over takes nothing from the copy
    fs::write(&copy, &copied).unwrap();
    fs::remove_file(&store).unwrap();
    run(&folder, &[&[Some(7.0)]]);
    run(&folder, &[]);
    assert_eq!(stored_scores(&folder), "[7.0]");
}

#[test]
fn a_finished_output_stays_until_there_is_a_new_score() {
    for name in ["scores.jsonl", "scores.csv"] {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(name);
        let finish = |rows: Vec<ScoredRow<InputRow>>| {
            let mut file = ScoreFile::open(&path, Output::Score, false).unwrap();
            file.begin(Some(&header()), &[]).unwrap();
            rows.into_iter().try_for_each(|row| file.accept(row)).unwrap();
            file.flush().unwrap();
            file.finish(&JoinedInput::default()).map(|()| ScoreLines::open(&path).unwrap().count())
        };
        finish(vec![row_with(&[Some(1.0)])]).unwrap();
        let finished = fs::read(&path).unwrap();

        let mut cached = row_with(&[Some(3.0)]);
        cached.outcomes[0].as_mut().unwrap().is_cached = true;
        let error = finish(vec![failed_row(1), cached, row_with(&[None])]).unwrap_err();
        assert!(matches!(error, Error::NoNewScore { .. }), "{error}");
        assert_eq!(fs::read(&path).unwrap(), finished);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);

        assert_eq!(finish(vec![failed_row(1), row_with(&[None]), row_with(&[Some(2.0)])]).unwrap(), 3);
        assert_eq!(finish(vec![failed_row(1), failed_row(2)]).unwrap(), 2);
    }
}
