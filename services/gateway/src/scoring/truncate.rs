//! Truncates texts to a number of tokens before they become part of a conversation.

use std::sync::Arc;

use prompt::{Input, ItemError};
use tracing::Instrument;

use super::{CallOptions, Caller, ScoreInput, ScoringService};
use crate::problem::Problem;
use crate::tokenizers::Cancellation;

// === impl ScoringService ===

impl ScoringService {
    /// Returns the beginning of each text, with at most `max_tokens` tokens.
    pub(crate) async fn truncate(
        &self,
        caller: &Caller,
        options: &CallOptions,
        texts: Vec<String>,
        max_tokens: usize,
    ) -> Result<Vec<String>, Problem> {
        self.accounts.authorize(caller.key.as_ref(), &options.model.name, None)?;
        // each token covers at least one byte
        if texts.iter().all(|text| text.len() <= max_tokens) {
            return Ok(texts);
        }

        let inputs: Vec<_> = texts.into_iter().map(|text| ScoreInput::new(1, Ok(Input::Text(text)))).collect();
        let cost = self.tokenizer_cost(caller, self.new_lane(), &options.model, &inputs);
        let memory = cost.memory;

        let model = Arc::clone(&options.model);
        let job = move |_: &dyn Cancellation| {
            let truncated = inputs.into_iter().map(|input| match input.content? {
                Input::Text(text) => Ok(model.encoder.keep_first_tokens(&text, max_tokens)?.to_owned()),
                _ => Ok(String::new()),
            });
            truncated.collect::<Result<_, ItemError>>()
        };

        let result = self.tokenizers.run(cost, caller.deadline, job).instrument(caller.span.clone()).await;
        let truncated = result.map_err(|error| Problem::from_job_error(error, memory))?;
        truncated.map_err(|error| Problem::from(&error))
    }
}
