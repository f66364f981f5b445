//! Turns the inputs of a call into token ids. The result is a draft in which the invalid conversations have their
//! answers already.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use conversation::ItemError;
use dispatch::{LaneId, TenantId};
use prompt::Encoder;
use proto::v1::ProblemCode;

use super::ScoringService;
use super::answer::Answer;
use super::blame::Trial;
use super::caller::Caller;
use super::conversion::Conversion;
use super::draft::Draft;
use super::input::ScoreInput;
use super::model_options::ModelOptions;
use super::scorer::EncodedInput;
use super::size::{InputSize, ResultMeter, too_large};
use crate::problem::Problem;
use crate::runs::{Outline, outlines};
use crate::tokenizers::IsWanted;

/// Turns the inputs of a call into work.
struct InputEncoder {
    options: ModelOptions,
    /// The tenant whose score cache is used; None if the call does not use the cache.
    cache_tenant: Option<TenantId>,
    /// The tokens that the inputs so far will take in the model's queue.
    queue_tokens: AtomicU64,
}

// === impl ScoringService ===

impl ScoringService {
    /// Renders and tokenizes the inputs.
    pub(super) async fn encode_inputs(
        &self,
        caller: &Caller,
        options: &ModelOptions,
        inputs: Arc<[ScoreInput]>,
        lane: LaneId,
    ) -> Result<Draft, Problem> {
        // the cache has only scores of the version that is served, and of those that pins select
        let uses_cache = self.cache.is_enabled() && options.generation.is_none();
        let cache_tenant = match options.pinned_generation {
            _ if !uses_cache => None,
            // a call must not wait for the same conversation in a call with other weights
            Some(generation) => Some(TenantId::new(&format!("{} · {generation}", caller.tenant.as_str()))),
            None => Some(caller.tenant.clone()),
        };
        let encoder = InputEncoder { options: options.clone(), cache_tenant, queue_tokens: AtomicU64::new(0) };

        let mut draft = Draft::new(options.replica_kind());
        for (encoded, outlines) in self.convert(caller, lane, encoder, inputs).await? {
            draft.push(encoded, outlines);
        }
        Ok(draft)
    }
}

// === impl InputEncoder ===

impl Conversion for InputEncoder {
    /// The work, and an outline for each conversation unless the input is refused.
    type Output = (EncodedInput, Vec<Outline>);

    fn encoder(&self) -> &Encoder {
        &self.options.model.encoder
    }

    fn size(&self, input: &ScoreInput) -> InputSize {
        self.options.size(input)
    }

    fn convert(
        &self,
        input: &ScoreInput,
        meter: &ResultMeter,
        is_wanted: IsWanted<'_>,
    ) -> Result<Self::Output, ItemError> {
        let context = self.options.context(self.cache_tenant.as_ref(), meter, is_wanted);
        let mut encoded = self.options.scorer().encode(&context, input)?;
        Trial { options: &self.options, input, is_wanted }.assign_blame(&mut encoded.answers);

        let step_tokens = self.options.model.backend.runner.step_tokens();
        let tokens = encoded.work.iter().map(|work| work.item.queue_tokens(step_tokens)).sum();
        self.check_queue_holds(tokens).map_err(|reason| too_large(&reason))?;
        self.queue_tokens.fetch_add(tokens, Ordering::Relaxed);

        match &input.content {
            // a state has no reward, so it stays out of the statistics
            Ok(content) if !input.is_state => {
                Ok((encoded, outlines(content, context.encoding.messages.reading().format)))
            }
            _ => Ok((encoded, Vec::new())),
        }
    }

    fn refuse(&self, input: &ScoreInput, error: &ItemError) -> Self::Output {
        let answers = vec![Answer::invalid(error).into(); input.conversations];
        (EncodedInput { answers, ..EncodedInput::default() }, Vec::new())
    }

    fn check_call(&self) -> Result<(), Problem> {
        let result = self.check_queue_holds(self.queue_tokens.load(Ordering::Relaxed));
        result.map_err(|reason| Problem::new(ProblemCode::TooLarge, format!("{reason}: send smaller requests")))
    }
}

impl InputEncoder {
    /// Returns the reason why even an empty queue would refuse this many tokens.
    fn check_queue_holds(&self, tokens: u64) -> Result<(), String> {
        let limit = self.options.model.backend.max_call_tokens;
        if tokens <= limit {
            return Ok(());
        }
        Err(format!(
            "{tokens} tokens exceed the capacity of the queue for one call, {limit} (half of limits.queue_tokens)"
        ))
    }
}
