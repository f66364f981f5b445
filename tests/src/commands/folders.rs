//! Tests that a folder of data gives the rows that its user means, or an error.

use std::fs;

use serde_json::{Value, json};

use crate::support::assay::jsonl;
use crate::support::workdir::Workdir;

const REFUSED: &str = "has several splits: name one of them";

fn write_rows(work: &Workdir, file: &str, rows: impl IntoIterator<Item = Value>) {
    fs::create_dir_all(work.path(file).parent().unwrap()).unwrap();
    work.write(file, &jsonl(rows));
}

/// Writes eight pairs into each file. Their prompts name the file.
fn with_pair_files(files: &[&str]) -> Workdir {
    let work = Workdir::with_plain_pairs();
    for file in files {
        let pair = |number| json!({"prompt": format!("{file} {number}?"), "chosen": "Yes", "rejected": "No"});
        write_rows(&work, file, (0..8).map(pair));
    }
    work
}

fn write_recipe(work: &Workdir, files: &str, steps: &str) {
    work.write("recipe.toml", &format!("[[sources]]\nname = 'own'\nform = 'pairs'\nfiles = ['{files}']\n{steps}"));
}

#[test]
fn commands_that_learn_or_measure_refuse_several_splits() {
    let work = with_pair_files(&["own/prefs/train-00000-of-00001.jsonl", "own/prefs/test-00000-of-00001.jsonl"]);
    work.write("draft.toml", "parts.a.model = 'model'\nparts.b.model = 'other'");
    write_recipe(&work, "own/prefs", "");

    for line in [
        "fit --model model --output out --pairs own/prefs",
        "train --model model --output out --pairs ./own/prefs/",
        "recipe export trl --model model --output out --pairs own",
        "eval pairs own/prefs --model model",
        "eval rewardbench own/prefs --model model",
        "eval samples own/prefs --label right --model model",
        "calibrate own/prefs --reward draft.toml --output mix.toml",
        "calibrate --scores own/prefs --reward draft.toml --output mix.toml",
        "curate recipe.toml --data . --output out",
    ] {
        assert!(work.check(line, 2, REFUSED).contains("own/prefs/train-[0-9]*.jsonl'"), "{line}");
    }

    work.run("score model --input own/prefs --output scores.jsonl");
    assert_eq!(work.rows("scores.jsonl").len(), 16);
    write_recipe(&work, "rows.jsonl", "[[steps]]\ndecontaminate.against = ['own/prefs']");
    work.run("curate recipe.toml --data . --output out");
}

#[test]
fn each_advised_pattern_selects_one_whole_split() {
    // the first two files are one split
    for files in [
        ["d/test-00000-of-00002.jsonl", "d/test-00001-of-00002.jsonl", "d/test-hard-00000-of-00001.jsonl"],
        ["d/de/dev.jsonl", "d/en/dev.jsonl", "d/en/train.jsonl"],
        ["d/test/1.jsonl", "d/test/2.jsonl", "d/validation/1.jsonl"],
        ["d/split=test/1.jsonl", "d/split=test/2.jsonl", "d/split=train/1.jsonl"],
    ] {
        let work = with_pair_files(&files);
        write_recipe(&work, "d", "");
        let printed = work.check("curate recipe.toml --data . --output out", 2, REFUSED);

        let patterns = printed.split('\'').skip(1).step_by(2);
        let found = patterns.map(|pattern| records::files(&work.path(pattern)).unwrap());
        let paths = files.map(|file| work.path(file));
        assert_eq!(Vec::from_iter(found), [&paths[..2], &paths[2..]], "{printed}");
    }
}

#[test]
fn one_split_and_files_with_other_names_are_read_whole() {
    for (files, name) in [
        (["d/1.jsonl", "d/2.jsonl"], "d"),
        (["d/train.jsonl", "d/testimonials.jsonl"], "d"),
        (["d/de/train-00000-of-00001.jsonl", "d/en/train-00000-of-00001.jsonl"], "d"),
        (["test/d/train.jsonl", "test/d/more.jsonl"], "test/d"),
        (["d/train.jsonl", "d/test.jsonl"], "d/*.jsonl"),
    ] {
        let work = with_pair_files(&files);
        write_recipe(&work, name, "");
        work.run("curate recipe.toml --data . --output out");
        assert_eq!(work.rows("out/pairs.jsonl").len(), 16, "{files:?}");
    }
}

#[test]
fn a_column_with_training_and_held_out_rows_is_reported() {
    let pairs = |splits: [&'static str; 3]| {
        (0..9)
            .map(move |n| json!({"prompt": format!("{n}?"), "chosen": "Yes", "rejected": "No", "split": splits[n % 3]}))
    };
    let work = Workdir::with_rows(pairs(["train", "Train_prefs", "val"]));
    for (index, command) in ["fit --l2 0.1", "train", "recipe export trl"].iter().enumerate() {
        let line = format!("{command} --model model --pairs rows.jsonl --output out{index}");
        work.check(&line, 0, "rows.jsonl marks 6 rows for training and 3 as held out");
    }

    for splits in [["test", "val", "math"], ["train", "math", "latest"]] {
        write_rows(&work, "one.jsonl", pairs(splits));
        assert!(!work.run("recipe export trl --model model --pairs one.jsonl --output one").contains("as held out"));
    }
}

#[test]
fn the_subsets_of_a_benchmark_are_no_splits() {
    let work = Workdir::with_plain_pairs();
    for subset in ["math", "gpqa"] {
        let row = json!({"prompt": "2 + 3?", "response_1": "5", "response_2": "6", "winner": "model_a"});
        write_rows(&work, &format!("ppe/{subset}-00000-of-00001.jsonl"), [row]);
    }
    let printed = work.run("eval ppe ppe --model model");
    assert!(printed.contains("math") && printed.contains("gpqa"), "{printed}");
}

#[test]
fn a_run_that_began_with_several_splits_continues() {
    let work = with_pair_files(&["prefs/train.jsonl", "prefs/test.jsonl"]);
    for command in [
        "eval pairs --model model --output scores",
        "fit --model model --l2 0.1 --output head --pairs",
        "train --model model --output trained --pairs",
    ] {
        work.run(&format!("{command} prefs/test.jsonl prefs/train.jsonl"));
        work.check(&format!("{command} prefs"), 0, "began with all");
    }

    work.run("fit --model model --l2 0.1 --output one --pairs prefs/train.jsonl");
    work.check("fit --model model --l2 0.1 --output one --pairs prefs", 2, REFUSED);
}

fn sample() -> Value {
    json!({"prompt": "What is 2 + 3?", "response": "5"})
}

#[test]
fn partition_columns_reach_the_output_of_each_part() {
    let work = Workdir::with_rows([sample()]);
    for folders in ["policy=007/step=10", "policy=7/step=__HIVE_DEFAULT_PARTITION__", "policy=a%2Fb%20%C3%A9+5%/step=2"]
    {
        write_rows(&work, &format!("seed=1/table/{folders}/0.jsonl"), [sample()]);
    }
    let expected = [json!(["007", 10]), json!(["7", null]), json!(["a/b é+5%", 2])];
    let columns = |file: &str| Vec::from_iter(work.rows(file).iter().map(|row| json!([row["policy"], row["step"]])));

    work.run("score model --input seed=1/table --with-input --output all.parquet");
    assert_eq!(columns("all.parquet"), expected);
    assert_eq!(work.rows("all.parquet")[0].get("seed"), None);

    work.run("score model --input seed=1/table/*/*/* --with-input --part 2/3 --output part.jsonl");
    assert_eq!(columns("part.jsonl"), expected[2..]);
}

#[test]
fn partition_columns_change_no_score_and_reach_rows_that_an_interrupted_run_has_scored() {
    let work = Workdir::with_rows([sample(), sample()]);
    write_rows(&work, "table/system=terse/prompt=v2/0.jsonl", [sample(), sample()]);
    work.run("score model --input rows.jsonl --output plain.jsonl");
    let plain = work.rows("plain.jsonl");
    work.write("out.jsonl.answers.run", &work.manifest("plain.jsonl").to_string());
    work.write("out.jsonl.answers", &format!("{}\n", plain[0]));

    work.check("score model --input table --with-input --output out.jsonl", 0, "resuming");
    let found =
        work.rows("out.jsonl").into_iter().map(|row| json!([row["partition_system"], row["prompt"], row["scores"]]));
    assert_eq!(Vec::from_iter(found), vec![json!(["terse", sample()["prompt"], plain[0]["scores"]]); 2]);

    work.run("select best out.jsonl --output best.jsonl");
    assert_eq!(work.rows("best.jsonl")[0]["prompt"][0]["role"], "user");
}

#[test]
fn a_delta_table_is_refused_unless_its_files_are_named() {
    let work = with_pair_files(&["lake/flat/0.jsonl", "deep/a=1/b=2/0.jsonl"]);
    for table in ["lake/flat", "deep"] {
        write_rows(&work, &format!("{table}/_delta_log/0.json"), [json!({"add": {}})]);
    }

    for (input, table) in [("lake/flat", "lake/flat"), ("lake", "lake/flat"), ("deep", "deep"), ("deep/a=1", "deep")] {
        work.check(&format!("score model --input {input}"), 2, &format!("{table} is a Delta table"));
    }
    write_recipe(&work, "lake/flat", "");
    work.check("curate recipe.toml --data . --output out", 2, "is a Delta table");
    work.run("score model --input lake/flat/*.jsonl");
}
