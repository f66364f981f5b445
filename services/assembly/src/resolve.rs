//! Decides how a base, alone or with one adapter, is read and computed. These are pure functions of the facts and of the
//! user's choices.

use architecture::{Config, Output, ReadRule, SelectedHead, heads};
use model::{AdapterFiles, AdapterMode};
use prompt::{Sources, TokenRules};
use serde_json::Value;

use crate::encoder_model::{with_relative_positions, with_type_separator};
use crate::error::{Error, Result};
use crate::facts::{AdapterFacts, ModelFacts};
use crate::padding::check_padding;
use crate::scoring_head::{FormulaChoice, ScoringHead};
use crate::spec::ModelSpec;
use crate::text::tokenizer_error;
use crate::variant::Variant;

/// The settings of a forward pass, and the choices that have led to them.
struct ForwardPass {
    config: Config,
    choices: Vec<FormulaChoice>,
}

/// Decides the head, the forward pass and the rules for tokens.
pub(crate) fn resolve(facts: &ModelFacts<'_>, spec: &ModelSpec) -> Result<Variant> {
    let head = choose_head(facts, spec)?;
    let ForwardPass { config, choices } = forward_pass(facts, &head, spec.readout.output)?;
    let selected_head = head.selected()?;
    if config.output == Output::Score && spec.readout.head.is_none() {
        head.refuse_guess(config.backbone.name())?;
    }

    let sources = token_sources(facts, &head, &config, read_rule(selected_head.as_ref(), spec), spec)?;
    let rules = TokenRules::read(&sources).unwrap_or_default();
    let config = with_type_separator(with_relative_positions(config), &facts.checkpoint, &sources)?;
    let saved_limit = prompt::saved_max_length(&sources).map_err(|error| tokenizer_error(&facts.checkpoint, &error))?;

    let mut warnings = head.warnings.clone();
    warnings.extend(head.check_unread_head(&facts.base)?);
    warnings.extend(check_padding(&facts.checkpoint, &head, config.output, &sources, &rules)?);

    let adapter_head = selected_head.as_ref().map(|selected| selected.head);
    let adapter = facts.adapter.as_ref().map(|adapter| adapter.located.weight_files());
    Ok(Variant {
        checkpoint: facts.checkpoint.clone(),
        default_limit: saved_limit.unwrap_or(config.max_positions),
        config,
        selected_head,
        adapter: adapter.map(|files| AdapterFiles { head: adapter_head, ..files }),
        rules,
        tool_template: facts.tool_template,
        formula_choices: choices,
        head,
        small_sources: Sources { tokenizer: Vec::new(), ..sources },
        is_trained_by_assay: facts.is_trained_by_assay,
        warnings,
    })
}

/// Lays the adapter and the user's choices over the head of the base.
fn choose_head(facts: &ModelFacts<'_>, spec: &ModelSpec) -> Result<ScoringHead> {
    let readout = &spec.readout;
    let Some(adapter) = &facts.adapter else { return base_head_with_choices(facts, spec) };
    if !matches!(adapter.located.mode, AdapterMode::Named(_)) {
        return ScoringHead::of_base(facts).with_adapter(adapter, readout.output)?.with_choices(readout);
    }

    // Named adapters may have heads of several kinds, and the user's choice applies to those of its kind.
    let head = base_head_with_choices(facts, spec)?.with_adapter(adapter, readout.output)?;
    match readout.named_head()? {
        Some(chosen) if !head.has_tensors_of(chosen) => Ok(head),
        _ => head.with_choices(readout),
    }
}

/// Returns the head of a base with the user's choices. For a language model with adapters, they are for these alone.
fn base_head_with_choices(facts: &ModelFacts<'_>, spec: &ModelSpec) -> Result<ScoringHead> {
    let head = ScoringHead::of_base(facts);
    let has_chosen_head =
        spec.readout.named_head()?.is_some_and(|chosen| facts.base.has_tensor(&chosen.first_tensor()));
    let is_language_model = matches!(head.selected(), Ok(None)) && !has_chosen_head;

    if is_language_model && !spec.adapters.is_empty() { Ok(head) } else { head.with_choices(&spec.readout) }
}

fn forward_pass(facts: &ModelFacts<'_>, head: &ScoringHead, output: Output) -> Result<ForwardPass> {
    // Features do not depend on the formula.
    let mut choices = if output == Output::Score { head.formula_choices.clone() } else { Vec::new() };
    let Some(adapter) = &facts.adapter else { return Ok(ForwardPass { config: head.config(output)?, choices }) };

    // The head of a language model belongs to its base, and a reward head may not.
    let base_output = if output == Output::Labels { Output::Labels } else { Output::Features };
    let base = ScoringHead::of_base(facts).config(base_output)?;
    let mut config = head.config(output)?;

    let is_merged = adapter.located.mode == AdapterMode::Merged;
    if !config.has_same_backbone(&base) {
        if !is_merged {
            let problem =
                "its config.json describes another model than that of the base: serve it alone with --adapter";
            return Err(Error::in_file(&adapter.located.files.folder, problem));
        }
        choices.push(FormulaChoice::Backbone(Value::Object(head.fields.clone())));
    }

    // The tensors decide the size of the vocabulary: a merged adapter may bring its own embedding.
    config.vocab = match adapter.folder.rows(&format!("{}.weight", base.backbone.blueprint()?.embedding)) {
        Some(rows) if is_merged => rows,
        _ => base.vocab,
    };
    Ok(ForwardPass { config, choices })
}

/// Returns the rule of the head's trainer, with the user's choices.
fn read_rule(selected: Option<&SelectedHead>, spec: &ModelSpec) -> ReadRule {
    let rule = match (spec.readout.output, selected) {
        (Output::Labels, _) => ReadRule::LAST_TOKEN,
        (_, Some(selected)) => selected.head.rule,
        (_, None) => ReadRule::default(),
    };
    ReadRule {
        start: spec.readout.bos.unwrap_or(rule.start),
        templates: if spec.chat_template.is_some() { &[] } else { rule.templates },
        ..rule
    }
}

/// Returns the files and the rules from which an encoder is made.
fn token_sources(
    facts: &ModelFacts<'_>,
    head: &ScoringHead,
    config: &Config,
    rule: ReadRule,
    spec: &ModelSpec,
) -> Result<Sources> {
    Ok(Sources {
        chat_template: chat_template(facts),
        model_config: Some(Value::Object(head.fields.clone()).to_string().into_bytes()),
        cross_encoder: facts.cross_encoder.clone(),
        may_be_reranker: config.output != Output::Labels,
        max_positions: config.max_positions,
        rule,
        pads_by_tokenizer: facts.adapter.as_ref().is_some_and(AdapterFacts::pads_by_tokenizer),
        response_start: head.response_start()?,
        vocab_size: u32::try_from(config.vocab).ok(),
        reads_token_types: config.backbone.encoder().is_some_and(|settings| settings.token_types > 0),
        encoder_input: spec.readout.encoder_input,
        is_from_trl: facts.base.clues.has_sign_of(&heads::TRL),
        // a gateway opens a model for its features, and may lack the score_label that several labels need
        has_several_labels: config.backbone.is_encoder()
            && !head.config(Output::Score).is_ok_and(|scoring| scoring.outputs() == 1),
        ..facts.text.clone()
    })
}

/// Returns the file with the chat template. An adapter beside its base takes the base's template if it has none.
fn chat_template(facts: &ModelFacts<'_>) -> Option<Vec<u8>> {
    if facts.text.chat_template.is_none()
        && let Some(inherited) = &facts.base_template
        && !matches!(prompt::chat_template(&facts.text), Ok(Some(_)))
    {
        return Some(inherited.clone().into_bytes());
    }
    facts.text.chat_template.clone()
}
