//! Conversations whose scores are known from elsewhere. They check all layers against another implementation.
//!
//! An answer with a tolerance is judged alone. The others of a file are judged together, by [`ScoreErrors`].

use std::sync::Arc;

use crate::rounding::{MIN_TOLERANCE, Precision, ScoreErrors, distance};

/// The known answers of one file or model card.
#[derive(Debug, Clone, PartialEq)]
pub struct KnownAnswers {
    /// The path of their file; None for the example of a model card.
    pub file: Option<String>,
    /// The answers. There is at least one.
    pub answers: Vec<KnownAnswer>,
    /// Number of them that a correct model may miss by any amount.
    pub allowed_misses: usize,
}

/// A conversation and the score that it must have.
#[derive(Debug, Clone, PartialEq)]
pub struct KnownAnswer {
    /// Its place in the file, such as `line 3`.
    pub place: String,
    /// The token ids up to the one at which the score is read, after the id of a named adapter.
    pub ids: Arc<[u32]>,
    /// The known score.
    pub score: f32,
    /// The largest difference that is accepted, if its row states one.
    pub tolerance: Option<f32>,
}

/// The result of comparing scores with known answers. A text lists the differences.
#[derive(Debug, Clone, PartialEq)]
pub enum Agreement {
    /// The scores are right.
    Close,
    /// They pass, but a fault may have caused the differences.
    Doubtful(String),
    /// They are wrong.
    Missed(String),
}

/// An answer with the scores that it has got.
struct ScoredAnswer<'a> {
    index: usize,
    known: &'a KnownAnswer,
    found: Vec<f32>,
}

/// Maximum number of differences in a message.
const MAX_LISTED: usize = 32;

// === impl KnownAnswers ===

impl KnownAnswers {
    /// Judges scores in the order of the answers. `found` may have several rounds, one after another.
    pub fn compare(&self, found: &[f32], precision: Precision) -> Agreement {
        let mut scored = Vec::new();
        for (index, known) in self.answers.iter().enumerate() {
            let found = found.iter().skip(index).step_by(self.answers.len()).copied().collect();
            scored.push(ScoredAnswer { index, known, found });
        }
        scored.sort_by(|a, b| b.excess().total_cmp(&a.excess()));

        let mut errors = ScoreErrors::default();
        let mut meets_tolerances = true;
        for answer in scored.iter().skip(self.allowed_misses) {
            match answer.known.tolerance {
                Some(_) => meets_tolerances &= answer.excess() <= 0.0,
                None => errors.add_repeated(answer.known.score, &answer.found),
            }
        }

        // the two scores of a model card say too little about the spread
        let precision = if self.file.is_some() { precision } else { Precision::Higher };
        if !meets_tolerances || !errors.is_rounding() {
            Agreement::Missed(self.describe(scored, errors))
        } else if !errors.is_usual(precision) {
            Agreement::Doubtful(format!(
                "{}; the error is {:.2} standard deviations, where up to 0.1 is usual in bf16, and 0 in f32",
                self.describe(scored, errors),
                errors.error() / errors.deviation()
            ))
        } else {
            Agreement::Close
        }
    }

    /// Returns true if the file would fail with this difference in every answer.
    pub fn is_odd(&self, answer: &KnownAnswer, found: f32) -> bool {
        let together = self.answers.iter().filter(|known| known.tolerance.is_none());
        let spread = ScoreErrors::from_iter(together.map(|known| (known.score, known.score)));
        distance(answer.score, found) > answer.tolerance.unwrap_or(MIN_TOLERANCE.max(spread.max_error() as f32))
    }

    /// Returns the differences of all these scores.
    pub fn errors(&self, found: &[f32]) -> ScoreErrors {
        self.answers.iter().cycle().zip(found).map(|(known, found)| (known.score, *found)).collect()
    }

    /// Returns their origin, for messages.
    pub fn origin(&self) -> &str {
        self.file.as_deref().unwrap_or("the model card")
    }

    fn describe(&self, mut worst_first: Vec<ScoredAnswer<'_>>, errors: ScoreErrors) -> String {
        worst_first.truncate(MAX_LISTED);
        worst_first.sort_by_key(|answer| answer.index);
        let mut listed = Vec::from_iter(worst_first.iter().map(ScoredAnswer::describe));
        if self.answers.len() > MAX_LISTED {
            listed.push(format!("and {} closer ones", self.answers.len() - MAX_LISTED));
        }

        let mut text = format!("the known answers of {} ({})", self.origin(), listed.join(", "));
        if !errors.is_rounding() {
            text += &format!(
                "; the error is {:.2} (root mean square) and at most {:.2}, but the spread of these answers allows only \
                 {:.2} and {:.2}",
                errors.error(),
                errors.largest(),
                errors.max_error(),
                errors.max_difference().max(MIN_TOLERANCE.into())
            );
        }
        text
    }
}

// === impl ScoredAnswer ===

impl ScoredAnswer<'_> {
    fn worst(&self) -> f32 {
        let expected = self.known.score;
        let worst = self.found.iter().copied().max_by(|a, b| distance(expected, *a).total_cmp(&distance(expected, *b)));
        worst.unwrap_or(f32::NAN)
    }

    /// Returns the amount by which its worst score is beyond the difference that always passes.
    fn excess(&self) -> f32 {
        distance(self.known.score, self.worst()) - self.known.tolerance.unwrap_or(MIN_TOLERANCE)
    }

    fn describe(&self) -> String {
        let KnownAnswer { place, score, tolerance, .. } = self.known;
        match tolerance {
            Some(tolerance) => format!("{place}: {:?} instead of {score} ± {tolerance}", self.worst()),
            None => format!("{place}: {:.2} instead of {score:.2}", self.worst()),
        }
    }
}

#[cfg(test)]
mod tests;
