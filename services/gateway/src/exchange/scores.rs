//! The scores of a request as dialects get them, and the response headers that describe them.

use std::collections::BTreeSet;

use conversation::{Guesses, Unread};
use prompt::SavedActivation;
use reward::MissingReward;
use runtime::axum::http::header::{HeaderMap, HeaderName};

use crate::class_labels::{ClassLabels, DEFAULT_LABEL};
use crate::problem::Problem;
use crate::scoring::{Answer, StageTimes};

/// The scores of a request.
pub(crate) struct ScoringResult {
    /// Id of the request.
    pub(crate) id: String,
    pub(crate) model: String,
    /// True if vLLM returns a row for each token of this model.
    pub(crate) pools_tokens: bool,
    /// The generation of the scores. If there are only fallback rewards, it is the one that would have scored.
    pub(crate) generation: u64,
    /// Seconds since 1970.
    pub(crate) created: u64,
    /// One score for each conversation, in order.
    pub(crate) conversations: Vec<ConversationScore>,
    /// Number of doubts about the reward; None unless it has parts or checks.
    pub(crate) warnings: Option<usize>,
    /// Response headers that describe the scores.
    pub(crate) headers: HeaderMap,
}

/// The score of a conversation.
#[derive(Default)]
pub(crate) struct ConversationScore {
    /// The score, or a value for each label of a judge. Raw, unless probabilities were requested. Never empty.
    pub(crate) outputs: Vec<f32>,
    /// The name of the score among the labels of a classifier.
    pub(crate) label: Option<String>,
    /// The logits of the labels that exclude that of the score.
    pub(crate) rival_logits: Vec<f32>,
    /// The probability that each step is right, for models that score steps.
    pub(crate) steps: Vec<f32>,
    pub(crate) tokens: u32,
    /// True if the score is the reward of the option `missing`.
    pub(crate) is_substitute: bool,
    pub(crate) part_scores: Box<[proto::v1::PartScore]>,
}

/// The number of scored tokens.
const TOKENS_HEADER: HeaderName = HeaderName::from_static("x-assay-tokens");
/// The number of scores from the cache, which cost nothing.
const CACHED_HEADER: HeaderName = HeaderName::from_static("x-assay-cached");
/// The number of responses that got the fallback reward, if any did.
const SUBSTITUTED_HEADER: HeaderName = HeaderName::from_static("x-assay-substituted");
/// The number of truncated conversations, if there are any.
const TRUNCATED_HEADER: HeaderName = HeaderName::from_static("x-assay-truncated");
/// The generation of the weights that scored.
pub(super) const GENERATION_HEADER: HeaderName = HeaderName::from_static("x-assay-generation");
/// The fingerprint of the weights that scored.
const FINGERPRINT_HEADER: HeaderName = HeaderName::from_static("x-assay-fingerprint");
/// The names of the parts of any conversation that did not reach the model.
const UNREAD_HEADER: HeaderName = HeaderName::from_static("x-assay-unread");
/// The names of the guesses behind any conversation.
const GUESSES_HEADER: HeaderName = HeaderName::from_static("x-assay-guesses");
/// Advice on guesses, unread parts and a low label mass.
pub(crate) const WARNING_HEADER: HeaderName = HeaderName::from_static("x-assay-warning");
/// A warning about the reward as a whole, such as a stale calibration. Each warning has a header of its own.
pub(super) const REWARD_WARNING_HEADER: HeaderName = HeaderName::from_static("x-assay-reward-warning");
/// The time in the queue and the time of computation.
const TIMING_HEADER: HeaderName = HeaderName::from_static("server-timing");

/// Returns the response headers that describe these answers.
pub(crate) fn score_headers<'a>(answers: impl Iterator<Item = &'a Answer>, times: StageTimes) -> HeaderMap {
    let mut tokens = 0;
    let mut cached = 0;
    let mut substituted = 0;
    let mut truncated = 0;
    let mut unread = Unread::default();
    let mut guesses = Guesses::default();
    let mut generations = BTreeSet::new();
    let mut fingerprints = BTreeSet::new();
    for answer in answers {
        cached += u32::from(answer.cached);
        substituted += u32::from(answer.substitute.is_some());
        guesses = guesses | answer.guesses;
        if let Ok(score) = &answer.result {
            unread = unread | answer.unread;
            truncated += u32::from(answer.truncated_from > 0);
            tokens += u64::from(answer.tokens);
            generations.insert(score.stamp.generation);
            fingerprints.insert(&*score.fingerprint);
        }
    }

    let generations: Vec<_> = generations.iter().map(ToString::to_string).collect();
    let queue_ms = times.queue_time().as_secs_f64() * 1e3;
    let compute_ms = times.compute_time().as_secs_f64() * 1e3;
    let mut headers = vec![
        (TOKENS_HEADER, tokens.to_string()),
        (CACHED_HEADER, cached.to_string()),
        (GENERATION_HEADER, generations.join(", ")),
        (FINGERPRINT_HEADER, Vec::from_iter(fingerprints).join(", ")),
        (TIMING_HEADER, format!("queue;dur={queue_ms:.3}, compute;dur={compute_ms:.3}")),
    ];
    if substituted > 0 {
        headers.push((SUBSTITUTED_HEADER, substituted.to_string()));
    }
    if truncated > 0 {
        headers.push((TRUNCATED_HEADER, truncated.to_string()));
    }
    if !unread.is_empty() {
        headers.extend([(UNREAD_HEADER, unread.to_string()), (WARNING_HEADER, unread.describe())]);
    } else if !guesses.is_empty() {
        headers.push((WARNING_HEADER, guesses.describe()));
    }
    if !guesses.is_empty() {
        headers.push((GUESSES_HEADER, guesses.to_string()));
    }
    headers.into_iter().filter_map(|(name, value)| Some((name, value.try_into().ok()?))).collect()
}

/// Applies the `saved` activation, or else converts scores to probabilities. Returns the name of the function. A fixed
/// substitute stays as it is.
pub(super) fn activate_all<'a>(
    conversations: &mut [ConversationScore],
    missing: MissingReward,
    saved: Option<&'a SavedActivation>,
) -> Result<&'a str, Problem> {
    let mut name = "none";
    let mut lowest = f32::MAX;
    for conversation in conversations.iter_mut().filter(|conversation| !conversation.is_substitute) {
        name = match saved {
            Some(saved) => conversation.activate_as_saved(saved)?,
            None => conversation.activate(),
        };
        lowest = conversation.score().min(lowest);
    }

    // with several labels, the lowest logit need not have the lowest probability
    if missing == MissingReward::Lowest {
        for conversation in conversations.iter_mut().filter(|conversation| conversation.is_substitute) {
            conversation.outputs = vec![lowest];
        }
    }
    Ok(name)
}

// === impl ConversationScore ===

impl ConversationScore {
    pub(crate) fn new(answer: Answer, labels: Option<&ClassLabels>) -> Result<Self, Problem> {
        if let Some(reward) = answer.substitute {
            return Ok(Self {
                outputs: vec![reward],
                is_substitute: true,
                part_scores: answer.part_scores,
                ..Self::default()
            });
        }

        let score = answer.result?;
        let has_rivals = labels.is_some_and(|labels| labels.are_exclusive);

        Ok(Self {
            outputs: vec![score.outputs.score],
            // of several labels, only the replica knows which one is the score
            label: labels.and_then(|labels| score.output_names.first().or(labels.names.first())).cloned(),
            rival_logits: if has_rivals { score.named_outputs().map(|(_, logit)| logit).collect() } else { Vec::new() },
            steps: score.step_scores(),
            tokens: answer.tokens,
            is_substitute: false,
            part_scores: answer.part_scores,
        })
    }

    /// Returns the name of the score.
    pub(crate) fn label(&self) -> &str {
        self.label.as_deref().unwrap_or(DEFAULT_LABEL)
    }

    /// Returns the first output.
    pub(crate) fn score(&self) -> f32 {
        self.outputs.first().copied().unwrap_or(f32::NAN)
    }

    /// Applies the activation of a cross-encoder to the score. Returns its name.
    fn activate_as_saved<'a>(&mut self, saved: &'a SavedActivation) -> Result<&'a str, Problem> {
        let Some(value) = saved.apply(self.score()) else {
            let message = format!("the model's activation_fn {} is not implemented: omit this field", saved.name());
            return Err(Problem::bad_request("use_activation", message));
        };
        self.outputs = vec![value];
        Ok(saved.name())
    }

    /// Converts the score to a probability: by the softmax if it has rivals, else by the sigmoid. Returns that name.
    pub(crate) fn activate(&mut self) -> &'static str {
        let (name, rivals) = match &self.rival_logits[..] {
            [] => ("sigmoid", &[0.0][..]),
            rivals => ("softmax", rivals),
        };

        let logit = f64::from(self.score());
        let odds_against: f64 = rivals.iter().map(|rival| (f64::from(*rival) - logit).exp()).sum();
        self.outputs = vec![(1.0 / (1.0 + odds_against)) as f32];
        name
    }
}

#[cfg(test)]
mod tests;
