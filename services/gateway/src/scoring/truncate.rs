//! Truncates or tokenizes texts before they become part of a conversation.

use std::ops::Deref;
use std::sync::Arc;

use conversation::{Content, Input, ItemError, ItemErrorKind};
use prompt::{Encoder, Steps};
use tracing::Instrument;

use super::conversion::Conversion;
use super::size::{InputSize, ResultMeter};
use super::{CallOptions, Caller, ScoreInput, Scorer, ScoringService};
use crate::problem::Problem;
use crate::tokenizers::IsWanted;

/// Applies a function to inputs that are plain texts.
struct TextConversion<F> {
    encoder: Arc<Encoder>,
    function: F,
}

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
        self.accounts.authorize(caller.key.as_ref(), &options.reward.name, None)?;
        // each token covers at least one byte
        if texts.iter().all(|text| text.len() <= max_tokens) {
            return Ok(texts);
        }

        let truncate = move |encoder: &Encoder, text: &str, _: IsWanted<'_>| {
            encoder.keep_first_tokens(text, max_tokens).map(str::to_owned)
        };
        self.convert_texts(caller, options, texts, truncate).await
    }

    /// Returns the token ids of each text, without adding any. Those of a text beyond the model's limit are incomplete,
    /// but also exceed it.
    pub(crate) async fn tokenize_texts(
        &self,
        caller: &Caller,
        options: &CallOptions,
        texts: Vec<String>,
    ) -> Result<Vec<Vec<u32>>, Problem> {
        self.accounts.authorize(caller.key.as_ref(), &options.reward.name, None)?;
        if texts.is_empty() {
            return Ok(Vec::new());
        }

        let max_tokens = options.reward.first_model().lengths.max;
        let tokenize = move |encoder: &Encoder, text: &str, is_wanted: IsWanted<'_>| {
            encoder.encode_as_written(text, max_tokens, is_wanted)
        };
        self.convert_texts(caller, options, texts, tokenize).await
    }

    /// Converts each text on a tokenizer thread.
    async fn convert_texts<T: Deref + Send + 'static>(
        &self,
        caller: &Caller,
        options: &CallOptions,
        texts: Vec<String>,
        function: impl Fn(&Encoder, &str, IsWanted<'_>) -> Result<T, ItemError> + Send + Sync + 'static,
    ) -> Result<Vec<T>, Problem> {
        let inputs = texts.into_iter().map(|text| ScoreInput::valid(Input::text(text))).collect();
        let conversion = TextConversion { encoder: Arc::clone(&options.reward.first_model().encoder), function };
        let results = self.convert(caller, self.new_lane(), conversion, inputs).instrument(caller.span.clone()).await?;
        results.into_iter().collect()
    }
}

// === impl TextConversion ===

impl<T, F> Conversion for TextConversion<F>
where
    T: Deref + Send + 'static,
    F: Fn(&Encoder, &str, IsWanted<'_>) -> Result<T, ItemError> + Send + Sync + 'static,
{
    type Output = Result<T, Problem>;

    fn encoder(&self) -> &Encoder {
        &self.encoder
    }

    fn size(&self, input: &ScoreInput) -> InputSize {
        // each text is one sequence, however the model scores
        Scorer::Head.size(input, &Steps::None)
    }

    fn convert(
        &self,
        input: &ScoreInput,
        meter: &ResultMeter,
        is_wanted: IsWanted<'_>,
    ) -> Result<Self::Output, ItemError> {
        let Ok(Input { content: Content::Text(text), .. }) = input.content.as_deref() else {
            return Err(ItemErrorKind::Empty("text").into());
        };
        let converted = (self.function)(&self.encoder, text, is_wanted)?;
        meter.add(size_of_val(&*converted))?;
        Ok(Ok(converted))
    }

    fn refuse(&self, _input: &ScoreInput, error: &ItemError) -> Self::Output {
        Err(error.into())
    }
}
