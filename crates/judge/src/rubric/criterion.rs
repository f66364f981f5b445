//! A criterion, with the checks that need no judge.

use conversation::ItemErrorKind;
use protocol::MAX_LABELS;
use serde::Serialize;

use super::kind::CriterionKind;
use crate::error::{check_limit, invalid};
use crate::limits::{MAX_CRITERION_BYTES, MAX_LABEL_BYTES, MAX_MAGNITUDE};

/// One thing to ask about a response.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Criterion {
    /// The name in the verdict; may be empty.
    pub name: String,
    /// The text that the judge reads.
    pub text: String,
    /// The weight in the reward; may be negative or 0.
    pub weight: f64,
    /// The type of the question. Without one, it is a choice if there are options, and otherwise the judge's default.
    pub kind: Option<CriterionKind>,
    /// The options of a choice, the levels of a rating from the lowest, or the meanings of yes and of no.
    pub options: Vec<CriterionOption>,
    /// The labels, if they are not those of the judge.
    pub labels: Vec<String>,
}

/// An option of a choice, or a level of a rating.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct CriterionOption {
    /// The text that the judge reads.
    pub text: String,
    /// The value. If no option has one, they count 0, 1, and so on.
    pub value: Option<f64>,
}

impl Criterion {
    pub(super) fn from_text(text: &str) -> Self {
        Self {
            name: String::new(),
            text: text.to_owned(),
            weight: 1.0,
            kind: None,
            options: Vec::new(),
            labels: Vec::new(),
        }
    }

    /// Returns its type for a judge with this default.
    pub(crate) fn kind_or(&self, default: CriterionKind) -> CriterionKind {
        self.kind.unwrap_or(if self.options.is_empty() { default } else { CriterionKind::Choice })
    }

    /// Returns the size of its texts in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let option_bytes: usize = self.options.iter().map(|option| option.text.len()).sum();
        let label_bytes: usize = self.labels.iter().map(String::len).sum();
        self.name.len() + self.text.len() + option_bytes + label_bytes
    }

    pub(super) fn check(&self) -> Result<(), ItemErrorKind> {
        check_limit(self.bytes(), MAX_CRITERION_BYTES, "bytes")?;
        check_limit(self.options.len(), MAX_LABELS, "options")?;
        check_labels(&self.labels)?;
        if self.text.trim().is_empty() && self.options.is_empty() {
            return Err(invalid("the criterion has no text"));
        }

        if self.weight != 0.0 && self.weight.abs() < MAX_MAGNITUDE.recip() {
            return Err(invalid(format!(
                "a weight is 0 or at least {:e}, found {:e}",
                MAX_MAGNITUDE.recip(),
                self.weight
            )));
        }

        let values = || self.options.iter().filter_map(|option| option.value);
        if ![0, self.options.len()].contains(&values().count()) {
            return Err(invalid("only some options have a value: give one to all"));
        }
        match values().chain([self.weight]).find(|number| !(-MAX_MAGNITUDE..=MAX_MAGNITUDE).contains(number)) {
            Some(number) => {
                Err(invalid(format!("weights and values must be within ±{MAX_MAGNITUDE:e}, found {number:e}")))
            }
            None => Ok(()),
        }
    }
}

/// Checks the labels of a criterion or of a wording, as far as that needs no tokenizer.
pub(crate) fn check_labels(labels: &[String]) -> Result<(), ItemErrorKind> {
    check_limit(labels.len(), MAX_LABELS, "labels")?;
    for (index, label) in labels.iter().enumerate() {
        check_limit(label.len(), MAX_LABEL_BYTES, "bytes of a label")?;
        if label.is_empty() {
            return Err(ItemErrorKind::Label("a label is empty".to_owned()));
        }
        if labels[..index].contains(label) {
            return Err(ItemErrorKind::Label(format!("the label {label:?} is there twice")));
        }
    }
    Ok(())
}
