//! The counts and times of a job, and the file that stores them.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use proto::v1::Status;
use reward::Readers;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::row::ScoreOutcome;

/// The counts and times of a job. As JSON, they are the file of `assay score --stats`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ScoreStats {
    /// Conversations with a score.
    pub conversations: u64,
    /// Conversations without a score.
    pub failed: u64,
    /// Those of them for which a judge's label mass is too low.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub low_mass: u64,
    /// Those of them for which a judge's critique has no verdict.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub no_verdict: u64,
    /// Tokens that a judge has written in this run.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub generated_tokens: u64,
    /// Tokens in conversations with a score.
    pub input_tokens: u64,
    /// Tokens that the model computed; shared prefixes count once per step. With a gateway, only the tokens that no
    /// other conversation shares.
    pub computed_tokens: u64,
    /// Tokens that came from the prefix cache. Like `input_tokens`, they count for each conversation.
    pub reused_tokens: u64,
    /// Forward passes of this process.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub steps: Option<u64>,
    /// Items that were sent to a gateway again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resent: Option<u64>,
    /// Time from the start until the model was ready.
    pub load_seconds: f64,
    /// Time from the first row read to the last row written.
    pub seconds: f64,
    /// `input_tokens / seconds`.
    pub tokens_per_second: f64,
    /// The fingerprint of the model; several are separated by commas.
    pub fingerprint: String,
    /// The digest of the reward; absent if the job accepts several versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reward_digest: Option<String>,
    /// The readers of the rows.
    #[serde(flatten)]
    pub readers: Readers,
}

/// The reader of 0.7.0, the last release whose stats name none.
const UNRECORDED_READER: u32 = 4;

fn is_zero(count: &u64) -> bool {
    *count == 0
}

// === impl ScoreStats ===

impl ScoreStats {
    /// Reads the fingerprint from a file of stats; empty if the file names none.
    ///
    /// # Errors
    /// If the file cannot be read, or is not JSON.
    pub fn read_fingerprint(path: &Path) -> io::Result<String> {
        let stats: Value = serde_json::from_slice(&fs::read(path)?)?;
        Ok(stats["fingerprint"].as_str().unwrap_or_default().to_owned())
    }

    /// Reads the readers from a file of stats. Results without that record count as those of 0.7.0.
    pub fn read_readers(path: &Path) -> Readers {
        let stats: Value = serde_json::from_slice(&fs::read(path).unwrap_or_default()).unwrap_or_default();
        match Readers::deserialize(&stats) {
            Ok(readers) if stats.get("reader").is_some() => readers,
            _ => UNRECORDED_READER.into(),
        }
    }

    /// Counts the outcome of a conversation.
    pub fn count(&mut self, outcome: &ScoreOutcome) {
        match outcome {
            Ok(score) => {
                self.conversations += 1;
                self.input_tokens += u64::from(score.tokens);
                self.computed_tokens += u64::from(score.computed_tokens);
                self.reused_tokens += u64::from(score.reused_tokens);
                self.generated_tokens += u64::from(score.generated_tokens);
            }
            Err(failure) => {
                self.failed += 1;
                self.low_mass += u64::from(failure.status == Status::LowMass);
                self.no_verdict += u64::from(failure.status == Status::NoVerdict);
                self.generated_tokens += u64::from(failure.generated_tokens);
            }
        }
    }

    /// Sets the time that the counted conversations took, and their rate.
    pub(crate) fn set_duration(&mut self, duration: Duration) {
        self.seconds = duration.as_secs_f64();
        self.tokens_per_second = if self.seconds > 0.0 { self.input_tokens as f64 / self.seconds } else { 0.0 };
    }

    /// Adds the counts of an interrupted run.
    pub(crate) fn add_resumed(&mut self, resumed: &Self) {
        self.conversations += resumed.conversations;
        self.failed += resumed.failed;
        self.low_mass += resumed.low_mass;
        self.no_verdict += resumed.no_verdict;
        self.input_tokens += resumed.input_tokens;
    }
}
