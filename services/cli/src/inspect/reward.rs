//! The description of a reward: its digest, formula, checks and options, and then its models.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use anyhow::{Context as _, Result};
use conversation::MessageOptions;
use gateway::{Dialects, ServedModel, ServedReward};
use job::{FinishedFile, ScoreManifest};
use records::Rows;
use reward::{Check, Combination, PartModel, Readers, ResolvedPart, Reward, RewardIdentity, RewardSpec};
use serde::{Deserialize, Serialize};

use super::args::Inspect;
use super::external::AnyDescription;
use super::model::InspectedModel;
use crate::screen::visible_lines;

/// The output of `assay inspect` for a reward.
#[derive(Serialize)]
pub(super) struct RewardDescription {
    /// None if a fingerprint is not known here.
    reward: Option<RewardIdentity>,
    /// The identity without the weights.
    #[serde(skip)]
    definition: RewardIdentity,
    /// The reader of this program, or all readers of a scored file.
    #[serde(flatten)]
    readers: Readers,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    checks: Vec<Check>,
    /// The model of a reward without parts.
    #[serde(flatten)]
    model: Option<AnyDescription>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    parts: BTreeMap<String, AnyDescription>,
}

/// The fields that the headers of all scored files have.
#[derive(Deserialize)]
struct ScoreOrigin {
    reward: RewardIdentity,
    #[serde(flatten)]
    readers: Readers,
}

/// Returns the line above the output for a part.
pub(super) fn heading(part: &str) -> String {
    format!("== part {part}\n")
}

impl RewardDescription {
    /// Describes a reward without its models.
    fn new(definition: RewardIdentity, with_weights: Option<RewardIdentity>, checks: &[Check]) -> Self {
        Self {
            reward: with_weights,
            definition,
            readers: Readers::current(),
            checks: checks.to_vec(),
            model: None,
            parts: BTreeMap::new(),
        }
    }

    /// Describes a reward with one model.
    pub(super) fn of_model(model: &InspectedModel, served: &ServedModel, checks: &[Check]) -> Result<Self> {
        let ServedReward { definition, judge } = served.rewards[0].clone();
        let limits = &model.args.limits;
        // the digest covers the flags too
        let with_flags =
            Reward { options: definition.complete(&limits.reward_options()), ..Reward::clone(&definition) };
        let identity = served.identity_of(
            &ServedReward { definition: with_flags.into(), judge },
            limits.messages,
            &Dialects::default(),
        );

        let described = model.describe(Some(served))?;
        let complete =
            described.weights(definition.adapter.as_deref()).map(|weights| identity.clone().with_weights(&weights));
        Ok(Self { model: Some(described), ..Self::new(identity, complete, checks) })
    }

    /// Describes a reward with parts. It has the identity that `assay score` records with the same flags.
    pub(super) fn of_parts(
        args: &Inspect,
        checks: &[Check],
        spec: &RewardSpec,
        models: &[(InspectedModel, ServedModel)],
    ) -> Result<Self> {
        let mut of_models = Vec::new();
        let mut fingerprints = Vec::new();
        let mut descriptions = BTreeMap::new();
        for (part, (model, served)) in spec.combination().into_iter().flat_map(Combination::model_parts).zip(models) {
            let reward = &served.rewards[0];
            of_models.push(served.identity_of(reward, MessageOptions::default(), &Dialects::default()));

            let description = model.describe(Some(served))?;
            if let Some(weights) = description.weights(reward.definition.adapter.as_deref()) {
                fingerprints.push((
                    part.name.as_str(),
                    reward.judge.as_ref().map(|judge| judge.fingerprint(&weights)).unwrap_or(weights),
                ));
            }
            descriptions.insert(part.name.clone(), description);
        }

        let identity = spec
            .identity(&Dialects::default().defaults(MessageOptions::default()), &of_models)
            .for_client(&args.limits.reward_options());
        let complete = (fingerprints.len() == models.len()).then(|| identity.clone().with_part_weights(&fingerprints));
        Ok(Self { parts: descriptions, ..Self::new(identity, complete, checks) })
    }

    /// Describes the reward that has made the scores of `assay score` or `assay eval`.
    pub(super) fn of_scored_file(path: &Path) -> Result<Self> {
        let name = path.display();
        let file = FinishedFile::open(path.to_owned());
        if file.is_edited {
            tracing::warn!("{name} has changed since it was scored, so it may have the scores of another reward now");
        }

        let ScoreOrigin { reward, readers } = match file.manifest {
            Some(ScoreManifest { header, .. }) => ScoreOrigin {
                reward: header.reward.with_context(|| {
                    format!("{name} is of a release that recorded only the fingerprint, {}", header.fingerprint)
                })?,
                readers: header.readers,
            },
            None => origin_in_first_row(path).with_context(|| {
                format!(
                    "{name} is no model's folder, and has no record of a reward: if it is scored, copy its hidden \
                     .done file beside it; to show its tokens, name a model, and use --input {name}"
                )
            })?,
        };

        let readers = readers.with_gateway(Some(&reward));
        job::warn_of_mixed_readers(&readers);
        Ok(Self { readers, ..Self::new(reward.clone(), Some(reward), &[]) })
    }

    /// Returns the names and the values of the lines under the digest.
    fn rows(&self) -> Vec<(String, String)> {
        let identity = self.reward.as_ref().unwrap_or(&self.definition);
        let parts = identity.parts();
        let mut options = identity.inputs_of_whole();
        options.insert("reader".to_owned(), self.readers.to_string());
        let mut rows = Vec::from_iter(options.remove_entry("combine"));

        for ResolvedPart { part, model } in &parts {
            rows.push((format!("parts.{}", part.name), part.formula()));
            let Some(PartModel { name, fingerprint, .. }) = model else { continue };
            let own_options = identity.inputs_of_part(&part.name).map(|(option, value)| format!("{option} {value}"));
            let facts = [name.clone()].into_iter().filter(|name| !name.is_empty()).chain(own_options);
            rows.push(("  model".to_owned(), Vec::from_iter(facts).join(", ")));
            rows.extend(fingerprint.clone().map(|fingerprint| ("  fingerprint".to_owned(), fingerprint)));
            // it only lists those of the parts
            options.remove("fingerprint");
        }
        for Check { name, source, model, share } in &self.checks {
            let text = match model {
                Some(model) => format!("the score of {model}, for a share of {share} of the groups"),
                None => source.to_string(),
            };
            rows.push((format!("checks.{name}"), text));
        }
        rows.extend(options);
        rows
    }
}

/// The scores of `assay eval` begin with their header.
fn origin_in_first_row(path: &Path) -> Option<ScoreOrigin> {
    serde_json::from_str(Rows::open(path).ok()?.next()?.ok()?.ok()?.text()).ok()
}

impl fmt::Display for RewardDescription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digest = self.reward.as_ref().map_or("unknown, like a fingerprint below", RewardIdentity::digest);
        let rows: String = self.rows().iter().map(|(name, value)| format!("  {name:<22} {value}\n")).collect();
        // a scored file may come from anyone
        f.write_str(&visible_lines(&format!("reward           {digest}\n{rows}")))?;

        self.model.iter().try_for_each(|model| write!(f, "\n{model}"))?;
        self.parts.iter().try_for_each(|(name, model)| write!(f, "\n{}{model}", heading(name)))
    }
}
