//! Turns the inputs of a call into token ids, on the tokenizer threads. The result is a draft in which the invalid
//! conversations have their answers already.

use std::sync::Arc;

use dispatch::{Item, LaneId, QueueKey, TenantId};
use judge::{Judge, Questionnaire, Tally};
use prompt::{ItemError, ItemErrorKind, Steps};
use protocol::ReadoutKind;
use rayon::iter::{IntoParallelRefIterator, ParallelIterator};

use super::ScoringService;
use super::answer::{Answer, AnswerPlace};
use super::cache::CacheKey;
use super::caller::Caller;
use super::draft::{Draft, JudgedInput, UnscoredItem};
use super::input::ScoreInput;
use super::judging;
use super::options::CallOptions;
use super::outline::outlines;
use super::preferences;
use super::readout::{ReadPlan, check_labels};
use crate::problem::Problem;
use crate::tenants::Outline;
use crate::tokenizers::{Cancellation, JobCost, MEMORY_LIMIT};

/// An input after it was tokenized.
#[derive(Default)]
struct EncodedInput {
    /// An answer for each conversation, or for each question of a judge. Those of valid ones are pending.
    answers: Vec<Answer>,
    /// An outline for each conversation; empty if none is valid.
    outlines: Vec<Outline>,
    /// The valid conversations or questions.
    work: Vec<UnscoredItem>,
    /// The way to combine the answers, if they are those of questions.
    tally: Option<Tally>,
}

/// Turns the inputs of a call into work.
struct InputEncoder {
    options: CallOptions,
    /// The tenant whose score cache is used; None if the call does not use the cache.
    cache_tenant: Option<TenantId>,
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
        let cost = self.tokenizer_cost(caller, lane, options, &inputs);
        let memory = cost.memory;
        let kind = options.replica_kind();
        let responses: Vec<usize> = inputs.iter().map(|input| input.conversations).collect();

        // the cache has only scores of the version that is served
        let uses_cache = self.cache.is_enabled() && options.generation.is_none();
        let is_tokenized = options.judge().is_none() && inputs.iter().all(ScoreInput::is_tokenized);
        let encoder =
            InputEncoder { options: options.clone(), cache_tenant: uses_cache.then(|| caller.tenant.clone()) };
        let encode = move |input: &ScoreInput, is_wanted: &(dyn Fn() -> bool + Sync)| encoder.encode(input, is_wanted);

        let encoded: Vec<_> = if cost.bytes <= MAX_INLINE_BYTES && is_tokenized {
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
        for (index, EncodedInput { answers, outlines, work, tally }) in encoded.into_iter().enumerate() {
            draft.answers.push(answers);
            draft.outlines.push(outlines);
            draft.judged.extend(tally.map(|tally| JudgedInput { input: index, responses: responses[index], tally }));
            for mut work in work {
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
        options: &CallOptions,
        inputs: &[ScoreInput],
    ) -> JobCost {
        let input_bytes = |input: &ScoreInput| match options.judge() {
            Some(judge) => judging::memory_for_questions(judge, input),
            None => input.bytes,
        };
        let bytes = inputs.iter().map(input_bytes).fold(0, usize::saturating_add);

        let longest = longest_text_bytes(inputs);
        let memory_per_text = options.model.encoder.working_memory(longest);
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

// === impl InputEncoder ===

impl InputEncoder {
    /// Tokenizes an input, and stops early once `is_wanted` returns false.
    fn encode(&self, input: &ScoreInput, is_wanted: &(dyn Fn() -> bool + Sync)) -> EncodedInput {
        let result = match self.options.judge() {
            Some(judge) => self.encode_questions(judge, input, is_wanted),
            None => self.encode_conversations(input, is_wanted),
        };
        let mut encoded = result.unwrap_or_else(|error| EncodedInput {
            answers: vec![self.refuse(&error); input.conversations],
            ..EncodedInput::default()
        });

        // a state has no reward, so it stays out of the statistics
        if !encoded.work.is_empty() && !input.is_state {
            encoded.outlines = input.content.as_ref().map(outlines).unwrap_or_default();
        }
        encoded
    }

    fn encode_conversations(
        &self,
        input: &ScoreInput,
        is_wanted: &(dyn Fn() -> bool + Sync),
    ) -> Result<EncodedInput, ItemError> {
        let CallOptions { model, kind, .. } = &self.options;
        let content = input.content.as_ref().map_err(Clone::clone)?;
        if input.rubric.is_some() {
            let message = "the model is no judge: omit the rubric, or serve a language model with --judge";
            return Err(ItemErrorKind::Rubric(message.to_owned()).at("rubric"));
        }
        preferences::check_input(&self.options, input)?;
        if *kind == ReadoutKind::Labels {
            check_labels(&input.labels, model.vocab)?;
        }

        let steps = if input.steps == Steps::None { &self.options.steps } else { &input.steps };
        let batch = model.encoder.encode_while(content, &self.options.encoding(), is_wanted);

        let mut answers = Vec::with_capacity(input.conversations);
        let mut plans = Vec::new();
        for conversation in 0..input.conversations {
            // an error in the prompt of a group is reported once, for all of its conversations
            let Some(encoded) = batch.items.get(conversation).or(batch.items.last()) else {
                answers.push(Answer::pending());
                continue;
            };
            let answer = encoded.as_ref().map_err(Clone::clone).and_then(|encoded| {
                let plan = match kind {
                    ReadoutKind::Labels => ReadPlan::for_labels(&encoded.ids, &input.labels),
                    _ => ReadPlan::new(&model.encoder, &encoded.ids, steps, *kind)?,
                };
                plans.push((conversation, plan));
                Ok(Answer::pending_for(encoded))
            });
            answers.push(answer.unwrap_or_else(|error| self.refuse(&error)));
        }

        let work = self.unscored_item(plans, batch.prompt_tokens).into_iter().collect();
        Ok(EncodedInput { answers, work, ..EncodedInput::default() })
    }

    fn encode_questions(
        &self,
        judge: &Judge,
        input: &ScoreInput,
        is_wanted: &(dyn Fn() -> bool + Sync),
    ) -> Result<EncodedInput, ItemError> {
        let Questionnaire { questions, tally } = judging::ask(judge, &self.options, input, is_wanted)?;

        let plan = |index: usize| {
            let question = questions.get(index)?.as_ref().ok()?;
            Some((index, ReadPlan::for_labels(&question.encoded.ids, &question.labels)))
        };
        let ranges = judging::shared_ranges(&tally, input.conversations).into_iter();
        let work = ranges.filter_map(|range| self.unscored_item(range.filter_map(plan).collect(), 0)).collect();

        let answers = questions.iter().map(|question| match question {
            Ok(question) => Answer::pending_for(&question.encoded),
            Err(error) => self.refuse(error),
        });
        Ok(EncodedInput { answers: answers.collect(), work, tally: Some(tally), outlines: Vec::new() })
    }

    /// Makes one item of conversations, each with the index of its answer. Returns None if there are none.
    fn unscored_item(&self, plans: Vec<(usize, ReadPlan<'_>)>, prompt_tokens: usize) -> Option<UnscoredItem> {
        if plans.is_empty() {
            return None;
        }

        let model = &self.options.model.name;
        let place = |(conversation, plan): &(usize, ReadPlan<'_>)| {
            let key = |tenant| CacheKey::new(tenant, model, plan.ids).with_readout(&plan.readout);
            let cache_key = self.cache_tenant.as_ref().map(key);
            // the caller fills in the index of the input
            AnswerPlace {
                input: 0,
                conversation: *conversation,
                score_place: plan.score_place,
                cache_key,
                promise: None,
            }
        };
        let places = plans.iter().map(place).collect();

        let (sequences, readouts): (Vec<_>, Vec<_>) =
            plans.into_iter().map(|(_, plan)| (plan.ids, plan.readout)).unzip();
        Some(UnscoredItem { item: Item::new(&sequences, prompt_tokens).with_readouts(readouts), places })
    }

    fn refuse(&self, error: &ItemError) -> Answer {
        Answer { result: Err(self.options.problem(error)), ..Answer::invalid(error) }
    }
}

fn longest_text_bytes(inputs: &[ScoreInput]) -> usize {
    inputs.iter().map(|input| input.longest_text_bytes).max().unwrap_or_default()
}
