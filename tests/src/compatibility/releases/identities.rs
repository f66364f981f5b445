//! Tests that models keep the digests and fingerprints of the releases, which users have in keys and stored runs.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use assembly::{ModelSpec, Purpose};
use checkpoint::HubOptions;
use proto::v1;
use proto::v1::reward_service_client::RewardServiceClient;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::{EOS_PAD, GOLDEN, golden};
use tidy::assert_no_problems;

use super::store::{Difference, Release};
use crate::support::assay::{assay, command};
use crate::support::folder::{ModelFolder, WEIGHTS, question};
use crate::support::heads::{HEADS, with_head};
use crate::support::up::UpServer;

/// The names that a program gives to a model.
#[derive(Serialize, Deserialize)]
struct Identity {
    digest: String,
    /// The fingerprint of the model and of each named adapter, followed by the earlier ones that pins may have. Those
    /// that depend on the machine are left out.
    fingerprints: BTreeMap<String, Vec<String>>,
}

/// The identities by model and flags.
type Identities = BTreeMap<String, Identity>;

const START_TIMEOUT: Duration = Duration::from_secs(120);
const FILE: &str = "identities.json";

/// Models with flags, beside the golden decoders and heads. Paths are in the folder of [`link_models`].
const CASES: [&str; 24] = [
    "qwen3 --dtype int16",
    "qwen3 --tensor-parallel 2",
    "qwen3 --reward-head openrlhf",
    "qwen3 --chat-template qwen3_5/chat_template.jinja",
    "gemma2-v4 --bos as-written",
    "llama-eos-pad --reward-head last_token",
    "labels --score-label honest",
    "gpm --reward-head gpm",
    "qwen3 --adapter adapters/qwen3-lora",
    "qwen3 --adapters a=adapters/qwen3-lora",
    "qwen3 --adapter lora-with-config",
    "qwen3 --adapter lora-with-tools",
    "qwen3 --adapters a=lora-with-tools",
    "qwen3-with-tools",
    "qwen3-with-tools --adapters a=adapters/qwen3-lora",
    "language-model --reward-head lm_head",
    "language-model --judge default",
    "language-model --judge pairwise",
    "language-model --judge default --dtype int16",
    "encoders/bert --score-label bad",
    "encoders/roberta",
    "encoders/xlm-roberta",
    "encoders/deberta-v3",
    EOS_PAD,
];

/// Returns a folder with links to the golden models, and with changed copies of them.
fn link_models() -> TempDir {
    let root = TempDir::new().unwrap();
    for entry in fs::read_dir(golden("")).unwrap().map(Result::unwrap) {
        std::os::unix::fs::symlink(entry.path(), root.path().join(entry.file_name())).unwrap();
    }
    let add = |name: &str, folder: &Path| fs::rename(folder, root.path().join(name)).unwrap();
    for name in HEADS.iter().map(|(name, _)| *name).chain(["gpm"]) {
        add(name, with_head(name, false).path());
    }

    let lora = |file| ModelFolder::copy_golden("adapters/qwen3-lora").copy(&golden("qwen3"), &[file]);
    add("lora-with-config", lora("config.json").set("config.json", &json!({"rms_norm_eps": 0.001})).path());
    add("lora-with-tools", lora("chat_template.jinja").with_tool_template().path());
    add("qwen3-with-tools", ModelFolder::copy_golden("qwen3").with_tool_template().path());
    root
}

/// Asks the program for the identity of a case. Returns the error if it refuses the case.
async fn ask(root: &Path, case: &str) -> Result<Identity, String> {
    let words: Vec<_> = case.split(' ').collect();
    let mut inspect = command(&["inspect", "--offline", "--json", "--model"]);
    let output = inspect.args(&words).current_dir(root).output().unwrap();
    if !output.status.success() {
        return Err(String::from_utf8(output.stderr).unwrap());
    }
    let description: Value = serde_json::from_slice(&output.stdout).unwrap();
    let digest = description["digest"].as_str().unwrap().to_owned();

    let mut fingerprints = BTreeMap::new();
    if description["numerics"].as_str().unwrap().contains("machine=") {
        return Ok(Identity { digest, fingerprints });
    }

    let mut up = UpServer::command(Path::new(words[0]), &words[1..]);
    up.current_dir(root);
    let up = UpServer::from_command(up);
    for model in ready_models(&up).await {
        let earlier = if case.starts_with("encoders/") { Vec::new() } else { model.earlier_fingerprints };
        fingerprints.insert(model.name, [vec![model.fingerprint], earlier].concat());
    }
    Ok(Identity { digest, fingerprints })
}

async fn ready_models(up: &UpServer) -> Vec<v1::Model> {
    let mut client = RewardServiceClient::connect(up.url()).await.unwrap();
    let start = Instant::now();
    loop {
        let models = client.list_models(v1::ListModelsRequest::default()).await.unwrap().into_inner().models;
        if models.iter().all(|model| model.replicas_ready > 0) {
            return models;
        }
        assert!(start.elapsed() < START_TIMEOUT, "{models:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn stored(release: &Release) -> Identities {
    serde_json::from_str(&release.read(FILE)).unwrap()
}

fn differences(earlier: &Identities, later: &Identities) -> Vec<Difference> {
    let mut differences = Vec::new();
    for (case, before) in earlier {
        let mut add = |change: &str, details: &str| {
            differences.push(Difference { name: format!("{case} {change}"), details: details.to_owned() });
        };

        let Some(after) = later.get(case) else {
            add("refused", "");
            continue;
        };
        if before.digest != after.digest {
            add("digest changed", &after.digest);
        }
        for (name, pins) in &before.fingerprints {
            let accepted = &after.fingerprints[name];
            if pins[0] != accepted[0] {
                add("fingerprint changed", &accepted[0]);
            }
            if let Some(pin) = pins.iter().find(|pin| !accepted.contains(pin)) {
                add("pin refused", pin);
            }
        }
    }
    differences
}

#[tokio::test]
async fn models_keep_the_digests_and_fingerprints_of_the_releases() {
    let root = link_models();
    let mut later = Identities::new();
    for case in GOLDEN.into_iter().chain(HEADS.map(|(name, _)| name)).chain(CASES) {
        match ask(root.path(), case).await {
            Ok(identity) => drop(later.insert(case.to_owned(), identity)),
            Err(error) => println!("this program refuses {case}: {error}"),
        }
    }

    if let Some(release) = Release::to_commit() {
        let lines: Vec<_> =
            later.iter().map(|(case, identity)| format!("{}: {}", json!(case), json!(identity))).collect();
        return release.write(FILE, &format!("{{\n{}\n}}\n", lines.join(",\n")));
    }

    let mut problems = Vec::new();
    for release in Release::all().iter().rev() {
        let earlier = stored(release);
        problems.extend(release.check_differences("identity", &differences(&earlier, &later)));
        later = earlier;
    }
    assert_no_problems(&problems);
}

#[test]
fn every_released_digest_still_names_its_files() {
    let root = link_models();
    for (case, identity) in Release::all().iter().flat_map(stored).filter(|(case, _)| !case.contains(' ')) {
        let spec = ModelSpec { source: root.path().join(&case).display().to_string(), ..ModelSpec::default() };
        let digests =
            assembly::open(&spec, &HubOptions::default(), Purpose::Compute).unwrap().content_digests().unwrap();
        assert!([digests.full, digests.sampled].contains(&identity.digest), "{case}");
    }
}

#[test]
fn a_released_pin_and_digest_hold_and_refuse_other_weights() {
    for release in Release::all() {
        let identity = &stored(&release)["qwen3"];
        check_pin_and_digest(&identity.fingerprints["qwen3"][0], &identity.digest);
    }
}

fn check_pin_and_digest(pin: &str, digest: &str) {
    let folder = ModelFolder::copy_golden("qwen3").write("row.jsonl", question());
    let damaged = ModelFolder::copy_golden("qwen3").flip_unsampled_bit();
    let path = folder.path_str();

    let keys = format!("{path}/keys.toml");
    let key =
        assay(&["keys", "create", "--file", &keys, "--tenant=t", "--manages-models", "--fingerprint", pin], b"").stdout;
    let server = UpServer::start(folder.path(), &["--keys", &keys]);
    let run = |line: &str| {
        let mut command = command(&line.split(' ').collect::<Vec<_>>());
        let output = command.args(["--endpoint", &server.endpoint]).env("ASSAY_API_KEY", key.trim()).output().unwrap();
        if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
    };

    let score = format!("score --input {path}/row.jsonl --retry-for 1ms");
    run(&score).unwrap();
    run(&format!("models load {path} --digest {digest} --promote")).unwrap();
    run(&score).unwrap();

    let refused = run(&format!("models load {} --digest {digest}", damaged.path_str())).unwrap_err();
    assert!(refused.contains(&format!("{}/{WEIGHTS} differs", damaged.path_str())), "{refused}");
    run(&format!("models load {} --promote", damaged.path_str())).unwrap();
    for generation in [1, 2] {
        // the pin holds while its weights are loaded
        run(&score).unwrap();
        run(&format!("models unload {generation} --force")).unwrap();
    }
    let refused = run(&score).unwrap_err();
    assert!(refused.contains("is pinned"), "{refused}");
}
