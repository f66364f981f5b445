//! Shares the limits of keys among all gateways: follows the entries in the registry, and writes this gateway's changes
//! once a second for all keys. Requests that fit into their gateway's part need no access to the registry.
//!
//! - `tenants/shared/gateways/<gateway>` exists as long as the gateway, and tells if its keys are in the registry.
//! - `tenants/shared/keys/<id>` holds the [`Shares`] of a key, and `tenants/shared/tenants/<name>` those of a tenant.
//!
//! While the registry is unavailable, gateways continue with the entries that they have read last.

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use discovery::{
    Change, Claim, Error, Event, Incarnation, Key as RegistryKey, MAX_KEYS, MAX_VALUE_BYTES, Member, Registry,
};
use limits::{Now, Planner, Shares};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::limiters::Limiters;
use super::quota::Quota;
use super::source::CurrentKeys;
use super::{LAST_WRITE_TIMEOUT, current_time};

/// The task that keeps this gateway's limiters and the registry in step.
pub(super) struct LimitSharing {
    registry: Registry,
    keys: Arc<CurrentKeys>,
    limiters: Arc<Limiters>,
    are_keys_in_registry: bool,

    incarnation: Incarnation,
    /// Name of this gateway in the registry.
    name: String,
    live_gateways: BTreeSet<String>,
    entries: HashMap<String, SharesEntry>,

    /// Index of the quota to start with, if one write cannot hold the changes of all quotas.
    next_quota_index: usize,
    /// Time at which the writes so far would be done if each had waited for [`WRITE_INTERVAL`].
    paced_until: Instant,
    /// True if the registry has not answered the last write.
    is_offline: bool,
}

/// The shares of a quota, as last read from the registry.
#[derive(Clone, Default)]
struct SharesEntry {
    shares: Shares,
    /// 0 if the registry has no entry.
    revision: u64,
    bytes: usize,
}

pub(super) const SHARED_FOLDER: &str = "tenants/shared";
/// The entry of a gateway whose keys are in the registry. That of others is empty.
const KEYS_IN_REGISTRY: &[u8] = b"keys.registry";

/// Size from which an entry counts as full. It may lack the room for another gateway, so all gateways warn.
const FULL_ENTRY_BYTES: usize = MAX_VALUE_BYTES - 256;

/// Interval between writes.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between writes while a request waits for one.
const URGENT_WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time by which urgent writes may run ahead of the normal pace. The registry keeps all revisions for a while,
/// so their number has to be limited.
const MAX_WRITE_BURST: Duration = Duration::from_secs(20);

/// Time after which the gateway continues without the registry.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns true if a running gateway reads its keys from the registry.
///
/// # Errors
/// If the registry does not answer.
pub async fn gateways_need_stored_keys(registry: &Registry) -> Result<bool, Error> {
    let gateways = registry.list(&RegistryKey::new(SHARED_FOLDER)?.join("gateways")?.below()).await?;
    Ok(gateways.iter().any(|gateway| gateway.value == KEYS_IN_REGISTRY))
}

// === impl LimitSharing ===

impl LimitSharing {
    pub(super) fn new(
        registry: Registry,
        keys: Arc<CurrentKeys>,
        limiters: Arc<Limiters>,
        are_keys_in_registry: bool,
    ) -> Self {
        let incarnation = Incarnation::random();
        Self {
            registry,
            keys,
            limiters,
            are_keys_in_registry,
            incarnation,
            name: incarnation.to_string(),
            live_gateways: BTreeSet::new(),
            entries: HashMap::new(),
            next_quota_index: 0,
            paced_until: Instant::now(),
            is_offline: false,
        }
    }

    /// Shares the limits until `stop` is cancelled, and then gives back this gateway's shares.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        if let Some(Err(error)) = stop.run_until_cancelled(self.share_forever()).await {
            tracing::error!(%error, "limits are not shared with other gateways until this one restarts");
            return;
        }

        let given_back = timeout(LAST_WRITE_TIMEOUT, self.give_back()).await;
        if !matches!(given_back, Ok(Ok(()))) {
            tracing::warn!("cannot return this gateway's share of the keys' limits to the registry");
        }
    }

    /// Registers this gateway as live and shares the limits. Registers again whenever the claim is lost.
    async fn share_forever(&mut self) -> Result<Infallible, Error> {
        let folder = RegistryKey::new(SHARED_FOLDER)?;
        let presence = [folder.join(format!("gateways/{}", self.name))?];
        let value = if self.are_keys_in_registry { KEYS_IN_REGISTRY } else { b"" };
        loop {
            // The claim comes first, so that nobody reads a share of this gateway and takes the gateway for lost.
            let claim = self.registry.claim_when_free(&presence, self.incarnation, value).await?;
            self.share_while_claimed(&folder, claim).await?;
        }
    }

    /// Follows the other gateways and writes changes, as long as the claim is held.
    async fn share_while_claimed(&mut self, folder: &RegistryKey, claim: Claim) -> Result<(), Error> {
        let mut watch = self.registry.watch(&folder.below());
        let mut last_write = Instant::now();
        let mut is_urgent = false;

        loop {
            let may_burst = self.paced_until < last_write + MAX_WRITE_BURST;
            let interval = if is_urgent && may_burst { URGENT_WRITE_INTERVAL } else { WRITE_INTERVAL };

            tokio::select! {
                event = watch.next() => is_urgent |= self.apply_event(event),
                () = claim.lost() => return Ok(()),
                () = self.limiters.write_requested(), if !is_urgent => is_urgent = true,
                () = sleep_until(last_write + interval), if !self.live_gateways.is_empty() => {
                    last_write = Instant::now();
                    is_urgent = match self.write_changes(folder).await {
                        // If another gateway has written first, this one plans again soon.
                        Ok(succeeded) => !succeeded,
                        // The write is repeated, and nothing is used before it has succeeded.
                        Err(Error::Unavailable(_)) => false,
                        Err(error) => return Err(error),
                    };
                }
            }
        }
    }

    fn planner(&self, now: Now) -> Planner<'_> {
        Planner { name: &self.name, live_gateways: &self.live_gateways, now }
    }

    fn last_read(&self, quota: &Quota) -> SharesEntry {
        self.entries.get(&quota.path).cloned().unwrap_or_default()
    }
}

// === reading ===

impl LimitSharing {
    /// Applies an event of the registry. Returns true if a request waits for this gateway to write.
    fn apply_event(&mut self, event: Event) -> bool {
        match event {
            Event::Reset(members) => {
                self.live_gateways.clear();
                self.entries.clear();

                let mut is_urgent = false;
                for member in &members {
                    is_urgent |= self.add_member(member);
                }
                is_urgent
            }
            Event::Add(member) => self.add_member(&member),
            Event::Remove(registry_key) => {
                let path = relative_path(&registry_key);
                match path.strip_prefix("gateways/") {
                    Some(name) => drop(self.live_gateways.remove(name)),
                    None => drop(self.entries.remove(path)),
                }
                false
            }
        }
    }

    /// Adds a gateway or the entry of a quota. Returns true if a request waits for this gateway to write.
    fn add_member(&mut self, member: &Member) -> bool {
        let path = relative_path(&member.key);
        let Some(name) = path.strip_prefix("gateways/") else { return self.add_entry(path, member) };
        self.live_gateways.insert(name.to_owned());
        false
    }

    fn add_entry(&mut self, path: &str, member: &Member) -> bool {
        let Ok(shares) = serde_json::from_slice::<Shares>(&member.value) else {
            tracing::warn!(place = %member.key, "invalid entry in the registry for shared limits");
            return false;
        };

        if let Some(key_set) = self.keys.get()
            && let Some(quota) = key_set.quota(path)
        {
            self.limiters
                .with_limiter(quota, |limiter, now| limiter.apply_update(&quota.limits, &shares, self.planner(now)));
            if let Some(earlier) = self.entries.get(path) {
                log_write_off(quota, &earlier.shares, &shares, &self.live_gateways);
            }
        }

        let is_urgent = shares.has_waiting_requests();
        self.entries
            .insert(path.to_owned(), SharesEntry { shares, revision: member.revision, bytes: member.value.len() });
        is_urgent
    }
}

/// Logs the tokens that were written off between two revisions of an entry.
fn log_write_off(quota: &Quota, earlier: &Shares, later: &Shares, live_gateways: &BTreeSet<String>) {
    let Some(budget) = quota.limits.budget else { return };
    let [before, after] =
        [earlier, later].map(|shares| shares.balance(budget, live_gateways, current_time()).written_off);
    if after > before {
        let tokens = after - before;
        tracing::warn!(
            "the budget of {quota} has lost {tokens} tokens, which a gateway had reserved before it was lost"
        );
    }
}

/// Returns the part of a registry key below [`SHARED_FOLDER`].
pub(super) fn relative_path(registry_key: &RegistryKey) -> &str {
    registry_key.as_str().get(SHARED_FOLDER.len() + 1..).unwrap_or_default()
}

// === writing ===

impl LimitSharing {
    /// Writes the changes of as many quotas as one write can hold. Returns false if another gateway has written first:
    /// its entries arrive as events, and the next plan starts from them.
    async fn write_changes(&mut self, folder: &RegistryKey) -> Result<bool, Error> {
        let Some(key_set) = self.keys.get() else { return Ok(true) };
        if self.is_offline {
            self.registry.check().await?;
            self.is_offline = false;
        }
        self.limiters.retain(|path| key_set.quota(path).is_some());

        let limited_quotas: Vec<&Quota> = key_set.limited_quotas().collect();
        let (changed_quotas, changes) = self.plan_changes(folder, &limited_quotas)?;
        if changes.is_empty() {
            return Ok(true);
        }

        self.paced_until = self.paced_until.max(Instant::now()) + WRITE_INTERVAL;
        let mut write = pin!(self.registry.change(&changes, self.incarnation));
        let succeeded = match timeout(WRITE_TIMEOUT, &mut write).await {
            Ok(result) => result?,
            Err(_) => {
                self.is_offline = true;
                self.take_limiters_offline(&limited_quotas);
                write.await?
            }
        };

        for quota in changed_quotas {
            self.limiters.with_limiter(quota, |limiter, now| limiter.finish_write(&quota.limits, succeeded, now));
        }
        Ok(succeeded)
    }

    /// Plans quotas in turn, until the write is full. Returns those whose entries change, and their changes.
    fn plan_changes<'a>(
        &mut self,
        folder: &RegistryKey,
        quotas: &[&'a Quota],
    ) -> Result<(Vec<&'a Quota>, Vec<Change>), Error> {
        let mut changed_quotas = Vec::new();
        let mut changes = Vec::new();

        self.next_quota_index %= quotas.len().max(1);
        for (index, &quota) in quotas.iter().enumerate().cycle().skip(self.next_quota_index).take(quotas.len()) {
            if changes.len() == MAX_KEYS {
                self.next_quota_index = index;
                break;
            }

            if let Some(change) = self.plan_change(folder, quota)? {
                changed_quotas.push(quota);
                changes.push(change);
            }
        }
        Ok((changed_quotas, changes))
    }

    /// Plans the entry of a quota. One that is too large is left out, because it would fail the write of all quotas.
    fn plan_change(&self, folder: &RegistryKey, quota: &Quota) -> Result<Option<Change>, Error> {
        let entry = self.last_read(quota);
        let limits = quota.limits;
        let next =
            self.limiters.with_limiter(quota, |limiter, now| limiter.plan(&limits, &entry.shares, self.planner(now)));
        let change = entry.change_to(&next, folder, &quota.path)?;

        let bytes = change.as_ref().map_or(entry.bytes, value_bytes);
        self.limiters.set_entry_full(quota, bytes > FULL_ENTRY_BYTES);
        if bytes <= MAX_VALUE_BYTES {
            return Ok(change);
        }

        let next = self
            .limiters
            .with_limiter(quota, |limiter, now| limiter.plan_smaller(&limits, &entry.shares, self.planner(now)));
        Ok(entry.change_to(&next, folder, &quota.path)?.filter(|change| value_bytes(change) <= MAX_VALUE_BYTES))
    }

    fn take_limiters_offline(&self, quotas: &[&Quota]) {
        for quota in quotas {
            let shares = self.last_read(quota).shares;
            let limits = quota.limits;
            self.limiters.with_limiter(quota, |limiter, now| limiter.go_offline(&limits, &shares, self.planner(now)));
        }
    }

    /// Gives this gateway's parts and leases back to the other gateways. Repeats until the registry shows none of them.
    async fn give_back(&mut self) -> Result<(), Error> {
        let folder = RegistryKey::new(SHARED_FOLDER)?;
        let key_set = self.keys.get().unwrap_or_default();

        loop {
            let members = self.registry.list(&folder.below()).await?;
            self.apply_event(Event::Reset(members));

            let mut changes = Vec::new();
            for (path, entry) in &self.entries {
                let next = match key_set.quota(path) {
                    Some(quota) => self
                        .limiters
                        .with_limiter(quota, |limiter, now| limiter.plan_leave(&entry.shares, &self.name, now)),
                    // The budget may be set again, and the whole lease would then count as spent.
                    None => entry.shares.without(&self.name, self.limiters.now()),
                };
                changes.extend(entry.change_to(&next, &folder, path)?);
            }
            if changes.is_empty() {
                return Ok(());
            }

            for batch in changes.chunks(MAX_KEYS) {
                self.registry.change(batch, self.incarnation).await?;
            }
        }
    }
}

fn value_bytes(change: &Change) -> usize {
    change.value.as_ref().map_or(0, Vec::len)
}

// === impl SharesEntry ===

impl SharesEntry {
    /// Returns the write that replaces this entry with `next`, or `None` if they are equal.
    fn change_to(&self, next: &Shares, folder: &RegistryKey, path: &str) -> Result<Option<Change>, Error> {
        if self.shares == *next {
            return Ok(None);
        }

        let value = serde_json::to_vec(next).map_err(|error| Error::Refused(error.to_string()))?;
        let key = folder.join(path)?;
        Ok(Some(Change { key, expected_revision: self.revision, value: Some(value) }))
    }
}
