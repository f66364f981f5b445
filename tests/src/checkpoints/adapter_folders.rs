//! Tests the other files and tensors that trainers put in an adapter's folder: tokenizers, configs, heads and whole
//! tensors. The constants, and the scores of the golden adapters, are those of PEFT in float64.

use std::path::Path;

use serde_json::{Value, json};
use tests::{EOS_PAD, golden};

use crate::support::assay::{assay, golden_rows, messages, score};
use crate::support::folder::{
    ADAPTER_WEIGHTS, ModelFolder, StoredTensor, StoredTensors, WEIGHTS, check_score, question, read_tensors,
};
use crate::support::golden::check_scores;
use crate::support::up::UpServer;

const HEAD: &str = "base_model.model.score.weight";
const TOKENIZER_FILES: [&str; 3] = ["tokenizer.json", "tokenizer_config.json", "chat_template.jinja"];
/// The score of the question by [`trl_lora`], read before `<|eot_id|>`.
const TRL_SCORE: f64 = 1.781_136;

/// Returns the golden adapter for Qwen3.
fn qwen_lora() -> ModelFolder {
    ModelFolder::adapter("qwen3-lora", &golden("qwen3"))
}

fn with_targets(adapter: ModelFolder, modules: &Value) -> ModelFolder {
    adapter.set("adapter_config.json", &json!({ "target_modules": modules }))
}

/// Checks that an adapter has the scores of the golden one with this name.
#[track_caller]
fn check_golden(adapter: &ModelFolder, name: &str) {
    let rows = golden_rows(&format!("adapters/{name}"));
    let scored = score(adapter.path(), &[], messages(&rows));
    check_scores(name, &scored.all_scores(), &rows);
    assert_eq!(scored.call.stderr, "");
}

/// Returns a language model like Llama-3's, which names no pad token.
fn llama_without_padding() -> ModelFolder {
    let base =
        ModelFolder::language_model(EOS_PAD, "LlamaForCausalLM").set("config.json", &json!({"pad_token_id": null}));
    base.set("tokenizer_config.json", &json!({"pad_token": null}))
}

/// Returns an adapter without a tokenizer for such a model.
fn llama_lora(base: &ModelFolder) -> ModelFolder {
    let module = "base_model.model.model.layers.0.mlp.down_proj";
    let folder = with_targets(ModelFolder::adapter("qwen3-lora", base.path()), &json!(["layers.0.mlp.down_proj"]));
    folder.edit_tensors(ADAPTER_WEIGHTS, |tensors| {
        tensors.clear();
        tensors.insert(format!("{module}.lora_A.weight"), StoredTensor::sines(&[4, 192], 1, 0.1));
        tensors.insert(format!("{module}.lora_B.weight"), StoredTensor::sines(&[64, 4], 2, 0.1));
        tensors.insert(HEAD.to_owned(), StoredTensor::sines(&[1, 64], 3, 1.0));
    })
}

/// Returns the same adapter as TRL leaves it: with a tokenizer that pads with `<|eot_id|>`.
fn trl_lora(base: &ModelFolder) -> ModelFolder {
    llama_lora(base).copy(&golden(EOS_PAD), &TOKENIZER_FILES)
}

/// Scores the question with a model of a server.
fn served_score(server: &UpServer, model: &str) -> f32 {
    score(Path::new(model), &["--endpoint", &server.endpoint], question()).all_scores()[0]
}

/// Moves an adapter's head to a value head without a bias, as LLaMA-Factory saves it.
fn with_value_head(adapter: ModelFolder) -> ModelFolder {
    let head = read_tensors(&adapter.path().join(ADAPTER_WEIGHTS)).remove(HEAD).unwrap();
    let adapter = adapter.set("adapter_config.json", &json!({"task_type": "CAUSAL_LM", "modules_to_save": null}));
    let adapter = adapter.edit_tensors(ADAPTER_WEIGHTS, |tensors| drop(tensors.remove(HEAD)));
    adapter.edit_tensors("value_head.safetensors", |tensors| {
        tensors.insert("v_head.summary.weight".to_owned(), head);
        tensors.insert("v_head.summary.bias".to_owned(), StoredTensor::sines(&[1], 0, 0.0));
    })
}

#[test]
fn the_pad_token_of_an_adapters_tokenizer_decides_the_read_position() {
    let base = llama_without_padding();
    let adapter = trl_lora(&base);
    check_score(adapter.score(&[]), TRL_SCORE);
    check_score(base.score(&["--adapter", adapter.path_str()]), TRL_SCORE);

    let description = adapter.inspect(&[]);
    assert!(
        description["pooling"].as_str().unwrap().ends_with("of the adapter's tokenizer_config.json"),
        "{description}"
    );
    assert_eq!(description["head"], format!("linear: {HEAD}"));
}

#[test]
fn adapters_share_a_language_model_and_keep_their_rules() {
    let base = llama_without_padding();
    let padded = trl_lora(&base);
    let plain = llama_lora(&base);
    let valued = with_value_head(trl_lora(&base));
    let adapters = format!("padded={},plain={},valued={}", padded.path_str(), plain.path_str(), valued.path_str());
    let server = UpServer::start(base.path(), &["--adapters", &adapters]);

    check_score(served_score(&server, "padded"), TRL_SCORE);
    let at_last_token = f64::from(plain.score(&["--reward-head", "last_token"]));
    assert!((at_last_token - TRL_SCORE).abs() > 0.1);
    check_score(served_score(&server, "plain"), at_last_token);
    check_score(served_score(&server, "valued"), at_last_token);

    let refused = score(Path::new(""), &["--endpoint", &server.endpoint], question()).call;
    let output = refused.stdout + &refused.stderr;
    assert!(
        refused.status != Some(0) && output.contains("no reward head") && output.contains("padded, plain"),
        "{output}"
    );
}

#[test]
fn a_pad_token_that_is_in_doubt_is_reported() {
    let warning = |adapter: &ModelFolder| score(adapter.path(), &[], question()).call.stderr;
    let base = llama_without_padding();
    assert!(warning(&llama_lora(&base)).contains("no pad_token_id is known"));
    let with_training_args = llama_lora(&base).write("training_args.bin", "");
    with_training_args.check_refused(&[], &["tokenizer is missing", "--reward-head last_token"]);

    let with_other_pad = llama_without_padding().set("config.json", &json!({"pad_token_id": 0}));
    assert!(warning(&trl_lora(&with_other_pad)).contains("the base has another pad_token_id"));

    let settled = trl_lora(&with_other_pad).copy(&golden(EOS_PAD), &["config.json"]);
    check_score(settled.score(&[]), TRL_SCORE);
}

#[test]
fn a_chosen_head_holds_for_the_named_adapters_of_its_kind() {
    let base = llama_without_padding();
    let padded = trl_lora(&base);
    let valued = with_value_head(trl_lora(&base));
    let adapters = format!("padded={},valued={}", padded.path_str(), valued.path_str());
    let server = UpServer::start(base.path(), &["--adapters", &adapters, "--reward-head", "last_token"]);
    check_score(served_score(&server, "padded"), padded.score(&["--reward-head", "last_token"]).into());
    check_score(served_score(&server, "valued"), valued.score(&[]).into());
}

#[test]
fn the_rotary_embedding_of_an_adapters_config_replaces_that_of_the_base_in_both_spellings() {
    let older = json!({"rope_parameters": null, "rope_theta": 1e6, "rope_scaling": null});
    let base = ModelFolder::copy_golden("qwen3").set("config.json", &older);
    let with_config =
        |fields: Value| ModelFolder::adapter("qwen3-lora", base.path()).write("config.json", fields.to_string());

    let newer = with_config(json!({"rope_parameters": {"rope_type": "default", "rope_theta": 100.0}})).score(&[]);
    assert_eq!(newer, with_config(json!({"rope_theta": 100.0})).score(&[]));
    assert_ne!(newer, with_config(json!({})).score(&[]));
}

#[test]
fn a_model_with_named_adapters_loads_versions() {
    let other = qwen_lora().set("adapter_config.json", &json!({"lora_alpha": 20}));
    let named = qwen_lora();
    let server = UpServer::start(&golden("qwen3"), &["--adapters", &format!("named={}", named.path_str())]);
    let before = served_score(&server, "named");

    // a trainer saves the tokenizer again, with other bytes
    let other = other.copy(&golden("qwen3"), &TOKENIZER_FILES).set("tokenizer_config.json", &json!({"is_local": true}));
    let load =
        assay(&["models", "load", "--adapter", other.path_str(), "--promote", "--endpoint", &server.endpoint], b"");
    assert_eq!(load.status, Some(0), "{}", load.stderr);
    check_score(served_score(&server, ""), other.score(&[]).into());
    assert_eq!(served_score(&server, "named"), before);
}

#[test]
fn a_version_with_another_read_position_is_refused() {
    let base = llama_without_padding();
    let served = llama_lora(&base);
    let other = trl_lora(&base);
    let server = UpServer::start(base.path(), &["--adapter", served.path_str()]);

    let load = assay(&["models", "load", "--adapter", other.path_str(), "--endpoint", &server.endpoint], b"");
    assert!(
        load.status != Some(0) && load.stderr.contains("other rules than the served model (position"),
        "{}",
        load.stderr
    );
}

#[test]
fn a_value_head_beside_an_adapter_replaces_any_head_of_the_base() {
    let language_model = ModelFolder::language_model("qwen3", "Qwen3ForCausalLM");
    let with_other_head = ModelFolder::language_model("qwen3", "Qwen3ForCausalLM");
    let with_other_head = with_other_head.edit_tensors("value_head.safetensors", |tensors| {
        tensors.extend(read_tensors(&golden("heads/value-head/head.safetensors")));
    });
    for base in [language_model.path(), with_other_head.path(), &golden("qwen3")] {
        check_golden(&with_value_head(ModelFolder::adapter("qwen3-lora", base)), "qwen3-lora");
    }
    qwen_lora().write("value_head.bin", "").check_refused(&[], &["value_head.bin", "damaged"]);
}

#[test]
fn a_config_beside_an_adapter_has_the_settings_of_its_trainer() {
    let with_config = || qwen_lora().copy(&golden("qwen3"), &["config.json"]);
    check_golden(&with_config(), "qwen3-lora");

    let evaluated =
        with_config().set("config.json", &json!({"mean": 1.0, "std": 2.0, "quantization_config": {"bits": 4}}));
    assert_eq!(evaluated.score(&["--normalize"]), (evaluated.score(&[]) - 1.0) / 2.0);
    assert_eq!(
        with_config().set("config.json", &json!({"normalize_reward": false})).inspect(&[])["reward_head"],
        "openrlhf"
    );

    let other_model = with_config().set("config.json", &json!({"rms_norm_eps": 0.5}));
    assert_ne!(other_model.score(&[]), with_config().score(&[]));
    assert_ne!(other_model.inspect(&[])["fingerprint"], with_config().inspect(&[])["fingerprint"]);
}

#[test]
fn the_next_checkpoint_of_a_run_with_an_added_token_is_loaded() {
    let mut embedding = read_tensors(&golden("qwen3").join(WEIGHTS)).remove("model.embed_tokens.weight").unwrap();
    embedding.data.extend_from_within(..embedding.data.len() / embedding.shape[0]);
    embedding.shape[0] += 1;
    let [first, second] = [1, 2].map(|step| {
        qwen_lora().edit_tensors(ADAPTER_WEIGHTS, |tensors| {
            tensors.insert("base_model.model.model.embed_tokens.weight".to_owned(), embedding.clone());
            tensors.insert(HEAD.to_owned(), StoredTensor::sines(&tensors[HEAD].shape, step, 1.0));
        })
    });
    let server = UpServer::start(&golden("qwen3"), &["--adapter", first.path_str()]);
    let load = |adapter: &ModelFolder| {
        assay(&["models", "load", "--adapter", adapter.path_str(), "--promote", "--endpoint", &server.endpoint], b"")
    };

    let loaded = load(&second);
    assert_eq!(loaded.status, Some(0), "{}", loaded.stderr);
    assert_eq!(served_score(&server, ""), second.score(&[]));

    let without_token = load(&qwen_lora());
    assert!(without_token.stderr.contains("(vocab_size)"), "{}", without_token.stderr);
}

#[test]
fn whole_tensors_of_an_adapter_replace_those_of_the_base() {
    let stored = read_tensors(&golden("qwen3").join(WEIGHTS));
    let mut embedding = stored["model.embed_tokens.weight"].clone();
    embedding.data.extend_from_within(..embedding.data.len() / embedding.shape[0]);
    embedding.shape[0] += 1;
    let with_tensor = |name: &str, tensor: &StoredTensor| {
        qwen_lora().edit_tensors(ADAPTER_WEIGHTS, |tensors| {
            drop(tensors.insert(format!("base_model.model.{name}"), tensor.clone()))
        })
    };

    let resized = with_tensor("model.embed_tokens.weight", &embedding);
    check_golden(&resized, "qwen3-lora");
    assert_eq!(resized.inspect(&[])["vocabulary"], embedding.shape[0]);
    let base = ModelFolder::copy_golden("qwen3");
    base.inspect(&["--adapters", &format!("resized={}", resized.path_str())]);

    let norm = StoredTensor::sines(&[64], 0, 1.0);
    let base_with_norm = ModelFolder::copy_golden("qwen3")
        .edit_tensors(WEIGHTS, |tensors| drop(tensors.insert("model.norm.weight".into(), norm.clone())));
    let trained_norm = with_tensor("model.norm.weight", &norm);
    assert_eq!(trained_norm.score(&[]), base_with_norm.score(&["--adapter", qwen_lora().path_str()]));

    let refused =
        assay(&["inspect", "--model", base.path_str(), "--adapters", &format!("a={}", trained_norm.path_str())], b"");
    assert!(
        refused.status == Some(2) && refused.stderr.contains("serve it alone with --adapter"),
        "{}",
        refused.stderr
    );
}

#[test]
fn the_names_of_an_adapter_are_mapped_like_those_of_a_model() {
    let adapter = || ModelFolder::adapter("qwen3_5-lora", &golden("qwen3_5"));
    let with_images =
        adapter().rename_tensors(ADAPTER_WEIGHTS, |name| name.replace(".layers.", ".language_model.layers."));
    let with_images = with_images.edit_tensors(ADAPTER_WEIGHTS, |tensors| {
        for part in ["A", "B"] {
            let name = format!("base_model.model.model.visual.blocks.0.mlp.linear_fc1.lora_{part}.weight");
            tensors.insert(name, StoredTensor::sines(&[4, 4], 0, 1.0));
        }
    });
    check_golden(&with_images, "qwen3_5-lora");
    check_golden(&adapter().rename_tensors(ADAPTER_WEIGHTS, |name| format!("module.{name}")), "qwen3_5-lora");
}

#[test]
fn an_adapter_whose_head_is_lost_is_refused() {
    let headless = |fields: Value| {
        qwen_lora()
            .edit_tensors(ADAPTER_WEIGHTS, |tensors| drop(tensors.remove(HEAD)))
            .set("adapter_config.json", &fields)
    };
    let undeclared = || headless(json!({"task_type": null, "modules_to_save": null}));

    headless(json!({})).check_refused(&[], &["declares a reward head", "score.weight"]);
    undeclared().write("config.json", r#"{"normalize_reward": false}"#).check_refused(&[], &["OpenRLHF", "not saved"]);
    undeclared().write("head.pt", "").check_refused(&[], &["head.pt"]);

    undeclared().edit_tensors(ADAPTER_WEIGHTS, StoredTensors::clear).check_refused(&[], &["has no tensors"]);

    // an adapter of the backbone alone keeps the head of its base
    assert_eq!(undeclared().inspect(&[])["head"], "linear: score.weight");
}

#[test]
fn an_adapter_that_lacks_matrices_is_refused() {
    let without = |adapter: ModelFolder, part: &str| {
        adapter.edit_tensors(ADAPTER_WEIGHTS, |tensors| tensors.retain(|name, _| !name.contains(part)))
    };
    for adapter in [qwen_lora(), with_value_head(qwen_lora()), with_targets(qwen_lora(), &json!(".*_proj"))] {
        without(adapter, "lora_").check_refused(&[], &["no LoRA matrices for any of its target_modules"]);
    }
    without(qwen_lora(), "layers.1.").check_refused(&[], &["no LoRA matrices for model.layers.1."]);
    with_targets(qwen_lora(), &json!("all-linear")).check_refused(&[], &["no LoRA matrices for model.layers.0."]);

    let partial = without(qwen_lora(), "v_proj");
    let named = format!("partial={}", partial.path_str());
    let call = assay(&["inspect", golden("qwen3").to_str().unwrap(), "--adapters", &named], b"");
    assert!(call.status == Some(2) && call.stderr.contains("self_attn.v_proj"), "{}", call.stderr);
}

#[test]
fn an_adapter_needs_only_the_matrices_that_its_configuration_names() {
    let first_layer = || {
        let is_kept = |name: &String| !name.contains("lora_") || name.contains("layers.0.");
        qwen_lora().edit_tensors(ADAPTER_WEIGHTS, |tensors| tensors.retain(|name, _| is_kept(name)))
    };
    for fields in [
        json!({"layers_to_transform": 0}),
        json!({"layers_to_transform": [0]}),
        json!({"exclude_modules": r".*layers\.[1-9].*"}),
        json!({"target_modules": r".*layers\.0\..*_proj"}),
        json!({"target_modules": ["model.layers.0.mlp.down_proj", "0.self_attn.q_proj", "fc1", "proj"]}),
    ] {
        first_layer().set("adapter_config.json", &fields).score(&[]);
    }

    let head = qwen_lora().edit_tensors(ADAPTER_WEIGHTS, |tensors| tensors.retain(|name, _| name == HEAD));
    with_targets(head, &json!([])).score(&[]);
}

#[test]
fn an_adapter_that_changes_its_base_is_refused_also_by_inspect() {
    let pissa = qwen_lora().set("adapter_config.json", &json!({"init_lora_weights": "pissa"}));
    pissa.check_refused(&[], &["init_lora_weights", "merge_and_unload()"]);
    assert_eq!(assay(&["inspect", "--model", pissa.path_str()], b"").status, Some(2));
}

#[test]
fn an_error_of_the_base_says_that_the_adapter_names_it() {
    let missing = ModelFolder::adapter("qwen3-lora", Path::new("/elsewhere/sft-v2"));
    missing.check_refused(&[], &["names the base \"/elsewhere/sft-v2\"", "--model BASE --adapter"]);

    let quantized = ModelFolder::copy_golden("qwen3")
        .set("config.json", &json!({"quantization_config": {"quant_method": "bitsandbytes"}}));
    let adapter = ModelFolder::adapter("qwen3-lora", quantized.path());
    adapter.check_refused(&[], &["names the base", "bitsandbytes", "unquantized", "--model BASE --adapter"]);
}
