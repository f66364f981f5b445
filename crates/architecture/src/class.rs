//! Finds the architecture and the head that a config.json describes.
//!
//! `model_type` decides, as for transformers' Auto classes. `architectures` names the class that saved the model, which
//! is often a trainer's own: OpenRLHF's is called RewardModel. A class that contradicts `model_type` is refused.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use crate::architectures;
use crate::blueprint::Blueprint;
use crate::error::{Error, Result};
use crate::fields::ConfigFields;
use crate::output::Output;

/// Prefixes of classes that wrap any model.
const WRAPPER_CLASSES: [&str; 2] = ["AutoModel", "PeftModel"];
/// Suffixes of classes whose head scores tokens instead of conversations.
const TOKEN_HEADS: [&str; 2] = ["ForTokenClassification", "ForQuestionAnswering"];
/// Suffixes of the classes for an architecture: transformers' own, and those of published reward models.
const MODEL_CLASSES: [&str; 10] = [
    "Config",
    "RMConfig",
    "Model",
    "PreTrainedModel",
    "ForCausalLM",
    "ForConditionalGeneration",
    "ForSequenceClassification",
    "ForRewardModel",
    "ForRewardModelWithGating",
    "ForProcessRewardModel",
];
/// Maximum number of labels.
const MOST_LABELS: usize = 1_000;
/// Entries of `auto_map` that are not part of the model.
const NOT_THE_MODEL: [&str; 2] = ["AutoTokenizer", "AutoProcessor"];

/// Returns the architecture, and the class that saved the model if config.json names one.
pub(super) fn architecture(fields: &mut ConfigFields) -> Result<(&'static Blueprint, Option<String>)> {
    let classes: Vec<String> = fields.optional("architectures")?.unwrap_or_default();
    let class = classes.into_iter().next();
    let model_type: Option<String> = fields.optional("model_type")?;
    if model_type.is_none() && class.is_none() {
        return Err(fields.error("model_type is missing"));
    }
    let model = class.as_deref().and_then(|class| class.split_once("For")).map(|(model, _)| model);
    let is_meant = |blueprint: &&&Blueprint| match &model_type {
        Some(model_type) => {
            model_type == blueprint.model_type
                || blueprint.multimodal.is_some_and(|whole| model_type == whole.model_type)
        }
        None => model.is_some_and(|model| names(blueprint).any(|name| name == model)),
    };
    let found = architectures::ALL.iter().find(is_meant);
    let agrees = |blueprint: &&&Blueprint| {
        model.is_none_or(|model| names(blueprint).chain(WRAPPER_CLASSES).any(|name| model.ends_with(name)))
    };
    let Some(blueprint) = found.filter(agrees) else {
        return Err(not_implemented(fields, model_type.as_deref(), class.as_deref()));
    };
    if let Some(whole) = blueprint.multimodal.filter(|whole| model_type.as_deref() == Some(whole.model_type)) {
        fields.enter_text_config(whole)?;
        fields.must_be("model_type", &[json!(blueprint.model_type)])?;
        fields.must_be("architectures", &[Value::Null])?;
    }
    Ok((blueprint, class))
}

fn not_implemented(fields: &ConfigFields, model_type: Option<&str>, class: Option<&str>) -> Error {
    let said = [("model_type", model_type.map(|name| json!(name))), ("architectures", class.map(|name| json!([name])))];
    let said: Vec<_> =
        said.iter().filter_map(|(field, value)| Some(format!("{field} is {}", value.as_ref()?))).collect();
    let implemented =
        architectures::ALL.map(|blueprint| format!("{} with {}", blueprint.model_type, blueprint.class()));
    fields.error(format!("{}; implemented: {}", said.join(" and "), implemented.join(", ")))
}

/// Refuses classes that compute something else than the blueprint. Warns about a class that is not from transformers.
pub(super) fn check_class(
    output: Output,
    blueprint: &Blueprint,
    class: Option<&str>,
    fields: &mut ConfigFields,
) -> Result<()> {
    check_auto_map(blueprint, fields)?;
    let (Some(class), Output::Score) = (class, output) else { return Ok(()) };
    if TOKEN_HEADS.iter().any(|end| class.ends_with(end)) {
        return Err(
            fields.error(format!("architectures is [\"{class}\"], whose head scores tokens and not conversations"))
        );
    }
    if !is_transformers_class(blueprint, class) && !fields.has("reward_head") {
        let own = blueprint.class();
        fields.warn(format!(
            "architectures is [\"{class}\"], which is read as {own}: pass --reward-head linear if that is correct"
        ));
    }
    Ok(())
}

/// Refuses code that comes with a model, which `auto_map` names. Such code is never run. Entries that name
/// transformers' own classes are accepted.
fn check_auto_map(blueprint: &Blueprint, fields: &mut ConfigFields) -> Result<()> {
    let map: Map<String, Value> = fields.optional("auto_map")?.unwrap_or_default();
    for (of, code) in map.iter().filter(|(of, _)| !NOT_THE_MODEL.contains(&of.as_str())) {
        let class = code.as_str().and_then(|code| code.rsplit('.').next());
        if !class.is_some_and(|class| is_transformers_class(blueprint, class)) {
            let problem = format!(
                "auto_map has {code} for {of}: this custom model code may compute different scores and is not run here"
            );
            return Err(fields.error(problem));
        }
    }
    Ok(())
}

/// Returns the prefixes of the architecture's classes. Some classes of a text model, such as `Gemma3ForCausalLM`, lack
/// the word "Text". INF-ORM's classes exist for several architectures.
fn names(blueprint: &Blueprint) -> impl Iterator<Item = &'static str> + use<> {
    [blueprint.name, blueprint.name.trim_end_matches("Text"), "INFORM"].into_iter()
}

/// Returns the name of the classifier of models that also read images. It lacks the word "Text".
fn whole_class(blueprint: &Blueprint) -> String {
    blueprint.class().replacen("Text", "", 1)
}

/// Returns true if `class` is one of transformers' classes for the architecture.
fn is_transformers_class(blueprint: &Blueprint, class: &str) -> bool {
    // FSDP prepends its own name to that of the wrapped class
    let class = class.strip_prefix("FSDP").unwrap_or(class);
    names(blueprint).any(|name| class.strip_prefix(name).is_some_and(|rest| MODEL_CLASSES.contains(&rest)))
}

/// Returns the names of the labels, and the index of the one that is the score. There are no names if the head has one
/// label. Only transformers' classifier derives the head from the labels; for other classes, and without labels, the
/// shape of the head's tensor decides.
pub(super) fn labels(
    blueprint: &Blueprint,
    class: Option<&str>,
    fields: &mut ConfigFields,
) -> Result<(Vec<String>, usize)> {
    let labels: Option<Map<String, Value>> = fields.optional("id2label")?;
    let given: Option<usize> = fields.optional("num_labels")?;
    let score: Option<String> = fields.optional("score_label")?;
    let count = labels.as_ref().map(Map::len);
    if let (Some(count), Some(given)) = (count, given)
        && count != given
    {
        fields.warn(format!("num_labels is {given} but id2label has {count}: using id2label, as transformers does"));
    }
    let count = count.or(given).unwrap_or(1);
    let is_classifier = class.is_some_and(|class| class == blueprint.class() || class == whole_class(blueprint));
    if count == 1 || score.is_none() && !is_classifier {
        return Ok((Vec::new(), 0));
    }
    let name = |number: usize| match &labels {
        Some(labels) => labels.get(&number.to_string())?.as_str().map(str::to_owned),
        None => Some(format!("LABEL_{number}")),
    };
    let names: Option<Vec<String>> = (0..count.min(MOST_LABELS)).map(name).collect();
    let names = names.filter(|names| names.len() == count && names.iter().collect::<BTreeSet<_>>().len() == count);
    match (names, score) {
        (Some(names), Some(score)) => match names.iter().position(|name| *name == score) {
            Some(row) => Ok((names, row)),
            None => Err(fields.error(format!("score_label is {score:?}, the labels are {}", names.join(", ")))),
        },
        (Some(names), None) if count > 1 => Err(fields.error(format!(
            "num_labels is {count} (id2label takes precedence), but a reward model has 1 score: set score_label \
             (--score-label) to one of {}",
            names.join(", ")
        ))),
        _ => Err(fields.error(format!(
            "num_labels is {count} (id2label takes precedence), expected 1 to {MOST_LABELS} labels with different names"
        ))),
    }
}
