//! Reads the status of a gateway, also of an older one.

use crate::v1::{GetStatusResponse, ModelStatus, WaitReason};

impl GetStatusResponse {
    /// Returns true if a model sleeps. An older gateway says so only in its waits, which leave out named adapters.
    pub fn is_asleep(&self, model: &ModelStatus) -> bool {
        model.is_asleep || self.waits.iter().any(|wait| wait.model == model.name && wait.reason() == WaitReason::Asleep)
    }
}
