//! `assay inspect --token-scores`: reads a score after each token of a response, in one pass for each conversation.

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::process::ExitCode;

use anyhow::Result;
use clap::ColorChoice;
use conversation::{Input, Unread};
use job::{JobRow, RowSink, ScoredRow};
use prompt::Encoder;
use serde::Serialize;

use super::args::Inspect;
use super::changes::{EXPLANATION, LEGEND, ScoreChanges};
use super::tokens::{ConversationTokens, TokenReader};
use crate::args::ScoringArgs;
use crate::score::{ConnectionPlan, block_on};
use crate::screen;

/// The form of the output.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OutputForm {
    Plain,
    Colored,
    Json,
}

/// Prints each conversation when its scores arrive.
struct ChangesPrinter {
    encoder: Encoder,
    form: OutputForm,
    has_failed: bool,
}

/// A line of the JSON output.
#[derive(Serialize)]
struct ScoredTokens {
    #[serde(flatten)]
    tokens: ConversationTokens,
    #[serde(flatten)]
    changes: Option<ScoreChanges>,
}

/// Scores and shows the conversations of a file.
pub(super) fn run(args: &Inspect, reader: TokenReader, path: &Path) -> Result<ExitCode> {
    let mut printer = ChangesPrinter { encoder: reader.encoder.clone(), form: output_form(args), has_failed: false };
    let rows = reader.read_file(path)?.map(to_job_row);
    let scoring = ScoringArgs::for_local_model(&args.model, args.tensor_parallel, &args.compute, &args.limits);

    let scored = block_on(async {
        let (client, mut connection) = ConnectionPlan::new(&scoring, &args.model.spec())?.connect().await?;
        connection.run(client, rows, &mut printer).await?;
        connection.shut_down().await;
        Ok(())
    });
    if let Err(error) = scored
        && !error.downcast_ref().is_some_and(job::Error::is_broken_pipe)
    {
        return Err(error);
    }

    match printer.form {
        OutputForm::Plain => screen::print(EXPLANATION)?,
        OutputForm::Colored => screen::print(&format!("{LEGEND}{EXPLANATION}"))?,
        OutputForm::Json => true,
    };
    Ok(ExitCode::from(if printer.has_failed { crate::EXIT_SOME_FAILED } else { 0 }))
}

#[expect(clippy::disallowed_methods, reason = "the CLI reads the environment here")]
fn output_form(args: &Inspect) -> OutputForm {
    let wants_colors = io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    match args.color.unwrap_or_default() {
        _ if args.json => OutputForm::Json,
        ColorChoice::Always => OutputForm::Colored,
        ColorChoice::Auto if wants_colors => OutputForm::Colored,
        ColorChoice::Auto | ColorChoice::Never => OutputForm::Plain,
    }
}

/// Returns the number of tokens before the first that is shown. A score needs at least one token.
fn first_position(tokens: &ConversationTokens) -> usize {
    tokens.prompt_tokens.min(tokens.scored_at).unwrap_or_default().max(1)
}

/// Asks for the scores from the end of the prompt up to the token at which the conversation's score is read.
fn to_job_row(tokens: ConversationTokens) -> JobRow<ConversationTokens> {
    let positions = first_position(&tokens)..=tokens.scored_at.unwrap_or_default();
    let inputs = Vec::from_iter(tokens.is_valid().then(|| Input::token_ids(tokens.input_ids.clone())));

    JobRow {
        tag: tokens,
        conversations: vec![Ok(()); inputs.len()],
        inputs,
        step_positions: positions.map(|position| position as u32).collect(),
        rubric: String::new(),
        source: None,
        unread: Unread::default(),
    }
}

// === impl ChangesPrinter ===

impl ChangesPrinter {
    /// Returns the text of each token, or its spelling in the vocabulary if the ids are not those of a whole text.
    fn texts(&self, tokens: &ConversationTokens) -> Vec<String> {
        let texts = tokens.text.as_ref().and_then(|text| self.encoder.token_texts(text, &tokens.input_ids));
        texts.unwrap_or_else(|| tokens.tokens.clone())
    }

    fn render(&self, scored: &ScoredTokens) -> job::Result<String> {
        let heading = screen::visible(&scored.tokens.heading());
        Ok(match (self.form, &scored.changes) {
            (OutputForm::Json, _) => screen::visible(&serde_json::to_string(scored)?) + "\n",
            (_, None) => screen::visible_lines(&format!("{}\n", scored.tokens)),
            (OutputForm::Plain, Some(changes)) => format!("{heading}: {}\n", changes.to_plain()),
            (OutputForm::Colored, Some(changes)) => format!("{heading}: {}\n", changes.to_colored()),
        })
    }
}

impl RowSink for ChangesPrinter {
    type Tag = ConversationTokens;

    fn accept(&mut self, row: ScoredRow<ConversationTokens>) -> job::Result<()> {
        let mut tokens = row.tag;
        let mut changes = None;
        match row.outcomes.into_iter().next() {
            Some(Ok(score)) => {
                changes =
                    Some(ScoreChanges::new(score.score, &score.steps, first_position(&tokens), self.texts(&tokens)));
            }
            Some(Err(failure)) => tokens.error = Some(failure.message),
            None => {}
        }
        self.has_failed |= changes.is_none();

        let text = self.render(&ScoredTokens { tokens, changes })?;
        let printed = match screen::print_styled(&text) {
            Ok(false) => Err(io::ErrorKind::BrokenPipe.into()),
            printed => printed.map(drop),
        };
        printed.map_err(job::Error::writing(Path::new("-")))
    }

    fn flush(&mut self) -> job::Result<()> {
        Ok(())
    }
}
