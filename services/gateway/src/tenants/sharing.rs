//! Shares the limits of keys among all gateways: follows the entries in the registry, and writes this gateway's changes
//! once a second for all keys. Requests that find room in their gateway's part need no access to the registry.
//!
//! - `tenants/shared/gateways/<gateway>` exists as long as the gateway.
//! - `tenants/shared/keys/<id>` holds the [`Shares`] of a key.
//!
//! While the registry is unavailable, gateways continue with the entries that they have read last.

use std::collections::{BTreeSet, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use discovery::{Change, Claim, Error, Event, Incarnation, Key as RegistryKey, MAX_KEYS, Member, Registry};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::charge::Meters;
use super::key::KeyId;
use super::policy::Key;
use super::shares::Shares;
use super::source::Keys;

/// Keeps this gateway's parts of the limits and the registry in step.
pub(super) struct Sharing {
    registry: Registry,
    keys: Arc<Keys>,
    meters: Arc<Meters>,
    me: Incarnation,
    name: String,
    /// Names of all live gateways.
    alive: BTreeSet<String>,
    /// The entry of each key in the registry, with its revision.
    shares: HashMap<KeyId, (Shares, u64)>,
    /// Index of the key to start with, if one write cannot hold the changes of all keys.
    first: usize,
    /// Time up to which writes are paid for. Each write costs [`PACE`], also if it comes earlier.
    paid: Instant,
    /// True if the registry has not answered the last write.
    is_apart: bool,
}

const FOLDER: &str = "tenants/shared";
/// Interval between writes.
const PACE: Duration = Duration::from_secs(1);
/// Interval between writes while a request waits for one.
const HASTE: Duration = Duration::from_millis(100);
/// Maximum time by which early writes may exceed the normal pace. The registry keeps all revisions for a while.
const AHEAD: Duration = Duration::from_secs(20);
/// Timeout of a write, after which the gateway continues without the registry. Also the time to return its parts at
/// shutdown.
const PATIENCE: Duration = Duration::from_secs(2);

// === impl Sharing ===

impl Sharing {
    pub(super) fn new(registry: Registry, keys: Arc<Keys>, meters: Arc<Meters>) -> Self {
        let me = Incarnation::random();
        let (alive, shares) = (BTreeSet::new(), HashMap::new());
        let (name, paid) = (me.to_string(), Instant::now());
        Self { registry, keys, meters, me, name, alive, shares, first: 0, paid, is_apart: false }
    }

    /// Shares the limits until `leave` is cancelled, and then returns this gateway's parts.
    pub(super) async fn run(mut self, leave: CancellationToken) {
        let failed = match leave.run_until_cancelled(self.share()).await {
            Some(Err(error)) => error,
            Some(Ok(never)) => match never {},
            None => {
                if !matches!(timeout(PATIENCE, self.give_back()).await, Ok(Ok(()))) {
                    tracing::warn!("cannot return this gateway's share of the keys' limits to the registry");
                }
                return;
            }
        };
        tracing::error!(error = %failed, "limits are not shared with other gateways until this one restarts");
    }

    async fn share(&mut self) -> Result<std::convert::Infallible, Error> {
        let folder = RegistryKey::new(FOLDER)?;
        let seat = [folder.join(format!("gateways/{}", self.name))?];
        loop {
            let claim = self.registry.claim_when_free(&seat, self.me, b"").await?;
            // whoever reads what this gateway writes from here on has also read its claim
            self.follow(&folder, claim).await?;
        }
    }

    /// Follows the other gateways and writes changes, as long as the claim is held.
    async fn follow(&mut self, folder: &RegistryKey, claim: Claim) -> Result<(), Error> {
        let mut watch = self.registry.watch(&folder.below());
        let (mut last, mut hurries) = (Instant::now(), false);
        loop {
            let pace = if hurries && self.paid < last + AHEAD { HASTE } else { PACE };
            tokio::select! {
                event = watch.next() => hurries |= self.apply_update(event),
                () = claim.lost() => return Ok(()),
                () = self.meters.hurried(), if !hurries => hurries = true,
                () = sleep_until(last + pace), if !self.alive.is_empty() => {
                    (last, hurries) = (Instant::now(), false);
                    match self.write(folder).await {
                        // another gateway has written first: plan again soon
                        Ok(is_made) => hurries = !is_made,
                        // the write is repeated, and nothing is used before it has succeeded
                        Err(Error::Unavailable(_)) => {}
                        Err(error) => return Err(error),
                    }
                }
            }
        }
    }

    /// Applies an event of the registry. Returns true if a request waits for this gateway to write.
    fn apply_update(&mut self, event: Event) -> bool {
        match event {
            Event::Reset(members) => {
                self.alive.clear();
                self.shares.clear();
                members.into_iter().fold(false, |hurries, member| self.add(member) | hurries)
            }
            Event::Add(member) => self.add(member),
            Event::Remove(place) => {
                match place.segments().skip(2).collect::<Vec<_>>()[..] {
                    ["gateways", name] => drop(self.alive.remove(name)),
                    ["keys", id] => drop(self.shares.remove(id)),
                    _ => {}
                }
                false
            }
        }
    }

    fn add(&mut self, Member { key: place, value, revision, .. }: Member) -> bool {
        match place.segments().skip(2).collect::<Vec<_>>()[..] {
            ["gateways", name] => drop(self.alive.insert(name.to_owned())),
            ["keys", id] => match (id.parse::<KeyId>(), serde_json::from_slice::<Shares>(&value)) {
                (Ok(id), Ok(shares)) => {
                    if let Some(key) = self.keys.now().and_then(|policy| policy.key(&id).cloned()) {
                        self.meters.apply_update(&key, &shares, (&self.name, &self.alive));
                    }
                    let hurries = shares.lack("", |share| share.lacks_rate || share.lacks_budget);
                    self.shares.insert(id, (shares, revision));
                    return hurries;
                }
                _ => tracing::warn!(%place, "invalid entry in the registry for the limits of a key"),
            },
            _ => {}
        }
        false
    }

    /// Writes the changes of as many keys as one write can hold. Returns false if another gateway has written first:
    /// its entries arrive as events, and the next plan starts from them.
    async fn write(&mut self, folder: &RegistryKey) -> Result<bool, Error> {
        let Some(policy) = self.keys.now() else { return Ok(true) };
        if self.is_apart {
            self.registry.check().await?;
            self.is_apart = false;
        }
        self.meters.retain(|id| policy.key(id).is_some());
        let limited: Vec<_> = policy.limited().collect();
        let (mut changes, mut changed) = (Vec::new(), Vec::new());
        self.first %= limited.len().max(1);
        for (number, key) in limited.iter().enumerate().cycle().skip(self.first).take(limited.len()) {
            if changes.len() == MAX_KEYS {
                self.first = number;
                break;
            }
            let before = self.seen(key);
            let next = self.meters.plan(key, &before.0, (&self.name, &self.alive));
            if let Some(change) = change(folder, key, before, &next)? {
                changes.push(change);
                changed.push(key);
            }
        }
        if changes.is_empty() {
            return Ok(true);
        }
        self.paid = self.paid.max(Instant::now()) + PACE;
        let mut write = pin!(self.registry.change(&changes, self.me));
        let is_made = match timeout(PATIENCE, &mut write).await {
            Ok(is_made) => is_made?,
            Err(_) => {
                self.is_apart = true;
                for key in &limited {
                    self.meters.continue_alone(key, &self.seen(key).0, (&self.name, &self.alive));
                }
                write.await?
            }
        };
        changed.into_iter().for_each(|key| self.meters.written(key, is_made));
        Ok(is_made)
    }

    /// Returns this gateway's parts and leases to the other gateways.
    async fn give_back(&mut self) -> Result<(), Error> {
        let (folder, policy) = (RegistryKey::new(FOLDER)?, self.keys.now().unwrap_or_default());
        loop {
            let members = self.registry.list(&folder.below()).await?;
            self.apply_update(Event::Reset(members));
            let mut changes = Vec::new();
            for key in policy.limited() {
                let before = self.seen(key);
                let next = self.meters.leave(key, &before.0, &self.name);
                changes.extend(change(&folder, key, before, &next)?);
            }
            if changes.is_empty() {
                return Ok(());
            }
            for changes in changes.chunks(MAX_KEYS) {
                self.registry.change(changes, self.me).await?;
            }
        }
    }

    fn seen(&self, key: &Key) -> (Shares, u64) {
        self.shares.get(&key.id).cloned().unwrap_or((Shares::new(), 0))
    }
}

/// Returns the write for a key, or `None` if its entry has not changed.
fn change(
    folder: &RegistryKey,
    key: &Key,
    (before, seen): (Shares, u64),
    next: &Shares,
) -> Result<Option<Change>, Error> {
    if before == *next {
        return Ok(None);
    }
    let value = serde_json::to_vec(next).map_err(|error| Error::Refused(error.to_string()))?;
    Ok(Some(Change { key: folder.join(format!("keys/{}", key.id))?, seen, value: Some(value) }))
}
