//! Admits a request: checks it, splits it into pieces, and queues them.

use super::sending::REPORT_TARGETS;
use super::{Core, QueueKind};
use crate::admission::check_items;
use crate::batch_end::BatchEnd;
use crate::grouping::{Member, find_groups};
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
    pub(super) fn admit(&mut self, now: Time, request: &mut ScoringRequest, actions: &mut Vec<CoreAction>) {
        let checked = match self.check_request(now, request) {
            Ok(checked) => self.arrange_end(request, checked),
            Err(refusal) => return actions.push(CoreAction::Refuse { request: request.id, refusal }),
        };

        self.admission.hold(&request.tenant, checked.size);
        let kind = QueueKind::for_version(checked.pinned_version.as_ref(), self.fleet.served());
        let pieces = self.ledger.insert(now, request, checked.pinned_version, checked.ranges);

        let queue_key = QueueKey::for_request(request);
        self.queue_mut(kind).push(&pieces, &queue_key);
        let holders = self.prefer_holders(now, &queue_key.tenant, &pieces);
        self.report_to(holders, kind, &queue_key.tenant, actions);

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

        Ok(CheckedRequest { pinned_version, ranges, size })
    }

    /// Arranges the last pieces of a request for several replicas. That repeats some prompts, so it is left out if
    /// other work can keep the replicas busy, or if the queue has no room for them.
    fn arrange_end(&self, request: &mut ScoringRequest, checked: CheckedRequest) -> CheckedRequest {
        let replicas = self.fleet.active_replicas() as u64;
        let is_most_of_the_work = checked.size.tokens > self.admission.held().tokens;
        let kind = QueueKind::for_version(checked.pinned_version.as_ref(), self.fleet.served());
        if replicas < 2 || request.is_row || kind != QueueKind::Served || !is_most_of_the_work {
            return checked;
        }

        let end = BatchEnd { replicas, step_tokens: self.step_tokens(), cost: self.drain_rate.cost_model };
        self.join_groups(request, end);

        let whole = request.split(end.step_tokens);
        let arranged = end.arrange(&request.items, &whole);
        let has_room = self.admission.check(&request.tenant, request.size_of(&arranged), &self.drain_rate).is_ok();
        let ranges = if has_room { arranged } else { whole };
        CheckedRequest { size: request.size_of(&ranges), ranges, ..checked }
    }

    /// Joins the last items of a request where they share a prompt. They stay apart if caches should decide their
    /// replicas: for episodes whose earlier turns are cached, and behind a cached prompt that is most of their tokens.
    fn join_groups(&self, request: &mut ScoringRequest, end: BatchEnd) {
        for group in find_groups(&request.items, end.tokens()) {
            let tokens = group.prompt_tokens.min(group.mean_tokens() / 2);
            let is_cached = |member: &Member| self.fleet.holds_more_than(request, &member.ids, tokens);
            if !group.members.iter().any(is_cached) {
                group.join(&mut request.items);
            }
        }
    }
}
