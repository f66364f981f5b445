//! Returns the rendered text and the token ids of conversations, without scoring them.

use conversation::ItemError;
use prompt::{Encoder, Steps};
use tracing::Instrument;

use super::conversion::Conversion;
use super::input::RewardMember;
use super::model_options::ModelOptions;
use super::size::{InputSize, ResultMeter};
use super::{CallOptions, Caller, ScoreInput, ScoringService, TokenizedText};
use crate::problem::Problem;
use crate::tokenizers::IsWanted;

/// Turns the inputs of a call into texts with their tokens.
struct InputTokenizer {
    options: ModelOptions,
}

// === impl ScoringService ===

impl ScoringService {
    /// Renders and tokenizes all inputs. Returns the result of each conversation, in order.
    /// For a reward of several parts, they are those of its first model.
    pub(crate) async fn tokenize(
        &self,
        caller: &Caller,
        options: &CallOptions,
        inputs: Vec<ScoreInput>,
    ) -> Result<Vec<Vec<TokenizedText>>, Problem> {
        self.accounts.authorize(caller.key.as_ref(), &options.reward.name, None)?;

        let mut inputs = options.prepare(&inputs.into());
        if options.single().is_none() {
            inputs = inputs.iter().map(|input| input.for_member(RewardMember::Part(0))).collect();
        }
        let tokenizer = InputTokenizer { options: options.models[0].clone() };
        self.convert(caller, self.new_lane(), tokenizer, inputs).instrument(caller.span.clone()).await
    }
}

// === impl InputTokenizer ===

impl Conversion for InputTokenizer {
    type Output = Vec<TokenizedText>;

    fn encoder(&self) -> &Encoder {
        &self.options.model.encoder
    }

    fn size(&self, input: &ScoreInput) -> InputSize {
        TokenizedText::size(self.options.scorer().size(input, &Steps::None), self.options.wants_token_texts)
    }

    fn convert(
        &self,
        input: &ScoreInput,
        meter: &ResultMeter,
        is_wanted: IsWanted<'_>,
    ) -> Result<Self::Output, ItemError> {
        self.options.scorer().tokenize(&self.options.context(None, meter, is_wanted), input)
    }

    fn refuse(&self, input: &ScoreInput, error: &ItemError) -> Self::Output {
        (0..input.conversations).map(|_| TokenizedText::failed(error.into())).collect()
    }
}
