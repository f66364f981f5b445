//! The labels of a batch: their check, and their checksums.

use protocol::MAX_LABELS;
use protocol::checksum::fold;

use super::PackedBatch;

/// Checks the labels of a sequence. It may have none.
///
/// # Errors
/// If there are too many, or one is outside the vocabulary.
pub fn check_labels(labels: &[u32], vocab: usize) -> Result<(), String> {
    if labels.len() > MAX_LABELS {
        return Err(format!("{} labels exceed the maximum of {MAX_LABELS}", labels.len()));
    }
    match labels.iter().find(|&&label| label as usize >= vocab) {
        Some(label) => Err(format!("label {label} is outside the vocabulary of {vocab}")),
        None => Ok(()),
    }
}

impl PackedBatch {
    /// Checks that each sequence has a valid list of labels.
    pub fn check_labels(&self, vocab: usize) -> Result<(), String> {
        if self.labels.len() != self.ends.len() {
            return Err(format!(
                "the step has {} lists of labels for {} sequences",
                self.labels.len(),
                self.ends.len()
            ));
        }
        self.labels.iter().try_for_each(|labels| check_labels(labels, vocab))
    }

    /// Returns a checksum of each sequence's labels, in their order.
    pub fn label_checksums(&self) -> Vec<u64> {
        let checksum = |labels: &[u32]| labels.iter().copied().map(u64::from).fold(labels.len() as u64, fold);
        self.labels.iter().map(|labels| checksum(labels)).collect()
    }
}
