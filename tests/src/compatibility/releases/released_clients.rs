//! Sends the stored rollouts through the Python client of the last release, from git's history, and through `assay score`.
//!
//! `rollouts` counts a fallback as a number, but callers tell it from a score. So a rollout that any release
//! has scored must have a score for every caller. One that got only fallbacks must get what `missing` says.
//! One that has given up needs both: its score is the fallback.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Serialize;
use serde_json::{Value, json};
use tests::repo_root;
use tidy::assert_no_problems;

use super::rollouts::{Answers, URL_OPTIONS, ask_route, rollouts, workdir_with};
use super::store::{Release, stored_path};
use crate::support::assay::jsonl;
use crate::support::folder::ModelFolder;
use crate::support::http::post;
use crate::support::tools::{python_with, skip};
use crate::support::up::UpServer;
use crate::support::workdir::Workdir;

/// A reward with its rollouts, as `released_clients.py` reads it.
#[derive(Serialize)]
struct RewardCases {
    /// The options of a client.
    options: Value,
    /// The value of `missing` in the reward's file.
    file_fallback: Option<f64>,
    messages: Vec<Case>,
    /// The rollouts as a policy writes them.
    texts: Vec<Case>,
}

#[derive(Serialize)]
struct Case {
    name: String,
    prompt: Value,
    response: Value,
    /// The numbers that count as its score; empty if no release has scored it.
    scores: Vec<f64>,
    /// True if a release has given it a fallback.
    has_fallback: bool,
    /// True if that is for lack of an answer.
    has_given_up: bool,
}

/// The first release whose stored answers count.
const FIRST_RELEASE: &str = "0.7.0";
/// Files of `tests/stored/guides`, with their value of `missing`.
const REWARD_FILES: [(&str, f64); 3] = [("limited", -50.0), ("quality", -50.0), ("verl", -5.0)];
/// The value of `missing` in [`URL_OPTIONS`].
const URL_FALLBACK: f64 = -50.0;

fn serve() -> (Workdir, UpServer) {
    let work = workdir_with(&ModelFolder::copy_golden("gemma2-v4"));
    let mut flags = String::new();
    for (name, _) in REWARD_FILES {
        fs::copy(stored_path(&format!("guides/{name}.toml")), work.path(&format!("{name}.toml"))).unwrap();
        flags += &format!(" --reward {name}.toml");
    }
    let server = work.serve(&flags);
    (work, server)
}

/// Returns the rollouts that have got a number from a release, under a reward and on a route.
fn cases(server: &UpServer, reward: &str, query: &str, route: &str, fallback: f64) -> Vec<Case> {
    let read = |release: &Release| serde_json::from_str::<Answers>(&release.read("rollouts-gemma.json")).unwrap();
    let stored = Vec::from_iter(Release::since(FIRST_RELEASE).iter().map(read));
    let key = format!("{reward} {route}");

    let mut cases = Vec::new();
    for (index, rollout) in rollouts().iter().enumerate() {
        let mut scores = Vec::from_iter(stored.iter().filter_map(|answers| answers[&key][index].as_f64()));
        if scores.is_empty() {
            continue;
        }

        let [prompt, response] = match route {
            "messages" => [json!(rollout.prompt), json!(rollout.response)],
            _ => rollout.texts().map(Value::from),
        };
        let gives_up = || fallback_reason(server, query, &prompt, &response) == "no_answer";
        if scores.iter().any(|number| *number != fallback) {
            // the tests of `rollouts` decide whether a number may change, also into the fallback
            let now = ask_route(&server.endpoint, query, route, rollout).as_f64();
            if now == Some(fallback) && !gives_up() {
                scores.clear();
            }
            scores.extend(now);
        }
        let has_fallback = scores.contains(&fallback);
        scores.retain(|number| *number != fallback);
        let has_given_up = has_fallback && gives_up();
        let name = format!("{reward} {}", rollout.name);
        cases.push(Case { name, prompt, response, scores, has_fallback, has_given_up });
    }
    cases
}

fn fallback_reason(server: &UpServer, query: &str, prompt: &Value, response: &Value) -> Value {
    let body = json!({"items": [{"prompt": prompt, "completion": response, "correct": 1}]});
    let (_, mut answer) = post(&server.endpoint, &format!("/assay/v1/score?{query}"), &body);
    answer["items"][0]["results"][0]["substitute_reason"].take()
}

fn rewards(server: &UpServer) -> Vec<RewardCases> {
    let without_file = RewardCases {
        options: json!({"model": "tested", "max_length": 200, "policy_format": "chatml,turns"}),
        file_fallback: None,
        messages: cases(server, "url", URL_OPTIONS, "messages", URL_FALLBACK),
        texts: cases(server, "url", URL_OPTIONS, "slime", URL_FALLBACK),
    };
    for cases in [&without_file.messages, &without_file.texts] {
        assert!(cases.iter().any(|case| case.scores.is_empty()), "no rollout tests `missing`");
        assert!(cases.iter().any(|case| case.has_given_up), "no rollout gives up");
    }

    let mut rewards = vec![without_file];
    for (name, fallback) in REWARD_FILES {
        let query = format!("model={name}");
        rewards.push(RewardCases {
            options: json!({"model": name}),
            file_fallback: Some(fallback),
            messages: cases(server, name, &query, "messages", fallback),
            // this file names no policy, so a client's texts are read otherwise than the stored ones of slime
            texts: if name == "limited" { Vec::new() } else { cases(server, name, &query, "slime", fallback) },
        });
    }
    rewards
}

/// Writes the client of a revision into a folder, and returns its entry for PYTHONPATH. None if git lacks the revision.
fn export_client(revision: &str, folder: &Path) -> Option<PathBuf> {
    // Python imports from a zip file as from a folder
    let archive = folder.join(format!("{revision}.zip"));
    let mut git = Command::new("git");
    git.current_dir(repo_root()).args(["archive", "--output"]).arg(&archive);
    git.arg(format!("{revision}:clients/python/src"));
    git.status().is_ok_and(|status| status.success()).then_some(archive)
}

mod slow {
    use super::*;

    #[test]
    fn the_released_client_gets_its_scores_and_fallbacks() {
        let Some(python) = python_with("base") else { return };
        let (work, server) = serve();
        work.write("cases.json", &json!(rewards(&server)).to_string());

        let release = Release::last();
        let Some(client) = export_client(&release.commit(), &work.path("")) else {
            return skip(&format!("git does not have the release {}: fetch the whole history", release.version));
        };
        let mut python = Command::new(&python);
        python.env("PYTHONPATH", client);
        python.arg(repo_root().join("tests/src/compatibility/releases/released_clients.py"));
        let output = python.arg(server.url()).arg(work.path("cases.json")).output().unwrap();

        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert_no_problems(&Vec::from_iter(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned)));
    }

    #[test]
    fn the_command_keeps_its_exit_status() {
        let (work, server) = serve();
        let row = |case: &Case| json!({"prompt": case.prompt, "completion": case.response, "correct": 1});

        for (name, fallback) in REWARD_FILES {
            let cases = cases(&server, name, &format!("model={name}"), "messages", fallback);
            let (unscored, scored): (Vec<_>, Vec<_>) =
                cases.iter().partition(|case| case.scores.is_empty() && !case.has_given_up);
            for (cases, status) in [(scored, 0), (unscored, 1)] {
                if cases.is_empty() {
                    continue;
                }
                work.write("rows.jsonl", &jsonl(cases.into_iter().map(row)));
                work.check(&format!("score --input rows.jsonl --reward {name}.toml"), status, "");
                work.check(&format!("score --input rows.jsonl --model {name} --endpoint {}", server.url()), status, "");
            }
        }
    }
}
