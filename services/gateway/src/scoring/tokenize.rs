//! Returns the rendered text and the token ids of conversations, without scoring them.

use prompt::{Encoded, ItemError};
use rayon::iter::{IntoParallelIterator, ParallelIterator};
use tracing::Instrument;

use super::{CallOptions, Caller, ScoreInput, ScoringService};
use crate::problem::Problem;
use crate::tokenizers::Cancellation;

/// The rendered and tokenized form of a conversation.
pub(crate) struct TokenizedText {
    /// The rendered text; empty for token ids, or if rendering fails.
    pub(crate) text: String,
    pub(crate) encoded: Result<Encoded, Problem>,
    /// The text of each token; empty unless it is wanted and known.
    pub(crate) token_texts: Vec<String>,
}

// === impl ScoringService ===

impl ScoringService {
    /// Renders and tokenizes all inputs. Returns the result of each conversation, in order.
    pub(crate) async fn tokenize(
        &self,
        caller: &Caller,
        options: &CallOptions,
        inputs: Vec<ScoreInput>,
    ) -> Result<Vec<Vec<TokenizedText>>, Problem> {
        self.accounts.authorize(caller.key.as_ref(), &options.model.name, None)?;

        let mut cost = self.tokenizer_cost(caller, self.new_lane(), &options.model, &inputs);
        // the response also holds the rendered text
        cost.memory = cost.memory.saturating_add(cost.bytes);
        if options.wants_token_texts {
            // at worst, each byte is a token with a string of its own
            cost.memory = cost.memory.saturating_add(cost.bytes.saturating_mul(2 * size_of::<String>()));
        }
        let memory = cost.memory;

        let options = options.clone();
        let job = move |cancellation: &dyn Cancellation| {
            let is_wanted = || cancellation.is_wanted();
            let tokenize_or_skip =
                |input: ScoreInput| if is_wanted() { tokenize_input(&options, &input, &is_wanted) } else { Vec::new() };
            inputs.into_par_iter().map(tokenize_or_skip).collect()
        };

        let result = self.tokenizers.run(cost, caller.deadline, job).instrument(caller.span.clone()).await;
        result.map_err(|error| Problem::from_job_error(error, memory))
    }
}

/// Renders and tokenizes each conversation of an input, and stops early once `is_wanted` returns false.
fn tokenize_input(
    options: &CallOptions,
    input: &ScoreInput,
    is_wanted: &(dyn Fn() -> bool + Sync),
) -> Vec<TokenizedText> {
    let encoder = &options.model.encoder;
    let encoding = options.encoding();
    let encodings = match &input.content {
        Ok(content) => encoder.encode_while(content, &encoding, is_wanted).items,
        Err(error) => vec![Err(error.clone())],
    };
    let texts: Vec<Result<String, ItemError>> = match &input.content {
        Ok(content) => encoder.render_while(content, &encoding, is_wanted),
        Err(_) => Vec::new(),
    };

    let conversation = |index: usize| {
        let text = texts.get(index).and_then(|text| text.clone().ok()).unwrap_or_default();
        // an error in the prompt of a group is reported once, for all of its conversations
        let encoded = match encodings.get(index).or(encodings.last()) {
            Some(encoded) => encoded.clone().map_err(|error| options.problem(&error)),
            None => Err(Problem::internal()),
        };
        let token_texts = match &encoded {
            Ok(encoded) if options.wants_token_texts && !text.is_empty() && is_wanted() => {
                encoder.token_texts(&text, &encoded.ids)
            }
            _ => None,
        };
        TokenizedText { text, encoded, token_texts: token_texts.unwrap_or_default() }
    };
    (0..input.conversations).map(conversation).collect()
}
