//! Reads the prompts of evaluation sets, which training data must not contain.

use std::path::PathBuf;

use anyhow::{Result, bail};
use curate::{ContaminationRule, Prompts, first_turn};
use records::{BadRows, RowLocation, Rows};

/// The prompts of all evaluation sets.
pub(crate) struct EvaluationPrompts {
    pub(crate) prompts: Prompts,
    /// The row of each prompt.
    pub(super) places: Vec<RowLocation>,
}

// === impl EvaluationPrompts ===

impl EvaluationPrompts {
    /// Reads the prompts in `column`, or in a default column. Rows without one are added to `bad_rows`.
    pub(crate) fn read(
        files: &[PathBuf],
        column: Option<&str>,
        rule: ContaminationRule,
        bad_rows: &mut BadRows,
    ) -> Result<Self> {
        let mut prompts = Vec::new();
        let mut places = Vec::new();
        for row in Rows::chain_files(files.iter().map(|path| Rows::open(path))) {
            let place = row.place().clone();
            match row.parse().and_then(|row| first_turn(&row, column)) {
                Ok(prompt) => {
                    prompts.push(prompt);
                    places.push(place);
                }
                Err(bad_row) => bad_rows.add(bad_row),
            }
        }

        if prompts.is_empty() {
            match bad_rows.first() {
                [first, ..] => bail!("the evaluation sets have no prompts; the first row: {first}"),
                [] => bail!("the evaluation sets are empty"),
            }
        }
        Ok(Self { prompts: Prompts::new(rule, prompts), places })
    }
}
