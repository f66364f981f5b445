//! Finds the conversations whose scores a replica or an engine must reproduce.

mod reader;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use architecture::Output;
use checkpoint::CheckpointSource;
use model::ADAPTER_ID_BASE;
use reward::{Reward, RewardKind};
use shard::{AnswerFile, AnswerReading};

pub(crate) use self::reader::AnswerReader;
use crate::error::{Error, Result};
use crate::open::OpenModel;
use crate::spec::ModelSpec;
use crate::variant::Variant;

/// The origin of a model's known answers. The first one that exists applies.
pub(crate) enum AnswerSource {
    /// The file of the settings, or else [`ANSWERS_FILE`] beside the weights.
    File(PathBuf),
    /// The scores on the card of a model that is known by its name.
    ModelCard(ModelCard),
}

/// The file with known answers in the folder of a model or an adapter.
pub const ANSWERS_FILE: &str = "known_answers.jsonl";

/// The scores of the two responses on the card of a model.
pub(crate) struct ModelCard {
    name: &'static str,
    scores: [f32; 2],
    /// True if they decide whether a replica or an engine may serve. Otherwise a replica that misses them warns, and an
    /// engine needs other known answers.
    is_binding: bool,
}

const MODEL_CARDS: [ModelCard; 3] = [
    ModelCard { name: "Skywork-Reward-Gemma-2-27B-v0.2", scores: [0.5625, -8.5], is_binding: true },
    ModelCard { name: "Skywork-Reward-Llama-3.1-8B-v0.2", scores: [13.6875, -9.1875], is_binding: true },
    ModelCard { name: "Skywork-Reward-V2-Llama-3.1-8B", scores: [23.0, 3.59375], is_binding: false },
];

/// Returns the known answers in the `file` of the settings, or else those that come with the weights.
///
/// # Errors
/// If a row is invalid, with its file and line.
pub(crate) fn known_answers(
    model: &OpenModel,
    file: Option<&Path>,
    rewards: &[Reward],
    step_tokens: usize,
) -> Result<Option<AnswerFile>> {
    match file {
        Some(file) => read_for_each_reward(model, file, rewards, step_tokens).map(Some),
        None => read_own_answers(model, step_tokens, &Reward::default()),
    }
}

/// Returns the known answers in the folders of the named adapters. They hold for the base of the settings only.
///
/// # Errors
/// If a row is invalid, with its file and line.
pub(crate) fn known_answers_of_adapters(model: &OpenModel, step_tokens: usize) -> Result<Vec<AnswerFile>> {
    named_adapters(model).filter_map(|adapter| read_own_answers(model, step_tokens, &adapter).transpose()).collect()
}

fn read_own_answers(model: &OpenModel, step_tokens: usize, reward: &Reward) -> Result<Option<AnswerFile>> {
    let (_, variant) = variant_of(model, reward);
    let Some(source) = AnswerSource::of_variant(model, variant) else { return Ok(None) };
    let mut reader = reader_for(model, step_tokens, reward)?;
    let Some(known) = reader.read(&source)? else { return Ok(None) };

    reader.is_literal = true;
    let readings = [known].into_iter().chain(reader.read(&source)?);
    let mut readings =
        Vec::from_iter(readings.map(|known| AnswerReading { parts: vec![known], unchecked: Vec::new() }));
    readings.dedup();
    Ok(Some(AnswerFile { readings, may_miss_card: !source.is_binding() }))
}

/// Reads a file as the scores of each reward of a file, of the model itself, and of each named adapter.
fn read_for_each_reward(model: &OpenModel, file: &Path, rewards: &[Reward], step_tokens: usize) -> Result<AnswerFile> {
    let rewards = rewards.iter().cloned().chain([Reward::default()]).chain(named_adapters(model));
    let rewards = Vec::from_iter(rewards.filter(|reward| has_scores(model, variant_of(model, reward).1)));

    let mut readings = Vec::new();
    let mut first_error = None;
    for uses in rewards.chunk_by(are_parts_of_one_reward) {
        let mut readers =
            uses.iter().map(|reward| reader_for(model, step_tokens, reward)).collect::<Result<Vec<_>>>()?;
        // the file does not say which reader has scored it
        for is_literal in [false, true] {
            readers.iter_mut().for_each(|reader| reader.is_literal = is_literal);
            match readers.iter().map(|reader| reader.read_file(file)).collect() {
                Ok(parts) => {
                    readings.push(AnswerReading { parts, unchecked: unchecked_rewards(model, &rewards, uses) })
                }
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
    }

    if readings.is_empty() {
        let lacks_head = Error::in_file(file, "known answers are scores, and the model is served without a head");
        return Err(first_error.unwrap_or(lacks_head));
    }
    readings.dedup();
    Ok(AnswerFile { readings, may_miss_card: false })
}

fn are_parts_of_one_reward(a: &Reward, b: &Reward) -> bool {
    a.part_name().zip(b.part_name()).is_some_and(|((a, _), (b, _))| a == b)
}

/// Returns the names of the rewards with other weights than the `checked` ones, and without answers of their own.
fn unchecked_rewards(model: &OpenModel, all: &[Reward], checked: &[Reward]) -> Vec<String> {
    let mut names = BTreeSet::new();
    for reward in all.iter().filter(|reward| reward.kind != RewardKind::Model) {
        let (adapter_id, variant) = variant_of(model, reward);
        let has_own_answers = adapter_id.is_some() && AnswerSource::of_variant(model, variant).is_some();
        if !has_own_answers && checked.iter().all(|other| other.adapter != reward.adapter) {
            names.insert(reward.name.clone());
        }
    }
    Vec::from_iter(names)
}

fn named_adapters(model: &OpenModel) -> impl Iterator<Item = Reward> {
    model
        .named_variants()
        .map(|(name, _)| Reward { adapter: Some(name.to_owned()), ..Reward::new(RewardKind::Adapter, name) })
}

/// Returns the weights of a reward, after the id of its adapter.
fn variant_of<'a>(model: &'a OpenModel, reward: &Reward) -> (Option<u32>, &'a Variant) {
    let mut named = (ADAPTER_ID_BASE + 1..).zip(model.named_variants());
    match named.find(|(_, (name, _))| reward.adapter.as_deref() == Some(name)) {
        Some((id, (_, variant))) => (Some(id), variant),
        None => (None, model.default_variant()),
    }
}

fn reader_for(model: &OpenModel, step_tokens: usize, reward: &Reward) -> Result<AnswerReader> {
    let (adapter_id, variant) = variant_of(model, reward);
    let max_length = step_tokens.min(variant.config.max_positions);
    Ok(AnswerReader {
        encoder: variant.build_encoder()?,
        max_length,
        adapter_id,
        reward: reward.clone(),
        is_literal: false,
    })
}

fn has_scores(model: &OpenModel, variant: &Variant) -> bool {
    variant.config.output == Output::Score && (variant.name().is_some() || !model.lacks_head())
}

// === impl AnswerSource ===

impl AnswerSource {
    /// Finds the answers that come with the weights in `folder`. `name` is that of a model which may have a card.
    pub(crate) fn of_weights(spec: &ModelSpec, folder: &Path, name: Option<&Path>) -> Option<Self> {
        let file = folder.join(ANSWERS_FILE);
        match (file.exists(), spec.changes_scores()) {
            (true, false) => Some(Self::File(file)),
            (false, false) => model_card(name?).map(Self::ModelCard),
            (true, true) => {
                tracing::warn!(
                    "{}: not checked, because the settings choose a template, a head or a rule",
                    file.display()
                );
                None
            }
            (false, true) => None,
        }
    }

    /// Returns true if these answers decide whether the model is served.
    pub(crate) fn is_binding(&self) -> bool {
        !matches!(self, Self::ModelCard(card) if !card.is_binding)
    }

    /// With an adapter, the answers of the base do not count.
    fn of_variant(model: &OpenModel, variant: &Variant) -> Option<Self> {
        if !has_scores(model, variant) || model.spec.readout.output != Output::Score {
            return None;
        }
        let (config, name) = match &variant.checkpoint.adapter {
            Some(adapter) => (&adapter.config, None),
            None => (&variant.checkpoint.config, Some(source_path(&model.base.source))),
        };
        Self::of_weights(&model.spec, config.parent()?, name)
    }
}

fn source_path(source: &CheckpointSource) -> &Path {
    match source {
        CheckpointSource::Directory(folder) => folder,
        CheckpointSource::Hub { repo, .. } => Path::new(repo),
    }
}

/// Returns the model card, if a repository or a folder has the name of a known model.
fn model_card(path: &Path) -> Option<ModelCard> {
    // the hub's cache has the folders models--OWNER--NAME/snapshots/COMMIT
    let is_snapshot = path.parent().is_some_and(|parent| parent.ends_with("snapshots"));
    let folder = path.ancestors().nth(if is_snapshot { 2 } else { 0 })?.file_name()?.to_str()?;
    let name = folder.rsplit("--").next()?;

    MODEL_CARDS.into_iter().find(|card| card.name.eq_ignore_ascii_case(name))
}
