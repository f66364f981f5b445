//! Tests that `assay eval` pairs the same rows of two files of scores, whatever has happened to other rows.

use std::fs;

use fastrand::Rng;
use serde_json::{Value, json};

use crate::support::assay::jsonl;
use crate::support::workdir::Workdir;

const ROWS: usize = 40;

/// The formats with a line for each pair. `ID`, `RIGHT` and `WRONG` stand for its values.
const LINES: [&str; 9] = [
    r#"{"chosen": RIGHT, "rejected": WRONG}"#,
    r#"{"id": ID, "chosen": [RIGHT], "rejected": [WRONG]}"#,
    r#"{"id": ID, "scores_chosen": RIGHT, "scores_rejected": WRONG}"#,
    r#"{"subset": "a", "scores": [RIGHT, WRONG]}"#,
    r#"{"scores": [RIGHT, WRONG], "status": ["ok", "ok"]}"#,
    r#"{"id": ID, "prompt": "ID?", "chosen": "a", "rejected": "b", "scores": [RIGHT, WRONG], "status": ["ok", "ok"]}"#,
    r#"{"id": ID, "scores_1": RIGHT, "scores_2": WRONG, "status_1": "ok", "status_2": "ok"}"#,
    r#"{"problem": ID, "solution_reference": [], "score": [RIGHT, WRONG]}"#,
    r#"{"pair_id": ID, "source": "livecodebench", "label": "A>B", "judgments": [{"judgment": {"scores": [RIGHT, WRONG]}}]}"#,
];

/// The formats that are one object. `ID`, `RIGHT`, `WRONG`, `BOTH` and `ONE` stand for the entries of a column.
const OBJECTS: [&str; 3] = [
    r#"{"scores_chosen": [RIGHT], "scores_rejected": [WRONG]}"#,
    r#"{"id": [ID], "scores_chosen": [RIGHT], "scores_rejected": [WRONG]}"#,
    r#"{"id": [ID], "scores": [BOTH], "num_correct": [ONE]}"#,
];

#[derive(Clone)]
struct Pair {
    id: usize,
    scores: [&'static str; 2],
    is_unreadable: bool,
}

fn fill(format: &str, pairs: &[Pair]) -> String {
    let column = |entry: fn(&Pair) -> String| Vec::from_iter(pairs.iter().map(entry)).join(", ");
    format
        .replace("ID", &column(|pair| pair.id.to_string()))
        .replace("RIGHT", &column(|pair| pair.scores[0].to_owned()))
        .replace("WRONG", &column(|pair| pair.scores[1].to_owned()))
        .replace("BOTH", &column(|pair| format!("[{}]", pair.scores.join(", "))))
        .replace("ONE", &column(|_| "1".to_owned()))
}

fn file(format: &str, pairs: &[Pair]) -> String {
    if OBJECTS.contains(&format) {
        return fill(format, pairs);
    }
    let line = |pair: &Pair| {
        if pair.is_unreadable { "{\"id\": }".to_owned() } else { fill(format, std::slice::from_ref(pair)) }
    };
    Vec::from_iter(pairs.iter().map(line)).join("\n")
}

/// Spoils, drops and reorders pairs, as far as the format permits. Returns them, and for each id if it is intact.
fn spoil(format: &str, pairs: &[Pair], random: &mut Rng) -> (Vec<Pair>, Vec<bool>) {
    let has_ids = format.contains("ID");
    let mut spoiled = Vec::new();
    let mut is_intact = Vec::new();
    for mut pair in pairs.iter().cloned() {
        let fault = random.usize(..24);
        match fault {
            0 => pair.scores[random.usize(..2)] = "null",
            1 => pair.scores[random.usize(..2)] = "NaN",
            2 if !OBJECTS.contains(&format) => pair.is_unreadable = true,
            3 if has_ids => {
                is_intact.push(false);
                continue;
            }
            _ => {}
        }
        is_intact.push(fault > 1 && !pair.is_unreadable);
        spoiled.push(pair);
    }
    if has_ids {
        random.shuffle(&mut spoiled);
    }
    (spoiled, is_intact)
}

/// Returns ROWS, BETTER and WORSE of the paired test.
fn paired_test(printed: &str) -> [usize; 3] {
    let line = printed.lines().skip_while(|line| !line.starts_with("AGAINST")).nth(1).expect(printed).replace("< ", "");
    let cells = Vec::from_iter(line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()));
    [1, cells.len() - 3, cells.len() - 2].map(|index| cells[index].parse().expect(printed))
}

#[test]
fn equal_scores_differ_only_by_their_missing_rows() {
    let work = Workdir::with_rows([]);
    for (seed, format) in (0..).zip(LINES.iter().chain(&OBJECTS).cycle().take(3 * (LINES.len() + OBJECTS.len()))) {
        let mut random = Rng::with_seed(seed);
        let is_right = Vec::from_iter((0..ROWS).map(|_| random.bool()));
        let pair =
            |id: usize| Pair { id, scores: [if is_right[id] { "2" } else { "-1.5" }, "0"], is_unreadable: false };
        let pairs = Vec::from_iter((0..ROWS).map(pair));

        let [first, second] = ["first.jsonl", "second.jsonl"].map(|name| {
            let (spoiled, is_intact) = spoil(format, &pairs, &mut random);
            work.write(name, &file(format, &spoiled));
            is_intact
        });
        let wins =
            |own: &[bool], other: &[bool]| (0..ROWS).filter(|id| is_right[*id] && own[*id] && !other[*id]).count();
        let wins = [wins(&first, &second), wins(&second, &first)];
        let rows = (0..ROWS).filter(|id| first[*id] || second[*id]).count();

        let (_, printed) = work.output("eval pairs --compare first.jsonl second.jsonl");
        let [found_rows, better, worse] = paired_test(&printed);
        assert!(
            found_rows == rows && [[better, worse], [worse, better]].contains(&wins),
            "{seed}: {rows} {wins:?}\n{printed}"
        );
    }
}

#[test]
fn rows_that_cannot_be_matched_are_refused() {
    let work = Workdir::with_rows([]);
    for (first, second, problem) in [
        (json!([null, null, null]), json!([null, null]), "second.jsonl has 2 rows but first.jsonl has 3 rows"),
        (json!([1, 1, 2]), json!([1, 2]), "a unique `id`"),
        (json!([1, 1, 2]), json!([1, 2, 1]), "in one order"),
        (json!([1, 2]), json!([3, 4]), "no id in common"),
        (json!([0, 1, 2]), json!([1, 2, 3]), "count from 0"),
    ] {
        for (name, ids) in [("first.jsonl", first), ("second.jsonl", second)] {
            work.write(name, &jsonl(ids.as_array().unwrap().iter().map(|id| json!({"id": id, "scores": [1, 0]}))));
        }
        work.check("eval pairs --compare first.jsonl second.jsonl", 2, problem);
    }
}

/// Returns pairs of three prompts. Every fourth one has two right responses.
fn pairs() -> Vec<Value> {
    let pair = |n: usize| {
        let chosen =
            if n % 4 == 1 { json!([format!("It is {n}."), "So it is."]) } else { json!(format!("It is {n}.")) };
        json!({"prompt": format!("What is {}?", n / 8), "chosen": chosen, "rejected": format!("Not {}", n * 37)})
    };
    (0..24).map(pair).collect()
}

#[test]
fn a_run_keeps_the_place_of_an_unreadable_row() {
    let mut rows = pairs();
    rows[3] = json!({"prompt": "What?", "chosen": "It is."});
    let work = Workdir::with_rows(rows);
    work.check("eval pairs rows.jsonl --model model --output run", 1, "Score");
    work.check("score model --input rows.jsonl --with-input --output scored.jsonl", 1, "");
    assert_eq!(paired_test(&work.check("eval pairs --compare run scored.jsonl", 1, "")), [23, 0, 0]);

    // a run without the record still compares with other runs, and gets the record when it is resumed
    fs::create_dir(work.path("old")).unwrap();
    let stored = fs::read_to_string(work.path("run/scores.jsonl")).unwrap();
    work.write("old/scores.jsonl", &stored.replace("\"unreadable_after\":[3],", ""));
    assert_eq!(paired_test(&work.run("eval --compare old run")), [23, 0, 0]);
    work.check("eval --compare old scored.jsonl", 2, "old has 23 rows");
    work.check("eval pairs rows.jsonl --model model --output old", 1, "Score");
    assert_eq!(fs::read_to_string(work.path("old/scores.jsonl")).unwrap(), stored);
}

#[test]
fn scored_pairs_give_the_table_of_the_model_with_its_prompts() {
    let details = |printed: String| {
        let lines = printed.lines().skip_while(|line| !line.starts_with("The intervals count 3 prompts"));
        Vec::from_iter(lines.take(3).map(str::to_owned))
    };
    let work = Workdir::with_rows(pairs().into_iter().filter(|pair| pair["chosen"].is_string()));
    let expected = details(work.run("eval pairs rows.jsonl --model model"));
    assert!(!expected.is_empty());

    for file in ["scored.jsonl", "scored.csv", "scored.parquet"] {
        work.run(&format!("score model --input rows.jsonl --with-input --output {file}"));
        assert_eq!(details(work.run(&format!("eval pairs --offline-scores {file}"))), expected, "{file}");
    }

    let of_rewardbench = (0..9).map(|n| json!({"prompt": n % 3, "scores_chosen": n % 2, "scores_rejected": 0.5}));
    work.write("other.jsonl", &jsonl(of_rewardbench));
    work.check("eval pairs --offline-scores other.jsonl", 0, "The intervals count 3 prompts");
}

#[test]
fn a_scored_sample_has_not_failed_on_the_other_rows() {
    let pair =
        |n: usize| json!({"id": n, "prompt": format!("What is {n}?"), "chosen": format!("{n}"), "rejected": "No"});
    let work = Workdir::with_rows((0..12).map(pair));
    work.write("sample.jsonl", &jsonl((0..6).map(pair)));
    work.check("score model --input rows.jsonl --output all.jsonl", 0, "");
    work.check("score model --input sample.jsonl --output some.jsonl", 0, "");
    assert_eq!(paired_test(&work.run("eval pairs --compare all.jsonl some.jsonl")), [6, 0, 0]);
}

#[test]
fn scores_of_other_prompts_are_refused() {
    let pair = |n: usize| json!({"prompt": format!("What is {n}?"), "chosen": format!("{n}"), "rejected": "No"});
    let work = Workdir::with_rows((0..3).map(pair));
    work.write("other.jsonl", &jsonl((3..6).map(pair)));
    work.check("score model --input rows.jsonl --with-input --output first.jsonl", 0, "");
    work.check("score model --input other.jsonl --with-input --output second.jsonl", 0, "");
    work.check("eval pairs --compare first.jsonl second.jsonl", 2, "no prompt in common");
}
