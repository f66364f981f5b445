//! Tests LoRA adapters, merged and beside their base: their scores are PEFT's in float64, on 1, 2 and 4 ranks, and
//! settings that are not implemented are refused by name.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::{Compute, Device, Dtype};
use serde_json::{Value, json};
use tests::golden;

use crate::support::adapters::{Adapted, adapter, compare_mixed, open, rows, with_adapter_id, with_alpha};
use crate::support::assay::{assay, messages, score, token_ids};
use crate::support::folder::{ADAPTER_WEIGHTS, ModelFolder};
use crate::support::golden::{check_on_ranks, check_scores};
use crate::support::replica;
use crate::support::up::UpServer;

const ADAPTERS: [&str; 3] = ["gemma2-lora", "llama-rslora", "qwen3-lora"];

/// Returns the settings of a GPU that the CPU emulates.
fn gpu(dtype: Dtype) -> Compute {
    Compute::new(Device::HostKernels, Some(dtype), 5000).unwrap()
}

#[test]
fn adapter_scores_match_peft() {
    for name in ADAPTERS {
        let model = open(&adapter(name));
        let rows = rows(name);
        let sequences: Vec<_> = rows.iter().map(|row| token_ids(row).into()).collect();
        check_on_ranks(name, &model.main.config, &model.weights(), &sequences, &rows);
    }
}

#[test]
fn an_adapter_may_update_a_gated_delta_rule() {
    let rows = rows("qwen3_5-lora");
    let folder = adapter("qwen3_5-lora");
    let scored = score(&golden("qwen3_5"), &["--adapter", folder.to_str().unwrap()], messages(&rows));
    check_scores("qwen3_5-lora", &scored.all_scores(), &rows);
}

#[test]
fn an_adapter_scores_the_same_as_model_or_with_the_adapter_flag() {
    let rows = rows("qwen3-lora");
    let folder = adapter("qwen3-lora");
    let input = messages(&rows);

    let alone = score(&folder, &[], &input);
    assert_eq!(alone.call.status, Some(0), "{}", alone.call.stderr);
    let with_base = score(&golden("qwen3"), &["--adapter", folder.to_str().unwrap()], &input);
    assert_eq!(alone.all_scores(), with_base.all_scores());
    check_scores("qwen3-lora", &alone.all_scores(), &rows);

    // a model with an adapter has another fingerprint
    let fingerprint = |arguments: &[&str]| {
        let call = assay(&[&["inspect", "--json", "--model"], arguments].concat(), b"");
        let description: Value = serde_json::from_str(&call.stdout).unwrap();
        (description["fingerprint"].clone(), description["adapter"].clone())
    };
    let base = golden("qwen3").display().to_string();
    let (plain, no_adapter) = fingerprint(&[&base]);
    let (adapted, path) = fingerprint(&[&base, "--adapter", folder.to_str().unwrap()]);
    assert_ne!(plain, adapted);
    assert_eq!((no_adapter, path.as_str()), (Value::Null, folder.join("adapter_config.json").to_str()));
}

#[test]
fn unsupported_adapter_settings_are_refused_by_name() {
    let check_refused = |fields: Value, words: &[&str]| {
        let folder = tempfile::tempdir().unwrap();
        for file in fs::read_dir(adapter("qwen3-lora")).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), folder.path().join(file.file_name())).unwrap();
        }
        let path = folder.path().join("adapter_config.json");
        let mut config: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        config.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        fs::write(path, config.to_string()).unwrap();

        let base = golden("qwen3").display().to_string();
        let call = assay(
            &["score", "--model", &base, "--adapter", folder.path().to_str().unwrap()],
            b"{\"text\": \"hello\"}\n",
        );
        assert_eq!(call.status, Some(2), "{fields}: {}", call.stderr);
        assert!(words.iter().all(|word| call.stderr.contains(word)), "{fields}: {}", call.stderr);
    };

    check_refused(json!({"use_dora": true}), &["use_dora is true", "merge_and_unload"]);
    check_refused(json!({"bias": "all"}), &["bias is \"all\""]);
    check_refused(json!({"peft_type": "IA3"}), &["IA3", "LORA"]);
    check_refused(json!({"layer_replication": [[0, 2]]}), &["layer_replication"]);
}

#[test]
fn adapters_share_a_base_and_its_steps() {
    for name in ADAPTERS {
        for ranks in [1, 2, 4] {
            let largest = compare_mixed(name, fuzz::by_depth(3, 8), &vec![Compute::default(); ranks]);
            assert!(largest < 2e-5, "{name}, {ranks} ranks: {largest}");
        }
    }
}

#[test]
fn the_number_of_ranks_changes_no_bit_of_an_adapter_beside_its_base() {
    for name in ADAPTERS {
        let adapted = Adapted::new(name);
        let sequences: Vec<Arc<[u32]>> = rows(name).iter().take(3).map(|row| token_ids(row).into()).collect();
        let mixed: Vec<_> =
            sequences.iter().flat_map(|ids| (0..3).map(|adapter| with_adapter_id(adapter, ids))).collect();
        let scores_on = |ranks| replica::scores(&adapted.unmerged(&vec![Compute::default(); ranks]), &mixed);
        let one_rank = scores_on(1);
        assert!(scores_on(2) == one_rank && scores_on(4) == one_rank, "{name}");
    }
}

#[test]
fn adapters_in_int16_score_the_same_merged_and_beside_their_base() {
    let largest = [1, 4].map(|ranks| compare_mixed("qwen3-lora", 3, &vec![replica::int16(); ranks]));
    assert!(largest[0] < 5e-3 && largest[0] == largest[1], "{largest:?}");
}

#[test]
fn adapters_in_bf16_are_close_to_peft_and_never_rounded_into_their_base() {
    for name in ADAPTERS {
        assert_eq!(compare_mixed(name, 2, &[replica::cpu_bf16(); 2]), 0.0, "{name}");

        let rows = rows(name);
        let scores_on = |ranks| score(&adapter(name), &["--dtype=bf16", ranks], messages(&rows)).all_scores();
        let scores = scores_on("--tensor-parallel=1");
        assert_eq!(scores, scores_on("--tensor-parallel=4"), "{name}");

        let expected: Vec<_> = rows.iter().map(|row| row["score"].as_f64().unwrap() as f32).collect();
        let mean = expected.iter().sum::<f32>() / expected.len() as f32;
        let distance = |other: &[f32]| other.iter().zip(&expected).map(|(a, b)| (a - b).powi(2)).sum::<f32>().sqrt();
        let error = distance(&scores) / distance(&vec![mean; expected.len()]);
        assert!(error < 0.03, "{name}: an error of {error} standard deviations");
    }
}

mod slow {
    use super::*;

    #[test]
    fn adapters_share_the_steps_of_a_gpu() {
        let cases = [("gemma2-lora", 2), ("llama-rslora", 4), ("qwen3-lora", 1)];
        for &(name, ranks) in fuzz::by_depth(&cases[..1], &cases) {
            let largest = compare_mixed(name, 3, &vec![gpu(Dtype::F32); ranks]);
            assert!(largest < 2e-5, "{name}, {ranks} ranks: {largest}");
        }
    }

    /// With four ranks, a rank has fewer strengths and decays than the kernels write at once.
    #[test]
    fn an_adapter_beside_its_base_updates_the_rates_of_a_gated_delta_rule_on_a_gpu() {
        let name = "qwen3_5-lora";
        let folder = ModelFolder::adapter(name, &golden("qwen3_5"))
            .edit_tensors(ADAPTER_WEIGHTS, |tensors| tensors.retain(|name, _| !name.contains("in_proj_b")));
        let only_decays = PathBuf::from(folder.path_str());
        let adapted = Adapted { adapters: [only_decays.clone(), adapter(name)], ..Adapted::new(name) };

        let rows = &rows(name)[..2];
        let sequences: Vec<Arc<[u32]>> = rows.iter().map(|row| token_ids(row).into()).collect();
        let merged = replica::scores(&adapted.merged(Some(&only_decays), &[Compute::default()]), &sequences);
        let merged_rows: Vec<_> = merged.iter().map(|score| json!({ "score": score })).collect();
        let mixed: Vec<_> =
            [1, 2].iter().flat_map(|&id| sequences.iter().map(move |ids| with_adapter_id(id, ids))).collect();

        for ranks in [1, 4] {
            let found = replica::scores(&adapted.unmerged(&vec![gpu(Dtype::F32); ranks]), &mixed);
            check_scores("without in_proj_b", &found[..2], &merged_rows);
            check_scores(name, &found[2..], rows);
            assert!((found[0] - found[2]).abs() > 1e-3, "in_proj_b changes nothing: {found:?}");
        }
    }

    /// Compares the errors in bf16 with those of merged weights, which are rounded to bf16 too.
    #[test]
    fn adapters_beside_their_base_are_as_exact_as_merged_ones_in_bf16() {
        let cases = [("llama-rslora", 1), ("gemma2-lora", 4), ("qwen3-lora", 2), ("qwen3_5-lora", 2)];
        for &(name, ranks) in fuzz::by_depth(&cases[..1], &cases) {
            let adapted = Adapted::new(name);
            let computes = vec![gpu(Dtype::Bf16); ranks];
            let sequences: Vec<Arc<[u32]>> = rows(name).iter().map(|row| token_ids(row).into()).collect();
            let unmerged = adapted.unmerged(&computes);
            let [original, stronger] = &adapted.adapters;

            let mut errors = Vec::new();
            let mut merged_errors = Vec::new();
            for (adapter, weights) in [(1, original), (2, stronger)] {
                let exact = replica::scores(&adapted.merged(Some(weights), &[Compute::default()]), &sequences);
                let merged = replica::scores(&adapted.merged(Some(weights), &computes), &sequences);
                let inputs: Vec<_> = sequences.iter().map(|sequence| with_adapter_id(adapter, sequence)).collect();
                let found = replica::scores(&unmerged, &inputs);
                errors.extend(found.iter().zip(&exact).map(|(found, exact)| found - exact));
                merged_errors.extend(merged.iter().zip(&exact).map(|(merged, exact)| merged - exact));
            }

            let rms = |errors: &[f32]| (errors.iter().map(|x| x * x).sum::<f32>() / errors.len() as f32).sqrt();
            println!("{name}, {ranks} ranks: {:.1e}, merged {:.1e}", rms(&errors), rms(&merged_errors));
            assert!(rms(&errors) < 2.0 * rms(&merged_errors), "{name}: {errors:?}, merged {merged_errors:?}");
        }
    }
}

#[test]
fn the_memory_of_adapters_is_shown_for_any_device() {
    let base = golden("llama-sharded");
    let adapter_folder = adapter("llama-rslora");
    let bytes = |flags: &[&str]| {
        let base = base.display().to_string();
        let adapters = format!("one={}", adapter_folder.display());
        let call = assay(&[&["inspect", "--json", "--model", &base, "--adapters", &adapters], flags].concat(), b"");
        let description: Value = serde_json::from_str(&call.stdout).unwrap();
        description["adapters"]["one"]["bytes"].as_u64().unwrap()
    };

    // ranks of 2 and 8 are padded to 16, in numbers of half the size
    let cpu = bytes(&[]);
    let gpu = bytes(&["--device", "cuda"]);
    let half = bytes(&["--device", "cuda", "--tensor-parallel", "2"]);
    assert!(cpu < gpu && gpu < 4 * cpu && half < gpu, "{cpu}, {gpu}, {half}");
}

#[test]
fn an_adapter_beside_its_base_is_served_like_a_model() {
    let folder = tempfile::tempdir().unwrap();
    let stronger = with_alpha("qwen3-lora", 11.0, &folder.path().join("stronger"));
    let stronger = stronger.to_str().unwrap();
    let original = adapter("qwen3-lora");
    let input = messages(&rows("qwen3-lora"));
    let adapters = format!("helpful={},harmless={stronger}", original.display());
    let server = UpServer::start(&golden("qwen3"), &["--adapters", &adapters]);

    let scores = |model: &str| {
        let flags = ["--endpoint", &format!("http://{}", server.endpoint)];
        score(Path::new(model), &flags, &input).all_scores()
    };

    check_scores("qwen3-lora", &scores("helpful"), &rows("qwen3-lora"));
    assert_eq!(scores("qwen3:helpful"), scores("helpful"));
    assert_eq!(scores("qwen3"), score(&golden("qwen3"), &[], &input).all_scores());
    assert_eq!(scores(""), scores("qwen3"), "a call without a model is for the base");
    let merged = score(Path::new(stronger), &[], &input).all_scores();
    assert!(scores("harmless").iter().zip(&merged).all(|(unmerged, merged)| (unmerged - merged).abs() < 2e-5));

    // each has its fingerprint, and its own totals
    let status: Value = serde_json::from_str(
        &assay(&["status", "--json", "--endpoint", &format!("http://{}", server.endpoint)], b"").stdout,
    )
    .unwrap();
    let models = status["models"].as_array().unwrap();
    let names: Vec<_> = models.iter().map(|model| model["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["harmless", "helpful", "qwen3"]);
    let fingerprints: BTreeSet<_> = models.iter().map(|model| model["fingerprint"].as_str().unwrap()).collect();
    assert_eq!(fingerprints.len(), 3, "{status:#}");
    assert!(models.iter().all(|model| model["replicas_ready"] == 1 && model["scores"] != "0"), "{status:#}");
}

#[test]
fn an_adapter_that_is_loaded_later_uses_the_weights_of_its_base() {
    let adapter_folder = adapter("qwen3-lora");
    let input = messages(&rows("qwen3-lora"));
    let server = UpServer::start(&golden("qwen3"), &[]);
    let endpoint = format!("http://{}", server.endpoint);
    let scores = || score(Path::new(""), &["--endpoint", &endpoint], &input).all_scores();
    let before = scores();
    let models = |arguments: &[&str]| {
        let call = assay(&[&["models"], arguments, &["--endpoint", &endpoint]].concat(), b"");
        assert_eq!(call.status, Some(0), "{}", call.stderr);
        call.stdout
    };

    models(&["load", "--adapter", adapter_folder.to_str().unwrap(), "--promote"]);
    check_scores("qwen3-lora", &scores(), &rows("qwen3-lora"));

    // the base of the adapter stays when its own version is unloaded
    models(&["unload", "1"]);
    check_scores("qwen3-lora", &scores(), &rows("qwen3-lora"));

    // the same fingerprint as with --adapters
    let adapters = format!("a={}", adapter_folder.display());
    let description =
        assay(&["inspect", "--json", "--model", golden("qwen3").to_str().unwrap(), "--adapters", &adapters], b"");
    let [listed, description] =
        [&models(&["list", "--json"]), &description.stdout].map(|text| serde_json::from_str::<Value>(text).unwrap());
    assert_eq!(listed["versions"][0]["fingerprint"], description["adapters"]["a"]["fingerprint"], "{listed:#}");

    models(&["load", "--generation", "1", "--promote"]);
    assert_eq!(scores(), before);
}

mod full_depth {
    use super::*;

    /// Several GPUs compute a step of more than 4,096 tokens in two parts.
    /// Its twin for every change is `adapters_share_the_steps_of_two_gpus`.
    #[test]
    fn adapters_share_a_large_step_of_two_gpus() {
        let unmerged = Adapted::new("llama-rslora").unmerged(&[gpu(Dtype::Bf16); 2]);
        let tokens = |seed: u32| (0..230).map(|i| 3 + (i * i + 31 * seed) % 700).collect::<Arc<[u32]>>();
        let sequences: Vec<_> = (0..20).map(|seed| with_adapter_id(seed % 3, &tokens(seed))).collect();
        assert!(replica::step(&sequences).tokens.len() > 4096);

        let together = replica::scores(&unmerged, &sequences);
        // the rows are ordered by adapter: these are the first, middle and last ones
        for number in [2, 5, 1, 10, 0, 18] {
            assert_eq!(replica::scores(&unmerged, &sequences[number..=number]), [together[number]], "{number}");
        }
    }
}
