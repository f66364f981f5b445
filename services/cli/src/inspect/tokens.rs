//! Shows the text and tokens that a model reads for each conversation of a file.

use std::fmt;
use std::io::{BufReader, stdin};
use std::iter;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use conversation::{Content, Conversations, Guesses, Input, ItemError, RowReader, Unread};
use gateway::RowRules;
use judge::{Judge, Question, Questionnaire, Rubric, Subject};
use prompt::{Bos, Encoded, Encoder, Options, Pooling, Steps};
use records::{Row, Rows, Unparsed};
use serde::Serialize;

/// Responses that show where a prompt ends: there, a conversation differs from one of them, whatever its response is.
const PROBE_RESPONSES: [&str; 2] = ["a", "0"];

/// The tokens of one conversation, or the reason why a row or a conversation cannot be read.
#[derive(Debug, Default, Serialize)]
pub(super) struct ConversationTokens {
    #[serde(skip)]
    file: String,
    /// Number of the row in the file, from 1.
    line: u64,
    /// Number of the conversation in the row, from 1; None if the row cannot be read.
    conversation: Option<usize>,
    /// Number of a judge's question about the conversation, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    question: Option<usize>,
    /// The rendered text; None for token ids.
    pub(super) text: Option<String>,
    /// The handling of the BOS token.
    bos: Option<String>,
    /// Number of tokens before truncation, if any were cut.
    truncated_from: Option<usize>,
    /// The parts of the row that do not reach the model.
    #[serde(skip_serializing_if = "Unread::is_empty")]
    unread: Unread,
    /// The readings that come from the text of the row.
    #[serde(skip_serializing_if = "Guesses::is_empty")]
    guesses: Guesses,
    /// Position of the token at which the score is read, from 1: the last that is not padding.
    pub(super) scored_at: Option<usize>,
    /// Number of tokens before the last response; None for text, token ids and truncated conversations.
    pub(super) prompt_tokens: Option<usize>,
    /// Positions of the tokens of `--step-token`, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    step_positions: Option<Vec<u32>>,
    pub(super) input_ids: Vec<u32>,
    /// The text of each token.
    pub(super) tokens: Vec<String>,
    /// The tokens with which a judge can answer.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    labels: Vec<String>,
    pub(super) error: Option<String>,
}

/// Converts the rows of a file to tokens.
pub(super) struct TokenReader {
    pub(super) encoder: Encoder,
    pub(super) judge: Option<Arc<Judge>>,
    pub(super) options: Options,
    pub(super) rules: RowRules,
    pub(super) rows: RowReader,
    /// The rule for the positions to show.
    pub(super) steps: Steps,
}

// === impl TokenReader ===

impl TokenReader {
    /// Reads each conversation of a file; `-` is standard input.
    pub(super) fn read_file(self, path: &Path) -> Result<impl Iterator<Item = ConversationTokens> + Send + use<>> {
        let rows = if path == Path::new("-") {
            Rows::new("-", Box::new(BufReader::new(stdin())), &self.rows.names)?
        } else {
            Rows::open_with_names(path, &self.rows.names)?
        };

        Ok(Rows::chain_files(iter::once(Ok(rows.with_blank_lines()))).flat_map(move |row| {
            let place = row.place().clone();
            let with_place =
                move |tokens| ConversationTokens { file: place.file.to_string(), line: place.number, ..tokens };
            self.read_row(row).into_iter().map(with_place)
        }))
    }

    /// Returns the conversations of a row, or a single entry with an error if the row as a whole cannot be read.
    fn read_row(&self, row: Unparsed) -> Vec<ConversationTokens> {
        let row = match row.parse() {
            Ok(row) => row,
            Err(bad_row) => return vec![ConversationTokens::failed(bad_row.problem)],
        };
        let Conversations { failures, inputs, rubric, unread, .. } = records::read_conversations(&row, &self.rows);
        if let ([Some(error)], []) = (&failures[..], &inputs[..]) {
            return vec![ConversationTokens::failed(error.to_string())];
        }

        let unread = match self.options.messages.check_unread(self.encoder.unread_of_row(unread, inputs.first())) {
            Ok(unread) => unread,
            Err(error) => return vec![ConversationTokens::failed(error.to_string())],
        };

        let convert = |input: Input| self.rules.convert(&input, self.rows.options).unwrap_or(Ok(input));
        let inputs: Vec<_> = match inputs.into_iter().map(convert).collect() {
            Ok(inputs) => inputs,
            Err(error) => return vec![ConversationTokens::failed(error.to_string())],
        };

        // `failures` has a slot for each conversation. Those without a failure are encoded, in the same order.
        let mut encoded = inputs.iter().flat_map(|input| match &self.judge {
            Some(judge) => self.read_questions(judge, input, self.read_rubric(judge, &row, rubric.clone())),
            None => self.read_input(input).into_iter().map(|tokens| vec![tokens]).collect(),
        });
        let mut conversations = Vec::new();
        for (failure, number) in failures.into_iter().zip(1..) {
            let tokens = match failure {
                Some(error) => vec![ConversationTokens::failed(error.to_string())],
                None => encoded.next().unwrap_or_default(),
            };
            for tokens in tokens {
                let unread = tokens.unread | unread;
                conversations.push(ConversationTokens { conversation: Some(number), unread, ..tokens });
            }
        }
        conversations
    }

    fn read_rubric(
        &self,
        judge: &Judge,
        row: &Row,
        of_row: Result<Option<String>, ItemError>,
    ) -> Result<Option<Rubric>, ItemError> {
        let json = if self.rules.gives_rubric_to(judge) { of_row? } else { None };
        judge.read_row(&json.unwrap_or_default(), self.options.messages.rubric_lines, |name| {
            conversation::find_column(row.text().as_bytes(), name)
        })
    }

    /// Returns the questions that a judge asks about each conversation of an input.
    fn read_questions(
        &self,
        judge: &Judge,
        input: &Input,
        rubric: Result<Option<Rubric>, ItemError>,
    ) -> Vec<Vec<ConversationTokens>> {
        let ask = || {
            let rubric = rubric?;
            judge.ask(
                &self.encoder,
                Subject { input, rubric: rubric.as_ref(), is_state: false },
                &self.options,
                &|| true,
            )
        };
        let responses = 0..input.conversation_count();
        let Questionnaire { questions, tally } = match ask() {
            Ok(questionnaire) => questionnaire,
            Err(error) => return responses.map(|_| vec![ConversationTokens::failed(error.to_string())]).collect(),
        };

        let mut questions = questions.into_iter().map(|question| self.describe_question(question));
        let of_response = |response| {
            let numbered = (1..=tally.own_questions(response).len()).zip(questions.by_ref());
            numbered.map(|(number, tokens)| ConversationTokens { question: Some(number), ..tokens }).collect()
        };
        responses.map(of_response).collect()
    }

    fn describe_question(&self, question: Result<Question, ItemError>) -> ConversationTokens {
        match question {
            Ok(Question { text, encoded, labels }) => ConversationTokens {
                scored_at: Some(encoded.ids.len()),
                labels: labels.iter().map(|&id| self.encoder.token(id).unwrap_or_default()).collect(),
                ..ConversationTokens::new(&self.encoder, Some(text), Ok(encoded))
            },
            Err(error) => ConversationTokens::failed(error.to_string()),
        }
    }

    fn read_input(&self, input: &Input) -> Vec<ConversationTokens> {
        let texts = self.encoder.render(input, &self.options).into_iter().map(Result::ok).chain(iter::repeat(None));
        let items = self.encoder.encode(input, &self.options).items;
        let probes = self.encode_probes(self.encoder.accepted_reading(input, &self.options));

        let mut conversations = Vec::new();
        for (text, item) in texts.zip(items) {
            let mut tokens = ConversationTokens::new(&self.encoder, text, item);
            let ids = &tokens.input_ids;
            if tokens.is_valid() && tokens.truncated_from.is_none() {
                let common_start = |probe: &Vec<u32>| iter::zip(probe, ids).take_while(|(a, b)| a == b).count();
                tokens.prompt_tokens = probes.iter().map(common_start).min();
            }
            if tokens.is_valid() && self.steps != Steps::None {
                tokens.step_positions =
                    self.encoder.positions(&self.steps, ids).ok().map(|positions| positions.to_vec());
            }
            conversations.push(tokens);
        }
        conversations
    }

    /// Encodes the prompt of an input with each of [`PROBE_RESPONSES`]. Text and token ids have no prompt.
    fn encode_probes(&self, input: &Input) -> Vec<Vec<u32>> {
        let Some(probes) = with_probe_responses(input) else { return Vec::new() };
        self.encoder.encode(&probes, &self.options).items.into_iter().flatten().map(|encoded| encoded.ids).collect()
    }
}

/// Returns the prompt of an input as a group with [`PROBE_RESPONSES`].
fn with_probe_responses(input: &Input) -> Option<Input> {
    let prompt = match &input.content {
        Content::Messages(messages) => messages[..messages.len().saturating_sub(1)].to_vec(),
        Content::Group { prompt, .. } => prompt.clone(),
        Content::Text(_) | Content::TokenIds(_) => return None,
    };
    Some(input.with_content(Content::Group { prompt, responses: PROBE_RESPONSES.map(str::to_owned).to_vec() }))
}

fn describe_bos(bos: Bos) -> String {
    match bos {
        Bos::Kept => "one was there".to_owned(),
        Bos::Added => "added".to_owned(),
        Bos::Deduplicated { removed } => format!("{removed} too many were taken away"),
        Bos::NotUsed => "as in the text: none is added or removed".to_owned(),
        Bos::Unchanged => "token ids are taken as they are".to_owned(),
    }
}

// === impl ConversationTokens ===

impl ConversationTokens {
    /// Describes one encoded conversation.
    fn new(encoder: &Encoder, text: Option<String>, item: Result<Encoded, ItemError>) -> Self {
        match item {
            Ok(encoded) => Self {
                text,
                bos: Some(describe_bos(encoded.bos)),
                truncated_from: encoded.truncated_from,
                unread: encoded.unread,
                guesses: encoded.guesses,
                scored_at: Some(match encoder.pooling() {
                    Pooling::First => 1,
                    pooling => pooling.ids_to_read(&encoded.ids).len(),
                }),
                tokens: encoded.ids.iter().map(|&id| encoder.token(id).unwrap_or_default()).collect(),
                input_ids: encoded.ids,
                ..Self::default()
            },
            Err(error) => Self { text, ..Self::failed(error.to_string()) },
        }
    }

    fn failed(error: String) -> Self {
        Self { error: Some(error), ..Self::default() }
    }

    /// True if the conversation can be scored.
    pub(super) fn is_valid(&self) -> bool {
        self.error.is_none()
    }

    /// Returns the place of a conversation in its file.
    pub(super) fn heading(&self) -> String {
        let place = format!("{}:{}", self.file, self.line);
        match (self.conversation, self.question) {
            (Some(conversation), Some(question)) => {
                format!("{place}, conversation {conversation}, question {question}")
            }
            (Some(conversation), None) => format!("{place}, conversation {conversation}"),
            (None, _) => place,
        }
    }

    /// Lists the positions of steps, and marks those in the prompt.
    fn describe_steps(&self, positions: &[u32]) -> String {
        let describe = |position: &u32| match self.prompt_tokens {
            Some(prompt_tokens) if *position as usize <= prompt_tokens => format!("{position} (in the prompt)"),
            _ => position.to_string(),
        };
        if positions.is_empty() {
            "none".to_owned()
        } else {
            positions.iter().map(describe).collect::<Vec<_>>().join(", ")
        }
    }
}

impl fmt::Display for ConversationTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let error = &self.error;
        if self.conversation.is_none() {
            return writeln!(f, "{}: {}", self.heading(), error.as_deref().unwrap_or_default());
        }

        writeln!(f, "{}", self.heading())?;
        if let Some(text) = &self.text {
            writeln!(f, "  text      {text:?}")?;
        }
        if let Some(error) = error {
            return writeln!(f, "  error     {error}");
        }

        let truncation = self.truncated_from.map(|tokens| format!(", truncated from {tokens}")).unwrap_or_default();
        let json = |list: serde_json::Result<String>| list.map_err(|_| fmt::Error);
        if !self.unread.is_empty() {
            writeln!(f, "  unread    {}", self.unread)?;
        }
        if !self.guesses.is_empty() {
            writeln!(f, "  guesses   {}", self.guesses)?;
        }
        writeln!(f, "  bos       {}", self.bos.as_deref().unwrap_or_default())?;
        writeln!(f, "  length    {} tokens{truncation}", self.input_ids.len())?;
        writeln!(f, "  scored at token {}", self.scored_at.unwrap_or_default())?;
        if let Some(positions) = &self.step_positions {
            writeln!(f, "  steps at  {}", self.describe_steps(positions))?;
        }
        if !self.labels.is_empty() {
            writeln!(f, "  labels    {}", json(serde_json::to_string(&self.labels))?)?;
        }
        writeln!(f, "  input_ids {}", json(serde_json::to_string(&self.input_ids))?)?;
        writeln!(f, "  tokens    {}", json(serde_json::to_string(&self.tokens))?)
    }
}
