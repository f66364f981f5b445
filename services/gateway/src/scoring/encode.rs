//! Turns the inputs of a call into token ids, on the tokenizer threads. The result is a draft in which the invalid
//! conversations have their answers already.

use std::sync::Arc;

use dispatch::{Item, LaneId, QueueKey, TenantId};
use prompt::Steps;
use rayon::iter::{IntoParallelRefIterator, ParallelIterator};

use super::answer::{Answer, AnswerPlace};
use super::cache::CacheKey;
use super::caller::Caller;
use super::draft::{Draft, UnscoredItem};
use super::input::ScoreInput;
use super::model::Model;
use super::options::CallOptions;
use super::outline::outlines;
use super::readout::ReadPlan;
use super::{ScoringService, saturating_u32};
use crate::problem::Problem;
use crate::tenants::Outline;
use crate::tokenizers::{Cancellation, JobCost, MEMORY_LIMIT};

/// An input after it was tokenized.
#[derive(Default)]
struct EncodedInput {
    /// An answer for each conversation. Those of valid conversations are pending.
    answers: Vec<Answer>,
    /// An outline for each conversation; empty if none is valid.
    outlines: Vec<Outline>,
    /// The valid conversations; None if there are none.
    work: Option<UnscoredItem>,
}

/// Size in bytes above which the texts of a call are tokenized one after another, because each may take much memory.
const MAX_PARALLEL_TEXT_BYTES: usize = 32 << 10;
/// Size in bytes up to which token ids are handled on the calling thread. Passing them to another thread would take
/// longer.
const MAX_INLINE_BYTES: usize = 256 << 10;

// === impl ScoringService ===

impl ScoringService {
    /// Renders and tokenizes the inputs.
    pub(super) async fn encode_inputs(
        &self,
        caller: &Caller,
        options: &CallOptions,
        inputs: Arc<[ScoreInput]>,
        lane: LaneId,
    ) -> Result<Draft, Problem> {
        let cost = self.tokenizer_cost(caller, lane, &options.model, &inputs);
        let memory = cost.memory;
        let kind = options.kind;

        // the cache has only scores of the version that is served
        let uses_cache = self.cache.is_enabled() && options.generation.is_none();
        let cache_tenant = uses_cache.then(|| caller.tenant.clone());
        let options = options.clone();
        let encode = move |input: &ScoreInput, is_wanted: &(dyn Fn() -> bool + Sync)| {
            encode_input(&options, input, cache_tenant.as_ref(), is_wanted)
        };

        let encoded: Vec<_> = if cost.bytes <= MAX_INLINE_BYTES && inputs.iter().all(ScoreInput::is_tokenized) {
            inputs.iter().map(|input| encode(input, &|| true)).collect()
        } else {
            let job = move |cancellation: &dyn Cancellation| {
                let is_wanted = || cancellation.is_wanted();
                let encode_or_skip =
                    |input: &ScoreInput| if is_wanted() { encode(input, &is_wanted) } else { EncodedInput::default() };

                if longest_text_bytes(&inputs) > MAX_PARALLEL_TEXT_BYTES {
                    inputs.iter().map(encode_or_skip).collect::<Vec<_>>()
                } else {
                    inputs.par_iter().map(encode_or_skip).collect()
                }
            };
            let result = self.tokenizers.run(cost, caller.deadline, job).await;
            result.map_err(|error| Problem::from_job_error(error, memory))?
        };

        let mut draft = Draft { kind, ..Draft::default() };
        for (index, EncodedInput { answers, outlines, work }) in encoded.into_iter().enumerate() {
            draft.answers.push(answers);
            draft.outlines.push(outlines);
            if let Some(mut work) = work {
                for place in &mut work.places {
                    place.input = index;
                }
                draft.work.push(work);
            }
        }
        Ok(draft)
    }

    /// Returns the cost of tokenizing the inputs. The memory covers rendered text, token ids, and the tokenizer's
    /// working memory.
    pub(super) fn tokenizer_cost(
        &self,
        caller: &Caller,
        lane: LaneId,
        model: &Model,
        inputs: &[ScoreInput],
    ) -> JobCost {
        let bytes = inputs.iter().map(|input| input.bytes).fold(0, usize::saturating_add);

        let longest = longest_text_bytes(inputs);
        let memory_per_text = model.encoder.working_memory(longest);
        let working_memory = if longest > MAX_PARALLEL_TEXT_BYTES {
            memory_per_text
        } else {
            let parallel_texts = inputs.len().min(self.tokenizers.threads());
            memory_per_text.saturating_mul(parallel_texts).min(MEMORY_LIMIT / 2)
        };

        JobCost {
            queue_key: QueueKey { tenant: caller.tenant.clone(), weight: caller.weight, lane },
            bytes,
            memory: bytes.saturating_add(working_memory),
        }
    }
}

/// Tokenizes an input, and stops early once `is_wanted` returns false. With a `cache_tenant`, each conversation gets a
/// key for the score cache.
fn encode_input(
    options: &CallOptions,
    input: &ScoreInput,
    cache_tenant: Option<&TenantId>,
    is_wanted: &(dyn Fn() -> bool + Sync),
) -> EncodedInput {
    let model = &options.model;
    let steps = if input.steps == Steps::None { &options.steps } else { &input.steps };
    let batch = match &input.content {
        Ok(content) => model.encoder.encode_while(content, &options.encoding(), is_wanted),
        Err(error) => prompt::Batch { items: vec![Err(error.clone())], tokenized_bytes: 0, prompt_tokens: 0 },
    };

    let mut answers = Vec::with_capacity(input.conversations);
    // allocate exactly: an empty vector would grow to four places, and most items have one conversation
    let mut places = Vec::with_capacity(input.conversations);
    let mut sequences = Vec::new();
    let mut readouts = Vec::new();
    for conversation in 0..input.conversations {
        // an error in the prompt of a group is reported once, for all of its conversations
        let encoded = match batch.items.get(conversation).or(batch.items.last()) {
            Some(Ok(encoded)) => encoded,
            Some(Err(error)) => {
                answers.push(Answer { result: Err(options.problem(error)), ..Answer::invalid(error) });
                continue;
            }
            None => {
                answers.push(Answer::pending());
                continue;
            }
        };
        let plan = match ReadPlan::new(&model.encoder, &encoded.ids, steps, options.kind) {
            Ok(plan) => plan,
            Err(error) => {
                answers.push(Answer::invalid(&error));
                continue;
            }
        };

        let cache_key =
            cache_tenant.map(|tenant| CacheKey::new(tenant, &model.name, plan.ids).with_readout(&plan.readout));
        // the caller fills in the index of the input
        places.push(AnswerPlace { input: 0, conversation, score_place: plan.score_place, cache_key, promise: None });
        sequences.push(plan.ids);
        readouts.push(plan.readout);
        answers.push(Answer {
            tokens: saturating_u32(encoded.ids.len()),
            truncated_from: saturating_u32(encoded.truncated_from.unwrap_or_default()),
            ..Answer::pending()
        });
    }

    if sequences.is_empty() {
        return EncodedInput { answers, ..EncodedInput::default() };
    }
    let item = Item::new(&sequences, batch.prompt_tokens).with_readouts(readouts);
    let outlines = input.content.as_ref().map(outlines).unwrap_or_default();
    EncodedInput { answers, outlines, work: Some(UnscoredItem { item, places }) }
}

fn longest_text_bytes(inputs: &[ScoreInput]) -> usize {
    inputs.iter().map(|input| input.longest_text_bytes).max().unwrap_or_default()
}
