//! Fuzz tests for judge files and rubrics. What can be parsed is also asked and tallied.

use std::sync::LazyLock;

use ::fuzz::{Kind, run};
use conversation::Truncate;
use protocol::{LABEL_OUTPUTS, Outputs};

use super::*;

static ENCODER: LazyLock<Encoder> = LazyLock::new(|| encoder(LLAMA));
static JUDGE: LazyLock<Judge> = LazyLock::new(default_judge);

const FILES: [&str; 2] = [
    r#"formula = "sum"
criteria = ["a", { text = "b", weight = -2, levels = ["c", "d"] }]
[yes_no]
text = "<|eot_id|>{{ transcript }}{{ criterion }}\n"
labels = ["Yes", "No"]
[rating]
conversation = true
user = "{{ criterion }}{{ options }}"
answer_start = ": "
labels = ["1", "2", "3"]"#,
    "extends = 'pairwise'\nrubric.lines = 'text'\nmin_mass = 0.5\ntype = 'pair'",
];

const RUBRICS: [&str; 5] = [
    r#""1) é (importance: 90/100)\n  - b\n2) [-2] c""#,
    r#"{"criteria": [{"criteria": "a", "score1_description": "1 - b", "2-3": "c", "weight": "2"}]}"#,
    r#"["a", {"id": 1, "criterion": "b", "points": -2.5, "tags": [], "type": "pair"}]"#,
    r#"[{"text": "a", "options": [{"text": "b", "value": 1}, {"text": "c", "value": 0}], "labels": ["1", "2"]}]"#,
    r#""[{\"text\": \"a\", \"levels\": [\"b\", \"c\"], \"weight\": null}]""#,
];

fn ask_and_tally(judge: &Judge, rubric: &str) {
    let options = Options { max_length: Some(400), truncate: Truncate::Left, ..Options::default() };
    let Ok(questionnaire) = ask(judge, &ENCODER, &group("é", &["b", ""]), rubric, &options) else { return };

    let outputs = Outputs { score: 9.0, others: vec![0.0; LABEL_OUTPUTS - 1].into() };
    let reward = questionnaire.tally.judge(1, |_| Some(&outputs)).unwrap().reward;
    assert!(reward.ok().is_none_or(f32::is_finite));
}

#[test]
fn fuzz_judge_files() {
    run("judge files", Kind::Loader, &FILES.map(Vec::from), |bytes| {
        if let Ok(judge) = Judge::parse(&String::from_utf8_lossy(bytes)) {
            ask_and_tally(&judge, "");
        }
    });
}

#[test]
fn fuzz_rubrics() {
    run("rubrics", Kind::Loader, &RUBRICS.map(Vec::from), |bytes| {
        ask_and_tally(&JUDGE, &String::from_utf8_lossy(bytes));
    });
}
