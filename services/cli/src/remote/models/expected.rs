//! Reads the scores that `assay models verify` expects: known answers, results of `assay score`, or samples.

use anyhow::Result;
use job::RowResults;
use records::Row;
use serde_json::Value;

/// The place of the expected scores in the rows of a file.
pub(super) enum ExpectedColumn {
    /// The column `expected`.
    KnownAnswers,
    /// A result of `assay score`, in any format.
    Result(String),
    /// The scores of this part in a gateway's samples.
    PartOfSample(String),
}

/// The expectations of one row.
pub(super) struct ExpectedRow {
    /// The score of each conversation, or else its fallback reward.
    pub(super) scores: Vec<Option<f64>>,
    /// The fallback rewards. A part keeps its score beside one, because another part may have failed.
    pub(super) fallbacks: Vec<Option<f64>>,
    pub(super) tolerance: Option<f64>,
}

impl ExpectedColumn {
    /// Finds it in the first row, for the scores of the reward or part `name`.
    pub(super) fn find(row: &Row, name: &str) -> Option<Self> {
        let results = RowResults::new(row);
        let part = name.rsplit_once('.').map_or("", |(_, part)| part);
        let of_part = [Self::Result(format!("part_scores.{part}")), Self::PartOfSample(part.to_owned())];
        if let Some(column) = of_part.into_iter().find(|column| column.has_number(row)) {
            return Some(column);
        }

        // beside results, `expected` may be a data set's reference answer
        if ["scores", "scores_1"].iter().any(|column| row.find_column(column).is_some()) || results.are_cells() {
            return Some(Self::Result("scores".to_owned()));
        }
        // a text is such an answer too, but null is a missing score
        let has_answers = row.find_column("expected").is_some() && Self::KnownAnswers.scores(row).is_ok();
        has_answers.then_some(Self::KnownAnswers)
    }

    pub(super) fn read(&self, row: &Row) -> Result<ExpectedRow> {
        let tolerance = RowResults::new(row).numbers("tolerance")?.first().copied().flatten();
        let mut scores = self.scores(row)?;
        scores.resize(scores.len().max(1), None);

        let mut fallbacks = of_sample(row, "/substitute");
        if fallbacks.iter().all(Option::is_none) {
            fallbacks = RowResults::new(row).substitutes();
        }
        for (score, fallback) in scores.iter_mut().zip(&fallbacks) {
            *score = score.or(*fallback);
        }
        Ok(ExpectedRow { scores, fallbacks, tolerance })
    }

    fn has_number(&self, row: &Row) -> bool {
        self.scores(row).is_ok_and(|scores| scores.iter().any(Option::is_some))
    }

    fn scores(&self, row: &Row) -> Result<Vec<Option<f64>>> {
        Ok(match self {
            Self::KnownAnswers => RowResults::new(row).numbers("expected")?,
            Self::Result(column) => RowResults::new(row).numbers(column)?,
            Self::PartOfSample(part) => of_sample(row, &format!("/part_scores/{part}")),
        })
    }
}

/// Returns the number at a JSON pointer in each result of a gateway's sample; an empty list for any other row.
fn of_sample(row: &Row, pointer: &str) -> Vec<Option<f64>> {
    let sample: Value = row.require("sample").unwrap_or_default();
    sample["results"].as_array().into_iter().flatten().map(|result| result.pointer(pointer)?.as_f64()).collect()
}
