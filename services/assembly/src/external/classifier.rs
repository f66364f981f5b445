//! Decides whether vLLM can compute a reward model, and finds the known answers that prove it.

use std::path::Path;

use architecture::{Family, Head, HeadClues, SCORE_WEIGHT, SelectedHead, heads};
use checkpoint::file_names::TRAINING_ARGS;
use gateway::{EngineProof, ModelTraits};
use prompt::Encoder;

use super::model_files::ModelFiles;
use crate::error::{Error, Result};
use crate::known_answers::{ANSWERS_FILE, AnswerReader, AnswerSource};
use crate::spec::ModelSpec;
use crate::text::read_if_present;

/// The files that a reward model may have besides its tokenizer and config.json.
pub(super) const OTHER_FILES: [&str; 2] = [TRAINING_ARGS, ANSWERS_FILE];

const CLASSIFIER_SUFFIX: &str = "ForSequenceClassification";
/// The fields of config.json in which architectures state their number of experts.
const EXPERT_FIELDS: [&str; 3] = ["num_experts", "num_local_experts", "n_routed_experts"];
const GUIDE: &str = "docs/guide/vllm.md#make-known-answers";

/// Returns the head, with the rule by which its trainer has read conversations.
///
/// # Errors
/// Unless the model is a decoder with one linear score, as transformers' classifier saves it.
pub(super) fn select_head(files: &ModelFiles, spec: &ModelSpec) -> Result<&'static Head> {
    let refuse = |problem: String| {
        let message = format!(
            "{problem}, and an engine computes only a decoder of a class ...{CLASSIFIER_SUFFIX} with one linear score: \
             remove engine to serve it with Assay's replicas, or add judge if it is a language model"
        );
        Err(Error::in_file(&files.config_path(), message))
    };

    let model_type = files.config["model_type"].as_str().unwrap_or_default();
    let labels = files.config["id2label"].as_object().map(|labels| labels.len() as u64).or(files.number("num_labels"));
    if !files.class().ends_with(CLASSIFIER_SUFFIX) {
        return refuse(format!("the model's class is {:?}", files.class()));
    }
    if Family::from_model_type(model_type).is_some() {
        return refuse(format!("{model_type} is an encoder model"));
    }
    if let Some(labels) = labels.filter(|labels| *labels != 1) {
        return refuse(format!("the head has {labels} labels"));
    }

    let head = match spec.readout.named_head()? {
        Some(head) => head,
        None => head_of_files(files)?,
    };
    if head.formula != heads::LINEAR.formula {
        return refuse(format!("the reward head is {:?}", head.id));
    }
    Ok(head)
}

fn head_of_files(files: &ModelFiles) -> Result<&'static Head> {
    let training_args = read_if_present(&files.folder.join(TRAINING_ARGS))?;
    let clues = HeadClues {
        config: files.config.as_object().cloned().unwrap_or_default(),
        files: training_args.map(|content| (TRAINING_ARGS.to_owned(), content)).into_iter().collect(),
        // the weights are not here, and the known answers show whether they have this head
        tensors: Some([SCORE_WEIGHT.to_owned()].into()),
    };
    let selected = SelectedHead::select(&clues).map_err(|problem| Error::in_file(&files.config_path(), problem))?;
    Ok(selected.map_or(&heads::LINEAR, |selected| selected.head))
}

/// Returns the known answers. `file` is that of the settings.
///
/// # Errors
/// If there are none, if a row is invalid, or if a wrong model would pass them.
pub(super) fn known_answers(
    files: &ModelFiles,
    spec: &ModelSpec,
    file: Option<&Path>,
    encoder: &Encoder,
) -> Result<EngineProof> {
    let source = match file {
        Some(file) => AnswerSource::File(file.to_owned()),
        None => {
            AnswerSource::of_weights(spec, &files.folder, Some(&files.folder)).ok_or_else(|| no_answers_error(spec))?
        }
    };
    if !source.is_binding() {
        return Err(no_answers_error(spec));
    }
    let mut reader = AnswerReader::new(encoder.clone(), files.max_positions);
    let mut answers = reader.read(&source)?.ok_or_else(|| no_answers_error(spec))?;
    // the file does not say which reader has scored it, so only the conversations on which they agree count
    reader.is_literal = true;
    let literal = reader.read(&source)?.map(|literal| literal.answers).unwrap_or_default();
    answers.answers.retain(|answer| literal.contains(answer));
    let place = answers.origin().to_owned();

    let traits = ModelTraits {
        has_experts: EXPERT_FIELDS.iter().any(|field| files.number(field) > Some(1)),
        has_attention_cap: files.config["attn_logit_softcapping"].is_number(),
    };
    EngineProof::new(answers, traits).ok_or_else(|| Error::Files {
        place,
        problem: format!(
            "these known answers are so close together that an engine without the reward head, or with a sigmoid, \
             would pass: add conversations with other scores, or give the rows a lower tolerance ({GUIDE})"
        ),
    })
}

fn no_answers_error(spec: &ModelSpec) -> Error {
    let flags = if spec.changes_scores() { ", and with the flags for this template, head or BOS rule" } else { "" };
    Error::Settings(format!(
        "a reward model in an engine needs known answers, because vLLM also serves a checkpoint without its head: run \
         `assay score {} --input ROWS.jsonl --with-input --output {ANSWERS_FILE}` with about eight conversations{flags}, \
         and set engine.known_answers to that file; for a model that Assay cannot compute, see {GUIDE}",
        spec.source
    ))
}
