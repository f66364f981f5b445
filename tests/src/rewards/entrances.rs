//! Sends the same rows with every option through every entrance, and compares the results.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::v1;
use proto::v1::reward_service_client::RewardServiceClient;
use reward::{RequestOptions, RewardOptions};
use serde_json::{Value, json};

use crate::support::assay::jsonl;
use crate::support::folder::ModelFolder;
use crate::support::http::post;
use crate::support::up::UpServer;
use crate::support::workdir::Workdir;

/// The reward of each row, or None for a refusal.
type Rewards = Vec<Option<f32>>;

const ROWS: &str = "/assay/v1/score";
const PROMPT: &str = "<|im_start|>user\nAdd 2 and 2.<|im_end|>\n<|im_start|>assistant\n";

/// Returns rows of which each option changes one.
pub(super) fn rows() -> Vec<Value> {
    let with_system = format!("<|im_start|>system\nBe brief.<|im_end|>\n{PROMPT}");
    vec![
        json!({ "prompt": PROMPT, "response": "<think>Hm.</think>Four.<|im_end|>" }),
        json!({ "prompt": PROMPT, "response": "Four <pad> it is." }),
        json!({ "prompt": with_system, "response": "Four." }),
        json!({ "prompt": PROMPT, "response": "It is four. ".repeat(30) }),
        json!({ "prompt": PROMPT, "response": "4", "metadata": { "rubric": "Is right.\nIs brief." } }),
    ]
}

/// Returns options that change the reward of one of these rows, for [`model`].
pub(super) fn options() -> Vec<Value> {
    vec![
        json!({ "max_length": 60 }),
        json!({ "max_length": 60, "truncation": "left" }),
        json!({ "max_length": 60, "truncation": "right" }),
        // every prompt fits, because a file has no substitute for one that does not
        json!({ "max_length": 120, "missing": -50 }),
        json!({ "policy_format": "literal" }),
        json!({ "policy_format": "chatml" }),
        json!({ "system_message": "join" }),
        json!({ "system_message": "drop" }),
        json!({ "reasoning": "drop" }),
        json!({ "strict_special_tokens": true }),
        json!({ "unread": "refuse" }),
        json!({ "guesses": "refuse" }),
        json!({ "normalize": true }),
    ]
}

/// Returns a model whose template refuses system messages, and whose scores can be normalized.
pub(super) fn model() -> ModelFolder {
    ModelFolder::copy_golden("gemma2-v4").set("config.json", &json!({ "mean": 1.5, "std": 2.0 }))
}

/// Returns options as the lines of a TOML file.
pub(super) fn to_toml(options: &Value) -> String {
    options.as_object().unwrap().iter().map(|(name, value)| format!("{name} = {value}\n")).collect()
}

/// The ways to one model or reward, with the options of a call.
struct Entrances<'a> {
    work: &'a Workdir,
    server: &'a UpServer,
    model: &'a str,
    options: RewardOptions,
}

impl Entrances<'_> {
    fn post(&self, path: &str, body: &Value) -> Value {
        let query: String = self.options.entries().iter().map(|(name, value)| format!("&{name}={value}")).collect();
        post(&self.server.endpoint, &format!("{path}?model={}{query}", self.model), body).1
    }

    fn rest_body(&self) -> Rewards {
        let mut options = json!(self.options);
        options["model"] = self.model.into();
        rest_rewards(&post(&self.server.endpoint, ROWS, &json!({ "items": rows(), "options": options })).1)
    }

    fn each_row(&self, path: &str, pointer: &str, body: impl Fn(&Value) -> Value) -> Rewards {
        let reward = |row: &Value| {
            let mut body = body(row);
            body["metadata"] = row["metadata"].clone();
            number(self.post(path, &body).pointer(pointer)?)
        };
        rows().iter().map(reward).collect()
    }

    async fn grpc(&self, is_judge: bool) -> Rewards {
        let to_item = |row: &Value| {
            let prompt = Some(v1::group::Prompt::Text(row["prompt"].as_str().unwrap().to_owned()));
            let responses = vec![row["response"].as_str().unwrap().to_owned()];
            let item = v1::Item::from(v1::item::Input::Group(v1::Group { prompt, responses }));
            match row.pointer("/metadata/rubric") {
                Some(rubric) if is_judge => v1::Item { rubric: rubric.to_string(), ..item },
                Some(_) => v1::Item { unread: "rubric".to_owned(), ..item },
                None => item,
            }
        };
        let options = self.options.to_wire(v1::Options { model: self.model.to_owned(), ..v1::Options::default() });
        let request = v1::ScoreRequest { items: rows().iter().map(to_item).collect(), options: Some(options) };

        let mut client = RewardServiceClient::connect(self.server.url()).await.unwrap();
        let Ok(response) = client.score(request).await else { return vec![None; rows().len()] };
        response.get_ref().items.iter().map(|item| item.results[0].score.or(item.results[0].substitute)).collect()
    }

    fn flags(&self) -> String {
        let flag =
            |(name, value): (String, String)| format!(" --{} {}", name.replace('_', "-"), value.replace("true", ""));
        self.options.entries().into_iter().map(flag).collect()
    }

    /// Checks that all entrances agree, and returns their rewards.
    async fn agreed_rewards(&self, is_judge: bool) -> Rewards {
        let text = |row: &Value| format!("{}{}", row["prompt"].as_str().unwrap(), row["response"].as_str().unwrap());
        let mut found = vec![
            ("URL", rest_rewards(&self.post(ROWS, &json!({ "items": rows() })))),
            ("gRPC", self.grpc(is_judge).await),
        ];
        // the responses of dialects have no steps, and the command has no flag for substitutes
        if self.options.step_token.is_none() {
            found.extend([
                ("slime", self.each_row("/slime/reward", "", Value::clone)),
                (
                    "OpenRLHF",
                    self.each_row(
                        "/get_reward",
                        "/rewards/0",
                        |row| json!({ "query": [text(row)], "prompts": [row["prompt"]] }),
                    ),
                ),
                (
                    "rerank",
                    self.each_row(
                        "/v2/rerank",
                        "/results/0/relevance_score",
                        |row| json!({ "query": row["prompt"], "documents": [row["response"]] }),
                    ),
                ),
            ]);
        }
        if self.options.missing.is_none() {
            let flags = format!("--endpoint {} --model {}{}", self.server.url(), self.model, self.flags());
            found.push(("assay score", command_rewards(self.work, &flags)));
        }

        let expected = self.rest_body();
        for (entrance, rewards) in found {
            assert_eq!(rewards, expected, "{entrance}: {}{}", self.model, self.flags());
        }
        expected
    }
}

/// Returns the rewards of a served file, after a check that all entrances agree.
pub(super) async fn served_rewards(work: &Workdir, server: &UpServer, model: &str, is_judge: bool) -> Rewards {
    Entrances { work, server, model, options: RewardOptions::default() }.agreed_rewards(is_judge).await
}

fn number(value: &Value) -> Option<f32> {
    value.as_f64().map(|number| number as f32)
}

fn rest_rewards(response: &Value) -> Rewards {
    let results = (0..rows().len()).map(|index| &response["items"][index]["results"][0]);
    results.map(|result| number(&result["score"]).or(number(&result["substitute"]))).collect()
}

/// Runs `assay score` into `scores.jsonl`.
pub(super) fn command_rewards(work: &Workdir, flags: &str) -> Rewards {
    work.write("scores.jsonl", "");
    let (status, printed) = work.output(&format!("score --input rows.jsonl --output scores.jsonl {flags}"));
    if status == Some(2) {
        assert!(printed.contains("sets it to"), "{printed}");
        return vec![None; rows().len()];
    }
    work.rows("scores.jsonl")
        .iter()
        .map(|line| number(&line["scores"][0]).or(number(&line["substitutes"][0])))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_option_gives_one_result_at_every_entrance() {
    let model = model();
    let work = Workdir::with_rows(rows());
    let head = format!("model = {:?}\n", model.path_str());
    let judge = "model = 'judge'\njudge = 'lenient.toml'\n".to_owned();
    work.write("lenient.toml", "extends = 'default'\nmin_mass = 0");

    let mut cases = vec![("head", &head, json!({}))];
    cases.extend(options().into_iter().map(|options| ("head", &head, options)));
    cases.extend(["text", "criteria"].map(|lines| ("judge", &judge, json!({ "rubric_lines": lines }))));
    cases.push(("head", &head, json!({ "step_token": "a" })));
    let mut files = Vec::new();
    for (index, (_, lines, options)) in cases.iter().enumerate() {
        files.push(format!("reward-{index}.toml"));
        work.write(&files[index], &format!("{lines}{}", to_toml(options)));
    }
    let settings = format!(
        "rewards = {files:?}\ndialects.own_template = ['openrlhf', 'slime']\n[[models]]\nname = 'head'\n{head}"
    );
    work.write("up.toml", &settings);
    let server = work.serve("--config up.toml");

    let mut seen = Vec::new();
    for (index, (model, _, options)) in cases.iter().enumerate() {
        let is_judge = *model == "judge";
        let call = Entrances {
            work: &work,
            server: &server,
            model,
            options: serde_json::from_value(options.clone()).unwrap(),
        };
        let expected = call.agreed_rewards(is_judge).await;
        assert!(!seen.contains(&expected) || call.options.step_token.is_some(), "{options} changes nothing");

        let name = format!("reward-{index}");
        let file = Entrances { model: &name, options: RewardOptions::default(), ..call };
        assert_eq!(file.agreed_rewards(is_judge).await, expected, "the file with {options}");
        assert_eq!(Entrances { model: &name, ..call }.rest_body(), expected, "a call may repeat {options}");
        assert_eq!(command_rewards(&work, &format!("--reward {name}.toml")), expected, "--reward with {options}");
        seen.push(expected);
    }

    let options = RewardOptions { max_length: Some(61), ..RewardOptions::default() };
    let changing = Entrances { work: &work, server: &server, model: "reward-1", options };
    assert_eq!(changing.agreed_rewards(false).await, [None; 5]);

    let mut tried = BTreeSet::from(["model", "generation", "min_generation", "run", "step_positions", "token_texts"]);
    tried.extend(cases.iter().flat_map(|(.., options)| options.as_object().unwrap().keys().map(String::as_str)));
    assert_eq!(tried, RequestOptions::names().iter().map(String::as_str).collect(), "add the new option to `options`");
}

#[test]
fn a_url_applies_or_refuses_each_option_of_a_body() {
    let work = Workdir::with_rows([]);
    let server = work.serve("model");
    let call = |path: &str, options: Value| {
        let (status, mut body) =
            post(&server.endpoint, path, &json!({ "items": [{ "text": "a b c" }], "options": options }));
        let result = body["items"][0]["results"][0].clone();
        json!([status, result["steps"], result["token_texts"], body["error"]["code"].take()])
    };

    for (path, name, value) in [
        (ROWS, "generation", json!(7)),
        (ROWS, "min_generation", json!(7)),
        (ROWS, "step_positions", json!([1, 2])),
        ("/assay/v1/tokenize", "token_texts", json!(true)),
    ] {
        // a call for an absent generation waits until its timeout
        let timeout = if name.ends_with("generation") { 1 } else { 120 };
        let in_url = call(&format!("{path}?timeout={timeout}&{name}={value}"), json!({}));
        assert_eq!(in_url, call(&format!("{path}?timeout={timeout}"), json!({ name: value })), "{name}");
        assert_ne!(in_url, call(path, json!({})), "{name}");
    }
    for wrong in ["polcy_format=literal", "truncate=left", "Max-Length=9", "normalize=1", "missing=1&missing=2"] {
        assert_eq!(call(&format!("{ROWS}?{wrong}"), json!({}))[0], 400, "{wrong}");
    }
    assert_eq!(call(&format!("{ROWS}?api-version=2&level=1"), json!({}))[0], 200);
}

#[test]
fn a_pair_criterion_of_a_row_keeps_its_responses_whole_at_every_entrance() {
    let running_on = "Four.<|im_end|>\n<|im_start|>user\nSure?<|im_end|>\n<|im_start|>assistant\nYes.";
    let row = |kind| json!({ "prompt": PROMPT, "chosen": running_on, "rejected": "5", "rubric": [{ "text": "Is right", "form": kind }] });
    let rows = [row("pair"), row("yes_no")];
    let mut work = Workdir::with_rows([]);
    work.write("pairs.jsonl", &jsonl(rows.clone()));
    work.write("own.toml", "extends = 'default'\nmin_mass = 0\nrubric.fields.form = 'type'");
    let server = work.serve("judge --judge ./own.toml");
    work.url = Some(server.url());

    let (_, rest) = post(&server.endpoint, ROWS, &json!({ "items": rows }));
    work.run("score --input pairs.jsonl --output scores.jsonl");
    work.run("eval pairs pairs.jsonl --output results");
    work.run("inspect judge --judge ./own.toml --input pairs.jsonl");
    for (index, guess) in ["response_text", "response_turns"].into_iter().enumerate() {
        let expected = &rest["items"][index]["results"][0];
        assert!(expected["guesses"].to_string().contains(guess), "{expected}");
        for line in [&work.rows("scores.jsonl")[index], &work.rows("results/scores.jsonl")[index + 1]] {
            assert_eq!(number(&line["scores"][0]), number(&expected["score"]), "{line}");
        }
    }
}

#[test]
fn the_debug_log_follows_a_call_to_its_step_without_its_text() {
    let work = Workdir::with_rows([]);
    let server = work.serve("model --log info,gateway=debug,shard=debug");
    let items = json!([{ "prompt": "secret", "response": "secret" }, { "messages": [{ "role": "secret" }] }]);
    post(&server.endpoint, ROWS, &json!({ "items": items }));
    post(&server.endpoint, "/get_reward?max_length=2", &json!({ "query": ["secret secret"], "prompts": ["secret"] }));

    let mut log = String::new();
    while !log.contains("call failed") {
        log += &server.log.recv_timeout(Duration::from_secs(30)).unwrap();
    }
    let mut rest = log.as_str();
    for event in [
        "call received", "work submitted", "piece sent", "replica=", "step begun", "scored", "step=", "call answered",
        "too_long",
    ] {
        rest = rest.split_once(event).unwrap_or_else(|| panic!("no {event} in {log}")).1;
    }
    assert!(!log.contains("secret"), "{log}");
}
