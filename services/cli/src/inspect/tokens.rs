//! Shows the text and tokens that a model reads for each conversation of a file.

use std::fmt;
use std::io::{BufReader, stdin};
use std::iter;
use std::path::Path;

use anyhow::Result;
use prompt::{Bos, ColumnNames, Conversations, Encoded, Encoder, ItemError, Options};
use records::{Rows, Unparsed};
use serde::Serialize;

/// The tokens of one conversation, or the reason why a row or a conversation cannot be read.
#[derive(Debug, Default, Serialize)]
pub(super) struct ConversationTokens {
    #[serde(skip)]
    file: String,
    /// Number of the row in the file, from 1.
    line: u64,
    /// Number of the conversation in the row, from 1; None if the row cannot be read.
    conversation: Option<usize>,
    /// The rendered text; None for token ids.
    text: Option<String>,
    /// The handling of the BOS token.
    bos: Option<String>,
    /// Number of tokens before truncation, if any were cut.
    truncated_from: Option<usize>,
    /// Position of the token at which the score is read, from 1: the last that is not padding.
    scored_at: Option<usize>,
    input_ids: Vec<u32>,
    /// The text of each token.
    tokens: Vec<String>,
    error: Option<String>,
}

/// Reads each conversation of a file; `-` is standard input.
pub(super) fn read_file<'a>(
    encoder: &'a Encoder,
    options: &'a Options,
    names: &'a ColumnNames,
    path: &Path,
) -> Result<impl Iterator<Item = ConversationTokens> + 'a> {
    let rows = if path == Path::new("-") {
        Rows::new("-", Box::new(BufReader::new(stdin())), names)?
    } else {
        Rows::open_with_names(path, names)?
    };

    Ok(Rows::chain_files(iter::once(Ok(rows.with_blank_lines()))).flat_map(|row| {
        let place = row.place().clone();
        let with_place =
            move |tokens| ConversationTokens { file: place.file.to_string(), line: place.number, ..tokens };
        read_row(encoder, options, names, row).into_iter().map(with_place)
    }))
}

/// Returns the conversations of a row, or a single entry with an error if the row as a whole cannot be read.
fn read_row(encoder: &Encoder, options: &Options, names: &ColumnNames, row: Unparsed) -> Vec<ConversationTokens> {
    let Conversations { failures, inputs, .. } = match row.parse() {
        Ok(row) => Conversations::from_row(&row, names),
        Err(bad_row) => return vec![ConversationTokens::failed(bad_row.problem)],
    };
    if let ([Some(error)], []) = (&failures[..], &inputs[..]) {
        return vec![ConversationTokens::failed(error.to_string())];
    }

    let mut encoded = Vec::new();
    for input in &inputs {
        let texts = encoder.render(input, options).into_iter().map(Result::ok).chain(iter::repeat(None));
        let items = encoder.encode(input, options).items;
        encoded.extend(texts.zip(items).map(|(text, item)| ConversationTokens::new(encoder, text, item)));
    }

    // `failures` has a slot for each conversation. Those without a failure were encoded, in the same order.
    let mut encoded = encoded.into_iter();
    let mut conversations = Vec::new();
    for (failure, number) in failures.into_iter().zip(1..) {
        let tokens = match failure {
            Some(error) => Some(ConversationTokens::failed(error.to_string())),
            None => encoded.next(),
        };
        conversations.extend(tokens.map(|tokens| ConversationTokens { conversation: Some(number), ..tokens }));
    }
    conversations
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
                scored_at: Some(encoder.pooling().ids_to_read(&encoded.ids).len()),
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
}

impl fmt::Display for ConversationTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line, error, .. } = self;
        let Some(conversation) = self.conversation else {
            return writeln!(f, "{file}:{line}: {}", error.as_deref().unwrap_or_default());
        };

        writeln!(f, "{file}:{line}, conversation {conversation}")?;
        if let Some(text) = &self.text {
            writeln!(f, "  text      {text:?}")?;
        }
        if let Some(error) = error {
            return writeln!(f, "  error     {error}");
        }

        let truncation = self.truncated_from.map(|tokens| format!(", truncated from {tokens}")).unwrap_or_default();
        let json = |list: serde_json::Result<String>| list.map_err(|_| fmt::Error);
        writeln!(f, "  bos       {}", self.bos.as_deref().unwrap_or_default())?;
        writeln!(f, "  length    {} tokens{truncation}", self.input_ids.len())?;
        writeln!(f, "  scored at token {}", self.scored_at.unwrap_or_default())?;
        writeln!(f, "  input_ids {}", json(serde_json::to_string(&self.input_ids))?)?;
        writeln!(f, "  tokens    {}", json(serde_json::to_string(&self.tokens))?)
    }
}
