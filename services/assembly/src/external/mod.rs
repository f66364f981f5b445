//! Opens a model whose weights are in an engine: a judge in vLLM or llama.cpp, or a reward model in vLLM.

mod classifier;
mod model_files;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use architecture::ReadRule;
use checkpoint::{Digest, HubOptions};
use engine_client::{Endpoint, ExpectedModel, TokenizedSample};
use gateway::{ClassLabels, EngineTask, LengthLimits, ServedEngine, ServedModel};
use prompt::{Encoder, Sources};
use reward::RewardKind;
use serde_json::{Value, json};

use self::model_files::ModelFiles;
use crate::encoder_model::check_decoder_choices;
use crate::error::{Error, Result};
use crate::judges::{Judges, QuotedModel};
use crate::served::{ServedSpec, check_rewards};
use crate::spec::ModelSpec;
use crate::swift::SwiftArguments;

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
    /// Maximum number of questions at one URL; by default as many as keep it busy.
    pub window: Option<usize>,
    /// Maximum time of one attempt at a question.
    pub timeout: Duration,
    /// True if tenants may reuse each other's cached prefixes.
    pub shares_prefixes: bool,
    /// The file with the known answers of a reward model.
    pub known_answers: Option<PathBuf>,
}

/// Returns a model with an engine as a gateway serves it. It does not connect. A model without a judge is a reward model.
///
/// # Errors
/// If the model, its tokenizer, its known answers, a judge or a reward cannot be used.
pub fn serve_through_engine(
    spec: &ModelSpec,
    engine: EngineSpec,
    served: ServedSpec,
    hub: &HubOptions,
) -> Result<ServedModel> {
    let is_judge = !spec.judges.is_empty();
    let files = ModelFiles::locate(&spec.source, if is_judge { &[] } else { &classifier::OTHER_FILES }, hub)?;
    let rule = if is_judge { ReadRule::LAST_TOKEN } else { classifier::select_head(&files, spec)?.rule };
    check_decoder_choices(spec)?;
    let swift_arguments = if is_judge { None } else { SwiftArguments::read(&files.folder) };
    let (sources, encoder) = load_encoder(&files, spec, rule, swift_arguments.as_ref())?;

    let quoted =
        QuotedModel { config: &files.config_path(), chat_template: spec.chat_template.as_deref(), source: None };
    let judges = Judges::read(&spec.judges, &quoted, hub)?;
    judges.check(&encoder)?;

    let EngineSpec { endpoints, name, window, timeout, shares_prefixes, known_answers } = engine;
    let task = if is_judge {
        EngineTask::Judge
    } else {
        if let Some(arguments) = swift_arguments {
            arguments.warn_of_template(&encoder);
        }
        EngineTask::Classify(classifier::known_answers(&files, spec, known_answers.as_deref(), &encoder)?)
    };
    let max_length = needed_length(&served, files.max_positions, is_judge);
    // a reward model is truncated as at replicas, so that it has the same scores
    let default_length = if is_judge {
        max_length
    } else {
        LengthLimits::new(served.max_length, max_length, served.step_tokens).default
    };
    let text_digest = text_digest(&sources)?;
    let samples = samples(&encoder, &sources).map_err(|error| Error::in_file(&files.folder, error))?;
    let fingerprint = fingerprint(text_digest.with_text(&name), &task);
    let expected = ExpectedModel { name, max_length, samples };

    let model = ServedModel {
        name: served.name,
        aliases: served.aliases,
        path: served.path,
        adapters: Vec::new(),
        judge: judges.own().cloned(),
        engine: Some(Arc::new(ServedEngine {
            endpoints,
            expected,
            task,
            fingerprint,
            window,
            timeout,
            shares_prefixes,
            passed: BTreeMap::new(),
        })),
        rewards: judges.attach(served.rewards),
        is_only_for_rewards: served.is_only_for_rewards,
        encoder,
        architecture: files.class().to_owned(),
        pools_tokens: false,
        class_labels: (!is_judge).then(|| class_labels(&files)),
        lengths: LengthLimits { required: max_length, default: default_length, max: max_length },
        vocab: files.vocab,
        features: 0,
        text_digest: text_digest.to_string(),
        equivalent_text_digest: String::new(),
        tool_template_digest: String::new(),
    };
    check_rewards(&model, max_length)?;
    check_room_for_questions(&model)?;
    Ok(model)
}

/// Loads the tokenizer and the chat template. Unless the user has chosen a template, ms-swift's training decides.
fn load_encoder(
    files: &ModelFiles,
    spec: &ModelSpec,
    rule: ReadRule,
    swift_arguments: Option<&SwiftArguments>,
) -> Result<(Sources, Encoder)> {
    let build = |sources: &_| Encoder::new(sources).map_err(|error| Error::in_file(&files.folder, error));
    let mut sources = files.sources(spec, rule)?;
    let mut encoder = build(&sources)?;
    if let Some(arguments) = swift_arguments
        && spec.chat_template.is_none()
    {
        arguments.check_template(&encoder)?;
        sources.trained_template = arguments.trained_template(&encoder);
        if sources.trained_template.is_some() {
            encoder = build(&sources)?;
        }
    }
    Ok((sources, encoder))
}

/// Checks the engines of these models. A URL may be down while another one of its model works.
pub(crate) async fn check_engines(models: &mut [ServedModel]) -> Result<()> {
    for model in models {
        let is_needed = !is_only_for_checks(model);
        let Some(engine) = model.engine.as_mut().map(Arc::make_mut) else { continue };

        let mut outage = None;
        for (index, error) in engine.check_all().await {
            let problem = format!("{}: the engine at {} {error}", model.name, engine.endpoints[index].url());
            if matches!(error, engine_client::Error::Mismatch(_)) {
                return Err(Error::Settings(problem));
            }
            outage = Some(problem);
        }
        if is_needed
            && engine.passed.is_empty()
            && let Some(problem) = outage
        {
            return Err(Error::Settings(format!("{problem}; wait until it serves, or correct engine.urls")));
        }
    }
    Ok(())
}

/// True if no reward needs a model for its own score.
fn is_only_for_checks(model: &ServedModel) -> bool {
    model.is_only_for_rewards && model.rewards.iter().all(|reward| reward.definition.kind == RewardKind::Check)
}

/// Returns the fingerprint of an engine's scores, whose bits depend on its batch. Only known answers tell its weights.
fn fingerprint(mut digest: Digest, task: &EngineTask) -> String {
    if let EngineTask::Classify(known) = task {
        for answer in known.answers() {
            digest = digest.with_text(&json!([*answer.ids, answer.score.to_bits()]).to_string());
        }
    }
    ServedEngine::FINGERPRINT_PREFIX.to_owned() + &digest.to_string()[..FINGERPRINT_DIGITS]
}

fn class_labels(files: &ModelFiles) -> ClassLabels {
    let names = files.config["id2label"]["0"].as_str().map(str::to_owned).into_iter().collect();
    ClassLabels::new(names, files.config["problem_type"].as_str())
}

/// Returns the length that the engine must hold. A model that only rewards name needs no more than they do.
fn needed_length(served: &ServedSpec, model_limit: usize, is_judge: bool) -> usize {
    let limit = served.max_length.unwrap_or(model_limit);
    if !served.is_only_for_rewards {
        return limit;
    }
    let computed = served.rewards.iter().filter(|reward| reward.judge.is_some() == is_judge);
    computed.map(|reward| reward.options.max_length.unwrap_or(limit)).max().unwrap_or(limit)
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
