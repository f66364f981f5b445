//! The scored responses of a row, and the rows for training that they give.

use std::collections::BTreeMap;

use conversation::{
    ColumnNames, Content, Conversations, Message, OtherColumn, RUBRIC_FIELD, ReadOptions, Role, ScoredReading,
    StoredResult, TOOLS, TRAINING_COLUMNS, find_column, findable_columns, join_columns, replace_in_holder,
};
use records::{BadRow, Row};
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use crate::PairMessage;
use crate::ranking::{GroupKey, best_and_worst};

/// The responses of a row, as they were scored.
#[derive(Debug)]
pub struct RowResponses {
    /// The position of the row in the input, counted from 0.
    pub row_index: usize,
    reading: ScoredReading,
    results: Vec<StoredResult>,
    is_pair: bool,
    prompt: Vec<Message>,
    /// The variables of the chat template, and the rubric.
    context: Map<String, Value>,
    kept_columns: Vec<KeptColumn>,
    /// The columns with a number for each response, which follows it into the output.
    numbers: BTreeMap<String, NumberColumn>,
}

/// One of the caller's own columns.
#[derive(Debug)]
struct KeptColumn {
    name: String,
    output_name: String,
    json: String,
}

#[derive(Debug)]
struct NumberColumn {
    /// The value in the row.
    written: Value,
    numbers: Vec<Option<f32>>,
}

/// One of those responses.
#[derive(Debug)]
pub struct ScoredResponse<'a> {
    row: &'a RowResponses,
    index: usize,
    /// The whole conversation.
    messages: Vec<Message>,
    score: f64,
}

/// The reason why a group gives no row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NoSelection {
    /// No response reaches the minimum score.
    LowScore,
    /// Only one response has a score.
    OneResponse,
    /// The conversations have no common prompt, or differ in their tools or rubrics.
    NoCommonPrompt,
    /// The best and the worst response are equal, or first differ in a turn that the assistant has not written.
    EqualResponses,
    /// All scores are equal.
    Tie,
    /// The scores are closer than the minimum margin.
    SmallMargin,
}

const ID: &str = "id";
/// The prefix for a kept column whose name has a meaning.
const KEPT_PREFIX: &str = "original_";
/// The columns with the position of a response's row in the input, and with its position in that row.
const BEST_POSITION: [&str; 2] = ["row_index", "response_index"];
const CHOSEN_POSITION: [&str; 2] = ["row_index_chosen", "response_index_chosen"];
const REJECTED_POSITION: [&str; 2] = ["row_index_rejected", "response_index_rejected"];

// === impl RowResponses ===

impl RowResponses {
    /// Reads a row, given the result of each of its conversations.
    ///
    /// # Errors
    /// If the results have no score or do not fit the conversations, or those are not responses to one prompt.
    pub fn read(
        row: &Row,
        names: &ColumnNames,
        options: ReadOptions,
        results: &[StoredResult],
    ) -> Result<Self, BadRow> {
        let scores = results.iter().enumerate().filter_map(|(index, result)| Some((index, result.score?)));
        let extremes = best_and_worst(scores).ok_or_else(|| row.error("no response has a score"))?;

        let reading =
            ScoredReading::find(row, names, options, results).map_err(|error| row.error(error.to_string()))?;
        let [Some((input, mut best)), Some((_, worst))] = extremes.map(|index| reading.conversation(index)) else {
            return Err(row.error("a rendered text or token ids cannot be split into a prompt and a response"));
        };

        let length = match &input.content {
            Content::Group { prompt, .. } => prompt_length(&best, &worst, prompt),
            _ => prompt_length(&best, &worst, &reading.stated_prompt(row, names).unwrap_or_default()),
        };
        best.truncate(length.ok_or_else(|| row.error("the responses have no common prompt"))?);

        let mut context = input.variables.to_columns();
        if let Some(tools) = context.get_mut(TOOLS) {
            // as text, because a table of `datasets` gives each tool the parameters of all others
            *tools = tools.to_string().into();
        }
        if let Some(json) = reading.rubric()
            && let Ok(rubric) = serde_json::from_str(json)
        {
            context.insert(RUBRIC_FIELD.to_owned(), rubric);
        }

        Ok(Self {
            row_index: 0,
            reading,
            results: results.to_vec(),
            is_pair: results.len() == 2 && !Conversations::are_unranked(row, names),
            prompt: best,
            context,
            kept_columns: Vec::new(),
            numbers: BTreeMap::new(),
        })
    }

    /// Keeps the columns of the row that are neither a part of its conversations nor among `results`.
    #[must_use]
    pub fn with_other_columns(mut self, row: &Row, names: &ColumnNames, results: &[&str]) -> Self {
        for OtherColumn { name, is_reserved } in self.reading.other_columns(row, names) {
            if results.contains(&name) {
                continue;
            }

            let mut output_name = name.to_owned();
            let is_position = [BEST_POSITION, CHOSEN_POSITION, REJECTED_POSITION].as_flattened().contains(&name);
            if is_reserved || is_position || TRAINING_COLUMNS.contains(&name) {
                while row.columns().any(|column| column == output_name) {
                    output_name.insert_str(0, KEPT_PREFIX);
                }
            }
            let json = row.present_json(name).unwrap_or("null").to_owned();
            self.kept_columns.push(KeptColumn { name: name.to_owned(), output_name, json });
        }
        self
    }

    /// Sets a column with a number for each response. `written` is its value in the row or in a holder.
    pub fn set_numbers(&mut self, column: &str, written: Value, numbers: Vec<Option<f32>>) {
        self.numbers.insert(column.to_owned(), NumberColumn { written, numbers });
    }

    /// Returns the kept columns, also those in holders, that are written as they are.
    pub fn unchanged_columns(&self) -> Vec<(String, Value)> {
        let kept = join_columns(self.kept_columns.iter().map(|column| (&column.name, &column.json)));
        let mut columns = findable_columns(kept.as_bytes());
        columns.retain(|(name, _)| !self.numbers.contains_key(name));
        columns
    }

    /// True if the row has one chosen and one rejected response, in this order.
    pub fn is_pair(&self) -> bool {
        self.is_pair
    }

    /// Returns the kept columns that are named after a side of a pair, such as `chosen_rating`.
    pub fn side_columns(&self) -> impl Iterator<Item = String> {
        let names = self.unchanged_columns().into_iter().map(|(name, _)| name);
        // the prefix of a renamed column already shows that it describes the input
        names
            .filter(|name| ["chosen", "rejected"].iter().any(|side| name.to_lowercase().contains(side)))
            .filter(|name| self.kept_columns.iter().all(|kept| kept.name != *name || kept.output_name == *name))
    }

    /// Returns the number of responses, with those that have no score.
    pub fn count(&self) -> usize {
        self.results.len()
    }

    /// Returns the key of the rows with the same prompt, variables and rubric.
    pub fn prompt_key(&self) -> GroupKey {
        GroupKey::of((Vec::from_iter(self.prompt.iter().map(identity)), &self.context))
    }

    /// Returns a hash of the prompt's texts that is the same in every release.
    pub fn prompt_id(&self) -> u32 {
        let texts = Vec::from_iter(self.prompt.iter().map(Message::text));
        let hash = Sha256::digest(texts.join("\n"));
        u32::from_le_bytes([hash[0], hash[1], hash[2], hash[3]])
    }

    /// True if a response ends without an answer.
    pub fn lacks_answer(&self, index: usize) -> bool {
        self.reading.rollout(index).is_some_and(|rollout| rollout.lacks_answer())
    }

    /// Returns a response; `None` if it has no score.
    pub fn get(&self, index: usize) -> Option<ScoredResponse<'_>> {
        let (_, messages) = self.reading.conversation(index)?;
        Some(ScoredResponse { row: self, index, messages, score: self.results[index].score? })
    }
}

// === impl ScoredResponse ===

impl ScoredResponse<'_> {
    /// Returns the prompt that both responses answer.
    pub fn common_prompt(&self, other: &Self) -> Option<&[Message]> {
        let length = prompt_length(&self.messages, &other.messages, &self.row.prompt)?;
        (self.row.context == other.row.context).then(|| &self.messages[..length])
    }

    /// Returns a line in TRL's conversational prompt-completion format. The completion starts after the prompt of the
    /// group, or else after that of the row.
    pub fn best_line(&self, group_prompt: Option<&[Message]>) -> String {
        let length = prompt_length(&self.messages, &self.messages, group_prompt.unwrap_or(&self.row.prompt));
        let (prompt, completion) = self.messages.split_at(length.unwrap_or(self.messages.len() - 1));
        let selected = [("prompt", to_json(prompt)), ("completion", to_json(completion)), ("score", self.score.into())];
        self.line(&[&selected[..], &self.position(BEST_POSITION)].concat(), |column| json!(self.number(column)))
    }

    /// Returns a line in TRL's conversational preference format, in which this response is chosen.
    ///
    /// # Errors
    /// If the two are not different responses to one prompt.
    pub fn pair_line(&self, rejected: &Self) -> Result<String, NoSelection> {
        let prompt = self.common_prompt(rejected).ok_or(NoSelection::NoCommonPrompt)?;
        let shared = shared_length(&self.messages, &rejected.messages);
        if !is_assistant(&self.messages, shared) || !is_assistant(&rejected.messages, shared) {
            return Err(NoSelection::EqualResponses);
        }

        let selected = [
            ("prompt", to_json(prompt)),
            ("chosen", to_json(&self.messages[prompt.len()..])),
            ("rejected", to_json(&rejected.messages[prompt.len()..])),
            ("score_chosen", self.score.into()),
            ("score_rejected", rejected.score.into()),
        ];
        let selected = [&selected[..], &self.position(CHOSEN_POSITION), &rejected.position(REJECTED_POSITION)].concat();
        Ok(self.line(&selected, |column| json!([self.number(column), rejected.number(column)])))
    }

    fn position(&self, [row, response]: [&'static str; 2]) -> [(&'static str, Value); 2] {
        [(row, self.row.row_index.into()), (response, self.index.into())]
    }

    fn number(&self, column: &str) -> Option<f64> {
        // the two responses of a pair may come from files with other headers
        let spellings = self.row.numbers.iter().filter(|(name, _)| name.eq_ignore_ascii_case(column));
        let (_, found) = spellings.min_by_key(|(name, _)| *name != column)?;
        // through its digits, so that 0.9 does not become 0.8999999761581421
        found.numbers.get(self.index).copied()??.to_string().parse().ok()
    }

    fn line(&self, selected: &[(&str, Value)], numbers: impl Fn(&str) -> Value) -> String {
        let mut columns = Vec::from_iter(selected.iter().map(|(name, value)| (*name, value.to_string())));
        columns.extend(self.row.context.iter().map(|(name, value)| (name.as_str(), value.to_string())));
        for column in &self.row.kept_columns {
            if column.name != ID {
                columns.push((&column.output_name, self.kept_json(column, &numbers)));
            } else if column.json != "null" {
                columns.insert(0, (ID, column.json.clone()));
            }
        }

        // beside a holder that was renamed or left out; any other copy would hide later edits in the holder
        for name in self.row.numbers.keys().filter(|name| !TRAINING_COLUMNS.contains(&name.as_str())) {
            let found = find_column(join_columns(columns.clone()).as_bytes(), name);
            if found != Some(numbers(name)) && columns.iter().all(|(other, _)| other != name) {
                columns.push((name, numbers(name).to_string()));
            }
        }
        join_columns(columns)
    }

    /// Returns the value of a kept column, with the numbers of the selected responses.
    fn kept_json(&self, column: &KeptColumn, numbers: impl Fn(&str) -> Value) -> String {
        if self.row.numbers.contains_key(&column.name) {
            return numbers(&column.name).to_string();
        }

        let mut json = column.json.clone();
        for (name, NumberColumn { written, .. }) in &self.row.numbers {
            json = replace_in_holder(&column.name, &json, name, written, &numbers(name)).unwrap_or(json);
        }
        json
    }
}

/// Returns the number of messages before two responses. Unless they answer the stated prompt, theirs ends with the last
/// common turn of the user, so that an agent's tool calls belong to its response.
fn prompt_length(best: &[Message], worst: &[Message], stated: &[Message]) -> Option<usize> {
    let shared = &best[..shared_length(best, worst)];
    let starts_responses = |index| index > 0 && is_assistant(best, index) && is_assistant(worst, index);

    if shared.starts_with(stated) && starts_responses(stated.len()) {
        return Some(stated.len());
    }
    let last_answer = best.iter().rposition(|message| message.role() == Role::Assistant)?;
    let is_question = |index: &usize| shared[*index].role() == Role::User && *index < last_answer;
    let last_question = (0..shared.len()).rfind(is_question).unwrap_or_default();
    (last_question..=shared.len()).find(|index| starts_responses(*index))
}

fn shared_length(a: &[Message], b: &[Message]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| identity(a) == identity(b)).count()
}

fn is_assistant(messages: &[Message], index: usize) -> bool {
    messages.get(index).is_some_and(|message| message.role() == Role::Assistant)
}

/// Returns all that a template can read of a message.
fn identity(message: &Message) -> (&Map<String, Value>, Option<&[Value]>) {
    (message.fields(), separate_parts(message))
}

/// Returns the parts of a content that has several. Templates join them in different ways.
fn separate_parts(message: &Message) -> Option<&[Value]> {
    message.parts().filter(|parts| parts.len() > 1)
}

fn to_json(messages: &[Message]) -> Value {
    let mut list = Vec::new();
    for message in messages {
        let mut fields = json!(PairMessage::from(message));
        if let Some(parts) = separate_parts(message) {
            fields["content"] = parts.into();
        }
        list.push(fields);
    }
    list.into()
}
