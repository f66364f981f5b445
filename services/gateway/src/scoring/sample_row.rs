//! Writes a sampled input as a row of JSON Lines. The row has the form in which the input was scored, so that `assay
//! score` gives it the same scores. All that only the status page reads is in the column `sample`.

use std::collections::BTreeMap;

use conversation::{Content, Input, Message, ReadOptions, Role, TemplateVariables, parse_rendered};
use judge::{Rubric, Verdict};
use reward::{RewardOptions, ScoreSource};
use serde::Serialize;
use serde_json::{Map, Value};

use super::answer::{Answer, KeptCritique};
use super::input::ScoreInput;
use super::options::CallOptions;

/// An input with its answers.
pub(super) struct SampleRow<'a> {
    /// The id that the rows of one group share.
    pub(super) group: u64,
    pub(super) generation: u64,
    pub(super) options: &'a CallOptions,
    pub(super) input: &'a ScoreInput,
    pub(super) answers: &'a [Answer],
    /// Seconds since 1970.
    pub(super) time: f64,
    /// The scores of the group's checks, and the index of the input in them.
    pub(super) checks: &'a [CheckScores<'a>],
    pub(super) index: usize,
}

/// The answers of a check's model to the inputs of a group.
pub(super) struct CheckScores<'a> {
    pub(super) name: &'a str,
    /// Empty if the group was skipped.
    pub(super) answers: Vec<Vec<Answer>>,
    /// The reason why a score is missing.
    pub(super) problem: String,
}

type Fields = Map<String, Value>;

#[derive(Serialize)]
struct Columns<'a> {
    #[serde(flatten)]
    conversations: ConversationColumns<'a>,
    #[serde(flatten)]
    variables: Option<Fields>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rubric: Option<Value>,
    /// The columns that fill a judge's placeholders, and the caller's numbers.
    #[serde(skip_serializing_if = "Map::is_empty")]
    metadata: Fields,
    /// The names of those numbers, with commas, for `assay select`.
    #[serde(skip_serializing_if = "String::is_empty")]
    reward_numbers: String,
    scores: Vec<Option<f32>>,
    sample: SampleColumn<'a>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum ConversationColumns<'a> {
    Group { prompt: Vec<Fields>, responses: Vec<Value> },
    Messages { messages: Vec<Fields> },
    Text { text: &'a str },
    TokenIds { input_ids: &'a [u32] },
}

#[derive(Serialize)]
struct SampleColumn<'a> {
    group: String,
    /// Seconds since 1970.
    time: f64,
    generation: u64,
    options: RewardOptions,
    /// The messages of a rendered text, if its template is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    turns: Option<Vec<Fields>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    criteria: Vec<CriterionText<'a>>,
    results: Vec<SampleResult<'a>>,
}

#[derive(Serialize)]
struct CriterionText<'a> {
    text: &'a str,
    weight: f64,
}

#[derive(Serialize)]
struct SampleResult<'a> {
    status: String,
    tokens: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<&'a str>,
    /// The reward that the caller got for lack of a score.
    #[serde(skip_serializing_if = "Option::is_none")]
    substitute: Option<f32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unread: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    guesses: Vec<String>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    criteria: &'a [Verdict],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    critiques: &'a [KeptCritique],
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    part_scores: BTreeMap<&'a str, Option<f32>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    part_values: BTreeMap<&'a str, Option<f32>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    checks: BTreeMap<&'a str, f32>,
}

impl CheckScores<'_> {
    pub(super) fn score(&self, input: usize, conversation: usize) -> Option<f32> {
        Some(self.answers.get(input)?.get(conversation)?.result.as_ref().ok()?.outputs.score)
    }
}

impl SampleRow<'_> {
    /// Returns the row with its line end; None if the input could not be parsed.
    pub(super) fn to_line(&self) -> Option<String> {
        let mut content = self.input.content.as_deref().ok()?;
        if !self.options.reward().fields.rules.needs_messages() {
            let first = &self.options.models[0];
            content = first.model.encoder.accepted_reading(content, &first.encoding);
        }
        let rubric = self.input.rubric.as_deref();
        let criteria = self.options.criteria(self.input).into_iter();
        let turns = match &content.content {
            Content::Text(text) => parse_rendered(text).ok().map(|(_, messages)| to_fields(&messages)),
            _ => None,
        };

        let columns = Columns {
            conversations: ConversationColumns::new(content, self.options.messages().reading()),
            variables: content.variables().map(TemplateVariables::to_columns),
            rubric: rubric
                .and_then(Rubric::row_json)
                .map(|json| serde_json::from_str(json).unwrap_or_else(|_| json.into())),
            metadata: self.metadata(),
            reward_numbers: self.options.reward().fields.number_columns.join(","),
            scores: self.answers.iter().map(|answer| Some(answer.result.as_ref().ok()?.outputs.score)).collect(),
            sample: SampleColumn {
                group: format!("{:016x}", self.group),
                time: self.time,
                generation: self.generation,
                options: RewardOptions { max_length: self.options.max_length(), ..self.options.as_reward_options() },
                turns,
                criteria: criteria.map(|each| CriterionText { text: &each.text, weight: each.weight }).collect(),
                results: (0..)
                    .zip(self.answers)
                    .map(|(index, answer)| SampleResult::new(answer, self.check_scores(index)))
                    .collect(),
            },
        };
        Some(serde_json::to_string(&columns).ok()? + "\n")
    }

    fn check_scores(&self, conversation: usize) -> BTreeMap<&str, f32> {
        let mut scores = BTreeMap::new();
        for check in self.checks {
            scores.extend(check.score(self.index, conversation).map(|score| (check.name, score)));
        }
        for check in &self.options.reward.definition.checks {
            if let ScoreSource::Column(column) = &check.source {
                scores.extend(self.input.number(column, conversation).get().map(|score| (check.name.as_str(), score)));
            }
        }
        scores
    }

    fn metadata(&self) -> Fields {
        let input = self.input;
        let of_members =
            input.members.iter().flat_map(|fields| fields.part_rubrics.iter().chain(&fields.check_rubrics));
        let rubrics = of_members.flatten().flatten().chain(&input.rubric);
        let mut metadata: Fields = rubrics.flat_map(|rubric| rubric.columns().clone()).collect();
        for column in &self.options.reward().fields.number_columns {
            metadata.insert(
                column.clone(),
                (0..input.conversations).map(|index| input.number(column, index).get()).collect(),
            );
        }
        metadata
    }
}

impl<'a> ConversationColumns<'a> {
    fn new(input: &'a Input, options: ReadOptions) -> Self {
        if let Some(episodes) = Self::of_episodes(input, options) {
            return episodes;
        }
        match &input.content {
            Content::Group { prompt, responses } => Self::Group {
                prompt: to_fields(prompt),
                responses: responses.iter().map(|content| response_value(content, options)).collect(),
            },
            Content::Messages(messages) => Self::Messages { messages: to_fields(messages) },
            Content::Text(text) => Self::Text { text },
            Content::TokenIds(input_ids) => Self::TokenIds { input_ids },
        }
    }

    /// Returns the prompt apart from the messages after it; None if each response is one whole message.
    fn of_episodes(input: &Input, options: ReadOptions) -> Option<Self> {
        let mut prompt = input.rollout(0, options.format)?.prompt.to_vec();
        let prefill = &input.start.prefill;
        let has_examples = prompt.iter().any(|message| message.role() == Role::Assistant);
        let needs_start = has_examples && matches!(input.content, Content::Messages(_)) && !input.has_guessed_start();
        if prompt.is_empty() || (input.conversation(0).len() == prompt.len() + 1 && prefill.is_empty() && !needs_start)
        {
            return None;
        }

        let conversations = (0..input.conversation_count()).map(|index| input.conversation(index));
        let mut episodes = Vec::from_iter(conversations.map(|mut messages| messages.split_off(prompt.len())));
        if !prefill.is_empty() && episodes.iter().all(|turns| turns[0].text().starts_with(prefill)) {
            for turns in &mut episodes {
                turns[0] = turns[0].clone().with_text(turns[0].text()[prefill.len()..].to_owned());
            }
            prompt.push(Message::new(Role::Assistant, prefill));
        }
        let responses = episodes.iter().map(|turns| to_fields(turns).into()).collect();
        Some(Self::Group { prompt: to_fields(&prompt), responses })
    }
}

impl<'a> SampleResult<'a> {
    fn new(answer: &'a Answer, checks: BTreeMap<&'a str, f32>) -> Self {
        Self {
            checks,
            status: answer.status().word(),
            tokens: answer.tokens,
            problem: answer.result.as_ref().err().map(|problem| problem.message.as_str()),
            substitute: answer.substitute,
            unread: answer.unread.names(),
            guesses: answer.guesses.names(),
            criteria: &answer.verdicts,
            critiques: &answer.critiques,
            part_scores: answer.part_scores.iter().map(|part| (part.name.as_str(), part.score)).collect(),
            part_values: answer.part_scores.iter().map(|part| (part.name.as_str(), part.value)).collect(),
        }
    }
}

/// Returns the content of a response as a text, or as a message if the reader would change that text again.
fn response_value(content: &str, options: ReadOptions) -> Value {
    let message = Message::new(Role::Assistant, content);
    match Input::from_responses(Vec::new(), vec![content.to_owned()], options) {
        Ok(again) if again.conversation(0).last() == Some(&message) => content.into(),
        _ => Value::Object(message.into_fields()),
    }
}

fn to_fields(messages: &[Message]) -> Vec<Fields> {
    messages.iter().cloned().map(Message::into_fields).collect()
}
