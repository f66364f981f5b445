//! Returns the rendered text and the token ids of conversations, without scoring them.

use judge::{Judge, Question, Questionnaire};
use prompt::{Encoded, ItemError};
use rayon::iter::{IntoParallelIterator, ParallelIterator};
use tracing::Instrument;

use super::{CallOptions, Caller, ScoreInput, ScoringService, judging};
use crate::problem::Problem;
use crate::tokenizers::Cancellation;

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

// === impl TokenizedText ===

impl TokenizedText {
    /// Returns the result of a conversation that cannot be rendered.
    pub(crate) fn failed(problem: Problem) -> Self {
        Self { text: String::new(), encoded: Err(problem), token_texts: Vec::new(), questions: Vec::new() }
    }

    /// Returns the result of a rendered conversation, with the text of each token if the call wants it.
    fn new(options: &CallOptions, text: String, encoded: Result<Encoded, Problem>, is_wanted: bool) -> Self {
        let token_texts = match &encoded {
            Ok(encoded) if options.wants_token_texts && !text.is_empty() && is_wanted => {
                options.model.encoder.token_texts(&text, &encoded.ids)
            }
            _ => None,
        };
        Self { text, encoded, token_texts: token_texts.unwrap_or_default(), questions: Vec::new() }
    }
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

        let mut cost = self.tokenizer_cost(caller, self.new_lane(), options, &inputs);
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
            let tokenize_or_skip = |input: ScoreInput| match options.judge() {
                _ if !is_wanted() => Vec::new(),
                Some(judge) => tokenize_questions(judge, &options, &input, &is_wanted),
                None => tokenize_input(&options, &input, &is_wanted),
            };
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
        TokenizedText::new(options, text, encoded, is_wanted())
    };
    (0..input.conversations).map(conversation).collect()
}

/// Renders and tokenizes the questions of a judge about each conversation of an input.
fn tokenize_questions(
    judge: &Judge,
    options: &CallOptions,
    input: &ScoreInput,
    is_wanted: &(dyn Fn() -> bool + Sync),
) -> Vec<TokenizedText> {
    let failed = |error: &ItemError| TokenizedText::failed(options.problem(error));
    let Questionnaire { questions, tally } = match judging::ask(judge, options, input, is_wanted) {
        Ok(questionnaire) => questionnaire,
        Err(error) => return (0..input.conversations).map(|_| failed(&error)).collect(),
    };

    let mut questions = questions.into_iter();
    let conversation = |response: usize| {
        let own: Vec<_> = questions.by_ref().take(tally.own_questions(response).len()).collect();
        let own: Vec<Question> = match own.into_iter().collect() {
            Ok(own) => own,
            Err(error) => return failed(&error),
        };
        let Some(first) = own.first() else { return TokenizedText::failed(Problem::internal()) };
        let first = TokenizedText::new(options, first.text.clone(), Ok(first.encoded.clone()), is_wanted());
        TokenizedText { questions: own, ..first }
    };
    (0..input.conversations).map(conversation).collect()
}
