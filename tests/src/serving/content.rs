//! Tests that a generation stands for its files, with `assay up`: folders that are overwritten, deleted, saved again or
//! still being written, and sources that are not permitted.

use std::fs;
use std::path::Path;
use std::time::Duration;

use checkpoint::hub_server::HubServer;
use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::{CommandOutput, assay, command, score, wait_until};
use crate::support::folder::{ModelFolder, StoredTensor, WEIGHTS, question};
use crate::support::pairs::pairs;
use crate::support::up::UpServer;

const MODEL: &str = "qwen3";
const OTHER_FILES: &str = "stands for weights with the digest";

/// Returns the golden checkpoint with a head of its own for each step.
fn step(number: u32) -> ModelFolder {
    with_head(ModelFolder::copy_golden(MODEL), number)
}

fn with_head(folder: ModelFolder, number: u32) -> ModelFolder {
    folder.edit_tensors(WEIGHTS, |tensors| {
        let head = StoredTensor::sines(&tensors["score.weight"].shape, number, 0.1);
        tensors.insert("score.weight".to_owned(), head);
    })
}

fn start(model: &Path, flags: &[&str]) -> UpServer {
    UpServer::start(model, &[&["--name", "m"], flags].concat())
}

fn models(server: &UpServer, arguments: &[&str]) -> CommandOutput {
    assay(&[&["models"], arguments, &["--endpoint", &server.endpoint]].concat(), b"")
}

#[track_caller]
fn succeed(server: &UpServer, arguments: &[&str]) -> String {
    let output = models(server, arguments);
    assert_eq!(output.status, Some(0), "{arguments:?}: {}", output.stderr);
    output.stdout
}

#[track_caller]
fn assert_refused(server: &UpServer, arguments: &[&str], reason: &str) {
    let output = models(server, arguments);
    assert!(output.status != Some(0) && output.stderr.contains(reason), "{arguments:?}: {}", output.stderr);
}

/// Runs `apply` with a file that has these fields for the model.
fn apply(server: &UpServer, fields: &str) -> CommandOutput {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, format!("[m]\n{fields}")).unwrap();
    models(server, &["apply", file.path().to_str().unwrap()])
}

#[track_caller]
fn assert_applied(server: &UpServer, fields: &str, outcome: &str) {
    let output = apply(server, fields);
    assert!(output.stdout.contains(outcome), "{}{}", output.stdout, output.stderr);
}

#[track_caller]
fn served_score(server: &UpServer) -> f32 {
    let output = assay(&["score", "--endpoint", &server.endpoint], question().as_bytes());
    let line: Value = serde_json::from_str(&output.stdout).expect(&output.stderr);
    line["scores"][0].as_f64().unwrap() as f32
}

fn listed_version(server: &UpServer, generation: u64) -> Value {
    let listed: Value = serde_json::from_str(&succeed(server, &["list", "--json"])).unwrap();
    listed["versions"].as_array().unwrap().iter().find(|version| version["generation"] == generation).unwrap().clone()
}

#[test]
fn a_moved_link_is_not_served_as_the_same_generation_and_apply_loads_it() {
    let steps = [step(1), step(2)];
    let links = tempfile::tempdir().unwrap();
    let latest = links.path().join("latest");
    std::os::unix::fs::symlink(steps[0].path(), &latest).unwrap();
    let server = start(&golden(MODEL), &[]);
    let source = format!("source = {latest:?}");
    assert_applied(&server, &source, "generation 2 is served now");
    assert_applied(&server, &source, "generation 2 is already served");
    assert_eq!(listed_version(&server, 2)["digest"], steps[0].inspect(&[])["digest"]);

    fs::remove_file(&latest).unwrap();
    std::os::unix::fs::symlink(steps[1].path(), &latest).unwrap();
    assert_applied(&server, &source, "generation 3 is served now");
    assert_eq!(served_score(&server), steps[1].score(&[]));

    succeed(&server, &["rollback"]);
    assert_eq!(served_score(&server), steps[0].score(&[]));
    succeed(&server, &["sleep"]);
    assert_refused(&server, &["wake"], OTHER_FILES);
    assert_refused(&server, &["wake"], "but not after wrong scores");
}

#[test]
fn one_other_bit_makes_other_weights() {
    let folder = ModelFolder::copy_golden(MODEL);
    let server = start(folder.path(), &[]);
    let first = listed_version(&server, 1);

    let folder = folder.flip_unsampled_bit();
    let source = format!("source = {:?}", folder.path());
    assert_applied(&server, &source, "generation 2 is served now");
    assert_ne!(listed_version(&server, 2)["fingerprint"], first["fingerprint"]);

    succeed(&server, &["rollback"]);
    succeed(&server, &["sleep"]);
    assert_refused(&server, &["wake"], &format!("{}/{WEIGHTS}", folder.path_str()));
}

#[test]
fn a_sampled_digest_is_accepted_and_the_fingerprint_covers_every_byte() {
    let model = golden(MODEL).display().to_string();
    let checkpoint = checkpoint::locate(&model, &checkpoint::HubOptions::default()).unwrap();
    let sampled = checkpoint.digest(checkpoint::Coverage::Sampled).unwrap().to_string();
    let server = start(&golden(MODEL), &[]);

    succeed(&server, &["load", &model, "--digest", &sampled, "--promote"]);
    assert_eq!(listed_version(&server, 2)["fingerprint"], listed_version(&server, 1)["fingerprint"]);
    assert_applied(&server, &format!("source = {model:?}"), "generation 2 is already served");
    assert_applied(&server, "", "generation 1 is served now");
}

#[test]
fn a_file_that_is_overwritten_with_its_old_time_shares_no_matrix_with_the_loaded_version() {
    let folder = step(1);
    let server = start(folder.path(), &[]);
    let before = served_score(&server);
    let file = fs::File::open(folder.path().join(WEIGHTS)).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();

    let folder = folder.edit_tensors(WEIGHTS, |tensors| {
        tensors.get_mut("model.layers.0.self_attn.o_proj.weight").unwrap().data[8192..16384].fill(0);
    });
    file.set_modified(modified).unwrap();

    succeed(&server, &["load", folder.path_str(), "--promote"]);
    assert_ne!(served_score(&server), before);
    assert_eq!(served_score(&server), folder.score(&[]));
}

#[test]
fn an_overwritten_adapter_becomes_a_new_generation() {
    let adapter = ModelFolder::adapter("qwen3-lora", &golden(MODEL));
    let server = start(&golden(MODEL), &[]);
    let fields = format!("adapter = {:?}", adapter.path());
    assert_applied(&server, &fields, "generation 2 is served now");
    assert_eq!(listed_version(&server, 2)["digest"], adapter.inspect(&[])["digest"]);
    let before = served_score(&server);

    let _adapter = adapter.set("adapter_config.json", &json!({"lora_alpha": 20}));
    assert_applied(&server, &fields, "generation 3 is served now");
    assert_ne!(served_score(&server), before);
}

#[test]
fn a_named_adapter_changes_neither_by_a_command_nor_by_a_wake() {
    let adapter = ModelFolder::adapter("qwen3-lora", &golden(MODEL));
    let server = start(&golden(MODEL), &["--adapters", &format!("help={}", adapter.path_str())]);
    let load = ["load", "--model", "help", "--adapter", adapter.path_str(), "--promote"];
    assert_refused(&server, &load, "help is a named adapter: change it in the settings");

    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, format!("[help]\nadapter = {:?}", adapter.path())).unwrap();
    let applied = models(&server, &["apply", file.path().to_str().unwrap()]);
    assert!(applied.status == Some(3) && applied.stderr.contains("is a named adapter"), "{}", applied.stderr);

    fs::write(&file, "").unwrap();
    assert!(models(&server, &["apply", file.path().to_str().unwrap()]).stderr.contains("names no model"));

    succeed(&server, &["sleep"]);
    assert_eq!(succeed(&server, &["wake"]), "generation 1 is served again\n");
    succeed(&server, &["sleep"]);
    let _adapter = adapter.set("adapter_config.json", &json!({"lora_alpha": 20}));
    assert_refused(&server, &["wake"], "the adapter \"help\" has other files than generation 1");
    assert_applied(&server, &format!("source = {:?}", golden(MODEL)), "generation 2 is served now");
}

#[test]
fn a_folder_with_two_sets_of_weights_is_refused() {
    let server = start(&golden(MODEL), &[]);
    let index = json!({"weight_map": {"score.weight": "model-00001-of-00001.safetensors"}});
    let folder = step(1).write("model.safetensors.index.json", index.to_string());
    // transformers leaves the index when it saves a single file over shards
    succeed(&server, &["load", folder.path_str()]);

    let folder = folder.write("model-00001-of-00001.safetensors", fs::read(golden(MODEL).join(WEIGHTS)).unwrap());
    assert_refused(&server, &["load", folder.path_str()], "delete the older weights");
    assert_refused(&server, &["load", folder.path_str(), "--promote"], "nothing was promoted");
    assert!(assay(&["inspect", "--model", folder.path_str()], b"").stderr.contains("delete the older weights"));
}

#[test]
fn a_relative_path_is_explained_by_the_command_and_by_the_replica() {
    let server = start(&golden(MODEL), &[]);
    let job = tempfile::tempdir().unwrap();
    fs::create_dir(job.path().join("step-7")).unwrap();

    let mut load = command(&["models", "load", "./step-7", "--endpoint", &server.endpoint]);
    let stderr = String::from_utf8(load.current_dir(job.path()).output().unwrap().stderr).unwrap();
    assert!(stderr.contains("in their own working folder; here it is /"), "{stderr}");
    assert!(stderr.contains("(looked for \"/"), "{stderr}");
}

#[test]
fn the_overwritten_folder_of_the_settings_is_refused_until_it_is_loaded_as_new() {
    let folder = step(1);
    let server = start(folder.path(), &[]);
    wait_until("the digest is known", Duration::from_secs(60), || listed_version(&server, 1)["digest"] != "");
    assert_applied(&server, "", "generation 1 is already served");

    let folder = with_head(folder, 2).set("config.json", &json!({"transformers_version": "5.99.0"}));
    assert!(apply(&server, "").stderr.contains("no longer those of generation 1"));
    succeed(&server, &["sleep"]);
    assert_refused(&server, &["wake"], OTHER_FILES);

    assert_applied(&server, &format!("source = {:?}", folder.path()), "generation 2 is served now");
    assert_eq!(served_score(&server), folder.score(&[]));
}

#[test]
fn a_generation_of_the_hub_keeps_its_commit_when_the_branch_moves() {
    let hub = HubServer::start();
    let publish = |folder: &ModelFolder| {
        let entries = fs::read_dir(folder.path()).unwrap().map(Result::unwrap);
        let files: Vec<_> = entries.map(|file| (file.file_name(), fs::read(file.path()).unwrap())).collect();
        let files: Vec<_> = files.iter().map(|(name, bytes)| (name.to_str().unwrap(), bytes.as_slice())).collect();
        hub.publish("team/model", "main", &files)
    };
    let steps = [step(1), step(2)];
    let commit = publish(&steps[0]);
    let cache = tempfile::tempdir().unwrap();
    let hub_flags = ["--hub-endpoint", &hub.url, "--cache-dir", cache.path().to_str().unwrap()];
    let server = start(&golden(MODEL), &[&hub_flags[..], &["--permitted-sources", "hf://team"]].concat());
    let source = "source = \"team/model\"";
    assert_applied(&server, source, "generation 2 is served now");
    assert_eq!(listed_version(&server, 2)["commit"], commit);

    publish(&steps[1]);
    succeed(&server, &["sleep"]);
    succeed(&server, &["wake"]);
    assert_eq!(served_score(&server), steps[0].score(&[]));

    assert_applied(&server, source, "generation 3 is served now");
    assert_eq!(served_score(&server), steps[1].score(&[]));
    assert_refused(&server, &["load", "other/model"], "permitted_sources");
    assert!(hub.requests().iter().all(|request| !request.path.contains("other/")));
}

#[test]
fn files_that_were_saved_again_load_and_a_refusal_names_the_difference() {
    let saved_again = step(1)
        .set("config.json", &json!({"transformers_version": "5.99.0", "use_cache": false}))
        .set("tokenizer_config.json", &json!({"is_local": true, "local_files_only": false}))
        .edit("tokenizer.json", |_| {});
    let drop_merge = |tokenizer: &mut Value| drop(tokenizer["model"]["merges"].as_array_mut().unwrap().pop());
    let refused = [
        ("(vocabulary)", step(1).edit("tokenizer.json", drop_merge)),
        ("(max_position_embeddings)", step(1).set("config.json", &json!({"max_position_embeddings": 100}))),
        ("template", step(1).write("chat_template.jinja", "{{ messages }}")),
        ("(split_special_tokens)", step(1).set("tokenizer_config.json", &json!({"split_special_tokens": true}))),
        ("(outputs)", step(1).set("config.json", &json!({"id2label": {"0": "a", "1": "b"}, "score_label": "a"}))),
    ];
    let server = start(&golden(MODEL), &[]);

    succeed(&server, &["load", saved_again.path_str(), "--promote"]);
    assert_eq!(served_score(&server), saved_again.score(&[]));
    assert_eq!(listed_version(&server, 2)["fingerprint"], saved_again.inspect(&[])["fingerprint"]);
    for (difference, folder) in &refused {
        assert_refused(&server, &["load", folder.path_str()], difference);
    }
}

#[test]
fn the_merged_result_of_assay_train_loads() {
    let model = golden("gemma2-v5");
    let folder = pairs(8);
    let [pairs, output] = ["pairs.jsonl", "out"].map(|name| folder.path().join(name).display().to_string());
    let files = ["--model", model.to_str().unwrap(), "--pairs", &pairs, "--output", &output];
    let trained = assay(&[&["train", "--merge", "--layers", "1", "--held-out", "0.3"], &files[..]].concat(), b"");
    assert_eq!(trained.status, Some(0), "{}", trained.stderr);

    let server = start(&model, &[]);
    succeed(&server, &["load", &output, "--promote"]);
    assert_eq!([served_score(&server)], *score(Path::new(&output), &[], question()).all_scores());
}

#[test]
fn a_folder_is_loaded_only_when_its_writer_has_finished() {
    let folder = step(1);
    let next = step(2);
    let server = start(&golden(MODEL), &[]);
    let partial = folder.path().join(".tmpAbc123");
    fs::write(&partial, "").unwrap();

    // a trainer writes the next weights under another name, and then renames them
    let write = || {
        // by the clock, because a load gives up on a folder that is written for 10 s
        let start = std::time::Instant::now();
        while start.elapsed() < Duration::from_secs(3) {
            fs::copy(next.path().join(WEIGHTS), &partial).unwrap();
            std::thread::sleep(Duration::from_millis(50));
        }
        fs::rename(&partial, folder.path().join(WEIGHTS)).unwrap();
    };
    std::thread::scope(|scope| {
        scope.spawn(write);
        succeed(&server, &["load", folder.path_str(), "--promote"]);
    });
    assert_eq!(served_score(&server), next.score(&[]));
}

#[test]
fn a_half_copied_file_and_an_unexpected_digest_are_refused() {
    let complete = step(1);
    let mut bytes = fs::read(complete.path().join(WEIGHTS)).unwrap();
    let half = bytes.len() / 2;
    bytes[half..].fill(0);
    let half_copied = step(1).write(WEIGHTS, bytes);
    let other = step(2);
    let server = start(&golden(MODEL), &[]);
    let description = complete.inspect(&[]);
    let digest = description["digest"].as_str().unwrap();

    assert_refused(&server, &["load", half_copied.path_str(), "--promote"], "has only zeros");
    assert_refused(&server, &["load", other.path_str(), "--promote", "--digest", digest], OTHER_FILES);
    assert_refused(&server, &["load", other.path_str(), "--digest", "abc"], "64 hexadecimal digits");
    assert_eq!(listed_version(&server, 1)["is_served"], true);

    succeed(&server, &["load", complete.path_str(), "--promote", "--digest", digest]);
    assert_eq!(served_score(&server), complete.score(&[]));
}

#[test]
fn weights_come_only_from_permitted_folders() {
    let inside = step(1);
    let outside = step(2);
    let adapter = ModelFolder::adapter("qwen3-lora", outside.path());
    let permitted = format!("{},{}", inside.path_str(), adapter.path_str());
    let server = start(&golden(MODEL), &["--permitted-sources", &permitted]);

    let missing = outside.path().join("missing");
    for source in [outside.path_str(), missing.to_str().unwrap(), adapter.path_str()] {
        assert_refused(&server, &["load", source], "is not among the permitted_sources");
    }
    assert_refused(&server, &["load", "--adapter", outside.path_str()], "is not among the permitted_sources");
    succeed(&server, &["load", inside.path_str()]);
    succeed(&server, &["load", "--adapter", adapter.path_str()]);
}
