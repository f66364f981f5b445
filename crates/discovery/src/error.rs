//! Errors of the registry.

use crate::{Incarnation, InvalidKey, Key, MAX_VALUE_BYTES};

/// An error of the registry or of its client.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The text is not a valid key.
    #[error(transparent)]
    Key(#[from] InvalidKey),

    /// The value is too large.
    #[error("the value for {key} has {bytes} bytes, the limit is {MAX_VALUE_BYTES}")]
    TooLarge {
        /// The key.
        key: Key,
        /// The size of the value in bytes.
        bytes: usize,
    },

    /// An option is invalid.
    #[error("registry option {option}: {reason}")]
    Option {
        /// The name of the option.
        option: &'static str,
        /// The reason.
        reason: String,
    },

    /// Another incarnation holds the claim.
    #[error("{key} is claimed by {holder}")]
    Claimed {
        /// The first key that is taken.
        key: Key,
        /// The incarnation that holds it.
        holder: Incarnation,
    },

    /// The claim is no longer held, because its lease has ended or its keys were removed. Claim again.
    #[error("the claim of {key} was lost")]
    Lost {
        /// The first key of the claim.
        key: Key,
    },

    /// The entry under the key was not written by this version of this crate.
    #[error("the value of {key} is not a valid registry entry")]
    Foreign {
        /// The key.
        key: Key,
    },

    /// The registry refused the request, and would refuse it again: a missing permission or a wrong password, for
    /// example.
    #[error("the registry refused the request: {0}")]
    Refused(String),

    /// The registry did not respond in time, or has a [`Fault`]. A write may have succeeded. It is safe to retry.
    #[error("the registry is unavailable: {0}")]
    Unavailable(String),
}

/// A state of the registry that needs an operator. Scoring continues in all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// No node answers.
    #[error("etcd cannot be reached: check its nodes and the network")]
    Unreachable,
    /// It accepts no writes.
    #[error("etcd is full (database space exceeded): compact and defragment it, and disarm its alarm")]
    Full,
    /// Processes hold entries that it has lost.
    #[error("etcd has lost data, and running processes keep their weights and keys: run `assay settle`")]
    DataLost,
}
