//! Opens a judge whose weights are in an engine: vLLM or llama.cpp. Only its tokenizer, its template and a few fields
//! of its config.json are read, so it may have any architecture.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use architecture::ReadRule;
use checkpoint::file_names::{CONFIG, SENTENCEPIECE};
use checkpoint::{Digest, HubOptions};
use completion::{Endpoint, ExpectedModel, TokenizedSample};
use gateway::{LengthLimits, ServedEngine, ServedModel};
use prompt::{Encoder, Sources};
use reward::RewardKind;
use serde_json::Value;

use crate::error::{Error, Result};
use crate::judges::{Judges, QuotedModel};
use crate::served::{ServedSpec, check_rewards};
use crate::spec::ModelSpec;
use crate::text::{TOKENIZER_FILES, read, tokenizer_files_in};

/// A text that the engine must tokenize alike.
const SAMPLE_TEXT: &str = "The judge compares 2048 responses (größer, 更好).\nResult: A";
/// Number of digits in a fingerprint.
const FINGERPRINT_DIGITS: usize = 16;

/// The engine of a model.
pub struct EngineSpec {
    /// Its URLs.
    pub endpoints: Vec<Endpoint>,
    /// The name of the model there.
    pub name: String,
    /// Maximum number of questions at one URL; by default as many as it computes at a time.
    pub window: Option<usize>,
    /// Maximum time of one attempt at a question.
    pub timeout: Duration,
}

/// The fields of config.json that every architecture has.
struct ModelShape {
    architecture: String,
    vocab: u32,
    max_positions: usize,
}

/// Returns a model with an engine as a gateway serves it. It does not connect.
///
/// # Errors
/// If the tokenizer, a judge or a reward cannot be used.
pub fn serve_through_engine(
    spec: &ModelSpec,
    engine: EngineSpec,
    served: ServedSpec,
    hub: &HubOptions,
) -> Result<ServedModel> {
    let wanted = [&TOKENIZER_FILES[..], &[CONFIG, SENTENCEPIECE]].concat();
    let folder = checkpoint::locate_some_files(&spec.source, &wanted, hub)?;
    let config = folder.join(CONFIG);
    let shape = ModelShape::read(&config)?;
    let sources = read_sources(&folder, spec, &shape)?;
    let encoder = Encoder::new(&sources).map_err(|error| Error::in_file(&folder, error))?;

    let quoted = QuotedModel { config: &config, chat_template: spec.chat_template.as_deref(), source: None };
    let judges = Judges::read(&spec.judges, &quoted, hub)?;
    judges.check(&encoder)?;

    let max_length = needed_length(&served, shape.max_positions);
    let text_digest = text_digest(&sources)?;
    let samples = samples(&encoder, &sources).map_err(|error| Error::in_file(&folder, error))?;
    let EngineSpec { endpoints, name, window, timeout } = engine;
    // nobody knows the engine's weights, and its numbers depend on its batch
    let fingerprint =
        ServedEngine::FINGERPRINT_PREFIX.to_owned() + &text_digest.with_text(&name).to_string()[..FINGERPRINT_DIGITS];
    let expected = ExpectedModel { name, max_length, samples };

    let model = ServedModel {
        name: served.name,
        aliases: served.aliases,
        path: served.path,
        adapters: Vec::new(),
        judge: judges.own().cloned(),
        engine: Some(Arc::new(ServedEngine { endpoints, expected, fingerprint, window, timeout })),
        rewards: judges.attach(served.rewards),
        is_only_for_rewards: served.is_only_for_rewards,
        encoder,
        architecture: shape.architecture,
        pools_tokens: false,
        class_labels: None,
        lengths: LengthLimits { required: max_length, default: max_length, max: max_length },
        vocab: shape.vocab,
        features: 0,
        text_digest: text_digest.to_string(),
        equivalent_text_digest: String::new(),
        tool_template_digest: String::new(),
    };
    check_rewards(&model, max_length)?;
    check_room_for_questions(&model)?;
    Ok(model)
}

/// Checks the engines of these models. A URL may be down while another one of its model works.
pub(crate) async fn check_engines(models: &[ServedModel]) -> Result<()> {
    for model in models {
        let Some(engine) = &model.engine else { continue };
        let mut failures = 0;
        for endpoint in &engine.endpoints {
            let Err(error) = engine.check(endpoint).await else { continue };
            failures += 1;

            let problem = format!("{}: the engine at {} {error}", model.name, endpoint.url());
            if matches!(error, completion::Error::Mismatch(_)) {
                return Err(Error::Settings(problem));
            }
            if failures == engine.endpoints.len() && !is_only_for_checks(model) {
                return Err(Error::Settings(format!("{problem}; wait until it serves, or correct engine.urls")));
            }
        }
    }
    Ok(())
}

/// True if no reward needs a model for its own score.
fn is_only_for_checks(model: &ServedModel) -> bool {
    model.is_only_for_rewards && model.rewards.iter().all(|reward| reward.definition.kind == RewardKind::Check)
}

impl ModelShape {
    fn read(path: &Path) -> Result<Self> {
        let config: Value = serde_json::from_slice(&read(path)?).map_err(|error| Error::in_file(path, error))?;
        let number = |name: &str| {
            let value = config["text_config"][name].as_u64().or(config[name].as_u64());
            value
                .and_then(|value| u32::try_from(value).ok())
                .ok_or_else(|| Error::in_file(path, format!("{name} is missing")))
        };
        Ok(Self {
            architecture: config["architectures"][0].as_str().unwrap_or_default().to_owned(),
            vocab: number("vocab_size")?,
            max_positions: number("max_position_embeddings")? as usize,
        })
    }
}

fn read_sources(folder: &Path, spec: &ModelSpec, shape: &ModelShape) -> Result<Sources> {
    let mut files = tokenizer_files_in(folder)?;
    if files.tokenizer.is_empty() {
        let model =
            read(&folder.join(SENTENCEPIECE)).map_err(|_| Error::in_file(folder, "it has no tokenizer.json"))?;
        let converted = prompt::tokenizer_from_sentencepiece(&model, files.tokenizer_config.as_deref());
        files.tokenizer = converted.map_err(|error| Error::in_file(folder, error))?;
    }

    Ok(Sources {
        chat_template: spec.chat_template.as_deref().map(read).transpose()?.or(files.chat_template),
        model_config: Some(read(&folder.join(CONFIG))?),
        rule: ReadRule { start: spec.readout.bos.unwrap_or(ReadRule::LAST_TOKEN.start), ..ReadRule::LAST_TOKEN },
        vocab_size: Some(shape.vocab),
        max_positions: shape.max_positions,
        ..files
    })
}

/// Returns the length that the engine must hold. A model that only rewards name needs no more than they do.
fn needed_length(served: &ServedSpec, model_limit: usize) -> usize {
    let limit = served.max_length.unwrap_or(model_limit);
    if !served.is_only_for_rewards {
        return limit;
    }
    let judged = served.rewards.iter().filter(|reward| reward.judge.is_some());
    judged.map(|reward| reward.options.max_length.unwrap_or(limit)).max().unwrap_or(limit)
}

fn check_room_for_questions(model: &ServedModel) -> Result<()> {
    for reward in model.all_rewards() {
        let max_length = reward.definition.options.max_length.unwrap_or(model.lengths.max);
        if let Some(rule) = reward.judge.as_ref().and_then(|judge| judge.critique_rule())
            && rule.max_tokens >= max_length
        {
            return Err(Error::Settings(format!(
                "{}: the judge may write {} tokens, so max_length {max_length} leaves none for its question: raise \
                 max_length, or lower reasoning.max_tokens",
                reward.definition.name, rule.max_tokens
            )));
        }
    }
    Ok(())
}

/// Returns a digest of everything that turns a text into ids.
fn text_digest(sources: &Sources) -> Result<Digest> {
    let properties = prompt::encoding_properties(sources).map_err(|error| Error::Settings(error.to_string()))?;
    Ok(properties.iter().fold(Digest::default(), |digest, (_, value)| digest.with_text(value)))
}

/// Tokenizes a plain text, and the end token, since models of one family may differ only in their special tokens.
fn samples(encoder: &Encoder, sources: &Sources) -> Result<Vec<TokenizedSample>, conversation::ItemError> {
    let ids = encoder.encode_as_written(SAMPLE_TEXT, usize::MAX, &|| true)?;
    let mut samples = vec![TokenizedSample { text: SAMPLE_TEXT.to_owned(), ids }];

    let config: Value =
        serde_json::from_slice(sources.tokenizer_config.as_deref().unwrap_or_default()).unwrap_or_default();
    if let Some(token) = config["eos_token"].as_str()
        && let Some(id) = encoder.token_id(token)
    {
        samples.push(TokenizedSample { text: token.to_owned(), ids: vec![id] });
    }
    Ok(samples)
}
