//! Refuses a node whose rewards differ from those of its job. A client must get the same reward from every gateway.
//!
//! The first node records them in the job's folder. The record has the weights that nodes start with, so it holds over
//! promotions, which all nodes follow.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use reward::{Reward, RewardIdentity};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use shard::WorkerOptions;

use crate::cluster_plan::ClusterPlan;
use crate::launch::Node;
use crate::serve::args::Up;
use crate::settings::GatewaySettings;

/// The contents of `rewards.json`. Field names are a file format.
#[derive(Default, Deserialize, Serialize)]
struct JobRewards {
    /// The numerics of each model. Fingerprints cover them, but cannot name them.
    numerics: Vec<String>,
    rewards: BTreeMap<String, RewardIdentity>,
}

const REMEDY: &str = "run the same command with the same files on every node, or name a new folder for another job";

/// Compares this node with the records of its job, or writes them.
pub(super) fn check_same_rewards(
    node: &Node,
    args: &Up,
    settings: &GatewaySettings,
    models: &ClusterPlan,
) -> Result<()> {
    // first, because the folder of an earlier release has only this record
    node.check_same_models(&describe(args, settings, models))?;

    // the replicas of one node may be on GPUs of different kinds
    for hosted in &models.workers {
        let workers: Vec<_> = hosted.iter().filter_map(|model| model.configured.as_ref()).collect();
        let own = JobRewards::new(settings, models, &workers)?;
        if let Some(difference) = own.describe_change(&node.propose("rewards.json", &own)?, &workers) {
            bail!("this node differs from its job: {difference}: {REMEDY}");
        }
    }
    Ok(())
}

impl JobRewards {
    fn new(settings: &GatewaySettings, models: &ClusterPlan, workers: &[&WorkerOptions]) -> Result<Self> {
        let mut record = Self::default();
        for WorkerOptions { ranks, .. } in workers {
            record.numerics.push(assembly::numerics(&ranks.config, &ranks.computes, ranks.computes.len())?);
        }

        for (index, model) in models.served.iter().enumerate() {
            let fingerprint = |adapter: Option<&str>| match &model.engine {
                Some(engine) => Some(engine.fingerprint.as_str()),
                None => workers.get(index)?.fingerprints.get(adapter.unwrap_or_default()).map(|weights| &**weights),
            };
            for reward in model.all_rewards() {
                let Reward { name, adapter, .. } = &*reward.definition;
                let weights = fingerprint(adapter.as_deref()).with_context(|| format!("{name} has no fingerprint"))?;
                let identity = model.identity_of(&reward, settings.messages, &settings.dialects);
                record.rewards.insert(name.clone(), identity.with_weights(weights));
            }

            // parts have their own entries, and that of their formula has the base of the first one
            for spec in settings.catalog().rewards.iter().filter(|spec| spec.models()[0].weights == model.name) {
                let Some(identity) = spec.formula_identity(&settings.dialects.defaults(settings.messages)) else {
                    continue;
                };
                let weights = fingerprint(None).unwrap_or_default();
                record.rewards.insert(spec.definition().name.clone(), identity.with_weights(weights));
            }
        }
        Ok(record)
    }

    /// Describes the first difference from the job's record.
    fn describe_change(&self, job: &Self, workers: &[&WorkerOptions]) -> Option<String> {
        if self.rewards.keys().ne(job.rewards.keys()) {
            return Some(format!("it serves {:?} instead of {:?}", self.rewards.keys(), job.rewards.keys()));
        }

        let earlier: Vec<_> =
            workers.iter().flat_map(|worker| worker.fingerprints.earlier.values().flatten()).collect();
        let is_earlier = |stored: &str| earlier.iter().any(|known| known.as_ref() == stored);
        for (name, identity) in &self.rewards {
            let Some(difference) = identity.change_since(&job.rewards[name], is_earlier) else { continue };
            if self.numerics != job.numerics {
                return Some(format!(
                    "its devices have the numerics {:?} instead of {:?}",
                    self.numerics, job.numerics
                ));
            }
            return Some(format!("for {name}, {difference}"));
        }
        None
    }
}

/// Returns the contents of `models.json`: the settings of the models and of the dialects, by name.
fn describe(args: &Up, settings: &GatewaySettings, models: &ClusterPlan) -> Map<String, Value> {
    let mut facts = Map::new();
    let workers = models.workers.iter().take(1).flatten().filter_map(|model| model.configured.as_ref());
    facts.insert("its models".into(), models.served.iter().map(|model| model.name.clone()).collect());
    facts.insert("the digests of the weights".into(), workers.map(|worker| worker.files.digest.clone()).collect());
    facts.insert("the text digests".into(), models.served.iter().map(|model| model.text_digest.clone()).collect());
    facts.insert("max_length".into(), models.served.iter().map(|model| model.lengths.default).collect());
    facts.insert("dtype".into(), json!(args.replicas.compute.dtype));
    facts.insert("output_kind".into(), json!(args.output_kind));

    let mut tables =
        vec![("messages".to_owned(), json!(settings.messages)), ("dialects".to_owned(), json!(settings.dialects))];
    tables.extend(settings.catalog().models.iter().map(|model| (model.name(), json!(model))));
    for (table, fields) in tables {
        // nodes may have the same weights under different paths
        for (field, value) in fields.as_object().into_iter().flatten().filter(|(field, _)| *field != "model") {
            facts.insert(format!("{field} of {table}"), value.clone());
        }
    }
    facts
}
