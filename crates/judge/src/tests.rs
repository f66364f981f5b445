//! Tests of judges through the crate's interface, with the tokenizers and templates of the golden checkpoints.

mod circle;
mod columns;
mod files;
mod fuzz;
mod inputs;
mod published_rubrics;
mod reasoning;
mod rubrics;
mod sharing;
mod slow;
mod tokens;
mod truncation;
mod unread;
mod verdicts;

use std::fs;
use std::path::Path;

use conversation::{Input, ItemError, Message, Role};
use prompt::{Encoder, Options, Sources};

use crate::{Judge, JudgeFile, Question, Questionnaire, Rubric, Subject, built_in_text};

/// Golden checkpoints with the tokenizers and templates of four families.
const FAMILIES: [&str; 4] = [LLAMA, "qwen3", "gemma2-v5", "mistral"];
/// The checkpoint in whose vocabulary the labels of the built-in judges are tokens.
const LLAMA: &str = "language-model";

/// The three forms of a wording. Each shows everything.
const FORMS: [&str; 3] = [
    r#"user = "{{ prompt }}\n{{ response }}\n{{ criterion }}?""#,
    "conversation = true\nuser = \"{{ criterion }}?\"",
    r#"text = "{{ prompt }}\n{{ response }}\n{{ criterion }}?\n""#,
];

fn sources(folder: &Path) -> Sources {
    let read = |file: &str| fs::read(folder.join(file)).ok();
    Sources {
        tokenizer: read("tokenizer.json").unwrap(),
        tokenizer_config: read("tokenizer_config.json"),
        chat_template: read("chat_template.jinja"),
        ..Sources::default()
    }
}

fn golden_sources(name: &str) -> Sources {
    sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden").join(name))
}

fn encoder(name: &str) -> Encoder {
    Encoder::new(&golden_sources(name)).unwrap()
}

fn encoder_with_template(name: &str, template: &str) -> Encoder {
    Encoder::new(&Sources { chat_template: Some(template.into()), ..golden_sources(name) }).unwrap()
}

fn default_judge() -> Judge {
    Judge::built_in("default").unwrap()
}

/// Returns a built-in judge that has the placeholders of its quotes as its text.
fn unquoted(name: &str) -> Judge {
    Judge::compile(&JudgeFile::parse(built_in_text(name).unwrap()).unwrap()).unwrap()
}

/// Returns a judge with this wording for yes or no, and with labels that every tokenizer has.
fn judge_with(wording: &str) -> Judge {
    Judge::parse(&format!("[yes_no]\n{wording}\nlabels = ['1', '0']")).unwrap()
}

fn rubric(json: &str) -> Rubric {
    default_judge().read_rubric(json).unwrap().unwrap()
}

fn group(prompt: &str, responses: &[&str]) -> Input {
    let responses = responses.iter().map(|response| (*response).to_owned()).collect();
    Input::group(vec![Message::new(Role::User, prompt)], responses)
}

fn messages(json: serde_json::Value) -> Input {
    Input::messages(Message::list_from_json("messages", json).unwrap())
}

/// Asks a rubric, or the judge's own if the JSON is empty.
fn ask(
    judge: &Judge,
    encoder: &Encoder,
    input: &Input,
    rubric: &str,
    options: &Options,
) -> Result<Questionnaire, ItemError> {
    let rubric = judge.read_rubric(rubric)?;
    judge.ask(encoder, Subject { input, rubric: rubric.as_ref(), is_state: false }, options, &|| true)
}

/// Returns all questions, or the first error.
fn questions_with(
    judge: &Judge,
    encoder: &Encoder,
    input: &Input,
    rubric: &str,
    options: &Options,
) -> Result<Vec<Question>, ItemError> {
    ask(judge, encoder, input, rubric, options)?.questions.into_iter().collect()
}

#[track_caller]
fn questions(judge: &Judge, encoder: &Encoder, input: &Input, rubric: &str) -> Vec<Question> {
    questions_with(judge, encoder, input, rubric, &Options::default()).unwrap()
}

#[track_caller]
fn refusal(judge: &Judge, encoder: &Encoder, input: &Input, rubric: &str) -> String {
    questions_with(judge, encoder, input, rubric, &Options::default()).unwrap_err().to_string()
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in {text:?}");
}

impl Judge {
    /// Reads a rubric without filling its placeholders.
    fn read_rubric(&self, json: &str) -> Result<Option<Rubric>, conversation::ItemError> {
        Rubric::from_json(json, &self.pair_rule().reader, None)
    }
}
