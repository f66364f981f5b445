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
pub(super) fn of<'a>(
    encoder: &'a Encoder,
    options: &'a Options,
    names: &'a ColumnNames,
    path: &Path,
) -> Result<impl Iterator<Item = ConversationTokens> + 'a> {
    let rows = match path == Path::new("-") {
        true => Rows::new("-", Box::new(BufReader::new(stdin())))?,
        false => Rows::open(path)?,
    };
    Ok(Rows::chain_files(iter::once(Ok(rows.with_blank_lines()))).flat_map(|row| {
        let place = row.place().clone();
        let placed = move |reading| ConversationTokens { file: place.file.to_string(), line: place.number, ..reading };
        of_row(encoder, options, names, row).into_iter().map(placed)
    }))
}

fn of_row(encoder: &Encoder, options: &Options, names: &ColumnNames, row: Unparsed) -> Vec<ConversationTokens> {
    let Conversations { failures, inputs, .. } = match row.parse() {
        Ok(row) => Conversations::of(&row, names),
        Err(bad) => return vec![ConversationTokens { error: Some(bad.problem), ..ConversationTokens::default() }],
    };
    if let ([Some(error)], []) = (&failures[..], &inputs[..]) {
        return vec![ConversationTokens { error: Some(error.to_string()), ..ConversationTokens::default() }];
    }
    let read = inputs.iter().flat_map(|input| {
        let texts = encoder.render(input).into_iter().map(Result::ok).chain(iter::repeat(None));
        texts.zip(encoder.encode(input, options).items).map(|(text, item)| reading(encoder, text, item))
    });
    let mut read = read.collect::<Vec<_>>().into_iter();
    let each = failures.into_iter().zip(1..).filter_map(|(failure, number)| {
        let reading = match failure {
            Some(error) => ConversationTokens { error: Some(error.to_string()), ..ConversationTokens::default() },
            None => read.next()?,
        };
        Some(ConversationTokens { conversation: Some(number), ..reading })
    });
    each.collect()
}

/// Describes one encoded conversation.
fn reading(encoder: &Encoder, text: Option<String>, item: Result<Encoded, ItemError>) -> ConversationTokens {
    let said = ConversationTokens { text, ..ConversationTokens::default() };
    match item {
        Ok(encoded) => ConversationTokens {
            bos: Some(bos(encoded.bos)),
            truncated_from: encoded.truncated_from,
            scored_at: Some(encoder.pooling().read(&encoded.ids).len()),
            tokens: encoded.ids.iter().map(|&id| encoder.token(id).unwrap_or_default()).collect(),
            input_ids: encoded.ids,
            ..said
        },
        Err(error) => ConversationTokens { error: Some(error.to_string()), ..said },
    }
}

fn bos(bos: Bos) -> String {
    match bos {
        Bos::Kept => "one was there".to_owned(),
        Bos::Added => "added".to_owned(),
        Bos::Deduplicated { removed } => format!("{removed} too many were taken away"),
        Bos::NotUsed => "the model takes none".to_owned(),
        Bos::AsGiven => "token ids are taken as they are".to_owned(),
    }
}

// === impl ConversationTokens ===

impl ConversationTokens {
    /// True if the conversation can be scored.
    pub(super) fn is_sound(&self) -> bool {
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
        let cut = self.truncated_from.map(|tokens| format!(", truncated from {tokens}")).unwrap_or_default();
        let json = |list: serde_json::Result<String>| list.map_err(|_| fmt::Error);
        writeln!(f, "  bos       {}", self.bos.as_deref().unwrap_or_default())?;
        writeln!(f, "  length    {} tokens{cut}", self.input_ids.len())?;
        writeln!(f, "  scored at token {}", self.scored_at.unwrap_or_default())?;
        writeln!(f, "  input_ids {}", json(serde_json::to_string(&self.input_ids))?)?;
        writeln!(f, "  tokens    {}", json(serde_json::to_string(&self.tokens))?)
    }
}
