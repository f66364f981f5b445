//! Tests that rows keep the token ids and the refusals of the releases, on every route.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;

use proto::v1::reward_service_client::RewardServiceClient;
use serde::de::DeserializeOwned;
use tests::golden;
use tidy::assert_no_problems;

use super::routes::{Answer, Case, DialectRoute, REFUSED, through_files};
use super::store::{Difference, Release, stored_path};
use crate::support::http::dialect_paths;
use crate::support::up::UpServer;

/// The answers of one program for one model, by case and route.
#[derive(Default)]
struct AnswerTable(BTreeMap<String, BTreeMap<String, Answer>>);

/// The name of the model in the addresses of `routes.jsonl`.
const SERVED_NAME: &str = "m";

// === impl AnswerTable ===

impl AnswerTable {
    async fn ask(model: &str, flags: &[&str], cases: &[Case]) -> Self {
        let folder = golden(model);
        let up = UpServer::start(&folder, &[flags, &["--name", SERVED_NAME]].concat());
        let mut client = RewardServiceClient::connect(up.url()).await.unwrap();
        let routes: Vec<DialectRoute> = read_lines("routes.jsonl");
        let mut from_files = through_files(&[&["--model", folder.to_str().unwrap()], flags].concat(), cases);

        let mut table = Self::default();
        for case in cases {
            table.add(&case.name, "file", from_files.remove(case.name.as_str()));
            table.add(&case.name, "rest", Some(case.through_rest(&up)));
            table.add(&case.name, "grpc", case.through_grpc(&mut client).await);
            for route in &routes {
                table.add(&case.name, &route.name, case.through_dialect(&up, route));
            }
            if case.name.starts_with("rubric/") {
                table.add(&case.name, "reward", Some(case.reward(&up)));
            }
        }
        table
    }

    fn add(&mut self, case: &str, route: &str, answer: Option<Answer>) {
        if let Some(answer) = answer {
            self.0.entry(case.to_owned()).or_default().insert(route.to_owned(), answer);
        }
    }

    /// Formats a line for each case: `name value=route,route value=route`.
    fn format(&self) -> String {
        let mut text = String::new();
        for (case, answers) in &self.0 {
            let mut routes_by_value = BTreeMap::<&str, Vec<&str>>::new();
            for (route, answer) in answers {
                routes_by_value.entry(&answer.value).or_default().push(route);
            }

            text += case;
            for (value, routes) in routes_by_value {
                write!(text, " {value}={}", routes.join(",")).unwrap();
            }
            text.push('\n');
        }
        text
    }

    fn parse(text: &str) -> Self {
        let mut table = Self::default();
        for line in text.lines() {
            let (case, groups) = line.split_once(' ').unwrap();
            for (value, routes) in groups.split(' ').map(|group| group.split_once('=').unwrap()) {
                for route in routes.split(',') {
                    table.add(case, route, Some(Answer { value: value.to_owned(), text: String::new() }));
                }
            }
        }
        table
    }

    fn differences(&self, later: &Self) -> Vec<Difference> {
        assert!(self.0.keys().eq(later.0.keys()), "the cases have changed: add all releases again");

        let mut differences = Vec::new();
        for ((case, answers), later_answers) in self.0.iter().zip(later.0.values()) {
            for (route, before) in answers {
                let after = later_answers.get(route).unwrap_or_else(|| panic!("{case} is not sent to {route}"));
                let change = match (before.value.as_str(), after.value.as_str()) {
                    (before, after) if before == after => continue,
                    (REFUSED, _) => "accepted",
                    (_, REFUSED) => REFUSED,
                    _ => "changed",
                };
                differences.push(Difference { name: format!("{case} {route} {change}"), details: after.text.clone() });
            }
        }
        differences
    }

    /// Compares these answers with the last release, and each release with the one before.
    fn check(self, subject: &str) {
        let file = format!("{subject}.txt");
        if let Some(release) = Release::to_commit() {
            return release.write(&file, &self.format());
        }

        let mut problems = Vec::new();
        let mut later = self;
        for release in Release::all().iter().rev() {
            let stored = Self::parse(&release.read(&file));
            problems.extend(release.check_differences(subject, &stored.differences(&later)));
            later = stored;
        }
        assert_no_problems(&problems);
    }
}

fn read_lines<T: DeserializeOwned>(file: &str) -> Vec<T> {
    fs::read_to_string(stored_path(file)).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test]
async fn gemma_reads_rows_as_in_the_releases() {
    AnswerTable::ask("gemma2-v4", &[], &read_lines("rows.jsonl")).await.check("gemma");
}

#[tokio::test]
async fn a_template_that_shows_everything_reads_rows_as_in_the_releases() {
    let template = stored_path("verbatim.jinja");
    let flags = ["--chat-template", template.to_str().unwrap()];
    AnswerTable::ask("qwen3", &flags, &read_lines("rows.jsonl")).await.check("verbatim");
}

#[tokio::test]
async fn an_encoder_model_reads_rows_as_in_the_releases() {
    let mut cases: Vec<Case> = read_lines("rows.jsonl");
    cases.retain(|case| case.name.starts_with("basic/") || case.name.starts_with("columns/"));
    AnswerTable::ask("encoders/roberta", &[], &cases).await.check("encoder");
}

#[tokio::test]
async fn a_judge_reads_rubrics_as_in_the_releases() {
    let judge = stored_path("judge.toml");
    let flags = ["--judge", judge.to_str().unwrap()];
    AnswerTable::ask("language-model", &flags, &read_lines("rubrics.jsonl")).await.check("judge");
}

#[test]
fn every_path_of_a_dialect_is_asked() {
    let routes: Vec<DialectRoute> = read_lines("routes.jsonl");
    let mut paths = dialect_paths(SERVED_NAME);
    paths.retain(|path| routes.iter().all(|route| route.address != *path));
    assert_eq!(paths, [""; 0], "add these to tests/stored/routes.jsonl");
}
