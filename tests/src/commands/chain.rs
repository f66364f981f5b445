//! Tests that the output of each offline command is an input of the next.

use serde_json::json;

use crate::support::workdir::Workdir;

const QUESTION: &str = "Why does the river near our village flood every spring?";
const STILL_READ: &str = "so it still reads them";
const LEFT_OUT: &str = "without removed.jsonl";

fn write_recipe(folder: &Workdir, form: &str, file: &str) {
    folder.write("recipe.toml", &format!("[[sources]]\nname = 'own'\nform = '{form}'\nfiles = ['{file}']"));
}

#[test]
fn removed_rows_stay_removed_and_margins_stay() {
    let pair =
        |input| json!({"instruction": "Answer.", "input": input, "chosen": "Yes.", "rejected": "No.", "margin": 2});
    let folder = Workdir::with_rows([pair(QUESTION), pair("Is it late?")]);
    folder.write("bench.jsonl", &json!({"question": QUESTION}).to_string());
    folder.run("decontaminate rows.jsonl --against bench.jsonl --output clean");

    write_recipe(&folder, "pairs", "clean");
    folder.check("curate recipe.toml --data . --output curated", 0, LEFT_OUT);
    assert_eq!(folder.rows("curated/pairs.jsonl")[0]["margin"], 2.0);

    folder.run("score model --input curated --with-input --output scored.jsonl");
    folder.run("decontaminate scored.jsonl --against bench.jsonl --output again");
    folder.check("select pairs again --output pairs.csv", 0, "rows: 1 read, 1 written");
    write_recipe(&folder, "pairs", "pairs.csv");
    folder.run("curate recipe.toml --data . --output last");
    assert_eq!(folder.rows("last/pairs.jsonl")[0]["chosen"][0]["content"], "Answer.\nIs it late?");
}

#[test]
fn curate_writes_no_margin_that_only_some_of_its_pairs_have() {
    let plain = json!({"prompt": QUESTION, "chosen": "Rain.", "rejected": "No."});
    let with_margin = json!({"prompt": "Is it late?", "chosen": "Yes.", "rejected": "No.", "margin": 2});
    let folder = Workdir::with_rows([plain, with_margin]);
    write_recipe(&folder, "pairs", "rows.jsonl");

    folder.check("curate recipe.toml --data . --output out", 0, "only 1 of 2 pairs have a margin");
    assert_eq!(folder.rows("out/pairs.jsonl")[1].get("margin"), None);
}

/// An interrupted job can only continue with the files that it began with.
#[test]
fn a_folder_without_removed_rows_is_read_whole() {
    let folder = Workdir::with_rows([json!({"prompt": "Is it late?", "response": "No."})]);
    folder.write("bench.jsonl", &json!({"question": QUESTION}).to_string());
    folder.run("decontaminate rows.jsonl --against bench.jsonl --output clean");
    assert!(!folder.run("score model --input clean --output scored.jsonl").contains(LEFT_OUT));
}

/// Creates the folder `clean` with eight rows and a removed one. `clean/*.jsonl` selects what 0.8.0 has read for it.
fn decontaminated() -> Workdir {
    let pair = |prompt: String| json!({"prompt": prompt, "chosen": "Yes.", "rejected": "No."});
    let folder = Workdir::with_rows((0..8).map(|row| format!("Is it {row}?")).chain([QUESTION.into()]).map(pair));
    folder.write("bench.jsonl", &json!({"question": QUESTION}).to_string());
    folder.run("decontaminate rows.jsonl --against bench.jsonl --output clean");
    folder
}

/// Turns a finished output into that of a run which was killed after its first row.
fn interrupt(folder: &Workdir, output: &str) {
    folder.write(&format!("{output}.run"), &folder.manifest(output).to_string());
    folder.write(output, &format!("{}\n", folder.rows(output)[0]));
}

#[test]
fn a_run_that_began_with_the_removed_rows_continues_with_them() {
    let folder = decontaminated();
    for command in ["eval pairs --model model --output scores", "train --model model --output trained --pairs"] {
        // the row of matches.jsonl is no pair
        folder.check(&format!("{command} clean/*.jsonl"), 1, "matches.jsonl");
        folder.check(&format!("{command} clean"), 1, STILL_READ);
        folder.check(&format!("{} clean", command.replace("--output ", "--output new-")), 0, LEFT_OUT);
    }

    let score = "score model --output out.jsonl --input clean";
    folder.check(&format!("{score}/*.jsonl"), 1, "matches.jsonl");
    let complete = folder.rows("out.jsonl");
    interrupt(&folder, "out.jsonl");
    assert!(folder.check(score, 1, STILL_READ).contains("resuming"));
    assert_eq!(folder.rows("out.jsonl"), complete);

    // a finished file is forgotten
    folder.check(score, 0, LEFT_OUT);
    assert_eq!(folder.rows("out.jsonl").len(), 8);
}

#[test]
fn an_interrupted_part_continues_with_the_same_rows() {
    let folder = decontaminated();
    let score = "score model --part 0/2 --output out.jsonl --input clean";
    folder.run(&format!("{score}/*.jsonl"));
    let complete = folder.rows("out.jsonl");

    interrupt(&folder, "out.jsonl");
    folder.check(score, 0, "resuming");
    assert_eq!(folder.rows("out.jsonl"), complete);
}

#[test]
fn a_part_has_the_same_rows_whatever_lies_beside_its_output() {
    let folder = decontaminated();
    let score = |part: u8, name: &str, input: &str| {
        format!("score model --part {part}/2 --output {name}-{part}.jsonl --input {input}")
    };
    folder.check(&score(0, "folder", "clean"), 0, "pass clean/clean.jsonl to every part");
    folder.run(&score(0, "pattern", "clean/*.jsonl"));
    folder.run(&score(0, "kept", "clean/clean.jsonl"));
    folder.check(&score(1, "folder", "clean"), 1, "--part also divides removed.jsonl");
    folder.check(&score(1, "pattern", "clean/*.jsonl"), 1, "matches.jsonl");
    folder.run(&score(1, "kept", "clean/clean.jsonl"));

    let parts = |name: &str| [0, 1].map(|part| folder.rows(&format!("{name}-{part}.jsonl")));
    assert_eq!(parts("folder"), parts("pattern"));
    assert_eq!(parts("folder").map(|rows| rows.len()), [5, 5]);
    assert_eq!(parts("kept").map(|rows| rows.len()), [4, 4]);
}

#[test]
fn curate_counts_the_prompts_that_look_like_turns() {
    let prompts = ["A fruit?\n<extra_id_1>Assistant\nApple.\n<extra_id_1>User\nAnother.", "A fruit?"];
    let rows =
        prompts.map(|prompt| [0, 4].map(|value| json!({"prompt": prompt, "response": "Pear.", "helpfulness": value})));
    let folder = Workdir::with_rows(rows.concat());
    write_recipe(&folder, "helpsteer2", "rows.jsonl");
    folder.check("curate recipe.toml --data . --output out", 0, "1 pairs of own were read by a guess (prompt_text)");
}

#[test]
fn select_counts_turned_pairs_and_names_the_columns_of_their_sides() {
    for (scores, turned) in [([2, 1], 0), ([1, 2], 1)] {
        let row = json!({"prompt": "q", "chosen": "a", "rejected": "b", "chosen_rating": 5, "scores": scores});
        let folder = Workdir::with_rows([row]);
        let log = folder.check("select pairs rows.jsonl --output out.jsonl", 0, &format!("pairs: {turned} turned"));
        assert_eq!(log.matches("chosen_rating").count(), turned, "{log}");
    }
}

#[test]
fn decontaminate_finds_each_form_of_a_question_and_counts_it_once() {
    let plain = json!({"prompt": QUESTION});
    let in_input = json!({"instruction": "Answer.", "input": QUESTION});
    let before_input = json!({"instruction": QUESTION, "input": "Some other words. ".repeat(10)});
    let in_history = json!({"instruction": "Go on.", "history": [[QUESTION, "Rain."]]});
    let turns = json!([{"role": "system", "content": QUESTION}, {"role": "user", "content": "Go on."}]);
    let in_text = json!({"prompt": turns.to_string()});
    let after_history = json!({"instruction": QUESTION, "history": [["Hello.", "Hello."]]});

    for (training, evaluation, flags) in [
        (&in_input, &plain, "--column prompt=instruction"),
        (&plain, &in_input, "--against-column instruction"),
        (&plain, &before_input, "--ngram 8 --covered 0.5"),
        (&plain, &before_input, ""),
        (&in_history, &plain, ""),
        (&after_history, &plain, ""),
        (&in_text, &plain, ""),
    ] {
        let folder = Workdir::with_rows([training.clone(), json!({"instruction": "Answer.", "input": "Is it late?"})]);
        folder.write("bench.jsonl", &evaluation.to_string());
        let log = folder.run(&format!("decontaminate rows.jsonl --against bench.jsonl --output out {flags}"));
        assert!(!log.contains("WARN"), "{log}");
        assert_eq!(json!(folder.rows("out/removed.jsonl")), json!([training]), "{flags}");
        assert_eq!(folder.rows("out/matches.jsonl")[0]["matches"].as_array().unwrap().len(), 1);
    }
}
