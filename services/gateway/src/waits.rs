//! The reasons why calls wait. The code that holds a call back records why, and clients, the status and the metrics read
//! it here.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use proto::v1::{Wait, WaitReason};
use tokio::time::Instant;

use crate::metrics;

/// The current reasons why calls wait at a gateway.
#[derive(Default)]
pub(crate) struct Waits(Mutex<WaitTable>);

#[derive(Default)]
struct WaitTable {
    /// The reason for each model of which no replica accepts work.
    outages: BTreeMap<String, WaitReason>,
    /// The time until which each hold lasts.
    holds: BTreeMap<TenantHold, Instant>,
}

/// A reason that concerns one tenant.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct TenantHold {
    tenant: String,
    reason: WaitReason,
    /// None for all models.
    model: Option<String>,
}

const MESSAGES: [(WaitReason, &str); 9] = [
    (WaitReason::KeyRate, "a key has reached its rate limit: send less, or raise the limit"),
    (
        WaitReason::KeyBudget,
        "a key or its tenant has reached the limit of its budget: wait until it is renewed, or raise it",
    ),
    (WaitReason::KeyPin, "a key is pinned to other weights or another reward: serve those, or change the pin"),
    (WaitReason::NoReplica, "no replica of the model is ready: `assay status` shows their state"),
    (WaitReason::CutOff, "this gateway reaches no replica, but another one does: use that, and check the network"),
    (WaitReason::Asleep, "the model is asleep until `assay models wake`"),
    (WaitReason::Loading, "the replicas are loading their weights"),
    (WaitReason::QueueFull, "the queue is full: send less at a time, or add replicas"),
    (
        WaitReason::MemoryFull,
        "the gateway's memory for messages is full: add replicas if they are busy, or raise limits.queue_bytes if they \
         are awake and idle",
    ),
];

/// Time for which a hold outlasts its call's wait, so that it has no gaps between calls.
const HOLD_MARGIN: Duration = Duration::from_secs(2);
/// A hold that returns within this time is not logged again.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(60);
const MAX_HOLDS: usize = 4096;

// === impl Waits ===

impl Waits {
    /// Records that a call of a tenant is held back for this time; for no time if its client has to retry.
    pub(crate) fn hold(&self, tenant: &str, model: Option<&str>, reason: WaitReason, duration: Duration) {
        let hold = TenantHold { tenant: tenant.to_owned(), reason, model: model.map(str::to_owned) };
        let until = Instant::now() + duration + HOLD_MARGIN;

        let holds = &mut self.0.lock().holds;
        if let Some(end) = holds.get_mut(&hold) {
            *end = until.max(*end);
        } else if holds.len() < MAX_HOLDS {
            holds.insert(hold, until);
            if matches!(reason, WaitReason::KeyBudget | WaitReason::KeyPin) {
                tracing::warn!(tenant, "{}", explain(reason));
            } else {
                tracing::info!(tenant, model, "{}", explain(reason));
            }
        }
    }

    /// Sets the reason why no replica of a model accepts work; None if one does. Returns the previous one.
    pub(crate) fn set_outage(&self, model: &str, reason: Option<WaitReason>) -> Option<WaitReason> {
        let outages = &mut self.0.lock().outages;
        match reason {
            Some(reason) => outages.insert(model.to_owned(), reason),
            None => outages.remove(model),
        }
    }

    /// Returns the reason why no replica of a model accepts work; None if one does.
    pub(crate) fn outage(&self, model: &str) -> Option<WaitReason> {
        self.0.lock().outages.get(model).copied()
    }

    /// Returns true if the gateway is cut off from the replicas of a model.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.0.lock().outages.values().any(|reason| *reason == WaitReason::CutOff)
    }

    /// Returns the reasons that concern the selected tenants. Outages come first, because they also fill queues.
    pub(crate) fn list(&self, is_selected: impl Fn(&str) -> bool) -> Vec<Wait> {
        let now = Instant::now();
        let table = self.0.lock();

        let mut waits: Vec<_> = table.outages.iter().map(|(model, reason)| describe(model, "", *reason)).collect();
        for (hold, until) in &table.holds {
            if now < *until && is_selected(&hold.tenant) {
                waits.push(describe(hold.model.as_deref().unwrap_or_default(), &hold.tenant, hold.reason));
            }
        }
        waits
    }

    /// Forgets old holds, and sets the gauges of a model.
    pub(crate) fn report(&self, model: &str) {
        self.0.lock().holds.retain(|_, until| until.elapsed() < MIN_LOG_INTERVAL);

        let waits = self.list(|_| true);
        for (reason, _) in MESSAGES {
            let applies = waits.iter().any(|wait| wait.reason() == reason && concerns(wait, model));
            metrics::set_wait_reason(model, reason, applies);
        }
    }
}

/// Returns true if a reason holds for a model.
pub(crate) fn concerns(wait: &Wait, model: &str) -> bool {
    wait.model.is_empty() || wait.model == model
}

/// Returns a reason and its remedy, for people.
pub(crate) fn explain(reason: WaitReason) -> &'static str {
    MESSAGES.iter().find(|(known, _)| *known == reason).map_or("", |(_, message)| message)
}

fn describe(model: &str, tenant: &str, reason: WaitReason) -> Wait {
    Wait {
        model: model.to_owned(),
        tenant: tenant.to_owned(),
        reason: reason.into(),
        message: explain(reason).to_owned(),
    }
}
