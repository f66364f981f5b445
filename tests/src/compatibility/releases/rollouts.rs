//! Sends ordinary and awkward rollouts under the reward files of the released guides, as trainers do.
//!
//! A rollout that got a number from any release must get the same, and a digest must stay, unless `differences.txt` lists
//! the change.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;

use serde::Deserialize;
use serde_json::{Value, json};
use tests::golden;
use tidy::assert_no_problems;

use super::rewards::has_reward_files;
use super::store::{Difference, Release, stored_path};
use crate::support::folder::ModelFolder;
use crate::support::http::post;
use crate::support::workdir::Workdir;

/// The messages of each kind of prompt and response, with placeholders for a word and for a long text.
#[derive(Deserialize)]
struct Kinds {
    prompts: BTreeMap<String, Value>,
    responses: BTreeMap<String, Value>,
}

pub(super) struct Rollout {
    pub(super) name: String,
    pub(super) prompt: Vec<Value>,
    pub(super) response: Vec<Value>,
}

/// The rewards of all rollouts, under names such as `limited slime`, and digests, under names such as `limited digest`.
pub(super) type Answers = BTreeMap<String, Value>;

const SEED: u64 = 1;
/// One in this many combinations of an awkward prompt and an awkward response is sent.
const AWKWARD_ODDS: u32 = 8;
const WORDS: [&str; 6] = ["eight", "apples", "river", "table", "12", "wrong"];
/// More than any reward's `max_length` of up to 200 tokens holds.
const LONG_WORDS: usize = 210;
/// The options of a trainer without a reward file.
pub(super) const URL_OPTIONS: &str = "model=tested&max_length=200&missing=-50&policy_format=chatml,turns";
const ANSWER_HEADER: &str = "<|im_start|>assistant\n";

impl Rollout {
    /// Returns the prompt and the response as the policy's text.
    pub(super) fn texts(&self) -> [String; 2] {
        [render(&self.prompt) + ANSWER_HEADER, render(&self.response)[ANSWER_HEADER.len()..].trim_end().to_owned()]
    }
}

pub(super) fn rollouts() -> Vec<Rollout> {
    let kinds: Kinds = serde_json::from_slice(&fs::read(stored_path("rollouts.json")).unwrap()).unwrap();
    let mut random = fastrand::Rng::with_seed(SEED);

    let mut rollouts = Vec::new();
    for (prompt_kind, prompt) in &kinds.prompts {
        for (response_kind, response) in &kinds.responses {
            if prompt_kind == "plain" || response_kind == "plain" || random.u32(..AWKWARD_ODDS) == 0 {
                let name = format!("{prompt_kind}/{response_kind}");
                rollouts.push(Rollout {
                    name,
                    prompt: fill(prompt, &mut random),
                    response: fill(response, &mut random),
                });
            }
        }
    }
    rollouts
}

fn fill(messages: &Value, random: &mut fastrand::Rng) -> Vec<Value> {
    let words = Vec::from_iter((0..LONG_WORDS).map(|_| random.choice(WORDS).unwrap()));
    serde_json::from_str(&messages.to_string().replace("$word", words[0]).replace("$long", &words.join(" "))).unwrap()
}

/// Writes messages as a policy of Qwen's family does.
fn render(messages: &[Value]) -> String {
    let mut text = String::new();
    for message in messages {
        let content = message["content"].as_str().unwrap();
        text += &match message["role"].as_str().unwrap() {
            "tool" => format!("<|im_start|>user\n<tool_response>\n{content}\n</tool_response>"),
            role => format!("<|im_start|>{role}\n{content}"),
        };
        for call in message["tool_calls"].as_array().into_iter().flatten() {
            text += &format!("<tool_call>\n{}\n</tool_call>", call["function"]);
        }
        text += "<|im_end|>\n";
    }
    text
}

/// Returns the number that a trainer gets on a route, or else the gateway's whole answer.
pub(super) fn ask_route(endpoint: &str, query: &str, route: &str, rollout: &Rollout) -> Value {
    let [prompt, response] = rollout.texts();
    let numbers = json!({"correct": 1});
    let (path, body) = match route {
        "slime" => ("/slime/reward", json!({"prompt": prompt, "response": response, "metadata": numbers})),
        "openrlhf" => {
            ("/get_reward", json!({"query": [format!("{prompt}{response}")], "prompts": [prompt], "labels": [numbers]}))
        }
        _ => {
            let row = json!({"prompt": rollout.prompt, "completion": rollout.response, "metadata": numbers});
            ("/assay/v1/score", json!({"items": [row]}))
        }
    };

    let (_, answer) = post(endpoint, &format!("{path}?{query}"), &body);
    let result = &answer["items"][0]["results"][0];
    let places = [&result["score"], &result["substitute"], &answer["rewards"][0]];
    places.into_iter().find(|value| value.is_number()).unwrap_or(&answer).clone()
}

fn ask(work: &Workdir, rollouts: &[Rollout]) -> Answers {
    let mut flags = String::new();
    let mut queries = vec![("url".to_owned(), URL_OPTIONS.to_owned())];
    for file in glob::glob(stored_path("guides/*.toml").to_str().unwrap()).unwrap().map(Result::unwrap) {
        let name = file.file_stem().unwrap().to_str().unwrap();
        fs::copy(&file, work.path(&format!("{name}.toml"))).unwrap();
        flags += &format!(" --reward {name}.toml");
        queries.push((name.to_owned(), format!("model={name}")));
    }
    let server = work.serve(&flags);

    let mut answers = Answers::new();
    for (name, query) in queries {
        let mut has_number = false;
        for route in ["messages", "slime", "openrlhf"] {
            let rewards = rollouts.iter().map(|rollout| ask_route(&server.endpoint, &query, route, rollout));
            let rewards = Vec::from_iter(rewards);
            has_number |= rewards.iter().any(Value::is_number);
            answers.insert(format!("{name} {route}"), rewards.into());
        }
        assert!(has_number, "{name} tests nothing: {}", answers[&format!("{name} messages")][0]);

        // answers have a digest since 0.7.0, the first release whose digests stay
        let rows = json!({"items": [{"prompt": "Why?", "response": "8"}]});
        let (_, mut answer) = post(&server.endpoint, &format!("/assay/v1/score?{query}"), &rows);
        answers.insert(format!("{name} digest"), answer["reward_digest"].take());
    }
    answers
}

/// Returns the text of a stored file, which has null in place of each error.
fn format(answers: Answers) -> String {
    let mut lines = Vec::new();
    for (name, mut answer) in answers {
        for error in answer.as_array_mut().into_iter().flatten().filter(|reward| !reward.is_number()) {
            error.take();
        }
        lines.push(format!("\"{name}\": {answer}"));
    }
    format!("{{\n{}\n}}\n", lines.join(",\n"))
}

/// Gives each reward an entry of its own, such as `limited slime plain/long`.
fn by_rollout(answers: Answers, rollouts: &[Rollout]) -> BTreeMap<String, Value> {
    let mut entries = BTreeMap::new();
    for (name, answer) in answers {
        if let Value::Array(rewards) = answer {
            assert_eq!(rewards.len(), rollouts.len(), "run tests/stored/add-release.sh for each release");
            entries.extend(rollouts.iter().map(|rollout| format!("{name} {}", rollout.name)).zip(rewards));
        } else {
            entries.insert(name, answer);
        }
    }
    entries
}

/// Returns a folder with the models that the reward files name. This one becomes `tested`.
pub(super) fn workdir_with(model: &ModelFolder) -> Workdir {
    let work = Workdir::with_rows([]);
    symlink(golden(""), work.path("golden")).unwrap();
    fs::rename(model.path(), work.path("tested")).unwrap();
    work
}

fn check(subject: &str, model: &ModelFolder) {
    let file = format!("{subject}.json");
    let rollouts = rollouts();
    let work = workdir_with(model);

    if let Some(release) = Release::to_commit() {
        if has_reward_files() {
            release.write(&file, &format(ask(&work, &rollouts)));
        }
        return;
    }

    let mut later = by_rollout(ask(&work, &rollouts), &rollouts);
    let mut problems = Vec::new();
    for release in Release::with_file(&file).iter().rev() {
        let mut stored = by_rollout(serde_json::from_str(&release.read(&file)).unwrap(), &rollouts);
        // a number is compared with the next release that has one, or else with this program
        stored.retain(|_, answer| !answer.is_null());

        let mut changes = Vec::new();
        for (name, before) in stored.iter().filter(|(name, before)| later[*name] != **before) {
            let after = &later[name];
            let change = if before.is_number() && !after.is_number() { "refused" } else { "changed" };
            changes.push(Difference { name: format!("{name} {change}"), details: format!("{before} to {after}") });
        }
        problems.extend(release.check_differences(subject, &changes));
        later.extend(stored);
    }
    assert_no_problems(&problems);
}

mod slow {
    use super::*;

    #[test]
    fn gemma_rewards_rollouts_as_in_the_releases() {
        check("rollouts-gemma", &ModelFolder::copy_golden("gemma2-v4"));
    }

    #[test]
    fn a_template_that_hides_reasoning_rewards_rollouts_as_in_the_releases() {
        check("rollouts-qwen", &ModelFolder::copy_golden("qwen3"));
    }

    #[test]
    fn a_template_without_parallel_calls_rewards_rollouts_as_in_the_releases() {
        let template = fs::read(stored_path("one-call.jinja")).unwrap();
        check("rollouts-one-call", &ModelFolder::copy_golden("llama-sharded").write("chat_template.jinja", template));
    }
}
