//! Tests that a fingerprint covers every byte, and that pins and runs of the last release still hold.

use std::fs;
use std::path::Path;

use assembly::{AdapterSpec, ModelSpec, Purpose};
use checkpoint::{Coverage, FileHasher, HubOptions};
use model::{AdapterMode, Compute};
use proptest::prelude::*;
use proptest::sample::Index;
use serde_json::json;
use tests::golden;

use crate::support::assay::{assay, command_with_binary, jsonl, previous_binary};
use crate::support::folder::{ADAPTER_WEIGHTS, ModelFolder, WEIGHTS};
use crate::support::tools::report_skipped;

fn spec(model: &Path) -> ModelSpec {
    ModelSpec { source: model.display().to_string(), ..ModelSpec::default() }
}

fn fingerprint(spec: &ModelSpec) -> assembly::Result<String> {
    Ok(assembly::open(spec, &HubOptions::default(), Purpose::Compute)?.identity(&[Compute::default()], 1)?.replica)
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
    #![proptest_config(ProptestConfig::with_cases(fuzz::by_depth(12, 40)))]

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

mod released_program {
    use super::*;

    #[test]
    fn stored_scores_are_used_after_an_upgrade() {
        let Some(released) = previous_binary() else {
            return report_skipped("only `make test-upgrade` has the released program");
        };
        let adapter = format!("--adapter {}", golden("adapters/qwen3-lora").display());
        let cases = [
            ("qwen3", ""),
            ("qwen3", adapter.as_str()),
            ("language-model", "--judge pairwise"),
            ("encoders/bert", "--score-label bad --encoder-input pair"),
            ("encoders/deberta-v3", ""),
        ];
        for (model, flags) in cases {
            let folder = ModelFolder::copy_golden(model);
            let line = eval_line(&folder, flags);
            let arguments: Vec<_> = line.split_whitespace().collect();
            let output = command_with_binary(&released, &arguments).output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            let file = folder.path().join("results/scores.jsonl");
            let stored = fs::read_to_string(&file).unwrap();

            let continued = assay(&arguments, b"");
            assert_eq!(continued.status, Some(0), "{flags}: {}", continued.stderr);
            assert_eq!(fs::read_to_string(&file).unwrap(), stored);
        }
    }
}

/// No command prints these, but processes of two releases compare them. The values are those of 0.4.0.
#[test]
fn the_identity_of_a_replica_in_the_inner_protocol_does_not_change() {
    let lora = ModelFolder::copy_golden("adapters/qwen3-lora");
    let with_tools = ModelFolder::copy_golden("adapters/qwen3-lora").copy(&golden("qwen3"), &["chat_template.jinja"]);
    let with_tools = with_tools.with_tool_template();
    let adapters = vec![
        AdapterSpec { source: lora.path_str().to_owned(), mode: AdapterMode::Default },
        AdapterSpec { source: with_tools.path_str().to_owned(), mode: AdapterMode::Named("a".into()) },
    ];
    let base = ModelFolder::copy_golden("qwen3").with_tool_template();
    let base = base.write("additional_chat_templates/tool_use.jinja", "{{ messages | tojson }}");
    let spec = ModelSpec { adapters, ..spec(base.path()) };
    let model = assembly::open(&spec, &HubOptions::default(), Purpose::Compute).unwrap();

    let full = model.identity(&[Compute::default()], 1).unwrap();
    let sampled = model.sampled_identity(&[Compute::default()], 1).unwrap();
    assert_eq!(full.replica, "89a0eed4a3d1616ec4dd98a1654db1ff");
    assert_eq!(sampled.replica, "97377126bf839049fdbbb4789c0182fe");
    assert_eq!(full.digest, "f35dc9a04b304d5df2bc0aed8a373a0609a39a22ef561a9b8e89dca372ab55ce");
    assert_eq!(sampled.digest, "1b0eabfebdab85e152e7d77b257c495e59f7e4af458e8a247e1b557818a47836");
    assert_eq!(model.text_digest().unwrap(), "2709cffb5e7833c7e7df4d3d407fbbc5343f2b8f62c54daaf15bd51e2f5e831c");
    assert_eq!(model.tool_template_digest(), "0302802c19fc5b40091ae954cb5c312d98d697a8281542c0cf171ee6c33f2d48");
    assert_eq!(model.adapter_rules()["a"], "a0d8e574f538b305c6fa34848de38c063323c9d15c0b42d23ffa5a55f1200396");
}

#[test]
fn an_encoder_model_answers_to_the_fingerprints_of_its_first_kernels() {
    // all families had the line of DeBERTa, which names this machine
    let deberta = ModelFolder::copy_golden("encoders/deberta-v3").inspect(&[]);
    let (machine, _) = deberta["numerics"].as_str().unwrap().split_once(" kernels=").unwrap();

    for name in ["encoders/roberta", "encoders/deberta-v3"] {
        let model = assembly::open(&spec(&golden(name)), &HubOptions::default(), Purpose::Compute).unwrap();
        let fingerprints = model.identity(&[Compute::default()], 1).unwrap().fingerprints;
        let earlier = fingerprints.earlier_fingerprints(&fingerprints.model);

        for coverage in [Coverage::Sampled, Coverage::Full(&FileHasher::default())] {
            let digest = model.main.checkpoint.digest(coverage).unwrap();
            let pin = checkpoint::fingerprint(&digest, &format!("{machine} kernels=1{}", model.rules()));
            assert!(earlier.contains(&pin.to_string()), "{name}: {pin} is not in {earlier:?}");
        }
    }
}
