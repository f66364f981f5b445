//! Tests models that are given by name: fetched from a hub, pinned to a revision, resumed, and used offline.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use checkpoint::hub_server::{HubFault, HubServer};
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::{golden, repo_root};

use crate::support::assay::{ScoreOutput, assay, golden_rows, messages, score, wait_until};
use crate::support::authority::CertificateAuthority;
use crate::support::features::{FEATURE_FLAGS, dot_product};
use crate::support::folder::{ADAPTER_WEIGHTS, ModelFolder};
use crate::support::hub::cache_with_public_model;
use crate::support::tools::{has_python, python_with};

const REPO: &str = "owner/name";

/// A hub, and an empty cache.
struct HubAndCache {
    server: HubServer,
    cache: TempDir,
}

impl HubAndCache {
    fn new() -> Self {
        Self { server: HubServer::start(), cache: tempfile::tempdir().unwrap() }
    }

    /// Publishes a golden checkpoint and returns the commit.
    fn publish(&self, name: &str, revision: &str) -> String {
        self.publish_folder(&golden(name), REPO, revision)
    }

    fn publish_folder(&self, folder: &Path, repository: &str, revision: &str) -> String {
        let read = |entry: std::io::Result<std::fs::DirEntry>| {
            let path = entry.unwrap().path();
            (path.file_name().unwrap().to_str().unwrap().to_owned(), std::fs::read(path).unwrap())
        };
        let files: Vec<(String, Vec<u8>)> = std::fs::read_dir(folder).unwrap().map(read).collect();
        let files: Vec<(&str, &[u8])> = files.iter().map(|(name, bytes)| (name.as_str(), bytes.as_slice())).collect();
        self.server.publish(repository, revision, &files)
    }

    fn score(&self, flags: &[&str]) -> ScoreOutput {
        let cache = self.cache.path().to_str().unwrap();
        let flags = [&["--hub-endpoint", &self.server.url, "--cache-dir", cache], flags].concat();
        score(Path::new(REPO), &flags, input())
    }

    fn inspect(&self) -> Value {
        let cache = self.cache.path().to_str().unwrap();
        let call = assay(
            &["inspect", "--json", "--model", REPO, "--hub-endpoint", &self.server.url, "--cache-dir", cache],
            b"",
        );
        serde_json::from_str(&call.stdout).unwrap_or_else(|_| panic!("{}", call.stderr))
    }

    fn has_sent_weights(&self) -> bool {
        self.server.requests().iter().any(|request| request.path.ends_with(".safetensors"))
    }

    /// Returns the number of requests to the hub.
    fn request_count(&self) -> usize {
        self.server.requests().len()
    }
}

/// Returns conversations that every golden template accepts.
fn input() -> String {
    messages(&golden_rows("gemma2-v4")[..3])
}

fn local_scores(name: &str) -> Vec<f32> {
    score(&golden(name), &[], input()).all_scores()
}

#[test]
fn a_model_of_the_hub_scores_as_its_copy_on_disk() {
    for name in ["gemma2-v5", "llama-sharded"] {
        let hub = HubAndCache::new();
        hub.publish(name, "main");
        let fetched = hub.score(&[]);
        assert_eq!(fetched.all_scores(), local_scores(name), "{name}");

        let fingerprint = &score(&golden(name), &[], "").stats["fingerprint"];
        assert_eq!(fetched.stats["fingerprint"], *fingerprint, "{name}: a model is the same wherever it lies");
        let is_unneeded = |path: &str| path.contains("expected.json");
        assert!(!hub.server.requests().iter().any(|request| is_unneeded(&request.path)));
    }
}

#[test]
fn a_snapshot_in_which_no_small_file_has_its_hash_gets_one_warning() {
    let hub = HubAndCache::new();
    let commit = hub.publish("qwen3", "main");
    let warnings = || hub.score(&[]).call.stderr.matches("has the hash in its name").count();
    assert_eq!(warnings(), 0);

    let snapshot = hub.cache.path().join("models--owner--name/snapshots").join(commit);
    for entry in std::fs::read_dir(snapshot).unwrap() {
        let blob = entry.unwrap().path().canonicalize().unwrap();
        let has_git_hash = blob.file_name().unwrap().len() == 40;
        if has_git_hash {
            std::fs::write(&blob, std::fs::read_to_string(&blob).unwrap() + "\n").unwrap();
        }
    }
    assert_eq!(warnings(), 1);
}

#[test]
fn inspect_downloads_no_weights() {
    let hub = HubAndCache::new();
    hub.publish("qwen3", "main");
    let output = hub.inspect();
    assert_eq!((&output["head"], &output["fingerprint"]), (&json!("linear: score.weight"), &Value::Null));
    assert!(!hub.has_sent_weights());

    assert_eq!(hub.score(&[]).stats["fingerprint"], hub.inspect()["fingerprint"]);
}

#[test]
fn a_model_that_cannot_be_served_is_refused_before_its_weights_are_downloaded() {
    let headless = |index: &mut Value| drop(index["weight_map"].as_object_mut().unwrap().remove("score.weight"));
    for (folder, word) in [
        (ModelFolder::copy_golden("qwen3").set("config.json", &json!({"model_type": "qwen3_moe"})), "qwen3_moe"),
        (
            ModelFolder::copy_golden("qwen3").set("tokenizer_config.json", &json!({"tokenizer_class": "T5Tokenizer"})),
            "T5Tokenizer",
        ),
        (
            ModelFolder::copy_golden("llama-sharded").edit("model.safetensors.index.json", headless),
            "--reward-head lm_head",
        ),
    ] {
        let hub = HubAndCache::new();
        hub.publish_folder(folder.path(), REPO, "main");
        let call = hub.score(&[]).call;
        assert!(call.status == Some(2) && call.stderr.contains(word), "{}", call.stderr);
        assert!(!hub.has_sent_weights(), "{word}");
    }
}

#[test]
fn a_model_that_exceeds_the_memory_is_refused_before_its_weights_are_downloaded() {
    let terabytes = json!({"intermediate_size": 1 << 19, "hidden_size": 1 << 19});
    let hub = HubAndCache::new();
    hub.publish_folder(ModelFolder::copy_golden("qwen3").set("config.json", &terabytes).path(), REPO, "main");

    let call = hub.score(&["--weights-memory", "all"]).call;
    assert!(call.status == Some(2) && call.stderr.contains("--weights-memory SIZE"), "{}", call.stderr);
    assert!(!hub.has_sent_weights());
}

#[test]
fn an_adapter_on_the_hub_brings_its_config_and_its_value_head() {
    let head = golden("heads/value-head/head.safetensors");
    let adapter = |base: &Path| {
        let adapter = ModelFolder::adapter("qwen3-lora", base).copy(&golden("qwen3"), &["config.json"]);
        let adapter = adapter.edit_tensors(ADAPTER_WEIGHTS, |tensors| tensors.retain(|name, _| name.contains("lora_")));
        adapter.write("value_head.safetensors", std::fs::read(&head).unwrap())
    };
    let hub = HubAndCache::new();
    hub.publish_folder(&golden("qwen3"), "owner/base", "main");
    hub.publish_folder(adapter(Path::new("owner/base")).path(), REPO, "main");
    assert_eq!(hub.inspect()["reward_head"], "llama_factory");
    assert!(!hub.has_sent_weights());

    let on_disk = score(adapter(&golden("qwen3")).path(), &[], input()).all_scores();
    assert_eq!(hub.score(&[]).all_scores(), on_disk);
    assert_eq!(hub.score(&["--offline"]).all_scores(), on_disk);
    hub.server.fault("/revision/main", HubFault::Status(503), 9);
    assert_eq!(hub.score(&[]).all_scores(), on_disk, "the cached copies are used");
}

#[test]
fn a_revision_pins_the_model() {
    let hub = HubAndCache::new();
    let commit = hub.publish("gemma2-v4", "v1");
    hub.publish("qwen3", "main");
    assert_eq!(hub.score(&["--revision", "v1"]).all_scores(), local_scores("gemma2-v4"));

    assert_eq!(hub.score(&[]).all_scores(), local_scores("qwen3"));
    assert_eq!(hub.score(&["--revision", &commit]).all_scores(), local_scores("gemma2-v4"));

    // the branch moves on, the commit does not
    hub.publish("gemma2-v5", "v1");
    assert_eq!(hub.score(&["--revision", "v1"]).all_scores(), local_scores("gemma2-v5"));
    assert_eq!(hub.score(&["--revision", &commit]).all_scores(), local_scores("gemma2-v4"));

    let unknown = hub.score(&["--revision", "v9"]).call;
    assert_eq!(unknown.status, Some(2));
    assert!(unknown.stderr.contains(REPO) && unknown.stderr.contains("v9"), "{}", unknown.stderr);
}

#[test]
fn offline_mode_sends_no_requests() {
    let hub = HubAndCache::new();
    hub.publish("qwen3", "main");
    let refused = hub.score(&["--offline"]).call;
    assert_eq!((refused.status, hub.request_count()), (Some(2), 0));
    for word in [REPO, "is not in the cache", "offline mode is on"] {
        assert!(refused.stderr.contains(word), "no {word:?} in {}", refused.stderr);
    }

    let online = hub.score(&[]).all_scores();
    let requests_before = hub.request_count();
    assert!(requests_before > 0);
    assert_eq!(hub.score(&["--offline"]).all_scores(), online);
    assert_eq!(hub.request_count(), requests_before, "offline asked the hub");

    let other = hub.score(&["--offline", "--revision", "v2"]).call;
    assert_eq!((other.status, hub.request_count()), (Some(2), requests_before));
    assert!(other.stderr.contains("v2"), "{}", other.stderr);
}

#[test]
fn a_download_that_was_cut_goes_on_where_it_stopped() {
    const PARTIAL_BYTES: usize = 300_000;
    let hub = HubAndCache::new();
    hub.publish("gemma2-v4", "main");
    hub.server.fault("model.safetensors", HubFault::Cut(PARTIAL_BYTES), 1);
    assert_eq!(hub.score(&[]).all_scores(), local_scores("gemma2-v4"));

    let storage = hub.server.requests().into_iter().filter(|request| request.path.starts_with("/storage/"));
    let ranges: Vec<String> =
        storage.filter_map(|request| request.range).filter(|range| range != "bytes=0-0").collect();
    assert_eq!(ranges, ["bytes=0-".to_owned(), format!("bytes={PARTIAL_BYTES}-")]);
}

#[test]
fn a_stalled_download_logs_its_progress_and_is_resumed_after_a_kill() {
    const PARTIAL_BYTES: usize = 512 << 10;
    let hub = HubAndCache::new();
    hub.publish("gemma2-v4", "main");
    hub.server.fault("model.safetensors", HubFault::Stall(PARTIAL_BYTES), 1);
    let model = ["score", "--log", "info", "--model", REPO, "--hub-endpoint", &hub.server.url];
    let arguments = [&model[..], &["--cache-dir", hub.cache.path().to_str().unwrap()]].concat();
    let mut first = crate::support::assay::command(&arguments).spawn().unwrap();

    let blobs = hub.cache.path().join("models--owner--name/blobs");
    let is_partial_file = |entry: std::io::Result<std::fs::DirEntry>| {
        entry.is_ok_and(|entry| entry.metadata().is_ok_and(|metadata| metadata.len() == PARTIAL_BYTES as u64))
    };
    let has_partial_file = || std::fs::read_dir(&blobs).is_ok_and(|mut entries| entries.any(is_partial_file));
    wait_until("the first part is downloaded", Duration::from_secs(60), has_partial_file);
    let mut log = BufReader::new(first.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(log.any(|line| line.contains("downloading owner/name: 524.29 kB of 1.19 MB after")));
    first.kill().unwrap();
    first.wait().unwrap();

    assert_eq!(hub.score(&["--offline"]).call.status, Some(2), "half a model is none");
    assert_eq!(hub.score(&[]).all_scores(), local_scores("gemma2-v4"));
    let resumed = format!("bytes={PARTIAL_BYTES}-");
    assert!(hub.server.requests().iter().any(|request| request.range.as_ref() == Some(&resumed)));
}

#[test]
fn an_unknown_model_is_an_error_that_says_what_to_do() {
    let hub = HubAndCache::new();
    let unknown = hub.score(&[]).call;
    assert_eq!((unknown.status, unknown.stdout.as_str()), (Some(2), ""));
    assert!(unknown.stderr.contains(REPO) && unknown.stderr.contains("check the name"), "{}", unknown.stderr);
}

#[test]
fn a_cached_model_starts_when_the_hub_is_unavailable() {
    let hub = HubAndCache::new();
    let commit = hub.publish("qwen3", "main");
    let online = hub.score(&[]).all_scores();

    for fault in [HubFault::Status(503), HubFault::Status(401), HubFault::Reply(429, "Retry-After: 100")] {
        hub.server.fault("/revision/main", fault, 9);
        let before = hub.request_count();
        let scored = hub.score(&[]);
        assert_eq!(scored.all_scores(), online);
        assert!(scored.call.stderr.contains(&format!("using commit {commit}")), "{}", scored.call.stderr);
        assert_eq!(hub.request_count(), before + 1, "the hub is asked once");
        hub.server.heal();
    }
}

// === beside Python ===

/// Runs tests/oracles/hub_client.py with these variables and returns its output; `None` if huggingface_hub cannot be installed.
fn python(environment: &[(&str, &str)], arguments: &[&str]) -> Option<Value> {
    let mut command = Command::new(python_with("test")?);
    command.env("HF_HUB_DISABLE_XET", "1").envs(environment.iter().copied());
    let output = command.arg(repo_root().join("tests/oracles/hub_client.py")).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Some(serde_json::from_slice(&output.stdout).unwrap())
}

/// A TLS proxy in Python. It prints its port and forwards connections to another one.
const TLS_PROXY: &str = r#"
import socket, ssl, sys, threading
certificate, key, port = sys.argv[1:]
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(certificate, key)
listener = socket.create_server(("127.0.0.1", 0))
print(listener.getsockname()[1], flush=True)

def serve(connection):
    try:
        with context.wrap_socket(connection, server_side=True) as client:
            with socket.create_connection(("127.0.0.1", int(port))) as hub:
                hub.sendall(client.recv(65536))
                while data := hub.recv(65536):
                    client.sendall(data)
    except OSError:
        pass

while True:
    threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()
"#;

#[test]
fn the_hub_certificate_is_verified_against_ssl_cert_file() {
    if !has_python() {
        return;
    }
    let hub = HubAndCache::new();
    hub.publish("qwen3", "main");

    let authority = CertificateAuthority::new();
    let identity = authority.sign("localhost");
    let port = hub.server.url.rsplit(':').next().unwrap();
    let mut python = Command::new("python3");
    python.args(["-c", TLS_PROXY]).arg(&identity.certificate).arg(&identity.key).arg(port).stdout(Stdio::piped());
    let mut proxy = python.spawn().unwrap();
    let mut port = String::new();
    BufReader::new(proxy.stdout.take().unwrap()).read_line(&mut port).unwrap();

    let endpoint = format!("https://localhost:{}", port.trim());
    let cache = hub.cache.path().to_str().unwrap();
    let inspect = |variables: &[(&str, PathBuf)]| {
        let flags = ["inspect", "--model", REPO, "--hub-endpoint", &endpoint, "--cache-dir", cache];
        let output = crate::support::assay::command(&flags).envs(variables.iter().cloned()).output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };

    let (status, output) = inspect(&[]);
    assert_eq!(status, Some(2));
    assert!(output.contains("certificate") && output.contains("SSL_CERT_FILE"), "{output}");
    assert!(!output.contains("trying again"), "{output}");

    let (status, output) = inspect(&[("SSL_CERT_FILE", "/nowhere.pem".into())]);
    assert!(status == Some(2) && output.contains("/nowhere.pem"), "{output}");
    assert_eq!(inspect(&[("SSL_CERT_FILE", authority.ca())]), (Some(0), String::new()));

    // A container may have no certificate authorities at all.
    let plain = ["inspect", "--model", REPO, "--hub-endpoint", &hub.server.url];
    let empty_cache = tempfile::tempdir().unwrap();
    let mut command = crate::support::assay::command(&plain);
    let output = command.arg("--cache-dir").arg(empty_cache.path()).env("SSL_CERT_FILE", "/dev/null").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    proxy.kill().unwrap();
    proxy.wait().unwrap();
}

mod slow {
    use super::*;

    #[test]
    fn environment_variables_are_interpreted_as_in_huggingface_hub() {
        let folder = tempfile::tempdir().unwrap();
        let home = folder.path().to_str().unwrap();
        for (name, token) in [(".cache/huggingface", "hf_home"), ("h", " hf_h\r\n"), ("x/huggingface", "hf_x")] {
            std::fs::create_dir_all(folder.path().join(name)).unwrap();
            std::fs::write(folder.path().join(name).join("token"), token).unwrap();
        }

        let server = HubServer::start();
        for variables in [
            &[][..],
            &[("HF_HOME", "~/h"), ("HF_TOKEN", "")],
            &[("HF_HOME", "$HOME/h"), ("HF_HUB_CACHE", "${HOME}/c"), ("HUGGINGFACE_HUB_CACHE", "/old")],
            &[("XDG_CACHE_HOME", "~/x"), ("HUGGINGFACE_HUB_CACHE", "~/old/$NONE")],
            &[("HF_TOKEN", " hf_a\n"), ("HUGGING_FACE_HUB_TOKEN", "hf_b"), ("HF_HUB_OFFLINE", "")],
            &[("HUGGING_FACE_HUB_TOKEN", "hf_b"), ("HF_HUB_OFFLINE", "0"), ("TRANSFORMERS_OFFLINE", "1")],
            &[("HF_TOKEN_PATH", "~/h/token"), ("HF_HUB_ETAG_TIMEOUT", "7")],
            &[("HF_TOKEN", "hf_a"), ("HF_HUB_DISABLE_IMPLICIT_TOKEN", "yes")],
            &[("TRANSFORMERS_OFFLINE", "on")],
        ] {
            let environment = [&[("HOME", home), ("HF_ENDPOINT", &server.url)], variables].concat();
            let Some(expected) = python(&environment, &["options"]) else { return };

            let inspect = |flags: &[&str]| {
                let mut command = crate::support::assay::command(&[&["inspect", "--model", REPO], flags].concat());
                String::from_utf8(command.envs(environment.iter().copied()).output().unwrap().stderr).unwrap()
            };

            let before = server.requests().len();
            inspect(&[]);
            let requests = server.requests().split_off(before);
            assert_eq!(requests.is_empty(), expected["offline"], "{variables:?}");
            let token = expected["token"].as_str().map(|token| format!("Bearer {token}"));
            assert!(requests.iter().all(|request| request.authorization == token), "{variables:?}: {requests:?}");

            let output = inspect(&["--offline"]);
            let cache = format!("in the cache {} ", expected["cache"].as_str().unwrap());
            assert!(output.contains(&cache), "{variables:?}: no {cache:?} in {output}");
        }
    }

    #[test]
    fn python_and_assay_use_the_same_cache() {
        let hub = HubAndCache::new();
        let commit = hub.publish("gemma2-v5", "main");
        let cache = hub.cache.path().to_str().unwrap();
        let environment = [("HF_ENDPOINT", hub.server.url.as_str()), ("HF_HUB_CACHE", cache)];
        let files =
            ["config.json", "tokenizer.json", "tokenizer_config.json", "chat_template.jinja", "model.safetensors"];
        let Some(fetched) = python(&environment, &[&["fetch", REPO, &commit], &files[..]].concat()) else { return };

        let requests_before = hub.request_count();
        for _ in 0..2 {
            assert_eq!(hub.score(&["--revision", &commit]).all_scores(), local_scores("gemma2-v5"));
            assert_eq!(
                hub.request_count(),
                requests_before + 1,
                "only the list of the commit's files is fetched, once"
            );
        }

        // The other way round, with a hub that refuses every request.
        let commit = hub.publish("qwen3", "main");
        assert_eq!(hub.score(&[]).all_scores(), local_scores("qwen3"));
        hub.server.require_token("another");
        let found = python(&environment, &[&["fetch", REPO, "main"], &files[..3]].concat()).unwrap();
        let snapshot = hub.cache.path().join("models--owner--name/snapshots").join(&commit);
        assert_eq!(found[0], snapshot.join("config.json").to_str().unwrap());
        assert_ne!(found[0], fetched[0]);
    }

    #[test]
    fn a_published_model_has_the_features_that_transformers_computes() {
        let text = std::fs::read(golden("published.json")).unwrap();
        let expected: Value = serde_json::from_slice(&text).unwrap();
        let model = expected["model"].as_str().unwrap();
        let Some(cache) = cache_with_public_model(model) else { return };
        let rows = expected["conversations"].as_array().unwrap();
        let input: String = rows.iter().map(|row| format!("{}\n", json!({"messages": row["messages"]}))).collect();

        let flags = [&["--offline", "--cache-dir", cache.to_str().unwrap()], &FEATURE_FLAGS[..]].concat();
        let scored = score(Path::new(model), &flags, input);

        let head: Vec<f32> = (1..=576_u16).map(|index| f32::from(index).sin()).collect();
        assert_eq!(scored.lines.len(), rows.len(), "{}", scored.call.stderr);
        for (line, row) in scored.lines.iter().zip(rows) {
            assert_eq!(line["tokens"][0], row["tokens"]);
            let found = dot_product(&line["features"][0], &head);
            let expected = row["product"].as_f64().unwrap();
            assert!((found - expected).abs() < 5e-4, "{found} instead of {expected}");
        }
    }
}
