//! Changes to entries without a claim. Such an entry stays until it is removed, and is written by compare-and-swap.

use crate::claim::MAX_KEYS;
use crate::member::encode;
use crate::store::{Commit, CommitOutcome, Retry, Store, StoredEntry, Write};
use crate::{Error, Incarnation, Key};

/// A change of one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Key,
    /// The revision at which the key was read; 0 if it did not exist.
    pub seen: u64,
    /// The new value; None removes the entry.
    pub value: Option<Vec<u8>>,
}

/// Makes all changes or none, and returns true if they were made.
pub(crate) async fn make(store: &dyn Store, changes: &[Change], writer: Incarnation) -> Result<bool, Error> {
    if changes.len() > MAX_KEYS {
        let reason = format!("{} changes at once exceed the limit of {MAX_KEYS}", changes.len());
        return Err(Error::Option { option: "changes", reason });
    }
    let write = |Change { key, value, .. }: &Change| {
        let bytes = value.as_ref().map(|value| encode(key, writer, value)).transpose()?;
        Ok(Write { key: key.clone(), bytes, lease: 0 })
    };
    let writes = changes.iter().map(write).collect::<Result<Vec<_>, Error>>()?;
    let expect = changes.iter().map(|change| (change.key.clone(), change.seen)).collect();
    let commit = Commit { expect, writes };
    match Retry::new(store).call(|| store.commit(&commit)).await? {
        CommitOutcome::Done(_) => Ok(true),
        CommitOutcome::Conflict(found) => Ok(are_made(&commit.writes, &found)),
    }
}

/// Returns true if the registry already holds the changes: an earlier attempt succeeded, but its response was lost.
fn are_made(writes: &[Write], found: &[Option<StoredEntry>]) -> bool {
    writes.iter().map(|write| write.bytes.as_deref()).eq(found.iter().map(|it| it.as_ref().map(|it| &*it.bytes)))
}
