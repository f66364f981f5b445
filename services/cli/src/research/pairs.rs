//! Reads preference pairs for `assay train` and `assay recipe export`. The text becomes tokens as in a gateway.

use std::path::PathBuf;

use anyhow::Result;
use conversation::{Guess, GuessLog};
use prompt::{Encoded, Encoder, Options};
use records::{BadRow, BadRows, Columns, Comparison, Row, Unparsed};

use super::{check_has_pairs, parallel};

/// Turns pairs into token ids.
pub(super) struct PairEncoder {
    pub(super) encoder: Encoder,
    pub(super) options: Options,
    guess_log: GuessLog,
}

impl PairEncoder {
    pub(super) fn new(encoder: Encoder, options: Options) -> Self {
        Self { encoder, options, guess_log: GuessLog::default() }
    }

    /// Encodes the chosen and the rejected conversation. Warns once of each guess and each unread part.
    pub(super) fn encode(&self, row: &Row, pair: &Comparison) -> Result<[Encoded; 2], BadRow> {
        let Self { encoder, options, guess_log } = self;
        let unread = options.messages.check_unread(pair.unread).map_err(|error| row.error(error.to_string()))?;
        let encoded = pair.inputs().into_iter().flat_map(|input| encoder.encode(&input, options).items);
        let encoded: Vec<Encoded> = encoded.collect::<Result<_, _>>().map_err(|error| row.error(error.to_string()))?;
        let Ok([chosen, rejected]) = <[Encoded; 2]>::try_from(encoded) else {
            return Err(row.error("it does not have exactly two responses"));
        };

        (unread | chosen.unread | rejected.unread).warn_once();
        // this training has the template, whatever an earlier one had
        guess_log.warn((chosen.guesses | rejected.guesses) - Guess::AddedTemplate.into());
        Ok([chosen, rejected])
    }
}

/// Calls `map` for each pair on all cores, and `consume` for the results in order. Returns the rows without a result.
pub(super) fn map_pairs<T: Send>(
    files: &[PathBuf],
    columns: &Columns,
    map: impl Fn(&Row, &Comparison) -> Result<T, BadRow> + Sync,
    mut consume: impl FnMut(T) -> Result<()> + Send,
) -> Result<BadRows> {
    let map_row = |row: Unparsed| {
        let row = row.parse()?;
        let pair = Comparison::pair_from_row(&row, columns)?;
        records::check_prompt(&row, &pair, columns)?;
        map(&row, &pair)
    };
    let mut has_pairs = false;
    let mut bad_rows = BadRows::default();
    for file in files {
        parallel::map_rows(file, &columns.names(), map_row, |result| {
            has_pairs |= result.is_ok();
            match result {
                Ok(result) => consume(result)?,
                Err(bad_row) => bad_rows.add(bad_row),
            }
            Ok(())
        })?;
    }

    check_has_pairs(has_pairs, &bad_rows)?;
    Ok(bad_rows)
}
