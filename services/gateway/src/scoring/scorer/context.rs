//! The arguments and the results of a scorer's work on one input.

use conversation::{ItemError, ItemErrorKind};
use dispatch::{Item, TenantId};
use judge::{Question, Tally};
use prompt::{Encoded, Encoder, Steps};
use protocol::ReadoutKind;

use crate::lengths::REPLICA_LIMIT_ADVICE;
use crate::problem::Problem;
use crate::scoring::answer::{Answer, AnswerPlace, CacheEntry};
use crate::scoring::cache::CacheKey;
use crate::scoring::readout::ReadPlan;
use crate::scoring::size::{CONVERSATION_BYTES, InputSize, ResultMeter, TOKEN_BYTES};
use crate::scoring::slot::AnswerSlot;
use crate::tokenizers::IsWanted;

/// The parts of a call and of its model that decide how an input is encoded.
pub(crate) struct EncodeContext<'a> {
    pub(crate) model_name: &'a str,
    pub(crate) encoder: &'a Encoder,
    pub(crate) vocab: u32,
    pub(crate) encoding: prompt::Options,
    /// True if the limit on the length is neither the caller's nor the model's, but what the replicas hold.
    pub(crate) is_limited_by_replicas: bool,

    pub(crate) kind: ReadoutKind,
    /// The steps of inputs that name none.
    pub(crate) steps: &'a Steps,
    /// False for an engine, which returns only the values at the last token.
    pub(crate) can_read_steps: bool,
    pub(crate) is_normalized: bool,
    /// True if labels are read after a critique.
    pub(crate) reasons: bool,
    pub(crate) wants_token_texts: bool,

    /// The tenant whose score cache is used; None if the call does not use the cache.
    pub(crate) cache_tenant: Option<&'a TenantId>,
    pub(crate) meter: &'a ResultMeter,
    pub(crate) is_wanted: IsWanted<'a>,
}

/// An input as work for replicas.
#[derive(Default)]
pub(in crate::scoring) struct EncodedInput {
    /// An answer for each sequence: a conversation, or a question of a judge. Those of valid ones are pending.
    pub(crate) answers: Vec<AnswerSlot>,
    /// The valid sequences.
    pub(crate) work: Vec<UnscoredItem>,
    /// The way to combine the answers, if they are those of questions.
    pub(crate) tally: Option<Box<Tally>>,
}

/// Sequences that are computed together, and the places of their answers.
pub(in crate::scoring) struct UnscoredItem {
    pub(crate) item: Item,
    pub(crate) places: Vec<AnswerPlace>,
}

/// The rendered and tokenized form of a conversation.
pub(crate) struct TokenizedText {
    /// The rendered text; empty for token ids, or if rendering fails.
    pub(crate) text: String,
    pub(crate) encoded: Result<Encoded, Problem>,
    /// The text of each token; empty unless it is wanted and known.
    pub(crate) token_texts: Vec<String>,
    /// The questions that a judge asks about it. The other fields are those of the first.
    pub(crate) questions: Vec<Question>,
}

/// Number of copies of a tokenized text: itself, and the response that is made of it.
const TEXT_COPIES: usize = 2;
/// Memory in bytes of the text of one token.
const TOKEN_TEXT_BYTES: usize = 32;

// === impl EncodeContext ===

impl EncodeContext<'_> {
    /// Converts an error of the encoder. Adds advice if a conversation is too long for the replicas.
    pub(crate) fn problem(&self, error: &ItemError) -> Problem {
        let mut problem = Problem::from(error);
        if self.is_limited_by_replicas && matches!(error.kind, ItemErrorKind::TooLong { .. }) {
            problem.message = format!("{}, {REPLICA_LIMIT_ADVICE}", problem.message);
        }
        if self.reasons && matches!(error.kind, ItemErrorKind::TooLong { .. }) {
            problem.message += ", which max_length leaves beside the judge's reasoning.max_tokens";
        }
        problem
    }

    /// Returns the answer for a sequence that cannot be encoded.
    pub(crate) fn refuse(&self, error: &ItemError) -> Answer {
        Answer { result: Err(self.problem(error)), ..Answer::invalid(error) }
    }

    /// Returns the place of the answer for the sequence with this index. The draft fills in the index of the input.
    pub(super) fn place(&self, index: usize, plan: &ReadPlan<'_>) -> AnswerPlace {
        let cache_entry = match self.cache_tenant {
            Some(tenant) => {
                let key = CacheKey::new(tenant, self.model_name, plan.ids).with_readout(&plan.readout);
                CacheEntry::Key(if self.reasons { key.after_critique() } else { key })
            }
            None => CacheEntry::Unused,
        };
        AnswerPlace { input: 0, conversation: index, score_place: plan.score_place, cache_entry }
    }
}

// === impl TokenizedText ===

impl TokenizedText {
    /// Returns the size of an input whose texts and tokens are returned, from its size when it is scored.
    pub(crate) fn size(scored: InputSize, has_token_texts: bool) -> InputSize {
        let token_bytes = if has_token_texts { TOKEN_BYTES + TOKEN_TEXT_BYTES } else { TOKEN_BYTES };
        InputSize {
            min_result_bytes: scored.min_result_bytes + TEXT_COPIES * scored.text_bytes,
            bytes_per_token: TEXT_COPIES * token_bytes,
            ..scored
        }
    }

    /// Returns the bytes of memory that it takes until it is sent.
    pub(super) fn memory(&self) -> usize {
        let mut bytes = self.text.len() + self.token_texts.len() * TOKEN_TEXT_BYTES;
        if let Ok(encoded) = &self.encoded {
            bytes += encoded.ids.len() * TOKEN_BYTES;
        }
        bytes += self.questions.iter().map(Question::bytes).sum::<usize>();
        CONVERSATION_BYTES + TEXT_COPIES * bytes
    }

    /// Returns the result of a conversation that cannot be rendered.
    pub(crate) fn failed(problem: Problem) -> Self {
        Self { text: String::new(), encoded: Err(problem), token_texts: Vec::new(), questions: Vec::new() }
    }

    /// Returns the result of a rendered conversation, with the text of each token if the call wants it.
    pub(super) fn new(context: &EncodeContext<'_>, text: String, encoded: Result<Encoded, Problem>) -> Self {
        let token_texts = match &encoded {
            Ok(encoded) if context.wants_token_texts && !text.is_empty() && (context.is_wanted)() => {
                context.encoder.token_texts(&text, &encoded.ids)
            }
            _ => None,
        };
        Self { text, encoded, token_texts: token_texts.unwrap_or_default(), questions: Vec::new() }
    }
}
