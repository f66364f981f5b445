//! Tests ordinary mistakes with reward files, and follows the remedy that each message gives.

use std::fs;

use serde_json::json;

use crate::support::http::post;
use crate::support::up::get;
use crate::support::workdir::Workdir;

const SCORE: &str = "score --input rows.jsonl --reward";

fn workdir() -> Workdir {
    let pair = |number| json!({ "prompt": format!("{number}?"), "chosen": "a", "rejected": "b", "right": [1, 0] });
    Workdir::with_rows((0..5).map(pair))
}

#[test]
fn a_path_that_only_the_working_folder_has_gets_a_warning() {
    let work = workdir();
    fs::create_dir(work.path("rewards")).unwrap();
    work.write("rewards/r.toml", "model = 'model'");
    let warned = work.check(&format!("{SCORE} rewards/r.toml"), 0, "r.toml:1: model: there is no rewards/model, so ");

    work.write("rewards/r.toml", "model = '../model'");
    let mended = work.run(&format!("{SCORE} rewards/r.toml"));
    assert!(warned.starts_with(&mended) && !mended.contains("WARN"), "{mended}");

    work.write("rewards/r.toml", "model = 'models/steps'");
    work.check(&format!("{SCORE} rewards/r.toml --offline"), 2, "no such folder is beside this file");
}

#[test]
fn reward_and_judge_files_open_as_windows_saves_them() {
    let work = workdir();
    let save = |criterion: &str, encode: fn(&str) -> Vec<u8>| {
        let judge = format!("extends = 'default' # für uns\r\ncriteria = ['{criterion}']\r\n");
        fs::write(work.path("j.toml"), encode(&judge)).unwrap();
        fs::write(work.path("r.toml"), encode("model = 'judge' # für uns\r\njudge = 'j.toml'\r\n")).unwrap();
        work.output("inspect --reward r.toml")
    };
    let latin = |text: &str| text.chars().map(|letter| letter as u8).collect();

    let expected = save("Schön", |text| text.into());
    assert_eq!(expected.0, Some(0), "{}", expected.1);
    assert_eq!(
        save("Schön", |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()),
        expected
    );
    assert_eq!(save("Schön", |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect()), expected);
    assert_eq!(save("Plain", latin), save("Plain", |text| text.into()));
    assert!(save("Schön", latin).1.contains("j.toml:2: a letter is in an unknown encoding: save the file as UTF-8"));
}

#[test]
fn deep_nesting_is_refused_in_a_reward_and_in_a_judge() {
    let work = workdir();
    let level = format!("{}a = {{ ", "a.".repeat(60));
    work.write("deep.toml", &format!("\n{}{}", level.repeat(70), "}".repeat(70)));
    for flags in ["--reward deep.toml", "judge --judge deep.toml"] {
        work.check(&format!("inspect {flags}"), 2, "deep.toml:2: the tables and lists are nested too deeply");
    }

    let criteria = "{ text = 'a', weight = 0.5 },\n".repeat(40);
    work.write("long.toml", &format!("extends = 'default'\ncriteria = [{criteria}]"));
    work.run("inspect judge --judge long.toml");
}

#[test]
fn the_advice_for_a_wrong_call_works() {
    let work = workdir();
    for name in ["mix.toml", "draft.toml"] {
        work.write(name, "parts.a.model = 'model'\nparts.b.column = 'right'");
    }
    for command in ["up", "up --model", "gateway", "shard"] {
        work.check(&format!("{command} mix.toml"), 2, "use --reward mix.toml");
    }
    let server = work.serve("--reward mix.toml");

    let endpoint = format!("--endpoint {}", server.url());
    let calibrate = "calibrate --reward draft.toml --output new.toml";
    for (line, advice, wrong, right) in [
        (format!("{calibrate} rows.jsonl {endpoint}"), "the file of a served reward", "draft", "mix"),
        (format!("{calibrate} rows.jsonl {endpoint}"), "leave out --endpoint", &endpoint, ""),
        (format!("{calibrate} --input rows.jsonl"), "leave out the word --input", "--input", ""),
        ("eval pairs --input rows.jsonl --reward mix.toml".to_owned(), "leave out the word --input", "--input", ""),
    ] {
        work.check(&line, 2, advice);
        work.run(&line.replace(wrong, right));
    }

    for (flag, status, advice) in [("", 2, "again with --with-input\n"), ("--with-input", 0, "")] {
        work.run(&format!("{SCORE} mix.toml --output scored.jsonl {flag}"));
        work.check("select best scored.jsonl --output best.jsonl", status, advice);
    }
}

#[test]
fn the_advice_for_the_samples_of_a_policy_restores_their_scores() {
    let work = workdir();
    work.write("mix.toml", "model = 'model'\npolicy = 'other,turns'");
    let server = work.serve("--reward mix.toml --keep-samples");
    post(&server.endpoint, "/assay/v1/score", &json!({ "items": [{ "prompt": "p", "responses": ["a", "b"] }] }));
    let download = get(&server.endpoint, "/api/samples", "localhost").1;
    work.write("samples.jsonl", download.lines().find(|line| line.starts_with('{')).unwrap());

    let score = "score model --input samples.jsonl --output again.jsonl";
    work.check(score, 0, "with --policy 'MODEL,turns' (");
    assert_eq!(work.run(&format!("{score} --policy other,turns")), "");
    assert_eq!(work.rows("again.jsonl")[0]["scores"], work.rows("samples.jsonl")[0]["scores"]);
}

#[test]
fn the_advice_for_a_slip_in_the_file_works() {
    let work = workdir();
    let parts = "[parts.a]\nmodel = 'model'\n";
    let check = |wrong: &str, advice: &str, right: &str| {
        work.write("mix.toml", wrong);
        work.check("inspect --reward mix.toml", 2, advice);
        work.write("mix.toml", right);
        work.run("inspect --reward mix.toml");
    };

    let with_column = format!("{parts}[checks.b]\ncolumn = 'right'\n");
    for line in ["missing = -50\n", "policy = 'other'\n", "truncation = 'left'\n"] {
        check(&format!("{with_column}{line}"), "above the first [section]", &format!("{line}{with_column}"));
    }
    check(r#"model = ".\model""#, "write / instead of", r#"model = "./model""#);
    check("model = “model”", "straight quotes", r#"model = "model""#);
    for (key, wrong, right) in [
        ("[parts.b]\nlength", "400", "{ free = 400, limit = 800 }"),
        ("weight", ".5", "0.5"),
        ("weight", "-0,25", "-0.25"),
    ] {
        check(&format!("{parts}{key} = {wrong}"), right, &format!("{parts}{key} = {right}"));
    }
}
