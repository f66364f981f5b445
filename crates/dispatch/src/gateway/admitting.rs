//! Admits a request: checks it, splits it into pieces, and queues them.

use super::{Core, QueueKind};
use crate::admission::check_items;
use crate::request::PieceRange;
use crate::work_size::WorkSize;
use crate::{AdmissionError, CoreAction, QueueKey, ScoringRequest, Time, Version};

/// A request that has passed all checks.
struct CheckedRequest {
    /// The version that it must be scored with, if it names a generation.
    pinned_version: Option<Version>,
    ranges: Vec<PieceRange>,
    size: WorkSize,
}

// === impl Core ===

impl Core {
    /// Queues a request, or refuses it.
    pub(super) fn admit(&mut self, now: Time, request: &ScoringRequest, actions: &mut Vec<CoreAction>) {
        let checked = match self.check_request(now, request) {
            Ok(checked) => checked,
            Err(refusal) => return actions.push(CoreAction::Refuse { request: request.id, refusal }),
        };

        self.admission.hold(&request.tenant, checked.size);
        let kind = QueueKind::for_version(checked.pinned_version.as_ref(), self.fleet.served());
        let pieces = self.ledger.insert(now, request, checked.pinned_version, checked.ranges);

        let queue_key = QueueKey::for_request(request);
        self.queue_mut(kind).push(&pieces, &queue_key);
        if kind == QueueKind::Served {
            self.prefer_holders(now, &queue_key.tenant, &pieces, actions);
        }
        self.unreported.insert(queue_key.tenant);
    }

    fn check_request(&self, now: Time, request: &ScoringRequest) -> Result<CheckedRequest, AdmissionError> {
        if self.ledger.contains(request.id) {
            return Err(AdmissionError::Duplicate);
        }
        check_items(&request.items, self.admission.limits().max_conversation_tokens)?;

        let pinned_version = match request.generation {
            Some(generation) => {
                let version = self.membership.find_generation(generation);
                Some(version.ok_or(AdmissionError::NotLoaded(generation))?.clone())
            }
            None => None,
        };

        let ranges = request.split(self.step_tokens());
        let size = request.size_of(&ranges);
        self.admission.check(&request.tenant, size, &self.drain_rate)?;
        self.check_deadline(now, request, size)?;

        Ok(CheckedRequest { pinned_version, ranges, size })
    }
}
