//! Truncates or tokenizes texts before they become part of a conversation.

use std::sync::Arc;

use prompt::{Encoder, Input, ItemError};
use protocol::ReadoutKind;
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

        let truncate = move |encoder: &Encoder, text: &str, _: &dyn Cancellation| {
            encoder.keep_first_tokens(text, max_tokens).map(str::to_owned)
        };
        self.convert_texts(caller, options, texts, truncate).await
    }

    /// Returns the token ids of each text, without adding any. Those of a text beyond the model's limit are incomplete,
    /// but also exceed it.
    pub(crate) async fn tokenize_parts(
        &self,
        caller: &Caller,
        options: &CallOptions,
        texts: Vec<String>,
    ) -> Result<Vec<Vec<u32>>, Problem> {
        self.accounts.authorize(caller.key.as_ref(), &options.model.name, None)?;
        if texts.is_empty() {
            return Ok(Vec::new());
        }

        let max_tokens = options.model.lengths.max;
        let tokenize = move |encoder: &Encoder, text: &str, cancellation: &dyn Cancellation| {
            encoder.encode_as_written(text, max_tokens, &|| cancellation.is_wanted())
        };
        self.convert_texts(caller, options, texts, tokenize).await
    }

    /// Converts each text on a tokenizer thread.
    async fn convert_texts<T: Send + 'static>(
        &self,
        caller: &Caller,
        options: &CallOptions,
        texts: Vec<String>,
        convert: impl Fn(&Encoder, &str, &dyn Cancellation) -> Result<T, ItemError> + Send + 'static,
    ) -> Result<Vec<T>, Problem> {
        let inputs: Vec<_> = texts.into_iter().map(|text| ScoreInput::new(1, Ok(Input::Text(text)))).collect();
        // the cost is that of the texts alone, without the questions of a judge
        let cost =
            self.tokenizer_cost(caller, self.new_lane(), &options.clone().with_kind(ReadoutKind::Labels), &inputs);
        let memory = cost.memory;

        let model = Arc::clone(&options.model);
        let job = move |cancellation: &dyn Cancellation| {
            let converted = inputs.into_iter().filter_map(|input| match input.content {
                Ok(Input::Text(text)) => Some(convert(&model.encoder, &text, cancellation)),
                _ => None,
            });
            converted.collect::<Result<_, ItemError>>()
        };

        let result = self.tokenizers.run(cost, caller.deadline, job).instrument(caller.span.clone()).await;
        let converted = result.map_err(|error| Problem::from_job_error(error, memory))?;
        converted.map_err(|error| Problem::from(&error))
    }
}
