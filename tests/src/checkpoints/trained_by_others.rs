//! Replays the folders that TRL, transformers, OpenRLHF and LLaMA-Factory saved: each must have its trainer's own scores.
//! `make test-trainers` writes the fixtures, and tests/trainers/README.md describes them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use serde::Deserialize;
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::repo_root;

use crate::support::assay::{assay, command, jsonl};
use crate::support::golden::TOLERANCE;
use crate::support::up::UpServer;

#[derive(Deserialize)]
struct Manifest {
    runs: Vec<TrainingRun>,
    /// The stored file with the content of each path. Pickles and logs have none.
    files: BTreeMap<String, Option<String>>,
}

#[derive(Deserialize)]
struct TrainingRun {
    /// The final folder.
    name: String,
    trainer: String,
    version: String,
    architecture: String,
    base: String,
    is_lora: bool,
    adds_tokens: bool,
    /// Flags for what the files do not say.
    flags: Vec<String>,
    /// A part of the error, if the trainer does not save all that its scores depend on.
    refusal: Option<String>,
    conversations: Vec<Conversation>,
    /// The trainer's scores of the conversations, for the final folder and for an intermediate one.
    scores: BTreeMap<String, Vec<f64>>,
}

#[derive(Deserialize)]
struct Conversation {
    messages: Value,
    input_ids: Vec<u32>,
    /// A known difference: the trainer splits the text into other tokens than its tokenizer does with the whole text.
    ids_only: bool,
}

fn fixtures() -> PathBuf {
    repo_root().join("tests/trainers/fixtures")
}

// === impl Manifest ===

impl Manifest {
    fn read() -> Self {
        serde_json::from_slice(&fs::read(fixtures().join("manifest.json")).unwrap()).unwrap()
    }

    /// Puts all files back where the trainers left them.
    fn restore(&self) -> TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, stored) in &self.files {
            let content = stored.as_ref().map_or_else(Vec::new, |stored| fs::read(fixtures().join(stored)).unwrap());
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        root
    }

    /// Returns the table of docs/reference/models.md.
    fn table(&self) -> String {
        let mut lines =
            vec!["| trainer | version | formats | architectures |".to_owned(), "|---|---|---|---|".to_owned()];
        for runs in self.runs.chunk_by(|run, next| run.trainer == next.trainer) {
            let formats = list_once(runs.iter().map(TrainingRun::format));
            let architectures = list_once(runs.iter().map(|run| run.architecture.as_str()));
            lines.push(format!("| {} | {} | {formats} | {architectures} |", runs[0].trainer, runs[0].version));
        }
        lines.join("\n")
    }
}

/// Joins the distinct names with commas, in their order.
fn list_once<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let mut distinct = Vec::new();
    for name in names {
        if !distinct.contains(&name) {
            distinct.push(name);
        }
    }
    distinct.join(", ")
}

// === impl TrainingRun ===

impl TrainingRun {
    fn format(&self) -> &'static str {
        match (self.is_lora, self.refusal.is_some()) {
            (false, false) => "full",
            (false, true) => "full (refused)",
            (true, false) => "LoRA",
            (true, true) => "LoRA (refused)",
        }
    }

    /// Returns the saved folders. A quick run takes only the final one: a server loads some intermediate ones in
    /// another test.
    fn folders_by_depth(&self) -> Vec<&String> {
        fuzz::by_depth(vec![&self.name], self.scores.keys().collect())
    }

    /// Scores the conversations as messages and as the trainer's token ids. Returns the differences from the trainer.
    ///
    /// Assay runs in `root`, as the trainer did, because adapters name their base by a relative path.
    fn differences(&self, root: &Path, folder: &str, model_flags: &[&str]) -> Vec<String> {
        let mut rows = Vec::new();
        let mut expected = Vec::new();
        for (conversation, score) in self.conversations.iter().zip(&self.scores[folder]) {
            rows.push(json!({ "input_ids": conversation.input_ids }));
            if !conversation.ids_only {
                rows.push(json!({ "messages": conversation.messages }));
            }
            expected.resize(rows.len(), *score);
        }

        let output = self.score(root, model_flags, &rows);
        let label = model_flags.join(" ");
        let stderr = String::from_utf8_lossy(&output.stderr);
        let status = output.status.code();
        match &self.refusal {
            Some(refusal) if status == Some(2) && stderr.contains(refusal.as_str()) => return Vec::new(),
            Some(refusal) => return vec![format!("{label}: not refused with {refusal:?}: {stderr}")],
            None if status != Some(0) => return vec![format!("{label}: status {status:?}: {stderr}")],
            None => {}
        }

        let stdout = String::from_utf8_lossy(&output.stdout);
        assert_eq!(stdout.lines().count(), rows.len(), "{label}: {stdout}");
        let mut differences = Vec::new();
        for ((line, row), expected) in stdout.lines().zip(&rows).zip(expected) {
            let score = serde_json::from_str::<Value>(line).unwrap()["scores"][0].as_f64().unwrap();
            if (score - expected).abs() >= TOLERANCE {
                differences.push(format!("{label}: {score} instead of {expected} for {row}"));
            }
        }
        differences
    }

    fn score(&self, root: &Path, model_flags: &[&str], rows: &[Value]) -> Output {
        fs::write(root.join("input.jsonl"), jsonl(rows.iter().cloned())).unwrap();
        let mut assay = command(&["score", "--input", "input.jsonl"]);
        assay.args(model_flags).args(&self.flags).current_dir(root).output().unwrap()
    }
}

// === tests ===

#[test]
fn every_saved_folder_has_the_scores_of_its_trainer() {
    let manifest = Manifest::read();
    let root = manifest.restore();

    let mut differences = Vec::new();
    for run in &manifest.runs {
        for folder in run.folders_by_depth() {
            differences.extend(run.differences(root.path(), folder, &["--model", folder]));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn every_adapter_has_the_scores_of_its_trainer_with_the_adapter_flag() {
    let manifest = Manifest::read();
    let root = manifest.restore();

    let mut differences = Vec::new();
    for run in manifest.runs.iter().filter(|run| run.is_lora) {
        for folder in run.folders_by_depth() {
            differences.extend(run.differences(root.path(), folder, &["--model", &run.base, "--adapter", folder]));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn adapters_of_several_trainers_keep_their_scores_beside_one_base() {
    let manifest = Manifest::read();
    let root = manifest.restore();

    // flags would apply to all adapters of a server
    let can_share =
        |run: &&TrainingRun| run.is_lora && !run.adds_tokens && run.flags.is_empty() && run.refusal.is_none();
    let mut runs_by_base: BTreeMap<&str, Vec<&TrainingRun>> = BTreeMap::new();
    for run in manifest.runs.iter().filter(can_share) {
        runs_by_base.entry(&run.base).or_default().push(run);
    }

    let mut differences = Vec::new();
    for (base, runs) in runs_by_base {
        let adapters: Vec<_> =
            runs.iter().map(|run| format!("{}={}", run.name, root.path().join(&run.name).display())).collect();
        let server = UpServer::start(&root.path().join(base), &["--adapters", &adapters.join(",")]);
        let endpoint = format!("http://{}", server.endpoint);

        for run in runs {
            differences.extend(run.differences(
                root.path(),
                &run.name,
                &["--endpoint", &endpoint, "--model", &run.name],
            ));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn the_docs_list_the_trainers_of_the_fixtures() {
    let docs = fs::read_to_string(repo_root().join("docs/reference/models.md")).unwrap();
    let (_, section) = docs.split_once("\n## Trainers\n").expect("docs/reference/models.md has a section on trainers");
    let is_row = |line: &&str| line.starts_with('|');
    let documented: Vec<_> = section.lines().skip_while(|line| !is_row(line)).take_while(is_row).collect();

    let table = Manifest::read().table();
    assert!(
        documented.join("\n") == table,
        "the first table under \"Trainers\" in docs/reference/models.md must be:\n{table}"
    );
}

mod slow {
    use super::*;
    use crate::support::features::{dot_product, head};
    use crate::support::folder::check_score;
    use crate::support::pairs::pairs;

    /// One checkpoint for each way in which a new model keeps the rules of its backbone.
    const QUICK_BACKBONES: [&str; 2] = ["openrlhf-llama3-full-prefix", "llamafactory-gemma2-full"];

    #[test]
    fn fit_and_train_keep_the_token_rules_of_each_trainer_and_a_server_loads_the_results() {
        let manifest = Manifest::read();
        let root = manifest.restore();
        for run in manifest.runs.iter().filter(|run| !run.is_lora) {
            if fuzz::by_depth(QUICK_BACKBONES.contains(&run.name.as_str()), true) {
                check_as_backbone(run, root.path());
            }
        }
    }

    fn check_as_backbone(run: &TrainingRun, root: &Path) {
        let folder = pairs(6);
        let backbone = root.join(&run.name);
        let server = UpServer::start(&backbone, &[]);
        let call = |line: &str, status| {
            let mut command = command(&Vec::from_iter(line.split(' ')));
            let output = command.env("ASSAY_URL", server.url()).current_dir(&folder).output().unwrap();
            let stderr = String::from_utf8(output.stderr).unwrap();
            assert_eq!(output.status.code(), Some(status), "{}: {line}: {stderr}", run.name);
            stderr
        };
        let promote = |name: &str| call(&format!("models load {} --promote", folder.path().join(name).display()), 0);
        let first_line = |file: &str| -> Value {
            serde_json::from_str(fs::read_to_string(folder.path().join(file)).unwrap().lines().next().unwrap()).unwrap()
        };

        let backbone = backbone.display();
        fs::write(folder.path().join("served.toml"), format!("model = '{backbone}'")).unwrap();
        call("fit --reward served.toml --pairs pairs.jsonl --output fit", 0);
        promote("fit");
        call("score --input pairs.jsonl --output scores.jsonl", 0);
        let fitted = dot_product(&first_line("fit/features.jsonl")["features"][0], &head(&folder.path().join("fit")));
        check_score(first_line("scores.jsonl")["scores"][0].as_f64().unwrap() as f32, fitted);

        let train = "train --pairs pairs.jsonl --layers 1 --epochs 1 --learning-rate 1e-12";
        if run.name.starts_with("llamafactory") || run.name.starts_with("valuehead") {
            assert!(call(&format!("{train} {backbone} --output out"), 2).contains("a new head with `assay fit`"));
            call(&format!("{train} fit --output out"), 0);
            promote("out");
            return;
        }

        for output in ["--output adapter", "--merge --output merged"] {
            let log = call(&format!("{train} {backbone} {output}"), 0);
            assert!(!run.name.starts_with("openrlhf") || log.contains("keeps the token rules"), "{}: {log}", run.name);
            let trained = folder.path().join(output.rsplit(' ').next().unwrap());
            let trained = trained.to_str().unwrap();
            promote(trained);
            for source in [["--model", trained], ["--endpoint", &server.endpoint]] {
                assert_eq!(run.differences(root, &run.name, &source), [""; 0], "{}", run.name);
            }
        }
    }

    #[test]
    fn a_saved_folder_is_loaded_with_the_scores_of_its_trainer_unless_gateways_would_read_it_differently() {
        let manifest = Manifest::read();
        let root = manifest.restore();

        let mut runs_by_base: BTreeMap<&str, Vec<&TrainingRun>> = BTreeMap::new();
        for run in manifest.runs.iter().filter(|run| run.flags.is_empty() && run.refusal.is_none()) {
            runs_by_base.entry(&run.base).or_default().push(run);
        }

        // A server starts with an early folder of the first run that is left, and loads the final folders of all of them.
        let mut loaded_after = Vec::new();
        for mut runs in runs_by_base.into_values() {
            while let Some(first) = runs.first().copied() {
                let mut up = UpServer::command(Path::new(first.scores.keys().next_back().unwrap()), &[]);
                up.current_dir(root.path());
                let server = UpServer::from_command(up);

                runs.retain(|run| {
                    let load = assay(&["models", "load", &run.name, "--promote", "--endpoint", &server.endpoint], b"");
                    if load.status != Some(0) {
                        let names_difference = load.stderr.contains("other rules than the served model (");
                        assert!(run.name != first.name && names_difference, "{}: {}", run.name, load.stderr);
                        return true;
                    }

                    let differences = run.differences(root.path(), &run.name, &["--endpoint", &server.endpoint]);
                    assert!(differences.is_empty(), "{} after {}: {differences:?}", run.name, first.name);
                    loaded_after.push((first.name.as_str(), run.name.as_str()));
                    false
                });
            }
        }
        assert!(loaded_after.contains(&("trl-llama3-full", "trl-llama3-lora")), "{loaded_after:?}");
    }
}
