//! Makes a judge of a language model: turns responses and a rubric into questions, and the logits of their labels into
//! verdicts and rewards. The crate does no I/O.
//!
//! ```text
//! Judge + Rubric + Input --ask--> Questions --(the model)--> Outputs --Tally--> Verdicts, reward
//! ```
//!
//! - A [`Judge`] is a small TOML file: wordings, labels and a formula.
//! - A [`Rubric`] is a list of criteria with weights. That of a row replaces that of the judge.
//! - A [`Question`] is one token sequence with its labels. There is one for each response and criterion, and two for
//!   each pair.
//! - With [`CritiqueRule`], the model writes a critique between a question and its label.
//! - Everything in an input reaches the model, is named as unread, or is refused. Truncation never cuts the question.

mod built_in;
mod columns;
mod critique;
mod echo;
mod error;
mod file;
mod forfeit;
mod inquiry;
mod judge;
mod judged;
pub mod limits;
mod pair_rule;
mod question;
mod questionnaire;
mod quotes;
mod rubric;
mod shared_ids;
mod tally;
mod unread;
mod wording;

pub use built_in::{BUILT_IN, built_in_text};
pub use critique::{CritiqueRule, FinishedCritique, NoVerdict, VerdictPlace};
pub use error::Error;
pub use file::JudgeFile;
pub use judge::{Judge, QuestionnaireSize, Subject};
pub use pair_rule::PairRule;
pub use question::{Question, SharedQuestion};
pub use questionnaire::Questionnaire;
pub use quotes::Publication;
pub use rubric::{Criterion, CriterionKind, CriterionOption, Rubric};
pub use shared_ids::SharedIds;
pub use tally::{Judgement, LowMass, Tally, Topic, Verdict};

#[cfg(test)]
mod tests;
