//! Tests that a fingerprint covers every byte, and that pins and runs of the last release still hold.
//!
//! `make test-upgrade` runs the tests with `after_an_upgrade` in their names with the released program.

use std::fs;
use std::path::Path;

use checkpoint::{Coverage, FileHasher, HubOptions};
use engine::{AdapterSpec, ModelSpec, Purpose};
use model::{AdapterMode, Compute};
use proptest::prelude::*;
use proptest::sample::Index;
use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::{assay, binary, command, command_with_binary, jsonl, previous_binary};
use crate::support::folder::{ADAPTER_WEIGHTS, ModelFolder, WEIGHTS, question};
use crate::support::up::UpServer;

fn spec(model: &Path) -> ModelSpec {
    ModelSpec { source: model.display().to_string(), ..ModelSpec::default() }
}

fn fingerprint(spec: &ModelSpec) -> engine::Result<String> {
    Ok(engine::open(spec, &HubOptions::default(), Purpose::Compute)?.identity(&[Compute::default()], 1)?.replica)
}

/// Flips a bit in place. Only damage to a text or to the header of weights may be refused instead of being noticed.
fn check_flipped_bit(spec: &ModelSpec, file: &Path, bit: Index) {
    let before = fingerprint(spec).unwrap();

    let mut bytes = fs::read(file).unwrap();
    let header_bytes = usize::from_le_bytes(bytes[..8].try_into().unwrap());
    let bit = bit.index(8 * bytes.len());
    bytes[bit / 8] ^= 1 << (bit % 8);
    fs::write(file, bytes).unwrap();

    match fingerprint(spec) {
        Ok(after) => assert_ne!(after, before, "bit {bit} of {}", file.display()),
        Err(error) => assert!(file.extension().unwrap() != "safetensors" || bit / 8 < 8 + header_bytes, "{error}"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn any_flipped_bit_of_a_checkpoint_changes_the_fingerprint(
        (model, file) in prop_oneof![
            6 => Just(("qwen3", WEIGHTS)),
            2 => Just(("llama-sharded", "model-00003-of-00004.safetensors")),
            1 => Just(("qwen3", "tokenizer.json")),
            1 => Just(("qwen3", "config.json")),
        ],
        bit in any::<Index>(),
    ) {
        let folder = ModelFolder::copy_golden(model);
        check_flipped_bit(&spec(folder.path()), &folder.path().join(file), bit);
    }

    #[test]
    fn any_flipped_bit_of_an_adapter_changes_the_fingerprint(
        mode in prop::sample::select(vec![AdapterMode::Merged, AdapterMode::Default, AdapterMode::Named("a".into())]),
        bit in any::<Index>(),
    ) {
        let folder = ModelFolder::adapter("qwen3-lora", &golden("qwen3"));
        let adapters = vec![AdapterSpec { source: folder.path_str().to_owned(), mode }];
        check_flipped_bit(&ModelSpec { adapters, ..spec(&golden("qwen3")) }, &folder.path().join(ADAPTER_WEIGHTS), bit);
    }
}

/// Runs the released program if there is one, and otherwise this one. Returns its output.
#[track_caller]
fn run_released(arguments: &[&str]) -> String {
    let output = command_with_binary(previous_binary().as_deref().unwrap_or(binary()), arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the command that evaluates the model in a folder on one pair, and stores the result there.
fn eval_line(folder: &ModelFolder, flags: &str) -> String {
    let path = folder.path_str();
    fs::write(format!("{path}/pairs.jsonl"), jsonl([json!({"prompt": "1+1?", "chosen": "2", "rejected": "3"})]))
        .unwrap();
    format!("eval pairs {path}/pairs.jsonl --model {path} --output {path}/results {flags}")
}

#[test]
fn stored_scores_are_not_used_for_weights_with_one_other_bit() {
    let folder = ModelFolder::copy_golden("qwen3");
    let line = eval_line(&folder, "");
    let arguments: Vec<_> = line.split_whitespace().collect();
    assert_eq!(assay(&arguments, b"").status, Some(0));

    let _folder = folder.flip_unsampled_bit();
    let refused = assay(&arguments, b"");
    assert!(refused.status == Some(2) && refused.stderr.contains("fingerprint is"), "{}", refused.stderr);
}

#[test]
fn stored_scores_are_used_after_an_upgrade() {
    let adapter = format!("--adapter {}", golden("adapters/qwen3-lora").display());
    let cases = [
        ("qwen3", ""),
        ("qwen3", adapter.as_str()),
        ("language-model", "--judge pairwise"),
        ("encoders/bert", "--score-label bad"),
        ("encoders/deberta-v3", ""),
    ];
    for (model, flags) in cases {
        let folder = ModelFolder::copy_golden(model);
        let line = eval_line(&folder, flags);
        let arguments: Vec<_> = line.split_whitespace().collect();
        run_released(&arguments);
        let file = folder.path().join("results/scores.jsonl");
        let stored = fs::read_to_string(&file).unwrap();

        let continued = assay(&arguments, b"");
        assert_eq!(continued.status, Some(0), "{flags}: {}", continued.stderr);
        assert_eq!(fs::read_to_string(&file).unwrap(), stored);
    }
}

#[test]
fn a_pinned_key_and_a_digest_hold_after_an_upgrade() {
    let folder = ModelFolder::copy_golden("qwen3").write("row.jsonl", question());
    let damaged = ModelFolder::copy_golden("qwen3").flip_unsampled_bit();
    let path = folder.path_str();
    let released: Value = serde_json::from_str(&run_released(&["inspect", "--json", "--model", path])).unwrap();
    let [pin, digest] = ["fingerprint", "digest"].map(|field| released[field].as_str().unwrap());

    let keys = format!("{path}/keys.toml");
    let key =
        run_released(&["keys", "create", "--file", &keys, "--tenant=t", "--manages-models", "--fingerprint", pin]);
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
    let refused = run(&score).unwrap_err();
    assert!(refused.contains("is pinned"), "{refused}");
}

#[test]
fn an_encoder_model_answers_to_the_fingerprints_of_its_first_kernels() {
    // all families had the line of DeBERTa, which names this machine
    let deberta = ModelFolder::copy_golden("encoders/deberta-v3").inspect(&[]);
    let (machine, _) = deberta["numerics"].as_str().unwrap().split_once(" kernels=").unwrap();

    for name in ["encoders/roberta", "encoders/deberta-v3"] {
        let model = engine::open(&spec(&golden(name)), &HubOptions::default(), Purpose::Compute).unwrap();
        let fingerprints = model.identity(&[Compute::default()], 1).unwrap().fingerprints;
        let earlier = fingerprints.earlier_fingerprints(&fingerprints.model);

        for coverage in [Coverage::Sampled, Coverage::Full(&FileHasher::default())] {
            let digest = model.main.checkpoint.digest(coverage).unwrap();
            let pin = checkpoint::fingerprint(&digest, &format!("{machine} kernels=1{}", model.rules()));
            assert!(earlier.contains(&pin.to_string()), "{name}: {pin} is not in {earlier:?}");
        }
    }
}
