//! Waits for weights that a gateway cannot name yet: before its first replica, or while those of a pinned key sleep.
//!
//! That takes a real call. Only a call starts a fleet that is scaled to zero, and learns why it has to wait.

use std::iter;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use client::Client;
use job::{InputRow, RowSink, ScoredRow, TEMPORARY_STATUSES};

use super::connection::ScoreConnection;
use super::input::JobInput;

/// A sink that keeps only the message of a failure that may pass.
#[derive(Default)]
struct OutageSink {
    message: Option<String>,
}

/// Scores the first row of the input files, and discards the result.
pub(super) async fn wait_for_answer(input: &JobInput, client: Client, connection: &mut ScoreConnection) -> Result<()> {
    let row = input.read_rows(iter::once(true), input.reader(&client), Arc::default())?;
    let mut sink = OutageSink::default();
    connection.run(client, row, &mut sink).await.context("the job has not begun")?;

    if let Some(message) = sink.message {
        bail!("the job has not begun: {message}; --retry-for waits longer");
    }
    Ok(())
}

// === impl OutageSink ===

impl RowSink for OutageSink {
    type Tag = InputRow;

    fn accept(&mut self, row: ScoredRow<InputRow>) -> job::Result<()> {
        let mut failures = row.outcomes.into_iter().filter_map(Result::err);
        self.message =
            failures.find(|failure| TEMPORARY_STATUSES.contains(&failure.status)).map(|failure| failure.message);
        Ok(())
    }

    fn flush(&mut self) -> job::Result<()> {
        Ok(())
    }
}
