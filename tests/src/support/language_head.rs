//! Asks the golden language model for labels, and checks its answers.

use std::path::Path;
use std::sync::Arc;

use assembly::{ModelSpec, OpenModel, Purpose};
use checkpoint::HubOptions;
use model::{Output, PackedBatch};
use protocol::{LabelLogits, MAX_LABELS, Outputs};
use serde_json::Value;
use tests::{add_up, golden};

use crate::support::assay::token_ids;
use crate::support::folder::{ModelFolder, StoredTensor, StoredTensors, WEIGHTS};
use crate::support::golden::TOLERANCE;
use crate::support::replica::{self, LocalReplica};

pub(crate) const LANGUAGE_MODEL: &str = "language-model";
pub(crate) const HEAD: &str = "lm_head.weight";

/// A sequence and its labels.
#[derive(Clone)]
pub(crate) struct LabeledSequence {
    pub(crate) ids: Arc<[u32]>,
    pub(crate) labels: Arc<[u32]>,
}

impl LabeledSequence {
    /// Takes the ids of one row and the labels of another.
    pub(crate) fn new(row: &Value, answer: &Value) -> Self {
        let labels: Vec<u32> = serde_json::from_value(answer["labels"].clone()).unwrap();
        Self { ids: token_ids(row).into(), labels: labels.into() }
    }
}

pub(crate) fn read_rows(file: &str) -> Vec<Value> {
    serde_json::from_slice(&std::fs::read(golden(file)).unwrap()).unwrap()
}

pub(crate) fn questions(rows: &[Value]) -> Vec<LabeledSequence> {
    rows.iter().map(|row| LabeledSequence::new(row, row)).collect()
}

pub(crate) fn spec(model: &Path) -> ModelSpec {
    ModelSpec { source: model.display().to_string(), ..ModelSpec::default() }.with_output(Output::Labels)
}

pub(crate) fn open(spec: &ModelSpec) -> OpenModel {
    assembly::open(spec, &HubOptions::default(), Purpose::Compute).unwrap()
}

/// Opens a folder for labels.
pub(crate) fn open_for_labels(model: &Path) -> OpenModel {
    open(&spec(model))
}

pub(crate) fn step(questions: &[LabeledSequence]) -> PackedBatch {
    let sequences: Vec<_> = questions.iter().map(|question| Arc::clone(&question.ids)).collect();
    let labels = questions.iter().map(|question| Arc::clone(&question.labels)).collect();
    PackedBatch { labels, ..replica::step(&sequences) }
}

pub(crate) fn answer(replica: &LocalReplica, questions: &[LabeledSequence]) -> Vec<Outputs> {
    let ranks = replica.partials(replica.submit(step(questions))).unwrap();
    (0..questions.len()).map(|index| add_up(&ranks, index).unwrap()).collect()
}

pub(crate) fn bits(answers: &[Outputs]) -> Vec<u32> {
    answers.iter().flat_map(Outputs::iter).map(f32::to_bits).collect()
}

pub(crate) fn expected_logits(answer: &Value) -> LabelLogits {
    let logits = serde_json::from_value(answer["logits"].clone()).unwrap();
    LabelLogits { logits, log_normalizer: answer["log_sum_exp"].as_f64().unwrap() }
}

#[track_caller]
pub(crate) fn check_close(name: &str, found: f64, expected: f64) {
    assert!((found - expected).abs() < TOLERANCE * expected.abs().max(1.0), "{name}: {found}, expected {expected}");
}

#[track_caller]
pub(crate) fn check_answers(name: &str, found: &[Outputs], expected: impl IntoIterator<Item = LabelLogits>) {
    let expected: Vec<_> = expected.into_iter().collect();
    assert_eq!(found.len(), expected.len(), "{name}");

    for (outputs, expected) in found.iter().zip(expected) {
        let count = expected.logits.len();
        let found = LabelLogits::new(outputs, count);
        check_close(name, found.log_normalizer, expected.log_normalizer);
        found.logits.iter().zip(expected.logits).for_each(|(found, expected)| check_close(name, *found, expected));
        assert!(outputs.iter().take(MAX_LABELS).skip(count).all(|unused| unused == 0.0), "{name}");
    }
}

pub(crate) fn embedding(tensors: &StoredTensors) -> StoredTensor {
    let is_embedding = |name: &str| name.ends_with("embed_tokens.weight") || name.ends_with("tok_embeddings.weight");
    tensors.iter().find(|(name, _)| is_embedding(name)).unwrap().1.clone()
}

/// Makes the checkpoint of a case of `labels.json`, as `labels.py` does.
pub(crate) fn case_folder(case: &Value) -> ModelFolder {
    let fields = case["fields"].as_object().unwrap();
    let folder = ModelFolder::language_model(case["base"].as_str().unwrap(), "").set("config.json", &case["fields"]);
    let folder = folder.edit("config.json", |config| {
        config.as_object_mut().unwrap().retain(|name, _| !fields.get(name).is_some_and(Value::is_null));
    });

    folder.edit_tensors(WEIGHTS, |tensors| {
        let mut head = embedding(tensors);
        head.data = head.data.rchunks(head.data.len() / head.shape[0]).flatten().copied().collect();
        tensors.extend((case["has_head"] == true).then(|| (HEAD.to_owned(), head)));
    })
}
