//! Tests replicas of language models that are read at labels: against Hugging Face in float64, with the same bits for
//! any batch and any number of ranks, with adapters, and through a leader and its workers.

use std::path::Path;
use std::sync::Arc;

use assembly::{AdapterSpec, ModelSpec, OpenModel, Purpose};
use checkpoint::HubOptions;
use discovery::Registry;
use model::{ADAPTER_ID_BASE, AdapterMode, Compute, Model, Output, PackedBatch};
use proto::shard::v1 as wire;
use protocol::{Disagreement, LabelLogits, MAX_LABELS, Outputs, Partials, Versions};
use serde_json::json;
use tests::{add_up, golden};
use wire::attach_request::Message as ToReplica;
use wire::attach_response::Message as FromReplica;

use crate::support::assay::{golden_rows, token_ids};
use crate::support::folder::{ADAPTER_WEIGHTS, ModelFolder, StoredTensor, WEIGHTS, read_tensors};
use crate::support::golden::TOLERANCE;
use crate::support::language_head::{
    HEAD, LANGUAGE_MODEL, LabeledSequence, answer, bits, case_folder, check_answers, check_close, embedding,
    expected_logits, open, open_for_labels, questions, read_rows, spec, step,
};
use crate::support::replica::{self, LocalReplica};
use crate::support::worker;

/// The head of a classifier, as PEFT saves it.
const ADAPTER_SCORE: &str = "base_model.model.score.weight";

fn with_adapter(base: &Path, adapter: &ModelFolder, mode: AdapterMode) -> ModelSpec {
    ModelSpec { adapters: vec![AdapterSpec { source: adapter.path_str().to_owned(), mode }], ..spec(base) }
}

fn load(model: &OpenModel, ranks: usize) -> LocalReplica {
    replica::load_from(model.main.config.clone(), model.weights(), 2, vec![Compute::default(); ranks])
}

fn load_one_rank(model: &OpenModel) -> model::Result<Model> {
    let loaded = Model::load(&model.main.config, &model.weights(), Arc::new(collective::Solo), &Compute::default());
    loaded.map(|(model, _)| model)
}

/// Checks that a model is refused when it is opened or loaded, with a message that has these words.
#[track_caller]
fn check_refused(spec: &ModelSpec, words: &str) {
    let message = match assembly::open(spec, &HubOptions::default(), Purpose::Compute) {
        Ok(model) => load_one_rank(&model).err().expect(words).to_string(),
        Err(error) => runtime::net::error_with_causes(&error),
    };
    assert!(message.contains(words), "{words:?} is not in {message}");
}

/// Returns the answers of one rank, after checking that 2 and 4 ranks have the same bits.
fn answer_on_ranks(model: &OpenModel, questions: &[LabeledSequence]) -> Vec<Outputs> {
    let answers = answer(&load(model, 1), questions);
    for ranks in [2, 4] {
        assert!(bits(&answer(&load(model, ranks), questions)) == bits(&answers), "other bits on {ranks} ranks");
    }
    answers
}

/// Adds a language head in which the logit of token 0 is the score of a reward head.
fn with_score_as_token_0(folder: ModelFolder, name: &str, score: &StoredTensor) -> ModelFolder {
    folder.edit_tensors(WEIGHTS, |tensors| {
        let mut head = embedding(tensors);
        assert_eq!(head.dtype, score.dtype);
        head.data[..score.data.len()].copy_from_slice(&score.data);
        tensors.insert(name.to_owned(), head);
    })
}

/// Checks the logit of token 0 against the scores of golden rows. `adapter_id` precedes their tokens.
fn check_token_0(name: &str, model: &OpenModel, adapter_id: Option<u32>) {
    let rows = &golden_rows(name)[..4];
    let question =
        |row| LabeledSequence { ids: adapter_id.into_iter().chain(token_ids(row)).collect(), labels: [0, 700].into() };
    let answers = answer_on_ranks(model, &rows.iter().map(question).collect::<Vec<_>>());

    for (answer, row) in answers.iter().zip(rows) {
        check_close(name, answer.score.into(), row["score"].as_f64().unwrap());
    }
}

/// Returns a golden adapter of qwen3 as one of a language model.
fn language_adapter(base: &Path) -> ModelFolder {
    let adapter = ModelFolder::adapter("qwen3-lora", base);
    let adapter = adapter.set("adapter_config.json", &json!({"task_type": "CAUSAL_LM", "modules_to_save": null}));
    adapter.edit_tensors(ADAPTER_WEIGHTS, |tensors| drop(tensors.remove(ADAPTER_SCORE).unwrap()))
}

// === numbers ===

#[test]
fn every_architecture_has_the_logits_of_transformers_on_any_number_of_ranks() {
    let rows = golden_rows(LANGUAGE_MODEL);
    let answers = answer_on_ranks(&open_for_labels(&golden(LANGUAGE_MODEL)), &questions(&rows));
    check_answers(LANGUAGE_MODEL, &answers, rows.iter().map(expected_logits));

    for case in read_rows("labels.json") {
        let expected = case["answers"].as_array().unwrap();
        let rows = golden_rows(case["base"].as_str().unwrap());
        let questions: Vec<_> =
            rows.iter().zip(expected).map(|(row, answer)| LabeledSequence::new(row, answer)).collect();

        let folder = case_folder(&case);
        let answers = answer_on_ranks(&open_for_labels(folder.path()), &questions);
        check_answers(case["name"].as_str().unwrap(), &answers, expected.iter().map(expected_logits));
    }

    // transformers has no class for InternLM2
    let score = &read_tensors(&golden("internlm2").join(WEIGHTS))["score.weight"];
    let folder = ModelFolder::language_model("internlm2", "InternLM2ForCausalLM");
    let folder = with_score_as_token_0(folder, "output.weight", score);
    check_token_0("internlm2", &open_for_labels(folder.path()), None);
}

#[test]
fn rounded_labels_are_close_to_those_of_a_model_in_f32_beside_it() {
    let model = open_for_labels(&golden(LANGUAGE_MODEL));
    let questions = questions(&golden_rows(LANGUAGE_MODEL));
    // both are in memory at once, and must not share their projections
    let in_f32 = load(&model, 1);
    for (compute, tolerance) in [(replica::int16(), 5e-3), (replica::cpu_bf16(), 0.1), (replica::int8(), 0.1)] {
        let rounded = replica::load_from(model.main.config.clone(), model.weights(), 2, vec![compute]);
        for (found, expected) in answer(&rounded, &questions).iter().zip(answer(&in_f32, &questions)) {
            let error = (found.score - expected.score).abs() / expected.score.abs().max(1.0);
            assert!(error > 0.0 && error < tolerance, "{found:?}, {expected:?}");
        }
    }
}

#[test]
fn a_tied_matrix_may_be_stored_as_the_head_alone() {
    let tied = || ModelFolder::language_model("qwen3", "Qwen3ForCausalLM");
    let renamed = tied().rename_tensors(WEIGHTS, |name| name.replace("model.embed_tokens.weight", HEAD));
    let questions = [LabeledSequence { ids: (10..30).collect(), labels: [3, 500].into() }];

    let answer_of = |folder: ModelFolder| bits(&answer(&load(&open_for_labels(folder.path()), 1), &questions));
    assert_eq!(answer_of(renamed), answer_of(tied()));
}

#[test]
fn a_large_vocabulary_is_reduced_in_several_blocks_for_each_part() {
    const COPIES: usize = 45;
    let vocab = open_for_labels(&golden(LANGUAGE_MODEL)).main.config.vocab;
    let folder = ModelFolder::copy_golden(LANGUAGE_MODEL).set("config.json", &json!({"vocab_size": COPIES * vocab}));
    let folder = folder.edit_tensors(WEIGHTS, |tensors| {
        for tensor in tensors.values_mut().filter(|tensor| tensor.shape[0] == vocab) {
            tensor.shape[0] *= COPIES;
            tensor.data = tensor.data.repeat(COPIES);
        }
    });

    // each label moves to another copy of its row
    let rows = golden_rows(LANGUAGE_MODEL);
    let mut offsets = (0..COPIES).rev().map(|copy| (copy * vocab) as u32);
    let mut questions = questions(&rows);
    for question in &mut questions {
        question.labels = question.labels.iter().zip(&mut offsets).map(|(label, offset)| label + offset).collect();
    }

    let answers = answer_on_ranks(&open_for_labels(folder.path()), &questions);
    let with_copies =
        |one: LabelLogits| LabelLogits { log_normalizer: one.log_normalizer + (COPIES as f64).ln(), ..one };
    check_answers("copies", &answers, rows.iter().map(expected_logits).map(with_copies));
}

#[test]
fn an_answer_has_the_same_bits_alone_and_in_a_step() {
    let model = open_for_labels(&golden(LANGUAGE_MODEL));
    let mut questions = questions(&golden_rows(LANGUAGE_MODEL));
    // one row with other labels, the most labels, a repeated one, and none
    for labels in [(0..MAX_LABELS as u32).map(|label| 776 - 12 * label).collect(), vec![5, 5], Vec::new()] {
        questions.push(LabeledSequence { labels: labels.into(), ..questions[0].clone() });
    }
    // more rows than are multiplied together
    questions
        .extend((0..600).map(|token| LabeledSequence { ids: [token, 9].into(), labels: [776 - token, token].into() }));

    let together = answer(&load(&model, 2), &questions);
    let replica = load(&model, 1);
    for index in (0..12).chain((12..questions.len()).step_by(37)) {
        let alone = answer(&replica, &questions[index..=index]);
        assert_eq!(bits(&alone), bits(&together[index..=index]), "question {index}");
    }
}

// === checks ===

#[test]
fn ranks_that_read_other_labels_have_no_answer() {
    let replica = load(&open_for_labels(&golden(LANGUAGE_MODEL)), 2);
    let ranks_with = |labels: &[u32]| {
        let question = LabeledSequence { ids: (10..30).collect(), labels: labels.into() };
        replica.partials(replica.submit(step(&[question]))).unwrap()
    };

    let first = ranks_with(&[1, 2]).swap_remove(0);
    for other in [&[2, 1][..], &[1, 3], &[1, 2, 0]] {
        let ranks = [first.clone(), ranks_with(other).swap_remove(1)];
        assert!(matches!(add_up(&ranks, 0), Err(Disagreement::Checksum { .. })), "{other:?}");
    }
}

#[test]
fn a_rank_refuses_invalid_labels() {
    let model = load_one_rank(&open_for_labels(&golden(LANGUAGE_MODEL))).unwrap();
    for (labels, expected) in [
        (vec![], "0 lists of labels for 1 sequences"),
        (vec![Arc::from([777])], "label 777 is outside the vocabulary of 777"),
        (vec![Arc::from([1; MAX_LABELS + 1])], "65 labels exceed the maximum of 64"),
    ] {
        let error = model.forward(&PackedBatch { labels, ..replica::step(&[[1, 2].into()]) }).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn only_a_language_model_is_read_at_labels() {
    // the first two have tied embeddings
    for name in ["gemma2-v5", "qwen3", "llama-sharded", "encoders/bert"] {
        check_refused(&spec(&golden(name)), "a judge needs a language model");
    }
    let renamed = ModelFolder::copy_golden("qwen3").set("config.json", &json!({"architectures": ["Qwen3ForCausalLM"]}));
    check_refused(&spec(renamed.path()), "a judge needs a language model");

    let untied = ModelFolder::language_model("qwen2", "Qwen2ForCausalLM");
    check_refused(&spec(untied.path()), "tensor lm_head.weight is in none");

    let mut with_head = spec(&golden(LANGUAGE_MODEL));
    with_head.readout.head = Some("lm_head".to_owned());
    check_refused(&with_head, "a judge has no reward head");
    ModelFolder::copy_golden(LANGUAGE_MODEL).check_refused(&[], &["--judge default"]);
}

#[test]
fn labels_are_read_at_the_last_token_and_have_a_fingerprint_of_their_own() {
    let model = open_for_labels(&golden(LANGUAGE_MODEL));
    let ends_with_padding = [0, 20, 4];
    assert_eq!(model.main.encoder().unwrap().pooling().ids_to_read(&ends_with_padding), ends_with_padding);

    let numerics = model::numerics(&model.main.config, &Compute::default(), 2).unwrap();
    assert!(numerics.ends_with(" labels") && !numerics.contains("tp="), "{numerics}");
    let identity = model.identity(&[Compute::default()], 1).unwrap();
    assert!(!identity.fingerprints.is_only_a_base);
}

#[test]
fn a_rank_holds_its_parts_of_the_head_in_16_bits() {
    let model = open_for_labels(&golden(LANGUAGE_MODEL));
    let labels = &model.main.config;
    let mut features = labels.clone();
    features.output = Output::Features;

    for (ranks, rows) in [(1, 777), (2, 388), (4, 194)] {
        let bytes = |config| model::weight_bytes(config, &model.weights(), &Compute::default(), ranks).unwrap();
        assert_eq!(bytes(labels) - bytes(&features), rows * labels.hidden * 2);
    }

    // a copy, because other tests load the golden files
    let folder = ModelFolder::copy_golden(LANGUAGE_MODEL);
    let model = open_for_labels(folder.path());
    let bytes = |config| model::bytes_to_load(config, &model.weights(), &Compute::default(), 0..2, 2).unwrap();
    assert_eq!(bytes(labels) - bytes(&features), 777 * labels.hidden * 2);
    let _loaded = load(&model, 2);
    assert_eq!(bytes(labels), bytes(&features));
}

// === adapters ===

#[test]
fn an_adapter_has_the_logits_of_peft_merged_and_beside_its_base() {
    let name = "adapters/qwen3-lora";
    let score = &read_tensors(&golden(name).join(ADAPTER_WEIGHTS))[ADAPTER_SCORE];
    let base = with_score_as_token_0(ModelFolder::language_model("qwen3", "Qwen3ForCausalLM"), HEAD, score);
    let adapter = language_adapter(base.path());

    let model = |mode| open(&with_adapter(base.path(), &adapter, mode));
    check_token_0(name, &model(AdapterMode::Merged), None);
    check_token_0(name, &model(AdapterMode::Default), None);
    check_token_0(name, &model(AdapterMode::Named("tuned".to_owned())), Some(ADAPTER_ID_BASE + 1));

    let of_reward_model = ModelFolder::adapter("qwen3-lora", base.path());
    check_refused(&with_adapter(base.path(), &of_reward_model, AdapterMode::Merged), "a judge needs a language model");
}

#[test]
fn an_adapter_changes_only_a_head_that_nothing_else_uses() {
    let tied = ModelFolder::language_model("qwen3", "Qwen3ForCausalLM");
    let embedding = embedding(&read_tensors(&tied.path().join(WEIGHTS)));
    let zeros = StoredTensor::sines(&[1, 64], 0, 0.0);
    let untied = with_score_as_token_0(ModelFolder::language_model("qwen3", "Qwen3ForCausalLM"), HEAD, &zeros);
    let adapter_with = |added: &[(&str, &StoredTensor)]| {
        let added = added.iter().map(|(name, tensor)| (format!("base_model.model.{name}"), (*tensor).clone()));
        language_adapter(tied.path()).edit_tensors(ADAPTER_WEIGHTS, |tensors| tensors.extend(added))
    };

    // both adapters put the reward head into row 0; the first has rank 1 and the scale 8
    let name = "adapters/qwen3-lora";
    let score = &read_tensors(&golden(name).join(ADAPTER_WEIGHTS))[ADAPTER_SCORE];
    let mut to_row_0 = StoredTensor::sines(&[embedding.shape[0], 1], 0, 0.0);
    to_row_0.data[..4].copy_from_slice(&0.125f32.to_le_bytes());
    let mut changed = embedding.clone();
    changed.data[..score.data.len()].copy_from_slice(&score.data);

    let updating = adapter_with(&[("lm_head.lora_A.weight", score), ("lm_head.lora_B.weight", &to_row_0)]);
    for adapter in [updating, adapter_with(&[(HEAD, &changed)])] {
        check_token_0(name, &open(&with_adapter(untied.path(), &adapter, AdapterMode::Merged)), None);
        check_refused(&with_adapter(untied.path(), &adapter, AdapterMode::Default), "changes the language head");
        check_refused(&with_adapter(tied.path(), &adapter, AdapterMode::Merged), "both embedding and language head");
    }
    let new_embedding = adapter_with(&[("model.embed_tokens.weight", &changed)]);
    check_refused(&with_adapter(tied.path(), &new_embedding, AdapterMode::Merged), "both embedding and language head");

    // PEFT saves copies that it has not trained
    let copies = adapter_with(&[("model.embed_tokens.weight", &embedding), (HEAD, &embedding)]);
    let questions = [LabeledSequence { ids: (10..30).collect(), labels: [0, 500].into() }];
    for mode in [AdapterMode::Merged, AdapterMode::Default] {
        let answer_of =
            |adapter| answer(&load(&open(&with_adapter(tied.path(), adapter, mode.clone())), 1), &questions);
        assert_eq!(bits(&answer_of(&copies)), bits(&answer_of(&adapter_with(&[]))));
    }
}

// === workers ===

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_sends_the_labels_to_its_workers_and_rejects_a_conversation_without_any() {
    let model = open_for_labels(&golden(LANGUAGE_MODEL));
    let registry = Registry::memory();
    let mut workers = Vec::new();
    for rank in 0..2 {
        let mut options = worker::options(rank..rank + 1, 2);
        options.ranks.config = model.main.config.clone();
        options.ranks.weights = model.weights();
        workers.push(worker::start(&registry, options).await);
    }

    let leader = worker::wait_for_serving(&registry, 0).await;
    let hello = worker::gateway_hello(&leader, Versions::CURRENT, "t");
    let (sender, mut answers) = worker::attach_with_hello(&leader, hello).await.unwrap();

    // the second conversation asks for a score
    let questions = questions(&golden_rows(LANGUAGE_MODEL)[1..2]);
    let ToReplica::Piece(mut piece) = worker::piece(1, &[&questions[0].ids, &[1, 2]]) else { panic!("no piece") };
    piece.tails[0].labels = questions[0].labels.to_vec();
    piece.tails[0].set_readout_kind(wire::ReadoutKind::Labels);
    worker::send_message(&sender, ToReplica::Piece(piece)).await;

    let mut rejections = Vec::new();
    let computed = loop {
        match answers.message().await.unwrap().unwrap().message.unwrap() {
            FromReplica::Welcome(welcome) => assert_eq!(*welcome.offered_kinds(), [protocol::ReadoutKind::Labels]),
            FromReplica::Rejections(rejected) => rejections.extend(rejected.rejections),
            FromReplica::Results(mut results) => break results.computed.remove(0),
            _ => {}
        }
    };
    workers.iter().for_each(worker::RunningWorker::abort);

    assert!(matches!(&rejections[..], [one] if one.conversation == 1 && one.problem.contains("reads only labels")));
    let replica = load(&model, 2);
    let expected = Partials::gather(&replica.partials(replica.submit(step(&questions))).unwrap(), 0);
    assert_eq!((computed.logits, computed.checksums), expected.into_parts());
}

mod slow {
    use super::*;

    #[test]
    fn a_published_model_has_the_probabilities_and_the_mass_of_transformers() {
        let name = "HuggingFaceTB/SmolLM2-135M-Instruct";
        let Some(cache) = crate::support::hub::cache_with_public_model(name) else { return };
        let hub = HubOptions { cache_dir: Some(cache), offline: true, ..HubOptions::default() };
        let model = assembly::open(&spec(Path::new(name)), &hub, Purpose::Compute).unwrap();

        let rows = read_rows("published_labels.json");
        let answers = answer(&load(&model, 1), &questions(&rows));
        check_answers(name, &answers, rows.iter().map(expected_logits));

        let values = |logits: &LabelLogits| logits.probabilities().into_iter().chain([logits.mass()]);
        let mut max_error: f64 = 0.0;
        for (outputs, expected) in answers.iter().zip(rows.iter().map(expected_logits)) {
            let found = LabelLogits::new(outputs, expected.logits.len());
            let errors = values(&found).zip(values(&expected)).map(|(found, expected)| (found - expected).abs());
            max_error = errors.fold(max_error, f64::max);
        }
        println!("largest error of a probability or a mass: {max_error:.1e}");
        assert!(max_error < TOLERANCE, "{max_error}");
    }
}
