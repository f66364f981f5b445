//! The rules for opening an encoder model, such as BERT. It has one head and one way to read it, so the choices that
//! decoders leave to the user are refused.

use std::path::Path;

use architecture::{Backbone, Config, Family, Output};
use checkpoint::Checkpoint;
use prompt::{EncoderInput, Sources};
use serde_json::Value;

use crate::error::{Error, Result};
use crate::spec::ModelSpec;
use crate::text::{read, tokenizer_error};

/// Maximum number of tokens for a model that could read any number. The memory of attention grows with its square.
const MAX_RELATIVE_POSITIONS: usize = 4096;

/// Returns true if a config.json is that of an encoder model.
pub(crate) fn is_encoder_model(config_file: &Path) -> Result<bool> {
    let config: Value = serde_json::from_slice(&read(config_file)?).unwrap_or_default();
    Ok(config["model_type"].as_str().and_then(Family::from_model_type).is_some())
}

/// Returns the reason why an encoder model cannot be opened with these choices, if there is one.
pub(crate) fn find_refused_choice(spec: &ModelSpec, has_adapter: bool, is_for_gateway: bool) -> Option<&'static str> {
    // a gateway opens every model for features, and learns from the replicas what they return
    if spec.readout.output == Output::Features && !is_for_gateway {
        Some(
            "an encoder model is served for its scores only: for features, `assay fit` and `assay train`, use a \
             decoder such as Qwen3",
        )
    } else if has_adapter {
        Some(
            "an encoder model takes no adapters: merge the adapter with PEFT's merge_and_unload(), and save the result",
        )
    } else if spec.readout.head.is_some() || spec.readout.bos.is_some() {
        Some("an encoder model has one head and one first token: leave out reward_head (--reward-head) and bos (--bos)")
    } else {
        find_second_layout(spec)
    }
}

/// Refuses the choices that only an encoder model has.
pub(crate) fn check_decoder_choices(spec: &ModelSpec) -> Result<()> {
    let problem = match spec.readout.encoder_input {
        None => None,
        Some(EncoderInput::Joined) if spec.readout.output != Output::Labels => find_second_layout(spec),
        Some(_) => Some(
            "this decoder reads what its chat template writes: leave out encoder_input (--encoder-input), or set it to \
             joined for a reward model that was trained on plain strings",
        ),
    };
    problem.map_or(Ok(()), |problem| Err(Error::Files { place: spec.source.clone(), problem: problem.to_owned() }))
}

fn find_second_layout(spec: &ModelSpec) -> Option<&'static str> {
    (spec.readout.encoder_input.is_some() && spec.chat_template.is_some()).then_some(
        "encoder_input (--encoder-input) and chat_template (--chat-template) both decide what the model reads: leave \
         out one of them",
    )
}

/// Lets a DeBERTa without absolute positions read more tokens than config.json states. No weights depend on that number.
pub(crate) fn with_relative_positions(mut config: Config) -> Config {
    if let Backbone::Encoder(settings) = &mut config.backbone
        && settings.deberta.as_ref().is_some_and(|deberta| !deberta.has_absolute_positions)
    {
        settings.stored_positions = settings.stored_positions.max(MAX_RELATIVE_POSITIONS);
    }
    config
}

/// Tells an encoder model where its tokenizer changes the type of tokens.
///
/// # Errors
/// If the tokenizer cannot be read, or gives a type that the model lacks.
pub(crate) fn with_type_separator(mut config: Config, checkpoint: &Checkpoint, sources: &Sources) -> Result<Config> {
    let Backbone::Encoder(settings) = &mut config.backbone else { return Ok(config) };
    let separator = prompt::type_separator(sources).map_err(|error| tokenizer_error(checkpoint, &error))?;

    if separator.is_some() && settings.token_types == 1 {
        let problem = "type_vocab_size is 1, but the tokenizer gives the second text type 1: if the model was \
                       trained without types, remove token_type_ids from model_input_names in tokenizer_config.json";
        return Err(Error::in_file(&checkpoint.config, problem));
    }
    settings.type_separator = separator;
    Ok(config)
}
