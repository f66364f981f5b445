//! The scored responses to one prompt, and the rows for training that they give. A group keeps only its best and its
//! worst response, so its memory does not depend on its size.

use conversation::{ColumnNames, Content, Conversations, Input, Message, RUBRIC_FIELD, ReadOptions, Role, TOOLS};
use records::{BadRow, Row};
use serde_json::{Map, Value, json};

use crate::PairMessage;

/// The responses of one row, or of consecutive rows with one response each.
#[derive(Debug)]
pub struct ScoredGroup {
    prompt: Vec<Message>,
    /// The variables of the chat template, and the rubric.
    context: Map<String, Value>,
    best: ScoredResponse,
    worst: ScoredResponse,
    scored_responses: usize,
    /// True for a row with several responses. A model may have compared them, so no others can join.
    is_closed: bool,
}

#[derive(Debug)]
struct ScoredResponse {
    turns: Vec<Message>,
    score: f64,
    /// The id of its row.
    id: Option<Value>,
}

/// The reason why a group gives no pair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NoPair {
    /// Only one response has a score.
    OneResponse,
    /// The best and the worst response are equal, or first differ in a turn that the assistant has not written.
    EqualResponses,
    /// All scores are equal.
    Tie,
    /// The scores are closer than the minimum margin.
    SmallMargin,
}

// === impl ScoredGroup ===

impl ScoredGroup {
    /// Reads a row, given the score of each of its conversations. Returns `None` if none has a score.
    ///
    /// # Errors
    /// If the scores do not fit the conversations, or those are not responses to one prompt.
    pub fn read(
        row: &Row,
        scores: &[Option<f64>],
        names: &ColumnNames,
        options: ReadOptions,
    ) -> Result<Option<Self>, BadRow> {
        let scored: Vec<(usize, f64)> =
            (0..).zip(scores).filter_map(|(index, score)| Some((index, (*score)?))).collect();
        let Some(extremes) = best_and_worst(scored.iter().copied()) else { return Ok(None) };

        let conversations = Conversations::read(row, names, options);
        check_scores(&conversations, scores).map_err(|problem| row.error(problem))?;
        let [Some((input, best)), Some((_, worst))] = extremes.map(|(index, _)| find(&conversations, index)) else {
            return Err(row.error("a rendered text or token ids cannot be split into a prompt and a response"));
        };

        let stated_prompt = match &input.content {
            Content::Group { prompt, .. } => Some(prompt.clone()),
            _ => Conversations::read_prompt(row, names, options),
        };
        let length = prompt_length(&best, &worst, stated_prompt.as_deref());
        let length = length.ok_or_else(|| row.error("the responses have no common prompt"))?;

        let mut context = input.variables.to_columns();
        if let Some(tools) = context.get_mut(TOOLS) {
            // as text, because a table of `datasets` gives each tool the parameters of all others
            *tools = tools.to_string().into();
        }
        if let Ok(Some(json)) = &conversations.rubric
            && let Ok(rubric) = serde_json::from_str(json)
        {
            context.insert(RUBRIC_FIELD.to_owned(), rubric);
        }

        let id = row.get("id").unwrap_or_default();
        let [best_score, worst_score] = extremes.map(|(_, score)| score);
        Ok(Some(Self {
            prompt: best[..length].to_vec(),
            context,
            best: ScoredResponse { turns: best[length..].to_vec(), score: best_score, id: id.clone() },
            worst: ScoredResponse { turns: worst[length..].to_vec(), score: worst_score, id },
            scored_responses: scored.len(),
            is_closed: scores.len() > 1,
        }))
    }

    /// Returns the number of responses with a score.
    pub fn scored_responses(&self) -> usize {
        self.scored_responses
    }

    /// True if the next row has a further response to the same prompt.
    pub fn is_continued_by(&self, next: &Self) -> bool {
        !self.is_closed && !next.is_closed && self.prompt == next.prompt && self.context == next.context
    }

    /// Adds the response of such a row.
    pub fn merge(&mut self, next: Self) {
        self.scored_responses += next.scored_responses;
        if next.best.score > self.best.score {
            self.best = next.best;
        }
        if next.worst.score < self.worst.score {
            self.worst = next.worst;
        }
    }

    /// Returns the best response as a line in TRL's conversational prompt-completion format.
    pub fn best_line(&self) -> String {
        self.line([("completion", to_json(&self.best.turns)), ("score", self.best.score.into())])
    }

    /// Returns the best and the worst response as a line in TRL's conversational preference format.
    ///
    /// # Errors
    /// If they show no preference.
    pub fn pair_line(&self, min_margin: f64) -> Result<String, NoPair> {
        let Self { best, worst, .. } = self;
        if self.scored_responses == 1 {
            return Err(NoPair::OneResponse);
        }
        if best.score <= worst.score {
            return Err(NoPair::Tie);
        }
        let shared = shared_length(&best.turns, &worst.turns);
        if !is_assistant(&best.turns, shared) || !is_assistant(&worst.turns, shared) {
            return Err(NoPair::EqualResponses);
        }
        if best.score - worst.score < min_margin {
            return Err(NoPair::SmallMargin);
        }

        // a column named `margin` would change the loss of trainers
        Ok(self.line([
            ("chosen", to_json(&best.turns)),
            ("rejected", to_json(&worst.turns)),
            ("score_chosen", best.score.into()),
            ("score_rejected", worst.score.into()),
        ]))
    }

    fn line(&self, columns: impl IntoIterator<Item = (&'static str, Value)>) -> String {
        let mut row = Map::new();
        if let Some(id) = &self.best.id {
            row.insert("id".to_owned(), id.clone());
        }
        row.insert("prompt".to_owned(), to_json(&self.prompt));
        row.extend(columns.into_iter().map(|(name, value)| (name.to_owned(), value)));
        row.extend(self.context.clone());
        Value::Object(row).to_string()
    }
}

/// Returns the indices with the highest and the lowest score, with their scores. The first of equal ones is taken.
pub(crate) fn best_and_worst(scores: impl Iterator<Item = (usize, f64)> + Clone) -> Option<[(usize, f64); 2]> {
    let best = scores.clone().min_by(|(_, a), (_, b)| b.total_cmp(a))?;
    let worst = scores.min_by(|(_, a), (_, b)| a.total_cmp(b))?;
    Some([best, worst])
}

/// Checks that each score belongs to a readable conversation.
fn check_scores(conversations: &Conversations, scores: &[Option<f64>]) -> Result<(), String> {
    let failures = &conversations.failures;
    for (failure, score) in failures.iter().zip(scores) {
        if let (Some(error), Some(_)) = (failure, score) {
            return Err(error.to_string());
        }
    }
    if failures.len() != scores.len() {
        return Err(format!("there are {} responses but {} scores", failures.len(), scores.len()));
    }
    Ok(())
}

/// Returns the input and the messages of a readable conversation; `None` if it has no messages.
fn find(conversations: &Conversations, index: usize) -> Option<(&Input, Vec<Message>)> {
    // the inputs lack the conversations that cannot be read
    let mut index = conversations.failures[..index].iter().filter(|failure| failure.is_none()).count();
    for input in &conversations.inputs {
        if index < input.conversation_count() {
            return input.has_messages().then(|| (input, input.conversation(index)));
        }
        index -= input.conversation_count();
    }
    None
}

/// Returns the number of messages before two responses. Unless the row states its prompt, that ends with the last
/// common turn of the user, so that an agent's tool calls belong to its response.
fn prompt_length(best: &[Message], worst: &[Message], stated: Option<&[Message]>) -> Option<usize> {
    let shared = &best[..shared_length(best, worst)];
    let starts_responses = |index| index > 0 && is_assistant(best, index) && is_assistant(worst, index);

    if let Some(prompt) = stated
        && shared.starts_with(prompt)
        && starts_responses(prompt.len())
    {
        return Some(prompt.len());
    }
    let last_question = shared.iter().rposition(|message| message.role() == Role::User).unwrap_or_default();
    (last_question..=shared.len()).find(|index| starts_responses(*index))
}

fn shared_length(a: &[Message], b: &[Message]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a.fields() == b.fields()).count()
}

fn is_assistant(messages: &[Message], index: usize) -> bool {
    messages.get(index).is_some_and(|message| message.role() == Role::Assistant)
}

fn to_json(messages: &[Message]) -> Value {
    json!(messages.iter().map(PairMessage::from).collect::<Vec<_>>())
}
