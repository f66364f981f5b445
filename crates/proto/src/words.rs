//! Enum values as words for people and scripts: in lower case and without the common prefix of the enum. Values of a
//! newer version that this build does not know become `unspecified`.

use serde::Serializer;

use crate::v1::{
    Bos, KnownAnswerVerdict, ProblemCode, RankProgress, ReplicaKind, ReplicaState, Status, WaitReason, WarningKind,
};

fn word(name: &str, prefix: &str) -> String {
    name.strip_prefix(prefix).unwrap_or(name).to_ascii_lowercase()
}

impl Status {
    /// Returns a word such as `too_long`.
    pub fn word(self) -> String {
        word(self.as_str_name(), "STATUS_")
    }

    /// Returns the words of all statuses that a result can have.
    pub fn words() -> Vec<String> {
        // prost has no list of an enum's values
        (1..=i32::from(u8::MAX)).flat_map(Self::try_from).map(Self::word).collect()
    }
}

impl ProblemCode {
    /// Returns a word such as `queue_full`.
    pub fn word(self) -> String {
        word(self.as_str_name(), "PROBLEM_CODE_")
    }
}

impl Bos {
    /// Returns a word such as `deduplicated`.
    pub fn word(self) -> String {
        word(self.as_str_name(), "BOS_")
    }
}

impl ReplicaState {
    /// Returns a word such as `ready`.
    pub fn word(self) -> String {
        word(self.as_str_name(), "REPLICA_STATE_")
    }
}

impl RankProgress {
    /// Returns a word such as `serving`.
    pub fn word(self) -> String {
        word(self.as_str_name(), "RANK_PROGRESS_")
    }
}

impl WaitReason {
    /// Returns a word such as `asleep`.
    pub fn word(self) -> String {
        word(self.as_str_name(), "WAIT_REASON_")
    }
}

impl WarningKind {
    /// Returns a word such as `low_budget`.
    pub fn word(self) -> String {
        word(self.as_str_name(), "WARNING_KIND_")
    }
}

impl KnownAnswerVerdict {
    /// Returns a word such as `passed`.
    pub fn word(self) -> String {
        word(self.as_str_name(), "KNOWN_ANSWER_VERDICT_")
    }
}

/// Serializes a [`KnownAnswerVerdict`] as a word.
pub(crate) fn serialize_verdict<S: Serializer>(verdict: &i32, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&KnownAnswerVerdict::try_from(*verdict).unwrap_or_default().word())
}

/// Serializes a [`WaitReason`] as a word.
pub(crate) fn serialize_wait_reason<S: Serializer>(reason: &i32, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&WaitReason::try_from(*reason).unwrap_or_default().word())
}

/// Serializes a [`ReplicaState`] as a word.
pub(crate) fn serialize_state<S: Serializer>(state: &i32, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&ReplicaState::try_from(*state).unwrap_or_default().word())
}

/// Serializes a [`RankProgress`] as a word.
pub(crate) fn serialize_progress<S: Serializer>(progress: &i32, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&RankProgress::try_from(*progress).unwrap_or_default().word())
}

/// Serializes a [`ReplicaKind`] as a word, such as `engine`.
pub(crate) fn serialize_replica_kind<S: Serializer>(kind: &i32, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&word(ReplicaKind::try_from(*kind).unwrap_or_default().as_str_name(), "REPLICA_KIND_"))
}

/// Serializes a [`WarningKind`] as a word, such as `divergence`.
pub(crate) fn serialize_warning_kind<S: Serializer>(kind: &i32, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&WarningKind::try_from(*kind).unwrap_or_default().word())
}
