//! Admits a request: checks it, splits it into pieces, and queues them.

use super::sending::REPORT_TARGETS;
use super::{Core, QueueKind};
use crate::admission::check_items;
use crate::batch_end::BatchEnd;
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

        // A batch starts on all replicas at once.
        let steps = checked.size.tokens.div_ceil(self.step_tokens().max(1)) as usize;
        if steps > REPORT_TARGETS {
            self.report_tenant_demand(kind, &queue_key.tenant, steps, actions);
        } else {
            self.unreported.insert(queue_key.tenant);
        }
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

        let checked = CheckedRequest { pinned_version, ranges, size };
        Ok(self.arrange_end(request, checked))
    }

    /// Arranges the last pieces of a request for several replicas. That repeats some prompts, so it is left out if
    /// other work can keep the replicas busy, or if the queue has no room for them.
    fn arrange_end(&self, request: &ScoringRequest, checked: CheckedRequest) -> CheckedRequest {
        let replicas = self.fleet.active_replicas() as u64;
        let is_most_of_the_work = checked.size.tokens > self.admission.held().tokens;
        if replicas < 2 || request.is_row || checked.pinned_version.is_some() || !is_most_of_the_work {
            return checked;
        }

        let end = BatchEnd { replicas, step_tokens: self.step_tokens(), cost: self.drain_rate.cost_model };
        let ranges = end.arrange(&request.items, &checked.ranges);
        let size = request.size_of(&ranges);
        match self.admission.check(&request.tenant, size, &self.drain_rate) {
            Ok(()) => CheckedRequest { ranges, size, ..checked },
            Err(_) => checked,
        }
    }
}
