//! Reads a rubric from the label of a sample. slime and OpenRLHF send no other column of a data set, so a label may hold
//! criteria as well as the right answer.

use std::sync::Once;

use conversation::{ItemErrorKind, find_rubric};
use serde::Deserialize;
use serde_json::Value;

use super::params::ScoreParams;

/// The meaning of labels, as the parameter `label` of the address states it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum LabelMeaning {
    /// Criteria for a judge.
    Rubric,
    /// Anything else, which is not read.
    Answer,
}

/// Fields that criteria have, and answers or test cases do not.
const CRITERION_SIGNS: [&str; 4] = ["criterion", "criteria", "weight", "points"];

const UNCLEAR_LABEL: &str =
    "the judge does not read label: add label=rubric to the address if it has criteria, or else label=answer";

impl ScoreParams {
    /// Takes the labels as the rubric, if the address or their form says that they are one.
    pub(super) fn read_labels(&mut self, meaning: Option<LabelMeaning>) {
        if meaning == Some(LabelMeaning::Answer) || meaning.is_none() && self.rubric.is_some() {
            return;
        }

        for label in self.labels.iter().filter(|label| !label.is_null()) {
            let json = label.to_string();
            let rubric = match find_rubric(&json).transpose() {
                Some(rubric) => rubric,
                None if meaning.is_some() || is_list_of_criteria(label) => Ok(json),
                None => continue,
            };

            let is_shared = self.labels.iter().all(|other| other == label);
            let message = "the conversations have different rubrics: send a request for each";
            self.rubric =
                Some(if is_shared { rubric } else { Err(ItemErrorKind::Rubric(message.to_owned()).at("labels")) });
            break;
        }
    }

    /// Returns a warning if a label of several words may be the rubric that a judge lacks. Only the first is logged.
    pub(super) fn warn_of_labels(&self) -> Option<String> {
        static LOGGED: Once = Once::new();

        let may_be_criteria =
            |label: &Value| label.to_string().contains(|letter: char| letter == ' ' || !letter.is_ascii());
        if self.rubric.is_some() || !self.labels.iter().any(may_be_criteria) {
            return None;
        }
        LOGGED.call_once(|| tracing::warn!("{UNCLEAR_LABEL}"));
        Some(UNCLEAR_LABEL.to_owned())
    }
}

/// Returns a row with the label that all conversations share, in which columns are found too; empty if they differ.
pub(super) fn row_of_labels(labels: &[Value]) -> String {
    match labels {
        [first, others @ ..] if others.iter().all(|other| other == first) => format!(r#"{{"label":{first}}}"#),
        _ => String::new(),
    }
}

/// True for a list of objects that are criteria. A list of texts may as well be the accepted answers.
fn is_list_of_criteria(label: &Value) -> bool {
    match label {
        Value::Array(list) => list.iter().any(|entry| CRITERION_SIGNS.iter().any(|key| entry.get(key).is_some())),
        Value::String(json) => serde_json::from_str(json).is_ok_and(|list| is_list_of_criteria(&Value::Array(list))),
        _ => false,
    }
}
