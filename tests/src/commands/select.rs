//! Tests `assay select`: groups, ties and margins, the formats of files, and the checks of parts.

use std::fs;

use serde_json::{Value, json};

use super::parts::samples;
use crate::support::assay::jsonl;
use crate::support::workdir::Workdir;

const RECIPE: &str = "[[sources]]\nname = 'a'\nform = 'pairs'\nfiles = ['pairs.jsonl']\n";

fn texts<'a>(rows: &'a [Value], column: &str) -> Vec<&'a str> {
    rows.iter().map(|row| row[column][0]["content"].as_str().unwrap()).collect()
}

#[test]
fn ties_equal_responses_and_missing_scores_give_no_pair() {
    let group = |responses: Value, scores: Value| json!({"prompt": scores.to_string(), "responses": responses, "scores": scores});
    let folder = Workdir::with_rows([
        group(json!([7, "a", "b", "c", "d", "e"]), json!([null, null, -1, -1, -2, -2])),
        group(json!(["f", "g"]), json!([1, 1])),
        group(json!(["h", "h"]), json!([5, 1])),
        group(json!(["i", "j"]), json!([null, -3])),
        group(json!(["k", "l"]), json!([1, 1.5])),
        group(json!(["m", "n"]), json!([null, null])),
    ]);

    let summary = "responses: 11 scored, 5 without a score\n\
        groups: 1 of 5 written, 1 with one score, 1 with equal responses, 1 tied, 1 below the margin\n\
        scored responses: 2 kept, 2 tied with a kept one, 7 in groups without a pair\n\
        rows: 6 read, 1 written, 1 without a score\n";
    assert_eq!(folder.run("select pairs rows.jsonl --unchecked --min-margin 1 --output pairs.jsonl"), summary);
    let pairs = folder.rows("pairs.jsonl");
    assert_eq!([texts(&pairs, "chosen"), texts(&pairs, "rejected")], [["b"], ["d"]]);
    assert_eq!([&pairs[0]["score_chosen"], &pairs[0]["score_rejected"]], [-1.0, -2.0]);

    folder.run("select best rows.jsonl --unchecked --output best.jsonl");
    assert_eq!(texts(&folder.rows("best.jsonl"), "completion"), ["b", "f", "h", "j", "l"]);
}

#[test]
fn positions_lead_back_to_the_responses_in_any_row() {
    let folder = Workdir::with_rows([
        json!({"prompt": "p", "responses": ["a"], "scores": [null]}),
        json!({"prompt": "q", "responses": [7, "b", "c"], "scores": [null, 2, 3], "row_index": "mine"}),
        json!({"prompt": "r", "responses": ["d"], "scores": [null]}),
    ]);
    folder.write("more.jsonl", &jsonl([json!({"prompt": "q", "responses": ["e", "f"], "scores": [2, 1]})]));
    let position =
        |row: &Value, side: &str| json!([row[format!("row_index{side}")], row[format!("response_index{side}")]]);

    folder.run("select best rows.jsonl more.jsonl --unchecked --output best.jsonl");
    let best = &folder.rows("best.jsonl")[0];
    assert_eq!(position(best, ""), json!([1, 2]));
    assert_eq!(best["original_row_index"], "mine");

    folder.run("select pairs rows.jsonl more.jsonl --unchecked --output pairs.jsonl");
    let pair = &folder.rows("pairs.jsonl")[0];
    assert_eq!([position(pair, "_chosen"), position(pair, "_rejected")], [json!([1, 2]), json!([3, 1])]);
}

#[test]
fn ties_across_the_samplings_of_a_prompt_are_a_warning_whose_advice_works() {
    let sample = |group: usize, wrong: &str| {
        let options = json!({"policy_format": "auto"});
        json!({"prompt": "2 + 2?", "responses": ["4", "4.", wrong, wrong, wrong], "right": [1, 1, 0, 0, 0],
               "scores": [5, 4, 3, 2, 1], "sample": {"group": group, "options": options}})
    };
    let folder = Workdir::with_rows([sample(1, "5"), sample(2, "hack")]);
    let select = "select pairs rows.jsonl --output pairs.jsonl";
    let advice = "--group-by sample.group";

    let log = folder.check(&format!("{select} --rank-by right"), 0, "2 kept, 8 tied with a kept one\n");
    assert!(log.contains(advice), "{log}");
    assert!(!folder.run(select).contains("WARN"));

    assert!(!folder.run(&format!("{select} --rank-by right {advice}")).contains("WARN"));
    assert_eq!(texts(&folder.rows("pairs.jsonl"), "rejected"), ["5", "hack"]);
}

#[test]
fn episodes_keep_their_turns_and_tools_through_curate() {
    let turn = |role: &str, text: &str| json!({"role": role, "content": text});
    let calls = json!([{"type": "function", "function": {"name": "add", "arguments": {"a": 1}}}]);
    let call = json!({"role": "assistant", "content": "", "tool_calls": calls});
    let tools = json!([{"type": "function", "function": {"name": "add"}}]);
    let episode = [turn("user", "q"), call, turn("tool", "2"), turn("assistant", "2")];
    let dialogue = [turn("assistant", "a"), turn("user", "b"), turn("assistant", "c")];
    let folder = Workdir::with_rows([
        json!({"messages": [turn("user", "q"), turn("assistant", "3")], "tools": tools, "scores": [0]}),
        json!({"messages": episode, "tools": tools, "scores": [1]}),
        json!({"prompt": "q", "completion": dialogue, "scores": [3]}),
        json!({"prompt": "q", "completion": "too long", "scores": [null]}),
        json!({"prompt": "q", "completion": "d", "scores": [2]}),
    ]);

    folder.check("select pairs rows.jsonl --unchecked --output pairs.jsonl", 0, "2 of 2 written");
    let pairs = folder.rows("pairs.jsonl");
    assert_eq!([&pairs[0]["chosen"], &pairs[1]["chosen"]], [&json!(episode[1..]), &json!(dialogue)]);

    folder.write("recipe.toml", RECIPE);
    folder.run("curate recipe.toml --output curated");
    let curated = folder.rows("curated/pairs.jsonl");
    assert_eq!(curated.len(), 2);
    assert_eq!([&curated[0]["chosen"], &curated[0]["tools"]], [&json!(episode), &tools]);
}

#[test]
fn all_formats_give_pairs_that_score_as_their_groups_did() {
    let folder = Workdir::with_rows([
        json!({"question": "a", "answers": ["=1", "two<end>", "three<end>"]}),
        json!({"question": "b", "answers": ["four<end>", "five<end>"]}),
    ]);
    let flags = "--column prompt=question --column responses=answers --policy-format literal,end=<end> --with-input";
    let [pairs, others @ ..] = ["jsonl.gz", "csv", "parquet"].map(|format| {
        folder.run(&format!("score model --input rows.jsonl {flags} --output scored.{format}"));
        folder.check(&format!("select pairs scored.{format} --output pairs.jsonl"), 0, "2 of 2 written");
        folder.rows("pairs.jsonl")
    });
    assert!(others.iter().all(|other| *other == pairs), "{pairs:?} {others:?}");

    folder.run("score model --input pairs.jsonl --output again.jsonl");
    for (pair, again) in pairs.iter().zip(folder.rows("again.jsonl")) {
        assert_eq!(again["scores"], json!([pair["score_chosen"], pair["score_rejected"]]));
    }
}

#[test]
fn parts_are_read_in_order_and_must_fit_together() {
    let folder = Workdir::with_rows(samples(9));
    let score = |flags: &str| folder.run(&format!("score {flags} --input rows.jsonl --with-input"));
    score("model --output whole.csv");
    score("model --part 0/2 --output 0.csv");
    score("model --part 1/2 --output 1.csv");
    score("other --part 1/2 --output other.csv");
    fs::create_dir(folder.path("moved")).unwrap();
    fs::copy(folder.path("1.csv"), folder.path("moved/1.csv")).unwrap();

    // the second group lies in both parts
    folder.run("select pairs whole.csv --output whole.jsonl");
    folder.check("select pairs 1.csv 0.csv --output pairs.jsonl", 0, "3 of 3 written");
    assert_eq!(folder.rows("pairs.jsonl"), folder.rows("whole.jsonl"));

    for (files, problem) in [
        ("0.csv other.csv", "other.csv has fingerprint"),
        ("0.csv moved/1.csv", "unknown weights"),
        ("0.csv", "part 1/2 is missing"),
        ("0.csv 1.csv 1.csv", "and 1.csv is 1/2"),
        ("0.csv 1.csv whole.csv", "and whole.csv is 0/1"),
    ] {
        folder.check(&format!("select best {files} --output best.jsonl"), 2, problem);
        folder.run(&format!("select best {files} --output best.jsonl --unchecked"));
    }
}

#[test]
fn unusable_rows_are_named_and_destroy_no_file() {
    let folder = Workdir::with_rows([
        json!({"prompt": "q", "responses": ["a", "b"], "scores": [1, 2, 3]}),
        json!({"text": "q a", "scores": [1]}),
        json!({"prompt": "q", "responses": ["a", "b"], "scores": [1, 2]}),
    ]);
    let problem = "2 rows cannot be used; the first: rows.jsonl:1: there are 2 responses but 3 scores";
    folder.check("select best rows.jsonl --unchecked --output best.jsonl", 1, problem);
    folder.check("select best rows.jsonl --unchecked --output rows.jsonl", 2, "overwritten");

    folder.check("select pairs rows.jsonl --unchecked --min-margin 9 --output best.jsonl", 2, "no group gives a pair");
    folder.write("scores.jsonl", r#"{"scores": [1, 2], "tokens": [3, 3], "status": ["ok", "ok"]}"#);
    folder.check("select best scores.jsonl --unchecked --output best.jsonl", 2, "--with-input");
    assert_eq!(texts(&folder.rows("best.jsonl"), "completion"), ["b"]);
    assert!(!folder.path("best.jsonl.part").exists());
}

#[test]
fn truncated_responses_are_counted() {
    let folder = Workdir::with_rows(samples(3));
    folder.run("score model --input rows.jsonl --with-input --max-length 4 --truncate right --output scored.csv");
    folder.check("select best scored.csv --output best.jsonl", 0, "3 rows were truncated");
}

#[test]
fn scores_of_an_earlier_run_in_numbered_columns_are_not_selected() {
    let row = json!({"prompt": "q", "response": "a", "scores_1": 99, "tokens_1": 3, "status_1": "ok"});
    let folder = Workdir::with_rows([row]);
    folder.run("score model --input rows.jsonl --with-input --output scored.csv");
    folder.run("select best scored.csv --output best.jsonl");
    assert_ne!(folder.rows("best.jsonl")[0]["score"], 99.0);
}

#[test]
fn groups_do_not_depend_on_the_order_or_the_layout_of_rows() {
    let score = |prompt: usize, sample: usize| (prompt + 5 * sample) % 6;
    let mut rows = Vec::new();
    for prompt in 0..40 {
        let question = json!({"content": prompt.to_string(), "role": "user"});
        let text = |sample| format!("{prompt}: {}", score(prompt, sample));
        let answer = json!({"role": "assistant", "content": text(1)});
        rows.extend([
            json!({"prompt": prompt.to_string(), "response": text(0), "scores": score(prompt, 0)}),
            json!({"messages": [question, answer], "scores": [score(prompt, 1)]}),
            json!({"prompt": [question], "responses": [text(2), text(3)], "scores": [score(prompt, 2), score(prompt, 3)]}),
            json!({"Prompt": [question], "chosen": text(4), "rejected": text(5), "SCORES": [score(prompt, 4), score(prompt, 5)]}),
        ]);
    }
    fastrand::Rng::with_seed(1).shuffle(&mut rows);
    let folder = Workdir::with_rows(rows.split_off(70));
    folder.write("more.jsonl", &jsonl(rows));

    folder.check("select pairs --input rows.jsonl more.jsonl --unchecked --output pairs.jsonl", 0, "40 of 40 written");
    let pairs = folder.rows("pairs.jsonl");
    let expected = |score| Vec::from_iter(texts(&pairs, "prompt").iter().map(|prompt| format!("{prompt}: {score}")));
    assert_eq!(texts(&pairs, "chosen"), expected(5));
    assert_eq!(texts(&pairs, "rejected"), expected(0));
}

#[test]
fn the_top_responses_above_a_minimum_are_kept() {
    let folder = Workdir::with_rows([
        json!({"prompt": "q", "responses": ["a", "b", "c"], "scores": [-1, 2, -3], "Own": [9, null, 8]}),
        json!({"prompt": "r", "responses": ["d", "e"], "scores": [-2, null], "Own": [0, 9]}),
        json!({"prompt": "q", "response": "f", "scores": [-1], "Own": 1, "named_outputs": [{"style": 1}]}),
    ]);
    let best = "select best rows.jsonl --unchecked --output best.jsonl";

    let summary = "responses: 5 scored, 1 without a score\n\
        groups: 1 of 2 written, 1 below the minimum score\n\
        scored responses: 2 kept, 2 below the minimum score, 1 tied with a kept one\n\
        rows: 3 read, 2 written\n";
    assert_eq!(folder.run(&format!("{best} --top-k 2 --min-score -1")), summary);
    assert_eq!(texts(&folder.rows("best.jsonl"), "completion"), ["b", "a"]);

    folder.check(&format!("{best} --top-k 9 --min-score 1 --rank-by own"), 0, "1 without a value to rank by");
    assert_eq!(texts(&folder.rows("best.jsonl"), "completion"), ["a", "c", "f"]);
    assert_eq!(folder.rows("best.jsonl")[0]["score"], -1.0);
    folder.run(&format!("{best} --rank-by named_outputs.style"));
    assert_eq!(texts(&folder.rows("best.jsonl"), "completion"), ["f"]);

    folder.run("select pairs rows.jsonl --rank-by own --min-score 9 --min-margin 8 --output pairs.jsonl");
    let pairs = folder.rows("pairs.jsonl");
    assert_eq!([texts(&pairs, "chosen"), texts(&pairs, "rejected")], [["a"], ["f"]]);

    folder.check(&format!("{best} --min-score 3"), 2, "no response reaches --min-score");
    folder.check(&format!("{best} --rank-by onw"), 2, "a number in the column onw");
    folder.check(&format!("{best} --rank-by prompt"), 2, "rows.jsonl:1: prompt is not a finite number");
    folder.check(&format!("{best} --group-by task"), 2, "rows.jsonl:1: no value for --group-by");
}

#[test]
fn a_column_joins_episodes_whose_environment_speaks_as_the_user() {
    let episode = |task: Value, texts: [&str; 4], score: i32| {
        let roles = ["user", "assistant"].iter().cycle();
        let messages = Value::from_iter(roles.zip(texts).map(|(role, text)| json!({"role": role, "content": text})));
        json!({"task": task, "messages": messages, "scores": [score]})
    };
    let folder = Workdir::with_rows([
        episode(json!(7), ["q", "a", "wrong", "b"], 1),
        episode(json!(8), ["r", "c", "wrong", "d"], 1),
        episode(json!("7"), ["q", "e", "right", "f"], 2),
        episode(json!(8.0), ["s", "g", "right", "h"], 2),
    ]);

    folder.check("select best rows.jsonl --output best.jsonl", 0, "--group-by");
    folder.run("select best rows.jsonl --group-by task --output best.jsonl");
    assert_eq!(texts(&folder.rows("best.jsonl"), "completion"), ["e", "h"]);

    folder.check("select pairs rows.jsonl --group-by task --output pairs.jsonl", 0, "1 without a common prompt");
    assert_eq!(texts(&folder.rows("pairs.jsonl"), "rejected"), ["a"]);
}

#[test]
fn ids_and_other_columns_are_kept_in_all_formats() {
    let folder = Workdir::with_rows([json!({
        "id": "-5", "system": "s", "question": "q", "sample": "a", "answer": "=4", "steps": ["add"], "tags": {"a": 1},
        "score": "high", "text": "t"
    })]);
    let flags = "--input rows.jsonl --column prompt=question --column response=sample --with-input";

    for format in ["jsonl", "csv", "parquet"] {
        folder.run(&format!("score model {flags} --output scored.{format}"));
        folder.run(&format!("select best scored.{format} --output best.jsonl"));
        let expected = json!({
            "id": "-5",
            "prompt": [{"role": "system", "content": "s"}, {"role": "user", "content": "q"}],
            "completion": [{"role": "assistant", "content": "a"}],
            "score": folder.rows("scored.jsonl")[0]["scores"][0], "row_index": 0, "response_index": 0,
            "answer": "=4", "steps": ["add"], "tags": {"a": 1}, "original_score": "high", "original_text": "t"
        });
        assert_eq!(folder.rows("best.jsonl"), [expected], "{format}");
    }
}

#[test]
fn a_single_file_may_be_renamed_edited_or_moved() {
    let folder = Workdir::with_rows([json!({"prompt": "q", "response": "draft", "revised": "a<end>"})]);
    let flags = "--column prompt=prompt --column response=revised --policy-format literal,end=<end>";
    folder.run(&format!("score model --input rows.jsonl {flags} --with-input --output scored.jsonl"));
    let check = |arguments: &str, message: &str| {
        folder.check(&format!("select best {arguments} --output best.jsonl"), 0, message);
        assert_eq!(texts(&folder.rows("best.jsonl"), "completion"), ["a"], "{arguments}");
    };

    fs::rename(folder.path("scored.jsonl"), folder.path("renamed.jsonl")).unwrap();
    check("renamed.jsonl", "");

    let mut rows = folder.rows("renamed.jsonl");
    rows[0]["length"] = 1.into();
    folder.write("scored.jsonl", &jsonl(rows));
    check("scored.jsonl", "has changed since it was scored");

    fs::rename(folder.path("scored.jsonl"), folder.path("edited.jsonl")).unwrap();
    check(&format!("edited.jsonl {flags}"), "");
    folder.check("select best edited.jsonl --output best.jsonl", 0, "pass them here too");
}

#[test]
fn results_are_found_as_other_programs_save_them() {
    let folder = Workdir::with_rows([]);
    for text in [
        "PROMPT;RESPONSE;SCORES;TOKENS;STATUS\r\nq;'=a;1,5;3;ok\r\nq;b;-0,125;3;ok\r\nq;c;;0;invalid\r\n",
        "prompt,response,scores\nq,'=a,1.5\n",
        ",prompt,response,scores,status,guesses\n0,q,=a<|im_end|>,[1.5],['ok'],[['end_token']]\n1,q,c,[None],['invalid'],\n",
        r#"{"prompt": "q", "responses": ["b", "=a"], "scores_1": 1, "scores_2": 1.5, "scores_3": NaN}"#,
        r#"{"prompt": "q", "response": "'=a", "scores": 1.5, "tokens": 3, "status": "ok", "assay_cell_types": null}"#,
        r#"{"prompt": "q", "responses": "[\"=a\"]", "scores_1": 1.5, "tokens_1": 3, "status_1": "ok"}"#,
        r#"{"prompt": "q", "response": "=a", "messages": null, "scores": 1.5, "status": ["ok"], "guesses": NaN}"#,
    ] {
        folder.write("saved", text);
        folder.run("select best saved --output best.jsonl");
        let expected = json!({
            "prompt": [{"role": "user", "content": "q"}],
            "completion": [{"role": "assistant", "content": "=a"}],
            "score": 1.5, "row_index": 0, "response_index": u8::from(text.contains("scores_2"))
        });
        assert_eq!(folder.rows("best.jsonl"), [expected], "{text}");
    }
}

#[test]
fn a_number_names_one_group_however_it_is_written() {
    let row = |task| json!({"task": task, "prompt": "q", "response": "a", "scores": [1]});
    let folder = Workdir::with_rows([json!(7), json!(7.0), json!("7"), json!("7.0")].map(row));
    folder.check("select best rows.jsonl --group-by task --output best.jsonl", 0, "groups: 1 of 1");
}

#[test]
fn texts_that_have_gained_quotes_in_parquet_are_refused() {
    let folder = Workdir::with_rows([]);
    let mut writer = records::Writer::create(&folder.path("saved.parquet")).unwrap();
    for prompt in [json!("q"), json!([{"role": "user", "content": "r"}])] {
        writer.write_line(&json!({"prompt": prompt.to_string(), "response": "a", "scores": [1]}).to_string()).unwrap();
    }
    writer.finish().unwrap();
    folder.check("select best saved.parquet --output best.jsonl", 2, "the column prompt has lost its type");
}

#[test]
fn a_rubric_with_the_name_of_verdicts_reaches_the_selection() {
    let folder = Workdir::with_rows([json!({"prompt": "q", "response": "a", "criteria": ["Is right."]})]);
    folder.write("lenient.toml", "extends = 'default'\nmin_mass = 0");
    folder.run("score judge --judge lenient.toml --input rows.jsonl --with-input --output scored.jsonl");
    folder.run("select best scored.jsonl --output best.jsonl");
    assert_eq!(folder.rows("best.jsonl")[0]["rubric"], json!(["Is right."]));
}
