//! Tests rows in files of all formats: they have the same scores, can be written together with them, and an interrupted
//! run can be resumed.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use checkpoint::hub_server::HubServer;
use records::{Rows, Writer};
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::{golden, repo_root};

use crate::support::assay::{CommandOutput, assay, command, golden_rows, jsonl, wait_until};
use crate::support::tools::python_with;

const MODEL: &str = "gemma2-v4";

/// A folder for files.
struct RowFiles(TempDir);

impl RowFiles {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }

    /// Writes rows in the format of the file's extension.
    fn write(&self, name: &str, rows: &[Value]) -> String {
        let path = self.path(name);
        fs::create_dir_all(Path::new(&path).parent().unwrap()).unwrap();
        let mut writer = Writer::create(Path::new(&path)).unwrap();
        rows.iter().for_each(|row| writer.write_line(&row.to_string()).unwrap());
        writer.finish().unwrap();
        path
    }

    /// Damages the end of a file.
    fn truncate(&self, name: &str) {
        let bytes = fs::read(self.path(name)).unwrap();
        fs::write(self.path(name), &bytes[..bytes.len() * 2 / 3]).unwrap();
    }
}

/// Returns the arguments of a local run.
fn arguments<'a>(model: &'a str, flags: &[&'a str]) -> Vec<&'a str> {
    [&["score", "--model", model, "--threads", "2"], flags].concat()
}

fn score(flags: &[&str]) -> CommandOutput {
    assay(&arguments(golden(MODEL).to_str().unwrap(), flags), b"")
}

#[track_caller]
fn successful_lines(call: &CommandOutput) -> Vec<Value> {
    assert_eq!((call.status, call.stderr.as_str()), (Some(0), ""), "{}", call.stdout);
    call.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn read(path: &str) -> Vec<Value> {
    let rows = Rows::open(Path::new(path)).unwrap();
    rows.map(|row| serde_json::from_str(row.unwrap().unwrap().text()).unwrap()).collect()
}

/// Returns conversations with additional columns.
fn conversations() -> Vec<Value> {
    let rows = golden_rows(MODEL).into_iter().take(6).enumerate();
    rows.map(|(id, row)| json!({"id": id, "messages": row["messages"], "note": {"weight": 0.5, "tags": ["a"]}}))
        .collect()
}

/// Returns rows that are fast to score, and enough of them to interrupt a run.
fn many_rows() -> Vec<Value> {
    (0..fuzz::by_depth(2500, 10_000))
        .map(|id| json!({"id": id, "input_ids": [1, 2, id % 700, id / 700, 3, 4]}))
        .collect()
}

// === forms ===

#[test]
fn a_file_is_scored_alike_in_all_forms() {
    let folder = RowFiles::new();
    let rows = conversations();
    let plain = successful_lines(&score(&["--input", &folder.write("rows.jsonl", &rows)]));
    assert_eq!(plain.len(), rows.len());

    fs::write(folder.path("array.json"), serde_json::to_string_pretty(&rows).unwrap()).unwrap();
    for name in ["rows.jsonl.gz", "rows.jsonl.zst", "rows.parquet", "array.json"] {
        if name != "array.json" {
            folder.write(name, &rows);
        }
        assert_eq!(successful_lines(&score(&["--input", &folder.path(name)])), plain, "{name}");
    }

    folder.write("parts/b.parquet", &rows[4..]);
    folder.write("parts/a.parquet", &rows[..4]);
    fs::write(folder.path("parts/info.json"), "{}").unwrap();
    for input in [
        &[folder.path("parts")][..],
        &[folder.path("parts/*.parquet")],
        &["a", "b"].map(|part| folder.path(&format!("parts/{part}.parquet"))),
    ] {
        let flags: Vec<&str> = ["--input"].into_iter().chain(input.iter().map(String::as_str)).collect();
        assert_eq!(successful_lines(&score(&flags)), plain, "{input:?}");
    }
}

#[test]
fn the_columns_of_the_input_go_with_the_scores() {
    let folder = RowFiles::new();
    let rows = conversations();
    let input = folder.write("rows.parquet", &rows);
    let scores = successful_lines(&score(&["--input", &input]));

    for name in ["scores.jsonl", "scores.jsonl.zst", "scores.parquet"] {
        let output = folder.path(name);
        assert_eq!(
            successful_lines(&score(&["--input", &input, "--output", &output, "--with-input"])),
            [Value::Null; 0]
        );
        let written = read(&output);
        assert_eq!(written.len(), rows.len());
        for ((written, row), scores) in written.iter().zip(&rows).zip(&scores) {
            for column in ["id", "messages", "note"] {
                assert_eq!(written[column], row[column], "{name}");
            }
            let number = |row: &Value| row["scores"][0].as_f64().unwrap() as f32;
            assert_eq!(number(written).to_bits(), number(scores).to_bits(), "{name}");
            assert_eq!((&written["tokens"], &written["status"]), (&scores["tokens"], &scores["status"]), "{name}");
        }
    }

    assert_eq!(fs::read_dir(folder.0.path()).unwrap().count(), 7, "only the outputs and their manifests are left");
    let piped = score(&["--with-input"]);
    assert!(piped.status == Some(2) && piped.stderr.contains("--with-input"), "{}", piped.stderr);
}

#[test]
fn output_written_with_input_scores_the_same_when_read_again() {
    let folder = RowFiles::new();
    // a template that shows everything that a file format might change
    let template = "{% for turn in messages %}{{ turn.role }}: {{ turn.content or '' }}\
        {% if 'tool_calls' in turn %}{{ turn.tool_calls | tojson }}{% endif %}\n{% endfor %}";
    fs::write(folder.path("template.jinja"), template).unwrap();

    let turn = |role: &str, content: Value| json!({"role": role, "content": content});
    let question = turn("user", "How many?".into());
    let answer = turn("assistant", "Four.".into());
    let parts = json!([{"type": "text", "text": "How "}, {"type": "text", "text": "many?"}]);
    let call = |arguments: Value| {
        let calls = [json!({"type": "function", "function": {"name": "count", "arguments": arguments}})];
        json!({"role": "assistant", "content": null, "tool_calls": calls})
    };
    let called = |arguments| json!([question, call(arguments), turn("tool", "4".into()), answer]);
    let rows = [
        json!({"id": 1, "messages": [question, answer]}),
        json!({"id": "b", "messages": [turn("user", parts.clone()), answer], "note": 1}),
        json!({"messages": called(json!({"of": "apples", "unit": null}))}),
        json!({"messages": called(json!({"unit": 1, "of": "pears"}))}),
        json!({"messages": called(json!({}))}),
        json!({"messages": called("{\"of\": 1.0}".into())}),
        json!({"prompt": "How many?", "responses": ["Four.", "Five."]}),
        json!({"prompt": [turn("user", parts)], "responses": ["Four."]}),
        json!({"prompt": "[1, 2]", "response": "Four."}),
        json!({"prompt": "How many?", "chosen": "Four.", "rejected": "Five."}),
        json!({"chosen": [question, answer], "rejected": [question, turn("assistant", "Six.".into())]}),
        json!({"prompt": "=1+1", "completion": "- 2"}),
        json!({"prompt": "How many?", "response": ""}),
        json!({"text": "How many? Four."}),
        json!({"input_ids": [1, 2, 3]}),
    ];

    let model = golden("qwen3");
    let template = folder.path("template.jinja");
    let score = |input: &str, flags: &[&str]| {
        let flags = [&["--input", input, "--chat-template", &template], flags].concat();
        let mut call = assay(&arguments(model.to_str().unwrap(), &flags), b"");
        call.stderr = call.stderr.lines().filter(|line| !line.contains("(no_answer)")).collect();
        let answers = successful_lines(&call);
        answers.into_iter().map(|mut answer| answer["scores"].take()).collect::<Vec<_>>()
    };

    let input = folder.path("rows.jsonl");
    fs::write(&input, jsonl(rows.clone())).unwrap();
    let expected = score(&input, &[]);
    assert_eq!(expected.len(), rows.len());
    for name in ["again.parquet", "again.jsonl", "again.csv"] {
        let output = folder.path(name);
        score(&input, &["--output", &output, "--with-input"]);
        assert_eq!(score(&output, &[]), expected, "{name}");
    }
}

#[test]
fn csv_tsv_utf16_and_pretty_json_inputs_score_like_jsonl() {
    let folder = RowFiles::new();
    let rows = [("How \"many\",\nand; why?", "4"), ("2 + 2?", "[4]")];
    let rows = rows.map(|(prompt, response)| json!({"id": 7, "prompt": prompt, "response": response}));
    let plain = successful_lines(&score(&["--input", &folder.write("rows.jsonl", &rows)]));

    let table = |delimiter: &str| {
        let cell = |value: &Value| format!("\"{}\"", value.as_str().unwrap().replace('"', "\"\""));
        let row = |row: &Value| ["7".to_owned(), cell(&row["prompt"]), cell(&row["response"])].join(delimiter) + "\r\n";
        ["id", "prompt", "response"].join(delimiter) + "\r\n" + &rows.iter().map(row).collect::<String>()
    };
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let pretty: String = rows.iter().map(|row| serde_json::to_string_pretty(row).unwrap() + "\n").collect();
    let files = [
        pretty.clone().into_bytes(),
        utf16(&format!("\u{feff}{}", jsonl(rows.clone()))),
        utf16(&pretty),
        table(",").into_bytes(),
        format!("\u{feff}{}", table(";")).into_bytes(),
        utf16(&format!("\u{feff}{}", table("\t"))),
        format!("{}\r\n \r\n", jsonl(rows.clone())).into_bytes(),
    ];

    let names: Vec<String> = (0..files.len()).map(|file| folder.path(&file.to_string())).collect();
    names.iter().zip(&files).for_each(|(name, file)| fs::write(name, file).unwrap());

    let call = score(&[&["--input"][..], &names.iter().map(String::as_str).collect::<Vec<_>>()].concat());
    let lines: Vec<Value> = call.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((call.status, lines), (Some(0), vec![plain.clone(); files.len()].concat()), "{}", call.stderr);
    assert_eq!(call.stderr.matches("is read as CSV or TSV").count(), 3, "{}", call.stderr);

    let piped = assay(&arguments(golden(MODEL).to_str().unwrap(), &[]), &files[5]);
    let lines: Vec<Value> = piped.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((piped.status, lines), (Some(0), plain), "{}", piped.stderr);
}

#[test]
fn a_table_of_scores_has_a_column_for_each_conversation() {
    let folder = RowFiles::new();
    let input = folder.path("rows.csv");
    let output = folder.path("scores.csv");
    fs::write(&input, "Title,,,\nq,a,b,status_1\n=1+1,[2],no,new\n").unwrap();
    let pair = json!({"prompt": "=1+1", "chosen": "[2]", "rejected": "no"});
    let expected = successful_lines(&score(&["--input", &folder.write("pair.jsonl", &[pair])])).remove(0);

    let columns = ["--column", "prompt=q", "--column", "chosen=a", "--column", "rejected=b"];
    let call = score(&[&["--input", &input, "--output", &output, "--with-input"], &columns[..]].concat());
    assert_eq!((call.status, call.stderr.matches("WARN").count()), (Some(0), 1), "{}", call.stderr);
    assert!(call.stderr.contains("replace these columns of the input: status_1;"), "{}", call.stderr);

    let numbers = ["scores", "tokens"].map(|name| format!("{},{}", expected[name][0], expected[name][1])).join(",");
    let header = "q,a,b,scores_1,scores_2,tokens_1,tokens_2,status_1,status_2";
    let row = format!(r#""'=1+1","[2]","no",{numbers},"ok","ok""#);
    assert_eq!(fs::read_to_string(&output).unwrap(), format!("{header}\n{row}\n"));
}

#[test]
fn columns_are_recognised_or_named() {
    let folder = RowFiles::new();
    let group = json!({"prompt": "How many?", "responses": ["Four.", "Five."]});
    let expected = successful_lines(&score(&["--input", &folder.write("group.jsonl", &[group])]));

    let pair = json!({"prompt": "How many?", "chosen": "Four.", "rejected": "Five.", "source": "a"});
    assert_eq!(successful_lines(&score(&["--input", &folder.write("pair.parquet", &[pair])])), expected);

    let custom = json!({"question": {"text": "How many?"}, "answers": ["Four.", "Five."], "text": "another"});
    let custom = folder.write("own.parquet", &[custom]);
    let named = ["--input", &custom, "--column", "prompt=question.text", "--column", "responses=answers", "--log=warn"];
    assert_eq!(successful_lines(&score(&named)), expected);

    let invalid = score(&["--input", &custom, "--column", "question=prompt"]);
    assert!(invalid.status == Some(2) && invalid.stderr.contains("expected NAME=COLUMN"), "{}", invalid.stderr);
}

// === what goes wrong ===

#[test]
fn files_that_are_cut_short_are_listed_and_the_others_scored() {
    let folder = RowFiles::new();
    let rows = conversations();
    for name in ["a.jsonl.gz", "b.jsonl.zst", "c.parquet", "d.jsonl"] {
        folder.write(name, &rows);
    }
    ["a.jsonl.gz", "b.jsonl.zst", "c.parquet"].iter().for_each(|name| folder.truncate(name));
    let inputs = ["a.jsonl.gz", "b.jsonl.zst", "c.parquet", "d.jsonl"].map(|name| folder.path(name));

    let call = score(&[&["--input"][..], &inputs.each_ref().map(String::as_str)].concat());
    assert_eq!(call.status, Some(1));

    let lines: Vec<Value> = call.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let errors: Vec<&str> = lines.iter().filter_map(|line| line["errors"][0].as_str()).collect();
    for (error, file) in
        errors.iter().filter(|error| error.contains("the rest of the file cannot be read")).zip(&inputs)
    {
        assert!(error.starts_with(file.as_str()), "{error}");
    }
    assert!(
        errors.iter().filter(|error| error.contains("the rest of the file cannot be read")).count() == 3,
        "{errors:?}"
    );
    assert_eq!(lines.iter().rev().take_while(|line| line["status"][0] == "ok").count(), rows.len());
    assert!(call.stderr.contains("the first: ") && call.stderr.contains("a.jsonl.gz"), "{}", call.stderr);
}

#[test]
fn an_unsupported_file_gives_one_error_row_with_a_hint() {
    let folder = RowFiles::new();
    let files: [(&str, &[u8]); 3] =
        [("a", b"ARROW1\0\0"), ("b", b"\xfd7zXZ\0\0\x04"), ("c", b"version https://git-lfs.github.com/spec/v1\n")];
    files.iter().for_each(|(name, bytes)| fs::write(folder.path(name), bytes).unwrap());
    let paths = files.map(|(name, _)| folder.path(name));

    let call = score(&[&["--input"][..], &paths.each_ref().map(String::as_str)].concat());
    let lines: Vec<Value> = call.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((call.status, lines.len()), (Some(1), files.len()));

    let hints = [
        "an Arrow file (Feather): convert it to Parquet",
        "compressed with xz: unpack it with `xz -dk '",
        "git lfs pull",
    ];
    for (line, hint) in lines.iter().zip(hints) {
        assert!(line["errors"][0].as_str().unwrap().contains(hint), "{line}");
    }
}

#[test]
fn blank_lines_are_invalid_rows_in_score_and_skipped_by_other_commands() {
    let folder = RowFiles::new();
    let model = golden(MODEL);
    let pair = json!({"prompt": "How many?", "chosen": "Four.", "rejected": "Five."}).to_string();
    let input = folder.path("pairs.jsonl");
    fs::write(&input, format!("{pair}\r\n\r\n{pair}\n\n  \n")).unwrap();

    let call = score(&["--input", &input]);
    let lines: Vec<Value> = call.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let status: Vec<&str> = lines.iter().filter_map(|line| line["status"][0].as_str()).collect();
    assert_eq!((call.status, status), (Some(1), vec!["ok", "invalid", "ok"]));

    let output = folder.path("clean");
    for arguments in [
        &["eval", "pairs", &input, "--model", model.to_str().unwrap()][..],
        &["decontaminate", &input, "--against", &input, "--output", &output],
    ] {
        let mut command = command(arguments);
        let call = command.current_dir(folder.0.path()).output().unwrap();
        assert!(call.status.success(), "{}", String::from_utf8_lossy(&call.stderr));
    }
}

/// Kills a run after it has written something.
fn kill_after_progress(flags: &[&str], answers: &str) {
    let model = golden(MODEL);
    // results are written after each step
    let flags = [flags, &["--max-batch-tokens", "512"]].concat();
    let mut run = command(&arguments(model.to_str().unwrap(), &flags)).spawn().unwrap();
    let length = || fs::metadata(answers).map_or(0, |file| file.len());
    let before = length();
    wait_until("20,000 bytes are written", Duration::from_secs(100), || {
        assert!(run.try_wait().unwrap().is_none(), "it was over too soon");
        length() >= before + 20_000
    });

    run.kill().unwrap();
    run.wait().unwrap();
}

mod slow {
    use super::*;

    #[test]
    fn a_killed_run_resumes_where_it_stopped() {
        let folder = RowFiles::new();
        let rows = many_rows();
        let input = folder.write("rows.parquet", &rows);
        let uninterrupted = folder.path("whole.jsonl");
        assert_eq!(successful_lines(&score(&["--input", &input, "--output", &uninterrupted])), [Value::Null; 0]);

        for (name, suffix, flags) in [("a.jsonl", "", &[][..]), ("b.parquet", ".answers", &["--with-input"])] {
            let output = folder.path(name);
            let answers = folder.path(&format!("{name}{suffix}"));
            let flags = [&["--input", &input, "--output", &output], flags].concat();
            kill_after_progress(&flags, &answers);

            let other = score(&[&flags[..], &["--truncate", "left"]].concat());
            assert!(other.status == Some(2) && other.stderr.contains("with a different truncate"), "{}", other.stderr);

            kill_after_progress(&flags, &answers);
            let finished_rows = fs::read(&answers).unwrap().iter().filter(|byte| **byte == b'\n').count();
            let stats = folder.path("stats.json");
            let call = score(&[&flags[..], &["--stats", &stats]].concat());
            assert_eq!(call.status, Some(0), "{}", call.stderr);
            assert!(
                call.stderr.contains(&format!("the results of {finished_rows} rows: resuming")),
                "{finished_rows}: {}",
                call.stderr
            );

            let stats: Value = serde_json::from_slice(&fs::read(stats).unwrap()).unwrap();
            assert_eq!(stats["conversations"], rows.len());
            assert!(finished_rows < rows.len() && stats["computed_tokens"].as_u64().unwrap() < 6 * rows.len() as u64);
            let scores = |path: &str| read(path).into_iter().map(|mut row| row["scores"].take()).collect::<Vec<_>>();
            assert!(scores(&output) == scores(&uninterrupted), "{name} is another than without a stop");
        }

        assert_eq!(fs::read(folder.path("a.jsonl")).unwrap(), fs::read(&uninterrupted).unwrap());
    }

    #[test]
    fn parquet_files_are_compatible_with_pyarrow() {
        let Some(python) = python_with("test") else { return };
        let folder = RowFiles::new();
        let run = |arguments: [&str; 2]| {
            let script = repo_root().join("tests/oracles/data_sets.py");
            let output = Command::new(&python).arg(script).args(arguments).output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            String::from_utf8(output.stdout).unwrap()
        };

        run(["write", &folder.path("")]);
        let group = |id: usize| {
            let responses = [2 * id, 3 * id + 1].map(|sum| sum.to_string());
            json!({"id": id, "prompt": format!("What is {id} + {id}?"), "responses": responses})
        };

        fs::write(folder.path("groups.jsonl"), jsonl((0..200).map(group))).unwrap();
        let expected = successful_lines(&score(&["--input", &folder.path("groups.jsonl")]));
        for name in ["snappy", "zstd", "gzip", "large", "texts", "lz4", "brotli"] {
            assert_eq!(
                successful_lines(&score(&["--input", &folder.path(&format!("{name}.parquet"))])),
                expected,
                "{name}"
            );
        }

        // the other way round: Python reads a file of assay
        let output = folder.path("scores.parquet");
        let flags = ["--input", &folder.path("snappy.parquet"), "--output", &output, "--with-input"];
        assert_eq!(successful_lines(&score(&flags)), [Value::Null; 0]);
        let rows: Vec<Value> = run(["read", &output]).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(rows, read(&output));
        assert!(rows.iter().zip(&expected).all(|(row, expected)| row["scores"] == expected["scores"]));
        assert_eq!(rows[7]["chosen"][1], json!({"content": "14", "role": "assistant"}));
    }
}

// === elsewhere ===

#[test]
fn data_sets_of_the_hub_are_fetched_once() {
    let folder = RowFiles::new();
    let rows = conversations();
    let expected = successful_lines(&score(&["--input", &folder.write("rows.jsonl", &rows)]));
    let [first_part, second_part] =
        [&rows[..2], &rows[2..]].map(|part| fs::read(folder.write("part.parquet", part)).unwrap());

    let server = HubServer::start();
    let files: [(&str, &[u8]); 3] = [
        ("README.md", b"about"),
        ("data/train-00000-of-00002.parquet", &first_part),
        ("data/train-00001-of-00002.parquet", &second_part),
    ];
    server.publish("datasets/owner/name", "main", &files);
    let test: (&str, &[u8]) = ("data/test-00000-of-00001.parquet", &second_part);
    server.publish("datasets/owner/name", "v2", &[&files[..], &[test]].concat());

    let cache = folder.path("cache");
    let fetch = |input: &str, flags: &[&str]| {
        score(&[&["--input", input, "--hub-endpoint", &server.url, "--cache-dir", &cache], flags].concat())
    };
    let request_count = || server.requests().len();

    let refused = fetch("owner/name", &["--offline"]);
    assert_eq!((refused.status, request_count()), (Some(2), 0));
    assert!(refused.stderr.contains("the data set of owner/name at main is not in the cache"), "{}", refused.stderr);
    assert_eq!(successful_lines(&fetch("owner/name", &[])), expected);
    let before = request_count();
    assert_eq!(successful_lines(&fetch("owner/name", &["--offline"])), expected);
    assert_eq!(request_count(), before, "offline asked the hub");

    let several = fetch("hf://datasets/owner/name@v2", &[]);
    assert_eq!(several.status, Some(2));
    assert!(several.stderr.contains("it has data/test, data/train: append one of them"), "{}", several.stderr);
    assert_eq!(successful_lines(&fetch("owner/name@v2/data/test*", &[])), expected[2..]);
    let unknown = fetch("owner/nobody", &[]);
    assert!(unknown.status == Some(2) && unknown.stderr.contains("owner/nobody"), "{}", unknown.stderr);
}

mod full_depth {
    use super::*;

    /// Its twin for every change is `a_killed_run_resumes_where_it_stopped`.
    #[test]
    fn a_killed_features_run_resumes_where_it_stopped() {
        let folder = RowFiles::new();
        let rows = many_rows();
        let input = folder.write("rows.jsonl", &rows);
        let output = folder.path("b.parquet");
        let uninterrupted = folder.path("a.jsonl");
        let kind = ["--input", &input, "--output-kind", "features", "--output"];
        assert_eq!(successful_lines(&score(&[&kind[..], &[&uninterrupted]].concat())), [Value::Null; 0]);

        let flags = [&kind[..], &[&output]].concat();
        kill_after_progress(&flags, &format!("{output}.answers"));
        let call = score(&flags);
        assert!(call.status == Some(0) && call.stderr.contains("rows: resuming"), "{}", call.stderr);

        let numbers = |path: &str| {
            let numbers = |row: Value| serde_json::from_value::<Vec<Vec<f32>>>(row["features"].clone()).unwrap();
            read(path).into_iter().map(numbers).collect::<Vec<_>>()
        };
        assert!(numbers(&output) == numbers(&uninterrupted));
    }
}
