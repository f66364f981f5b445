//! Builds parts of the status of a gateway, and reads it.

use std::path::Path;

use protocol::{Agreement, KnownAnswers, Precision};

use crate::v1::{GetStatusResponse, KnownAnswerResult, KnownAnswerVerdict, ModelStatus, Usage, WaitReason};

impl GetStatusResponse {
    /// Iterates over the entries that may have a run, with or without a name.
    pub fn runs(&self) -> impl Iterator<Item = &Usage> {
        self.usage.iter().chain(&self.named_runs)
    }

    /// Returns true if a model sleeps. If its replicas know it by an alias, only its wait says so.
    pub fn is_asleep(&self, model: &ModelStatus) -> bool {
        model.is_asleep || self.waits.iter().any(|wait| wait.model == model.name && wait.reason() == WaitReason::Asleep)
    }
}

impl Usage {
    /// Names its tenant and its run for people, as in `tenant lab, run ppo`.
    pub fn describe_owner(&self) -> String {
        match self.run_name.as_str() {
            "" if self.run_pin.is_empty() => format!("tenant {}", self.tenant),
            "" => format!("tenant {}, pinned to {}", self.tenant, self.run_pin),
            name => format!("tenant {}, run {name}", self.tenant),
        }
    }
}

impl KnownAnswerResult {
    /// Judges the scores of known answers. Every tenant may read the result, so it does not name the folder of their file.
    pub fn new(known: &KnownAnswers, found: &[f32], precision: Precision) -> Self {
        let verdict = match known.compare(found, precision) {
            Agreement::Close => KnownAnswerVerdict::Passed,
            Agreement::Doubtful(_) => KnownAnswerVerdict::Doubtful,
            Agreement::Missed(_) => KnownAnswerVerdict::Missed,
        };
        let origin = Path::new(known.origin()).file_name().unwrap_or_default().to_string_lossy().into_owned();
        Self { origin, verdict: verdict.into(), error: known.errors(found).error() as f32 }
    }
}
