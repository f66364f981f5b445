//! A named reward. A reward file, a named judge and a named adapter all become one.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Serialize;

use crate::options::{OptionError, RewardOptions};
use crate::parts::ScoreSource;

/// A reward, apart from its model.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Reward {
    /// The name that clients use like that of a model.
    pub name: String,
    /// The way in which it is defined.
    pub kind: RewardKind,
    /// The name of its adapter among those of the model.
    pub adapter: Option<String>,
    /// Its judge: a file, or the name of a built-in one.
    pub judge: Option<String>,
    /// Its policy: a folder or a name on the hub. Those who read text learn it, and then have it in `policy_format`.
    pub policy: Option<String>,
    /// The keys of its file that choose its model, such as `adapter`. Each path is cut to its last name.
    pub model_keys: BTreeMap<String, String>,
    /// The options that no call can change.
    pub options: RewardOptions,
    /// Its checks, which are no part of its identity.
    pub checks: Vec<Check>,
    /// The doubts about the paths and the formula in its file.
    pub warnings: Vec<String>,
    /// The lines of its file, for errors.
    pub file: Option<KeyLines>,
}

/// The ways to define a reward.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RewardKind {
    /// A model under its own name.
    #[default]
    Model,
    /// The same, for a model that is served only because reward files name it.
    ModelOfFiles,
    /// A named adapter.
    Adapter,
    /// A named judge.
    Judge,
    /// A reward file.
    File,
    /// The model of a part of such a file.
    Part,
    /// The model of one of its checks.
    Check,
}

/// A second opinion on the responses, on which the policy does not train. A higher score is better.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Check {
    /// Its name on the status page.
    pub name: String,
    /// A model or a column.
    pub source: ScoreSource,
    /// Its model as the file names it, if it has one.
    pub model: Option<String>,
    /// The share of the groups that a model scores; above 0, and at most 1.
    pub share: f64,
}

/// The lines of the keys of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyLines {
    /// The file.
    pub path: PathBuf,
    /// The line of each key, from 1.
    pub lines: BTreeMap<String, usize>,
}

// === impl RewardKind ===

impl RewardKind {
    /// Returns true for a part and for a check.
    pub fn is_member(self) -> bool {
        matches!(self, Self::Part | Self::Check)
    }

    /// Returns true if a reward file defines it.
    pub fn has_file(self) -> bool {
        self == Self::File || self.is_member()
    }
}

// === impl Reward ===

impl Reward {
    /// Returns a reward that sets nothing.
    pub fn new(kind: RewardKind, name: &str) -> Self {
        Self { name: name.to_owned(), kind, ..Self::default() }
    }

    /// Returns the name under which the model of one of its parts or checks is served.
    pub fn member_name(&self, member: &str) -> String {
        format!("{}.{member}", self.name)
    }

    /// Returns the name of its reward and its own name in that, if it is a part.
    pub fn part_name(&self) -> Option<(&str, &str)> {
        if self.kind == RewardKind::Part { self.name.rsplit_once('.') } else { None }
    }

    /// Returns the place of a key for an error, such as `helpful.toml:3: truncation`.
    pub fn place(&self, key: &str) -> String {
        match &self.file {
            Some(KeyLines { path, lines }) => format!("{}:{}: {key}", path.display(), lines.get(key).unwrap_or(&1)),
            None => format!("{}: {key}", self.name),
        }
    }

    /// Returns the message of an error in one of its options, with the place.
    pub fn locate(&self, error: &OptionError) -> String {
        format!("{}: {}", self.place(&error.option), error.reason)
    }

    /// Returns its options, and `others` where it sets none.
    pub fn complete(&self, others: &RewardOptions) -> RewardOptions {
        let mut options = self.options.clone().or(others);
        // unlike a call, a reward may turn them off
        if self.options.messages.strict_special_tokens == Some(false) {
            options.messages.strict_special_tokens = Some(false);
        }
        options
    }

    /// Checks that the options of a call change none of its own.
    ///
    /// # Errors
    /// With the first one that they would change.
    pub fn check_call(&self, call: &RewardOptions) -> Result<(), OptionError> {
        // most calls need no comparison of texts
        if !self.kind.has_file() || *call == RewardOptions::default() {
            return Ok(());
        }
        call.check_keeps(&self.name, &self.options.entries())
    }
}
