//! Reads the prompts of evaluation sets, which training data must not contain.

use std::path::PathBuf;

use anyhow::{Result, bail};
use curate::{ContaminationRule, Prompts};
use job::RowResults;
use records::{BadRow, BadRows, Row, RowLocation, Rows};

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
                Ok(forms) => {
                    prompts.extend(forms.into_iter().map(|form| (places.len(), form)));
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

        let prompts = Prompts::with_forms(rule, prompts);
        let short_prompts = prompts.too_short();
        if short_prompts > 0 {
            tracing::warn!(
                "{short_prompts} evaluation prompts have fewer than {} words: rows that contain them are kept (ngram)",
                rule.ngram
            );
        }
        Ok(Self { prompts, places })
    }
}

/// Returns the texts of a row that are compared.
pub(super) fn first_turn(row: &Row, column: Option<&str>) -> Result<Vec<String>, BadRow> {
    conversation::first_question(row, column).map_err(|error| {
        if row.json_text("scores").is_some() && RowResults::new(row).lacks_input() {
            return row.error("it has only results: score the rows again with --with-input");
        }
        row.error(error.to_string())
    })
}
