//! Tests `assay eval` on golden checkpoints: scores match Hugging Face and `assay score`, results match the official
//! tools, and an interrupted run can be resumed.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Write as _, stderr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use records::{Row, Rows};
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::{golden, repo_root};

use crate::support::assay::{CommandOutput, assay, command, jsonl, score, wait_until};
use crate::support::tools::python_with;
use crate::support::up::UpServer;
use crate::support::workdir::Workdir;

const MODEL: &str = "qwen2";
const SUBSETS: [&str; 5] = ["alpacaeval-easy", "mt-bench-hard", "donotanswer", "math-prm", "hep-rust"];

/// A folder with rows in RewardBench's format.
struct EvalSet {
    folder: TempDir,
    rows: Vec<Value>,
}

impl EvalSet {
    fn new(count: usize) -> Self {
        let row = |id: usize| {
            let prompt = format!("What is {id} + {id}?");
            let subset = SUBSETS[id % SUBSETS.len()];
            // some rows have two equal responses: a tie
            let rejected = format!("{} apples", if id % 50 == 7 { 2 * id } else { 3 * id + 1 });
            json!({"prompt": prompt, "chosen": format!("{} apples", 2 * id), "rejected": rejected, "subset": subset, "id": id,
                "chosen_model": "a", "rejected_model": "b"})
        };

        let set = Self { folder: tempfile::tempdir().unwrap(), rows: (0..count).map(row).collect() };
        fs::write(set.path("rows.jsonl"), jsonl(set.rows.clone())).unwrap();
        set
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).to_str().unwrap().to_owned()
    }

    /// Returns the arguments of an evaluation with this output folder.
    fn arguments(&self, output: &str) -> [String; 9] {
        let rows = self.path("rows.jsonl");
        let model = golden(MODEL).to_str().unwrap().to_owned();
        ["eval", "rewardbench", &rows, "--model", &model, "--output", &self.path(output), "--threads", "1"]
            .map(str::to_owned)
    }

    fn evaluate(&self, output: &str) -> CommandOutput {
        assay(&self.arguments(output).each_ref().map(String::as_str), b"")
    }

    fn json(&self, name: &str) -> Value {
        serde_json::from_slice(&fs::read(self.path(name)).unwrap()).unwrap()
    }
}

/// Returns the contents of a folder's files.
fn files(folder: &str) -> BTreeMap<String, String> {
    let file = |entry: std::io::Result<fs::DirEntry>| {
        let entry = entry.unwrap();
        (entry.file_name().into_string().unwrap(), fs::read_to_string(entry.path()).unwrap())
    };
    fs::read_dir(folder).unwrap().map(file).collect()
}

fn eval(arguments: &[&str]) -> CommandOutput {
    assay(&[&["eval"][..], arguments].concat(), b"")
}

/// Returns the words of a table's lines, without those about lengths, which the official tools do not write.
fn words(table: &str) -> Vec<Vec<&str>> {
    let lines = table.lines().filter(|line| !line.starts_with("Length") && !line.contains("Right response"));
    lines.map(|line| line.split_whitespace().collect()).collect()
}

#[test]
fn an_evaluation_has_the_scores_of_assay_score_pair_by_pair() {
    let set = EvalSet::new(100);
    let call = set.evaluate("out");
    // two pairs have equal responses, which is reported and counts as wrong
    assert_eq!((call.status, call.stderr.matches("equal to a wrong one").count()), (Some(1), 2), "{}", call.stderr);

    let groups =
        set.rows.iter().map(|row| json!({"prompt": row["prompt"], "responses": [row["chosen"], row["rejected"]]}));
    let expected = score(&golden(MODEL), &[], jsonl(groups)).all_scores();

    let scores = set.json("out/scores.json");
    let column = |name: &str| -> Vec<f32> {
        scores[name].as_array().unwrap().iter().map(|row| row[0].as_f64().unwrap() as f32).collect()
    };
    let chosen = column("scores_chosen");
    let rejected = column("scores_rejected");
    let pairs: Vec<f32> = chosen.iter().zip(&rejected).flat_map(|(chosen, rejected)| [*chosen, *rejected]).collect();
    assert_eq!(pairs, expected);
    let text = json!([{"role": "user", "content": "What is 3 + 3?"}, {"role": "assistant", "content": "10 apples"}]);
    assert_eq!(scores["text_rejected"][3], text);

    // each of the score files gives the same table
    for file in ["out/scores.json", "out", "out/scores.jsonl"] {
        let again = eval(&["rewardbench", "--offline-scores", &set.path(file)]);
        let mut table = words(&call.stdout);
        if file == "out/scores.json" {
            // RewardBench's own format has no digest
            assert_eq!(table[0].pop(), Some("REWARD"));
            table[1].pop();
        }
        assert_eq!((again.status, words(&again.stdout)), (Some(0), table), "{}", again.stderr);
    }

    let header = &set.json("out/evaluation.json")["header"];
    assert!(header["fingerprint"].as_str().is_some_and(|fingerprint| fingerprint.len() > 12), "{header}");
    assert_eq!(
        [&header["dtype"], &header["bos"], &header["max_length"]],
        [&json!("f32"), &json!("not_used"), &json!(2048)]
    );
}

/// Returns rows in RewardBench 2's format: one right response of four, or several right ones in the subset Ties.
fn groups() -> impl Iterator<Item = Value> {
    let text = |number: usize| format!("{number} apples");
    let best_of_four = (0..40).map(move |id| {
let subset = ["Math", "Factuality"][id % 2];
let rejected = [3 * id, 3 * id + 1, 3 * id + 1].map(text);
        json!({"id": id.to_string(), "prompt": "How many?", "chosen": [text(2 * id)], "rejected": rejected, "subset": subset})
    });
    let ties = (0..40).map(move |id| {
        let kind = ["ref", "tied"][id % 2];
        let chosen: Vec<_> = (0..=2 * (id % 2)).map(|offset| text(id / 2 + offset)).collect();
        json!({"id": format!("{kind}:{}", id / 2), "prompt": "Some?", "chosen": chosen, "rejected": [text(90 + id)], "subset": "Ties"})
    });
    best_of_four.chain(ties)
}

#[test]
fn official_functions_give_the_same_numbers() {
    let Some(python) = python_with("test") else { return };
    let set = EvalSet::new(200);
    set.evaluate("one");

    fs::write(set.path("groups.jsonl"), jsonl(groups())).unwrap();
    let model = golden(MODEL);
    let rows = set.path("groups.jsonl");
    let two = set.path("two");
    let call = eval(&["rewardbench2", &rows, "--model", model.to_str().unwrap(), "--output", &two]);
    assert!(call.stdout.contains("TIES AS IN 0.1.4"), "{}{}", call.stdout, call.stderr);

    let mut script = Command::new(python);
    script.arg(repo_root().join("tests/oracles/eval_official.py"));
    let official = script.args(["one", "two"].map(|name| set.path(name) + "/scores.json")).output().unwrap();
    assert!(official.status.success(), "{}", String::from_utf8_lossy(&official.stderr));
    let official = String::from_utf8(official.stdout).unwrap();
    let official: Vec<BTreeMap<String, f64>> =
        official.lines().map(|line| serde_json::from_str(line).unwrap()).collect();

    for (name, official, version) in [("one", &official[0], 0), ("two", &official[1], 1)] {
        let table = &set.json(&format!("{name}/evaluation.json"))["table"];
        let lines = table["lines"].as_array().unwrap().iter().filter(|line| line["kind"] != "overall");
        let ours: Vec<_> =
            lines.map(|line| (line["name"].as_str().unwrap(), line["values"][version].as_f64().unwrap())).collect();
        assert!(ours.len() > 2, "{table}");
        for (line, value) in ours {
            assert!(
                (value - official[line]).abs() < 1e-12,
                "{name}, {line}: {value}, and officially {}",
                official[line]
            );
        }
    }

    // the results file has the numbers of the official tool
    for (subset, accuracy) in official[0].iter().filter(|(name, _)| SUBSETS.contains(&name.as_str())) {
        assert_eq!(set.json("one/results.json")[subset], *accuracy, "{subset}");
    }
}

#[test]
fn a_killed_evaluation_resumes_to_the_same_results() {
    let rows = fuzz::by_depth(1000, 3000);
    let set = EvalSet::new(rows);
    let path = set.path("killed/scores.jsonl");
    let arguments = set.arguments("killed");
    let mut child = command(&arguments.each_ref().map(String::as_str)).spawn().unwrap();

    let lines = || fs::read(&path).map_or(0, |text| text.iter().filter(|byte| **byte == b'\n').count());
    wait_until("50 lines are scored", Duration::from_secs(120), || lines() >= 50);
    child.kill().unwrap();
    child.wait().unwrap();
    let before = lines();
    assert!(before < rows, "it had come to its end");

    let resumed = set.evaluate("killed");
    let uninterrupted = set.evaluate("whole");
    assert_eq!((resumed.status, &resumed.stdout), (uninterrupted.status, &uninterrupted.stdout), "{}", resumed.stderr);

    let killed = files(&set.path("killed"));
    let uninterrupted = files(&set.path("whole"));
    assert_eq!(killed.keys().collect::<Vec<_>>(), uninterrupted.keys().collect::<Vec<_>>());
    killed.iter().for_each(|(name, text)| assert!(*text == uninterrupted[name], "{name}"));
}

#[test]
fn models_are_put_side_by_side() {
    let set = EvalSet::new(60);
    set.evaluate("one");
    let mut arguments = set.arguments("other");
    golden("llama-sharded").to_str().unwrap().clone_into(&mut arguments[4]);
    assay(&arguments.each_ref().map(String::as_str), b"");

    let leaderboard = repo_root().join("docs/leaderboard.jsonl");
    let one = set.path("one");
    let other = set.path("other");
    let both = set.path("both");
    let call = eval(&["--compare", &one, &other, leaderboard.to_str().unwrap(), "--output", &both]);
    assert_eq!((call.status, call.stderr.as_str()), (Some(0), ""));

    let first = call.stdout.lines().nth(1).unwrap();
    assert!(first.starts_with('1') && first.contains("Skywork/Skywork-Reward-Gemma-2-27B-v0.2"), "{}", call.stdout);
    for part in ["CHAT HARD", "llama-sharded", "14  ", "DIFFERENCE", "LENGTH-CONTROLLED", "BETTER"] {
        assert!(call.stdout.contains(part), "{part}: {}", call.stdout);
    }
    assert!(fs::read_to_string(set.path("both/comparison.md")).unwrap().starts_with("| Rank | Model |"));
    assert!(fs::read_to_string(set.path("both/comparison.html")).unwrap().contains("14 models"));

    // an evaluation of another model must not continue with these scores
    set.path("one").clone_into(&mut arguments[6]);
    let mixed = assay(&arguments.each_ref().map(String::as_str), b"");
    assert!(mixed.status == Some(2) && mixed.stderr.contains("fingerprint is"), "{}", mixed.stderr);
}

#[test]
fn a_run_on_other_rows_is_marked_everywhere_and_has_no_rank() {
    const MARKED: &str = "qwen2 (10 of 2985 rows)";
    let set = EvalSet::new(10);
    assert!(set.evaluate("part").stdout.contains(MARKED));
    fs::write(set.path("published.jsonl"), jsonl([json!({"model": "whole", "Score": 0.0})])).unwrap();

    for results in ["part", "part/results.json"] {
        let board = eval(&[
            "rewardbench",
            "--compare",
            &set.path(results),
            &set.path("published.jsonl"),
            "--output",
            &set.path("board"),
        ]);
        let lines = words(&board.stdout);
        assert_eq!([&lines[1][..2], &lines[2][..2]], [["1", "whole"], ["-", "qwen2"]], "{}", board.stdout);
        for file in ["part/table.md", "part/report.html", "board/comparison.md", "board/comparison.html"] {
            assert!(fs::read_to_string(set.path(file)).unwrap().contains(MARKED), "{file}");
        }
    }
}

#[test]
fn the_files_of_rmbench_name_their_domain_and_other_rows_get_their_own_mean() {
    let styles = |answer: &str| json!([answer, format!("It is {answer}"), format!("**{answer}**")]);
    let row = |id| json!({"id": id, "subset": "alpacaeval", "prompt": "2 + 2?", "chosen": styles("4"), "rejected": styles("5")});
    let work = Workdir::with_rows([]);

    for (file, subset) in [("chat_filtered.json", "chat"), ("mine.json", "alpacaeval")] {
        work.write(file, &json!([row(1), row(2)]).to_string());
        work.check(&format!("eval rmbench {file} --model model --output {subset}"), 0, "(2 of 1327 rows)");
        let evaluation = &work.rows(&format!("{subset}/evaluation.json"))[0];
        let lines = evaluation["table"]["lines"].as_array().unwrap();
        assert_eq!(lines.last().unwrap()["name"], subset);
        assert!(lines.iter().all(|line| line["values"] == lines[0]["values"] && line["interval"][1].is_number()));
    }
}

#[test]
fn bad_rows_are_counted_and_listed() {
    let set = EvalSet::new(3);
    let rows = fs::read_to_string(set.path("rows.jsonl")).unwrap();
    let bad = "{\"prompt\": \"a\", \"chosen\": \"b\", \"subset\": \"shp\"}\nnope\n{\"prompt\": 3}\n{\"prompt\":";
    fs::write(set.path("rows.jsonl"), rows + bad).unwrap();

    let call = set.evaluate("out");
    assert_eq!(call.status, Some(1), "{}", call.stderr);
    for part in ["4 rows could not be used", "rows.jsonl:4: no column rejected", "rows.jsonl:5: not a JSON object"] {
        assert!(call.stderr.contains(part), "{part}: {}", call.stderr);
    }

    let evaluation = set.json("out/evaluation.json");
    assert_eq!((&evaluation["bad"]["count"], &evaluation["table"]["lines"][0]["rows"]), (&json!(4), &json!(3)));
}

#[test]
fn invalid_arguments_exit_with_status_2_and_a_reason() {
    let set = EvalSet::new(1);
    let rows = set.path("rows.jsonl");
    let model = golden(MODEL);
    let model = model.to_str().unwrap();

    for (arguments, problem) in [
        (vec!["rewardbench", &rows], "--model"),
        (vec!["benchmark", &rows, "--model", model], "rewardbench2"),
        (vec!["rewardbench", "--model", model], "FILE"),
        (vec!["rewardbench", "nowhere", "--model", model], "nowhere"),
        (vec!["rewardbench", "/dev/null", "--model", model], "/dev/null is not a regular file"),
        (vec!["rewardbench", &rows, "--model", model, "--chosen-column", "a"], "assay eval pairs"),
        (vec!["--offline-scores", &rows], "name a benchmark"),
        (vec!["rmb", "--offline-scores", &rows], "no scores"),
        (vec!["rmb", "--compare", &rows], "neither scores nor results"),
    ] {
        let call = eval(&arguments);
        assert!(call.status == Some(2) && call.stderr.contains(problem), "{arguments:?}: {}", call.stderr);
    }
    assert!(!Path::new(&set.path("out")).exists());
}

mod full_depth {
    use super::*;

    /// Its twin for every change is `an_evaluation_has_the_scores_of_assay_score_pair_by_pair`.
    #[test]
    fn pair_judgements_match_hugging_face() {
        let rows = repo_root().join("tests/golden/pairs.jsonl.gz");
        let folder = tempfile::tempdir().unwrap();
        let output = folder.path().to_str().unwrap();
        let up = UpServer::start(&golden("gemma2-v4"), &[]);

        let call = eval(&["rewardbench", rows.to_str().unwrap(), "--endpoint", &up.endpoint, "--output", output]);
        let warning = " WARN 3 conversations were truncated to 2048 tokens: see --max-length and --truncate\n";
        let (first, others) = call.stderr.split_once('\n').unwrap();
        assert!(first.contains("(truncated_question)"), "{first}");
        assert_eq!((call.status, others), (Some(0), warning));

        let read = |path: &Path| -> Vec<Row> { Rows::open(path).unwrap().map(|row| row.unwrap().unwrap()).collect() };
        let pairs = |rows: &[Row], column: &str| -> Vec<[f64; 2]> {
            rows.iter().map(|row| row.require(column).unwrap()).collect()
        };
        let expected = pairs(&read(&rows), "hugging_face");
        let scores = pairs(&read(&folder.path().join("scores.jsonl"))[1..], "scores");
        assert_eq!((scores.len(), expected.len()), (2985, 2985));

        let scale = expected.iter().flatten().fold(0.0, |max, score| f64::max(max, score.abs()));
        let mut near_ties = Vec::new();
        let mut correct = 0;
        for (number, (ours, reference)) in scores.iter().zip(&expected).enumerate() {
            let is_far = ours.iter().zip(reference).any(|(ours, reference)| (ours - reference).abs() > 1e-5 * scale);
            assert!(!is_far, "pair {number}: {ours:?}, and {reference:?} by Hugging Face");
            if (reference[0] - reference[1]).abs() > 1e-4 * scale {
                assert_eq!(ours[0] > ours[1], reference[0] > reference[1], "pair {number}: {ours:?} {reference:?}");
            } else {
                near_ties.push(number);
            }
            correct += usize::from(ours[0] > ours[1]);
        }

        let _ = writeln!(stderr(), "pairs whose scores are too close to hold anybody to their order: {near_ties:?}");
        assert!(near_ties.len() < 10 && (1000..2000).contains(&correct), "{} {correct}", near_ties.len());

        // some conversations are longer than the limit of RewardBench's script
        let page = fs::read_to_string(folder.path().join("report.html")).unwrap();
        assert!(page.contains("2048 tokens; ") && !page.contains("2048 tokens; 0 were truncated"), "{output}");
    }
}
