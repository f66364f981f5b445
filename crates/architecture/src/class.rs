//! Finds the architecture and the head that a config.json describes.
//!
//! `model_type` decides, as for transformers' Auto classes. `architectures` names the class that saved the model, which
//! is often a trainer's own: OpenRLHF's is called RewardModel. A class that contradicts `model_type` is refused.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use crate::architectures;
use crate::backbone::classifier;
use crate::blueprint::Blueprint;
use crate::error::{Error, Result};
use crate::fields::ConfigFields;
use crate::output::Output;

/// Prefixes of classes that wrap any model.
const WRAPPER_CLASSES: [&str; 2] = ["AutoModel", "PeftModel"];
/// Suffixes of classes whose head scores tokens instead of conversations.
const TOKEN_HEAD_SUFFIXES: [&str; 2] = ["ForTokenClassification", "ForQuestionAnswering"];
/// Suffixes of the classes for an architecture: transformers' own, and those of published reward models.
const MODEL_CLASS_SUFFIXES: [&str; 13] = [
    "Config",
    "RMConfig",
    "Model",
    "PreTrainedModel",
    "ForCausalLM",
    "ForConditionalGeneration",
    "ForSequenceClassification",
    "ForRewardModel",
    "ForRewardModelWithGating",
    "ForRewardModelWithGating3",
    "ForRewardModelWithGating31",
    "ForSequenceClassificationWithNormal_Weights",
    "ForProcessRewardModel",
];

/// Maximum number of labels.
const MAX_LABELS: usize = 1_000;
/// Entries of `auto_map` that are not part of the model.
const NON_MODEL_AUTO_CLASSES: [&str; 2] = ["AutoTokenizer", "AutoProcessor"];

/// Returns the architecture, and the class that saved the model if config.json names one.
pub(super) fn read_architecture(fields: &mut ConfigFields) -> Result<(&'static Blueprint, Option<String>)> {
    let classes: Vec<String> = fields.optional("architectures")?.unwrap_or_default();
    let class = classes.into_iter().next();
    let model_type: Option<String> = fields.optional("model_type")?;
    if model_type.is_none() && class.is_none() {
        return Err(fields.error("model_type is missing"));
    }

    let Some(blueprint) = find_blueprint(model_type.as_deref(), class.as_deref()) else {
        return Err(not_implemented(fields, model_type.as_deref(), class.as_deref()));
    };

    if let Some(multimodal) = blueprint.multimodal
        && model_type.as_deref() == Some(multimodal.model_type)
    {
        fields.enter_text_config(multimodal)?;
        fields.must_be("model_type", &[json!(blueprint.model_type)])?;
        fields.must_be("architectures", &[Value::Null])?;
    }
    Ok((blueprint, class))
}

/// Returns the architecture of a model type, or else of a class. None if there is none, or if the class contradicts it.
fn find_blueprint(model_type: Option<&str>, class: Option<&str>) -> Option<&'static Blueprint> {
    // "Llama" in LlamaForSequenceClassification, and in Beaver's LlamaModelForScore.
    let class_prefix = class
        .and_then(|class| class.strip_suffix("ModelForScore").or(class.split_once("For").map(|(prefix, _)| prefix)));

    let blueprint = architectures::ALL.into_iter().find(|blueprint| match model_type {
        Some(model_type) => {
            model_type == blueprint.model_type
                || blueprint.multimodal.is_some_and(|multimodal| model_type == multimodal.model_type)
        }
        None => class_prefix.is_some_and(|prefix| class_prefixes(blueprint.name).any(|name| name == prefix)),
    })?;

    let class_agrees = class_prefix
        .is_none_or(|prefix| class_prefixes(blueprint.name).chain(WRAPPER_CLASSES).any(|name| prefix.ends_with(name)));
    class_agrees.then_some(blueprint)
}

fn not_implemented(fields: &ConfigFields, model_type: Option<&str>, class: Option<&str>) -> Error {
    let mut stated = Vec::new();
    stated.extend(model_type.map(|name| format!("model_type is {}", json!(name))));
    stated.extend(class.map(|name| format!("architectures is {}", json!([name]))));
    let stated = stated.join(" and ");

    fields.error(match find_blueprint(model_type, None) {
        Some(blueprint) => format!("{stated}, but the class of that model type is {}", classifier(blueprint.name)),
        None => format!(
            "{stated}, which is not implemented (docs/reference/models.md): if it is a decoder with one linear score, \
             vLLM may compute it (docs/guide/vllm.md)"
        ),
    })
}

/// Refuses classes that compute something else than the backbone with this name. Warns about a class that is not from
/// transformers.
pub(super) fn check_class(
    output: Output,
    backbone: &str,
    class: Option<&str>,
    fields: &mut ConfigFields,
) -> Result<()> {
    check_auto_map(backbone, fields)?;

    let (Some(class), Output::Score) = (class, output) else { return Ok(()) };
    if TOKEN_HEAD_SUFFIXES.iter().any(|suffix| class.ends_with(suffix)) {
        return Err(
            fields.error(format!("architectures is [\"{class}\"], whose head scores tokens and not conversations"))
        );
    }

    if !is_transformers_class(backbone, class) && !fields.has("reward_head") {
        let transformers_class = classifier(backbone);
        fields.warn(format!(
            "architectures is [\"{class}\"], which is read as {transformers_class}: pass --reward-head linear if that is correct"
        ));
    }
    Ok(())
}

/// Refuses code that comes with a model, which `auto_map` names. Such code is never run. Entries that name
/// transformers' own classes are accepted.
fn check_auto_map(backbone: &str, fields: &mut ConfigFields) -> Result<()> {
    let auto_map: Map<String, Value> = fields.optional("auto_map")?.unwrap_or_default();
    for (auto_class, code) in auto_map.iter().filter(|(name, _)| !NON_MODEL_AUTO_CLASSES.contains(&name.as_str())) {
        let class = code.as_str().and_then(|code| code.rsplit('.').next());
        if !class.is_some_and(|class| is_transformers_class(backbone, class)) {
            let problem = format!(
                "auto_map has {code} for {auto_class}: this custom model code may compute different scores and is not run here"
            );
            return Err(fields.error(problem));
        }
    }
    Ok(())
}

/// Returns the prefixes of the architecture's classes. Some classes of a text model, such as `Gemma3ForCausalLM`, lack
/// the word "Text". INF-ORM's classes exist for several architectures.
fn class_prefixes(backbone: &str) -> impl Iterator<Item = &str> {
    [backbone, backbone.trim_end_matches("Text"), "INFORM"].into_iter()
}

/// Returns the name of the classifier of models that also read images. It lacks the word "Text".
fn multimodal_class(backbone: &str) -> String {
    classifier(backbone).replacen("Text", "", 1)
}

/// Returns true if `class` is one of transformers' classes for the architecture.
pub fn is_transformers_class(backbone: &str, class: &str) -> bool {
    // FSDP prepends its own name to that of the wrapped class.
    let class = class.strip_prefix("FSDP").unwrap_or(class);
    class_prefixes(backbone)
        .any(|name| class.strip_prefix(name).is_some_and(|rest| MODEL_CLASS_SUFFIXES.contains(&rest)))
}

/// Returns the names of the labels, and the index of the one that is the score. There are no names if the head has one
/// label. Only transformers' classifier derives the head from the labels; for other classes, and without labels, the
/// shape of the head's tensor decides.
pub(super) fn read_labels(
    backbone: &str,
    class: Option<&str>,
    fields: &mut ConfigFields,
) -> Result<(Vec<String>, usize)> {
    let labels: Option<Map<String, Value>> = fields.optional("id2label")?;
    let num_labels: Option<usize> = fields.optional("num_labels")?;
    let score_label: Option<String> = fields.optional("score_label")?;

    let count = labels.as_ref().map(Map::len);
    if let (Some(count), Some(num_labels)) = (count, num_labels)
        && count != num_labels
    {
        fields
            .warn(format!("num_labels is {num_labels} but id2label has {count}: using id2label, as transformers does"));
    }

    let count = count.or(num_labels).unwrap_or(1);
    let is_classifier = class.is_some_and(|class| class == classifier(backbone) || class == multimodal_class(backbone));
    if count == 1 || (score_label.is_none() && !is_classifier) {
        return Ok((Vec::new(), 0));
    }

    let label_name = |number: usize| match &labels {
        Some(labels) => labels.get(&number.to_string())?.as_str().map(str::to_owned),
        None => Some(format!("LABEL_{number}")),
    };
    let names: Option<Vec<String>> = (0..count.min(MAX_LABELS)).map(label_name).collect();
    let names = names.filter(|names| names.len() == count && names.iter().collect::<BTreeSet<_>>().len() == count);

    match (names, score_label) {
        (Some(names), Some(score_label)) => match names.iter().position(|name| *name == score_label) {
            Some(row) => Ok((names, row)),
            None => Err(fields.error(format!("score_label is {score_label:?}, the labels are {}", names.join(", ")))),
        },
        (Some(names), None) if count > 1 => Err(fields.error(format!(
            "num_labels is {count} (id2label takes precedence), but a reward model has 1 score: set score_label \
             (--score-label) to one of {}",
            names.join(", ")
        ))),
        _ => Err(fields.error(format!(
            "num_labels is {count} (id2label takes precedence), expected 1 to {MAX_LABELS} labels with different names"
        ))),
    }
}
