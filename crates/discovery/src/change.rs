//! Changes to entries without a claim. Such an entry stays until it is removed, and is written by compare-and-swap.

use crate::claim::MAX_KEYS;
use crate::encoding::encode;
use crate::retry::Retry;
use crate::store::{Commit, CommitOutcome, ExpectedRevision, NO_LEASE, Store, StoredEntry, Write};
use crate::{Error, Incarnation, Key};

/// A change of one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Key,
    /// The revision at which the key was read; 0 if it did not exist.
    pub expected_revision: u64,
    /// The new value; None removes the entry.
    pub value: Option<Vec<u8>>,
}

/// Makes all changes or none, and returns true if they were made.
pub(crate) async fn apply(store: &dyn Store, changes: &[Change], writer: Incarnation) -> Result<bool, Error> {
    if changes.len() > MAX_KEYS {
        let reason = format!("{} changes at once exceed the limit of {MAX_KEYS}", changes.len());
        return Err(Error::Option { option: "changes", reason });
    }

    let mut commit = Commit::default();
    for Change { key, expected_revision: seen, value } in changes {
        let bytes = value.as_ref().map(|value| encode(key, writer, value)).transpose()?;
        commit.writes.push(Write { key: key.clone(), bytes, lease: NO_LEASE });
        commit.expect.push(ExpectedRevision { key: key.clone(), revision: *seen });
    }

    match Retry::new(store).call(|| store.commit(&commit)).await? {
        CommitOutcome::Done(_) => Ok(true),
        CommitOutcome::Conflict(entries) => Ok(are_applied(&commit.writes, &entries)),
    }
}

/// Returns true if the registry already holds the changes: an earlier attempt succeeded, but its response was lost.
fn are_applied(writes: &[Write], entries: &[Option<StoredEntry>]) -> bool {
    let written = writes.iter().map(|write| write.bytes.as_deref());
    let stored = entries.iter().map(|entry| entry.as_ref().map(|entry| &*entry.bytes));
    written.eq(stored)
}
