//! Connects each reward to the models of its parts and checks, once, at the start.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use reward::{ModelUse, Reward, RewardSpec, ScoreSource};

use super::{ModelCheck, NamedReward, Scoring};
use crate::error::StartError;
use crate::options::ServiceOptions;
use crate::row_rules::RowRules;
use crate::scoring::fields::FieldReader;
use crate::scoring::input::RewardMember;
use crate::scoring::model::Model;
use crate::scoring::refused_rollouts::RefusedRollouts;

/// Returns all rewards by name: one for each model, and those with parts.
pub(crate) fn name_rewards(
    models: &[Arc<Model>],
    options: &ServiceOptions,
) -> Result<BTreeMap<String, Arc<NamedReward>>, StartError> {
    let without_file = models.iter().filter(|model| !model.definition.kind.has_file());
    let mut rewards =
        Vec::from_iter(without_file.map(|model| with_model(model, FieldReader::of_model(model), Vec::new())));
    for spec in &options.rewards {
        rewards.push(of_file(spec, models, options)?);
    }
    rewards.extend(Vec::from_iter(rewards.iter().flat_map(members_of)));

    let mut by_name = BTreeMap::new();
    for reward in rewards {
        if let Some(duplicate) = by_name.insert(reward.name.clone(), Arc::new(reward)) {
            return Err(StartError::SameName(duplicate.name.clone()));
        }
    }
    if by_name.is_empty() { Err(StartError::NoModels) } else { Ok(by_name) }
}

fn with_model(model: &Arc<Model>, fields: FieldReader, checks: Vec<ModelCheck>) -> NamedReward {
    let identity = model.identity.clone();
    NamedReward {
        name: model.name.clone(),
        aliases: model.aliases(),
        definition: Arc::clone(&model.definition),
        defaults: model.defaults.clone(),
        identity: if fields.ignores_row_rubric() { identity.ignoring_row_rubrics() } else { identity },
        whole: None,
        served_digest: Mutex::default(),
        last_digest: Mutex::default(),
        refused_rollouts: RefusedRollouts::default(),
        scoring: Scoring::Single(Arc::clone(model)),
        fields: fields.with_checks(&model.definition, checks.iter().map(|check| &*check.model)),
        checks,
    }
}

/// Returns the models of a reward's parts and checks, each as a reward under its own name.
fn members_of(reward: &NamedReward) -> impl Iterator<Item = NamedReward> {
    let parts = if reward.single().is_some() { &[] } else { reward.models() };
    let parts = parts.iter().enumerate().map(|(index, model)| (RewardMember::Part(index), model));
    let checks = reward.checks.iter().enumerate().map(|(index, check)| (RewardMember::Check(index), &check.model));
    parts.chain(checks).map(|(member, model)| NamedReward {
        whole: matches!(member, RewardMember::Part(_)).then(|| reward.name.clone()),
        ..with_model(model, reward.fields.for_member(member, model), Vec::new())
    })
}

fn of_file(spec: &RewardSpec, all: &[Arc<Model>], options: &ServiceOptions) -> Result<NamedReward, StartError> {
    let reward = spec.definition();
    let models = find_models(spec.models(), all)?;
    let first = models.first().ok_or_else(|| StartError::NoMember(reward.name.clone()))?;
    let checks = model_checks(reward, &models, find_models(&spec.checks, all)?);
    let Some(combination) = spec.combination() else {
        return Ok(with_model(first, FieldReader::of_model(first), checks));
    };

    let of_models = Vec::from_iter(models.iter().map(|model| model.identity.clone()));
    let identity = spec.identity(&options.dialects.defaults(options.messages), &of_models);
    let rules = RowRules::of_parts(combination, &Vec::from_iter(models.iter().map(|model| model.reading())));
    let fields = FieldReader::of_parts(rules, combination, &models)
        .with_checks(reward, checks.iter().map(|check| &*check.model));

    Ok(NamedReward {
        name: reward.name.clone(),
        aliases: Vec::new(),
        definition: Arc::new(reward.clone()),
        // each part has its own length, so there is none here unless the file sets it
        defaults: reward.complete(&options.messages.into()).or_built_in(),
        identity,
        whole: None,
        served_digest: Mutex::default(),
        last_digest: Mutex::default(),
        refused_rollouts: RefusedRollouts::default(),
        scoring: Scoring::Parts { combination: combination.clone(), models },
        checks,
        fields,
    })
}

/// Returns the checks with a model, of a reward that has the models `own`.
fn model_checks(reward: &Reward, own: &[Arc<Model>], models: Vec<Arc<Model>>) -> Vec<ModelCheck> {
    let mut checks = Vec::new();
    for (check, model) in reward.checks.iter().filter(|check| check.source == ScoreSource::Model).zip(models) {
        if model.reading().compares_responses() {
            tracing::warn!(
                "the check {} of {} only compares the responses of a group, so its mean cannot fall and it cannot warn: \
                 use a model or a judge that scores each response",
                check.name,
                reward.name
            );
        }
        let has_same_tokens = own.iter().all(|own| own.reading().tokenizes_like(model.reading()));
        checks.push(ModelCheck { definition: check.clone(), model, has_same_tokens });
    }
    checks
}

fn find_models(uses: &[ModelUse], all: &[Arc<Model>]) -> Result<Vec<Arc<Model>>, StartError> {
    let mut models = Vec::new();
    for ModelUse { definition, .. } in uses {
        let found = all.iter().find(|model| *model.definition == *definition);
        models.push(found.cloned().ok_or_else(|| StartError::NoMember(definition.name.clone()))?);
    }
    Ok(models)
}
