//! Turns errors of etcd's client into failures of the store, with a full message.

use std::error::Error as _;

use etcd_client::Error as EtcdError;

use crate::store::StoreFailure;

/// gRPC status codes by number.
mod code {
    pub(super) const INVALID_ARGUMENT: i32 = 3;
    pub(super) const NOT_FOUND: i32 = 5;
    pub(super) const PERMISSION_DENIED: i32 = 7;
    pub(super) const RESOURCE_EXHAUSTED: i32 = 8;
    pub(super) const FAILED_PRECONDITION: i32 = 9;
    pub(super) const UNIMPLEMENTED: i32 = 12;
}

/// Classifies an error by whether a retry can help.
pub(super) fn classify(error: &EtcdError) -> StoreFailure {
    let reason = describe(error);
    match error {
        EtcdError::GRpcStatus(status) => match status.code() as i32 {
            // Users or roles were changed after this client logged in. It must log in again.
            code::INVALID_ARGUMENT if reason.contains("revision of auth store is old") => {
                StoreFailure::Unavailable(reason)
            }
            code::INVALID_ARGUMENT | code::PERMISSION_DENIED | code::FAILED_PRECONDITION | code::UNIMPLEMENTED => {
                StoreFailure::Refused(reason)
            }
            code::RESOURCE_EXHAUSTED if reason.contains("space exceeded") => StoreFailure::Full,
            // Only leases are looked up by id, so this cannot be anything else.
            code::NOT_FOUND => StoreFailure::LeaseEnded,
            _ => StoreFailure::Unavailable(reason),
        },
        EtcdError::InvalidArgs(_) | EtcdError::InvalidUri(_) | EtcdError::InvalidMetadataValue(_) => {
            StoreFailure::Refused(reason)
        }
        EtcdError::LeaseKeepAliveError(reason) if reason == "lease not found" => StoreFailure::LeaseEnded,
        _ => StoreFailure::Unavailable(reason),
    }
}

/// Returns true if a read has failed because etcd no longer has the revision.
pub(super) fn is_compacted(failure: &StoreFailure) -> bool {
    matches!(failure, StoreFailure::Unavailable(reason) if reason.contains("revision has been compacted"))
}

/// Returns the error's message, with the causes that the client's own message omits.
pub(super) fn describe(error: &EtcdError) -> String {
    let (mut text, mut cause) = match error {
        EtcdError::GRpcStatus(status) => (status.message().to_owned(), status.source()),
        EtcdError::TransportError(error) => (error.to_string(), error.source()),
        other => (other.to_string(), None),
    };

    while let Some(error) = cause {
        let message = error.to_string();
        if !text.ends_with(&message) {
            text = format!("{text}: {message}");
        }
        cause = error.source();
    }
    text
}
