//! Connects each reward to the models of its parts and checks, once, at the start.

use std::collections::BTreeMap;
use std::slice;
use std::sync::{Arc, Mutex};

use reward::{CombinedReward, PartModel, Reward, ScoreSource};

use super::{ModelCheck, NamedReward, Scoring};
use crate::error::StartError;
use crate::options::ServiceOptions;
use crate::rewards::formula_identity;
use crate::row_rules::RowRules;
use crate::scoring::fields::FieldReader;
use crate::scoring::input::RewardMember;
use crate::scoring::model::Model;

/// Returns all rewards by name: one for each model, and those with parts.
pub(crate) fn name_rewards(
    models: &[Arc<Model>],
    options: &ServiceOptions,
) -> Result<BTreeMap<String, Arc<NamedReward>>, StartError> {
    let mut rewards = Vec::new();
    for model in models.iter().filter(|model| !model.definition.kind.is_member()) {
        let checks = find_checks(&model.definition, slice::from_ref(model), models)?;
        rewards.push(with_model(model, FieldReader::of_model(model), checks));
    }
    for combined in &options.combined_rewards {
        rewards.push(with_parts(combined, models, options)?);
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
        last_digest: Mutex::default(),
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
    parts.chain(checks).map(|(member, model)| with_model(model, reward.fields.for_member(member, model), Vec::new()))
}

fn with_parts(
    combined: &CombinedReward,
    all: &[Arc<Model>],
    options: &ServiceOptions,
) -> Result<NamedReward, StartError> {
    let CombinedReward { reward, combination } = combined;
    let models: Vec<_> =
        combination.model_parts().map(|part| find_member(reward, &part.name, all)).collect::<Result<_, _>>()?;
    if models.is_empty() {
        return Err(StartError::NoMember(reward.name.clone()));
    }

    let resolved = models.iter().map(|model| (PartModel::new(&model.backend.name, &model.definition), &model.identity));
    let identity = formula_identity(combined, options.messages, &options.dialects).with_parts(combination, resolved);
    let rules = RowRules::of_parts(combination, &Vec::from_iter(models.iter().map(|model| model.reading())));
    let checks = find_checks(reward, &models, all)?;
    let fields = FieldReader::of_parts(rules, combination, &models)
        .with_checks(reward, checks.iter().map(|check| &*check.model));

    Ok(NamedReward {
        name: reward.name.clone(),
        aliases: Vec::new(),
        definition: Arc::new(reward.clone()),
        // each part has its own length, so there is none here unless the file sets it
        defaults: reward.complete(&options.messages.into()).or_built_in(),
        identity,
        last_digest: Mutex::default(),
        scoring: Scoring::Parts { combination: combination.clone(), models },
        checks,
        fields,
    })
}

/// Returns the checks with a model, of a reward that has the models `own`.
fn find_checks(reward: &Reward, own: &[Arc<Model>], all: &[Arc<Model>]) -> Result<Vec<ModelCheck>, StartError> {
    let mut checks = Vec::new();
    for check in reward.checks.iter().filter(|check| check.source == ScoreSource::Model) {
        let model = find_member(reward, &check.name, all)?;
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
    Ok(checks)
}

fn find_member(reward: &Reward, member: &str, all: &[Arc<Model>]) -> Result<Arc<Model>, StartError> {
    let name = reward.member_name(member);
    all.iter().find(|model| model.name == name).cloned().ok_or(StartError::NoMember(name))
}
