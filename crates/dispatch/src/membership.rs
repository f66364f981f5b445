//! Membership: the registry's records of replicas, the links to their leaders, and the version that is served.
//!
//! A replica is dialed when the record of its rank 0 says SERVING, and for no other reason. When the record goes away,
//! because its lease has expired or the registry is lost, open links stay open. A newer epoch replaces the link to an
//! older one. A link that has ended is dialed again with exponential backoff as long as the record says SERVING.
//!
//! Each model sees the records of all replicas, because a replica may come back with another model. Replicas of other
//! models are only shown.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use crate::election::{Election, Offer, majority};
use crate::loaded::{KnownReplica, Loaded};
use crate::replica::Announcement;
use crate::vanished::{self, VanishedReplicas};
use crate::{
    CoreAction, HoldProposal, LinkError, LinkId, RankHolder, RankPhase, RankView, RegisteredRank, RegistryChange,
    ReplicaId, ReplicaRequirements, ReplicaRole, ReplicaView, Serving, Time, Version, Welcome,
};

/// The replicas that have a record or a link.
#[derive(Debug)]
pub(crate) struct Membership {
    terms: ReplicaRequirements,
    members: BTreeMap<ReplicaId, Member>,
    /// The replica of each link, until the link ends.
    links: HashMap<LinkId, ReplicaId>,
    redials: BTreeSet<(Time, ReplicaId)>,
    /// The versions and length limits of replicas that have left, and the times until which they are expected back.
    awaited_limits: BTreeMap<(Version, u64), Time>,
    pub(crate) vanished: VanishedReplicas,
    serving: Serving,
    election: Election,
    loaded: Loaded,
    /// The generation that operators have promoted.
    promoted: Option<u64>,
    /// True if a record or a link has changed since the last election.
    needs_election: bool,
    next_link_id: u64,
}

#[derive(Debug, Default)]
struct Member {
    /// The registry's view of the replica. Its role is derived from the link.
    view: ReplicaView,
    /// The leader to dial; None if no record says SERVING.
    target: Option<DialTarget>,
    link: LinkState,
    /// Time of the last dial.
    dialed_at: Time,
    /// The wait before the next dial, if this link ends.
    backoff: Duration,
    /// The name in its settings, from its welcome until it drains. If it leaves meanwhile, it has vanished.
    expected_name: Option<String>,
}

/// The leader of a replica, and the version it serves.
#[derive(Debug, Clone, PartialEq, Eq)]
struct DialTarget {
    leader: RankHolder,
    version: Version,
}

/// The state of the link to a replica.
#[derive(Debug, Default)]
enum LinkState {
    #[default]
    None,
    /// The link has ended and is dialed again at the time `redial_at`.
    Ended {
        last_target: DialTarget,
        why: LinkError,
        redial_at: Time,
    },
    Dialing {
        id: LinkId,
        target: DialTarget,
        /// A replica that was refused stays so until it is accepted.
        role: ReplicaRole,
    },
    Open {
        id: LinkId,
        target: DialTarget,
        announcement: Announcement,
        is_draining: bool,
    },
}

/// The shortest and the longest backoff before a replica is dialed again.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// Time for which conversations wait for the only replica that held them, before they count as too long.
const MAX_RESTART_TIME: Duration = Duration::from_secs(300);

// === impl Membership ===

impl Membership {
    pub(crate) fn new(terms: ReplicaRequirements) -> Self {
        Self {
            terms,
            members: BTreeMap::new(),
            links: HashMap::new(),
            redials: BTreeSet::new(),
            awaited_limits: BTreeMap::new(),
            vanished: VanishedReplicas::default(),
            serving: Serving::default(),
            election: Election::default(),
            loaded: Loaded::default(),
            promoted: None,
            needs_election: false,
            next_link_id: 0,
        }
    }

    /// Applies changes of the registry. Returns the replicas that have lost an open link.
    pub(crate) fn apply_change(
        &mut self,
        now: Time,
        change: RegistryChange,
        actions: &mut Vec<CoreAction>,
    ) -> Vec<ReplicaId> {
        match change {
            RegistryChange::Reset(records) => {
                self.remove_unlisted(now, &records, actions);
                records.into_iter().filter_map(|record| self.apply_record(now, record, actions)).collect()
            }
            RegistryChange::Written(record) => self.apply_record(now, record, actions).into_iter().collect(),
            RegistryChange::Promoted { model, generation } => {
                if *model == *self.terms.model && generation != self.promoted {
                    self.promoted = generation;
                    self.needs_election = true;
                }
                Vec::new()
            }
            RegistryChange::Expected { model, generations } => {
                if *model == *self.terms.model {
                    self.loaded.expected = Some(generations);
                    self.needs_election = true;
                }
                Vec::new()
            }
            RegistryChange::Held { model, hold } => {
                if *model == *self.terms.model {
                    self.election.set_hold(hold);
                    self.needs_election = true;
                }
                Vec::new()
            }
            RegistryChange::Vanished(view) => {
                // a rank that serves is a successor, or else it is missed when its own record ends
                let mut ranks = self.members.values().flat_map(|member| member.view.ranks.values());
                let serves = ranks.any(|rank| rank.configured_replica == view.name && rank.state == RankPhase::Serving);
                if *view.model == *self.terms.model && !serves {
                    self.vanished.insert(now, view, vanished::MAX_AGE);
                }
                Vec::new()
            }
            RegistryChange::Missed(view, time_left) => {
                // the other gateway's record may be older than the replica's return
                let mut leaders = self.members.values().filter_map(|member| member.view.ranks.get(&0));
                if *view.model == *self.terms.model && leaders.all(|leader| leader.configured_replica != view.name) {
                    self.vanished.insert(now, view, time_left);
                }
                Vec::new()
            }
            RegistryChange::Removed { replica, rank } => {
                self.remove_record(now, &replica, rank, actions);
                Vec::new()
            }
        }
    }

    /// Removes the records of all ranks that are not among `records`.
    fn remove_unlisted(&mut self, now: Time, records: &[RegisteredRank], actions: &mut Vec<CoreAction>) {
        let listed: HashSet<(&str, u32)> =
            records.iter().map(|record| (record.replica.as_str(), record.rank)).collect();

        let mut unlisted = Vec::new();
        for Member { view, .. } in self.members.values() {
            let ranks = view.ranks.keys().filter(|rank| !listed.contains(&(view.name.as_str(), **rank)));
            unlisted.extend(ranks.map(|rank| (view.name.clone(), *rank)));
        }

        for (replica, rank) in unlisted {
            self.remove_record(now, &replica, rank, actions);
        }
    }

    /// Applies the record of a rank. Returns the replica if that ended an open link.
    fn apply_record(&mut self, now: Time, record: RegisteredRank, actions: &mut Vec<CoreAction>) -> Option<ReplicaId> {
        let RegisteredRank {
            replica,
            configured_replica,
            rank,
            model,
            state,
            ranks,
            holder,
            version,
            details,
            problem,
        } = record;
        let id = ReplicaId::from_name(&replica);
        let member = self.members.entry(id).or_default();
        // without its leader, a replica has no model, and so would be missed by none
        if rank == 0 {
            self.vanished.remove(&configured_replica);
        }
        if state == RankPhase::Draining {
            member.expected_name = None;
        }

        let view = &mut member.view;
        view.name = replica;
        let address = holder.address.clone();
        view.ranks
            .insert(rank, RankView { configured_replica, state, address, version: version.clone(), details, problem });
        self.needs_election = true;

        // Records of other ranks and of older epochs do not change the target.
        let is_serving = state == RankPhase::Serving;
        let has_leader = member.target.is_some() || member.link.is_active();
        let is_outdated = is_serving && has_leader && holder.epoch < view.epoch;
        if rank != 0 || is_outdated {
            return None;
        }

        view.model = model;
        view.world_size = ranks;
        view.epoch = holder.epoch;
        view.address.clone_from(&holder.address);

        let should_dial = is_serving && *view.model == *self.terms.model;
        member.target = should_dial.then_some(DialTarget { leader: holder, version });
        self.update_link(now, id, actions)
    }

    fn remove_record(&mut self, now: Time, replica: &str, rank: u32, actions: &mut Vec<CoreAction>) {
        let id = ReplicaId::from_name(replica);
        let Some(member) = self.members.get_mut(&id) else { return };

        member.view.ranks.remove(&rank);
        if rank == 0 {
            member.target = None;
        }
        self.needs_election = true;

        self.update_link(now, id, actions);
    }

    /// Dials a replica if it has a new target, and replaces the link to an older epoch. Removes a replica that has
    /// neither a record nor a link. Returns the replica if that ended an open link.
    fn update_link(&mut self, now: Time, id: ReplicaId, actions: &mut Vec<CoreAction>) -> Option<ReplicaId> {
        let member = self.members.get_mut(&id)?;

        let mut lost = None;
        match (&member.target, &member.link) {
            (None, LinkState::Ended { redial_at, .. }) => {
                self.redials.remove(&(*redial_at, id));
                member.link = LinkState::None;
            }
            (Some(target), LinkState::Ended { last_target, .. }) if target != last_target => {
                self.dial(now, id, actions)
            }
            (Some(_), LinkState::None) => self.dial(now, id, actions),
            (Some(new_target), LinkState::Dialing { target, .. } | LinkState::Open { target, .. })
                if new_target.leader.epoch > target.leader.epoch =>
            {
                lost = self.hang_up(now, id, LinkError::Replaced, actions);
            }
            _ => {}
        }

        self.forget_if_unused(now, id);
        lost
    }

    fn dial(&mut self, now: Time, id: ReplicaId, actions: &mut Vec<CoreAction>) {
        let Some(member) = self.members.get_mut(&id) else { return };
        let Some(target) = member.target.clone() else { return };

        let mut role = ReplicaRole::Dialing;
        if let LinkState::Ended { redial_at, last_target, why } = &member.link {
            self.redials.remove(&(*redial_at, id));
            if *last_target != target {
                member.backoff = Duration::ZERO;
            } else if let refused @ ReplicaRole::Refused(_) = why.role() {
                role = refused;
            }
        }

        let link = LinkId(self.next_link_id);
        self.next_link_id += 1;
        self.links.insert(link, id);

        actions.push(CoreAction::Dial { link, replica: member.view.name.clone(), leader: target.leader.clone() });
        member.link = LinkState::Dialing { id: link, target, role };
        member.dialed_at = now;
    }

    /// Removes a replica that has neither a record nor a link.
    fn forget_if_unused(&mut self, now: Time, id: ReplicaId) {
        if self.members.get(&id).is_some_and(|member| !member.view.ranks.is_empty() || member.link.is_active()) {
            return;
        }
        let Some(Member { view, expected_name: Some(name), .. }) = self.members.remove(&id) else { return };

        // Its workers may still run with another version.
        let mut ranks = self.members.values().flat_map(|member| member.view.ranks.values());
        if ranks.all(|rank| rank.configured_replica != name) {
            self.vanished.insert(now, ReplicaView { name, ..view }, vanished::MAX_AGE);
        }
    }

    /// Handles the welcome of a leader. Returns None and closes the link if the replica is not suitable.
    pub(crate) fn handle_welcome(
        &mut self,
        now: Time,
        link: LinkId,
        welcome: Welcome,
        actions: &mut Vec<CoreAction>,
    ) -> Option<Announcement> {
        let id = *self.links.get(&link)?;
        let member = self.members.get_mut(&id)?;

        let LinkState::Dialing { target, .. } = &member.link else {
            self.hang_up(now, id, LinkError::Protocol("a second welcome"), actions);
            return None;
        };

        match welcome.check(id, target.leader.epoch, &self.terms) {
            Ok(announcement) => {
                let target = target.clone();
                member.expected_name = member.view.ranks.get(&0).map(|leader| leader.configured_replica.clone());
                self.needs_election = true;
                member.link =
                    LinkState::Open { id: link, target, announcement: announcement.clone(), is_draining: false };
                Some(announcement)
            }
            Err(why) => {
                self.hang_up(now, id, why, actions);
                None
            }
        }
    }

    /// Handles the end of a link. Returns the replica if the link was open.
    pub(crate) fn end_link(
        &mut self,
        now: Time,
        link: LinkId,
        why: LinkError,
        actions: &mut Vec<CoreAction>,
    ) -> Option<ReplicaId> {
        let id = self.links.remove(&link)?;
        let member = self.members.get_mut(&id)?;

        let (last_target, was_open) = match std::mem::take(&mut member.link) {
            LinkState::Dialing { target, .. } => (target, false),
            LinkState::Open { target, announcement, .. } => {
                self.awaited_limits.insert((announcement.version, announcement.max_tokens), now + MAX_RESTART_TIME);
                self.needs_election = true;
                (target, true)
            }
            LinkState::None | LinkState::Ended { .. } => return None,
        };

        // The backoff starts anew for a new epoch, and after a link that has lasted.
        if why == LinkError::Replaced || now.since(member.dialed_at) > 2 * MAX_BACKOFF {
            member.backoff = Duration::ZERO;
        }
        let backoff = member.backoff.max(MIN_BACKOFF);
        member.backoff = (2 * backoff).min(MAX_BACKOFF);

        let redial_at = now + with_jitter(backoff, &self.terms.gateway, link);
        self.redials.insert((redial_at, id));
        member.link = LinkState::Ended { last_target, why, redial_at };
        self.update_link(now, id, actions);
        was_open.then_some(id)
    }

    /// Closes the link to a replica. Returns the replica if the link was open.
    pub(crate) fn hang_up(
        &mut self,
        now: Time,
        id: ReplicaId,
        why: LinkError,
        actions: &mut Vec<CoreAction>,
    ) -> Option<ReplicaId> {
        let link = self.members.get(&id)?.link.id()?;
        actions.push(CoreAction::HangUp { link });
        self.end_link(now, link, why, actions)
    }

    /// Marks a replica as draining and returns it.
    pub(crate) fn drain(&mut self, link: LinkId) -> Option<ReplicaId> {
        let id = *self.links.get(&link)?;
        let member = self.members.get_mut(&id)?;

        member.expected_name = None;
        if let LinkState::Open { is_draining, .. } = &mut member.link {
            self.needs_election |= !std::mem::replace(is_draining, true);
        }
        Some(id)
    }

    /// Returns the replica of a link, if the link is open.
    pub(crate) fn replica_at(&self, link: LinkId) -> Option<ReplicaId> {
        let id = self.links.get(&link)?;
        matches!(self.members.get(id)?.link, LinkState::Open { .. }).then_some(*id)
    }

    /// Returns the link to a replica, if it is open.
    pub(crate) fn link_to(&self, replica: ReplicaId) -> Option<LinkId> {
        match self.members.get(&replica)?.link {
            LinkState::Open { id, .. } => Some(id),
            _ => None,
        }
    }

    /// Dials the replicas whose backoff is over.
    pub(crate) fn redial(&mut self, now: Time, actions: &mut Vec<CoreAction>) {
        while let Some(&(_, id)) = self.redials.first().filter(|(redial_at, _)| *redial_at <= now) {
            self.redials.pop_first();
            self.dial(now, id, actions);
        }
    }

    /// Forgets the length limits of replicas that have not come back in time.
    pub(crate) fn expire_limits(&mut self, now: Time) {
        let count_before = self.awaited_limits.len();
        self.awaited_limits.retain(|_, until| *until > now);
        self.needs_election |= self.awaited_limits.len() < count_before;
    }

    /// Returns the time of the next dial.
    pub(crate) fn wakes_at(&self) -> Option<Time> {
        self.redials.first().map(|(redial_at, _)| *redial_at)
    }

    /// Returns the version for calls that name a generation, if that is loaded.
    pub(crate) fn find_generation(&self, generation: u64) -> Option<&Version> {
        self.serving.loaded.get(&generation).map(|loaded| &loaded.version)
    }

    /// Returns the replicas that have an open link and are not draining.
    fn accepting_replicas(&self) -> impl Iterator<Item = &Announcement> {
        self.members.values().filter_map(|member| match &member.link {
            LinkState::Open { announcement, is_draining: false, .. } => Some(announcement),
            _ => None,
        })
    }

    /// Returns true if a replica has this version, or may have it again soon.
    pub(crate) fn has_version(&self, version: &Version) -> bool {
        self.members.values().any(|member| {
            let is_open =
                matches!(&member.link, LinkState::Open { announcement, .. } if announcement.version == *version);
            let is_registered = member.view.ranks.values().any(|rank| rank.version == *version);
            is_open || (is_registered && !member.view.has_failed())
        })
    }

    /// Elects the version to serve, by the registry's records alone. Returns the new state if it has changed. The
    /// version stays if no record says SERVING, as after an outage longer than the leases. If a generation is promoted,
    /// no other is served.
    pub(crate) fn elect(&mut self) -> Option<&Serving> {
        if !std::mem::take(&mut self.needs_election) {
            return None;
        }

        let version = self.elect_version();
        // Only rank 0 tells the model. Gateways would disagree if they went by what they remember of it.
        let is_of_model =
            |member: &&Member| member.view.ranks.contains_key(&0) && *member.view.model == *self.terms.model;
        let replicas = Vec::from_iter(self.members.values().filter(is_of_model).map(Member::to_known));
        let loaded = Arc::new(self.loaded.update(&replicas, self.election.hold(), version.as_ref()));
        self.loaded.choose_stored(self.election.hold());

        let serving = Serving { loaded, ..self.serving_state(version) };
        if serving == self.serving {
            return None;
        }
        self.serving = serving;
        Some(&self.serving)
    }

    /// Returns the hold that the registry should have.
    pub(crate) fn propose_hold(&mut self, now: Time) -> Option<HoldProposal> {
        let mut proposal = self.election.proposal(now)?;
        proposal.hold.loaded = self.loaded.to_store();
        Some(proposal)
    }

    fn elect_version(&mut self) -> Option<Version> {
        let mut candidates = Vec::new();
        let mut only_loaded = Vec::new();
        for member in self.members.values().filter(|member| *member.view.model == *self.terms.model) {
            let Some(offer) = member.offer() else { continue };
            // Replicas offer the version of a failed load for a moment after its provisional promotion has ended.
            if self.promoted.is_none() && member.view.is_loaded_later() {
                only_loaded.push(offer);
            } else {
                candidates.push(offer);
            }
        }

        if let Some(elected) = self.election.elect(&candidates, self.promoted) {
            return Some(elected);
        }
        match &self.serving.version {
            Some(current) if self.may_serve(current) => Some(current.clone()),
            // These may be all that replicas hold, if the registry has lost the promotion.
            _ => majority(&only_loaded, None).map(|offer| offer.version.clone()),
        }
    }

    fn may_serve(&self, version: &Version) -> bool {
        self.promoted.is_none_or(|generation| generation == version.generation)
    }

    fn adapter_generations(&self) -> BTreeMap<Arc<str>, u64> {
        let mut generations = BTreeMap::new();
        for Announcement { version, fingerprints, .. } in self.accepting_replicas() {
            for fingerprint in fingerprints.adapters.values() {
                let oldest = generations.entry(Arc::clone(fingerprint)).or_insert(version.generation);
                *oldest = version.generation.min(*oldest);
            }
        }
        generations
    }

    /// Describes a version and its replicas.
    fn serving_state(&self, version: Option<Version>) -> Serving {
        let (ready, standby): (Vec<_>, Vec<_>) =
            self.accepting_replicas().partition(|announcement| Some(&announcement.version) == version.as_ref());

        // The properties of a version stay known while none of its replicas is ready.
        let mut serving = if self.serving.version == version { self.serving.clone() } else { Serving::default() };
        if let Some(announcement) = ready.first() {
            serving.offered_kinds = Arc::clone(&announcement.offered_kinds);
            serving.fingerprints = Some(Arc::clone(&announcement.fingerprints));
            serving.adapter_generations = self.adapter_generations().into();
            serving.max_tokens = self.max_tokens(&announcement.version);
            serving.has_long_steps = ready.iter().any(|announcement| announcement.has_long_steps);
            serving.cost = announcement.cost;
        }

        Serving { version, ready: ready.len(), standby: standby.len(), ..serving }
    }

    /// Returns the number of tokens of the longest conversation that a replica of a version holds; None if none accepts
    /// work. Replicas that drain or have just left count too: clients take `too_long` as final, and a restart passes.
    pub(crate) fn max_tokens(&self, version: &Version) -> Option<u64> {
        let mut limit = self.accepting_replicas().find(|announcement| announcement.version == *version)?.max_tokens;
        for member in self.members.values() {
            if let LinkState::Open { announcement, .. } = &member.link
                && announcement.version == *version
            {
                limit = limit.max(announcement.max_tokens);
            }
        }
        for (awaited, max_tokens) in self.awaited_limits.keys() {
            if awaited == version {
                limit = limit.max(*max_tokens);
            }
        }
        Some(limit)
    }

    /// Returns the number of tokens of a conversation that every replica holds.
    pub(crate) fn required_tokens(&self) -> u64 {
        self.terms.max_conversation_tokens
    }

    /// Returns the generation that operators have promoted.
    pub(crate) fn promoted(&self) -> Option<u64> {
        self.promoted
    }

    /// Returns all known replicas.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = ReplicaView> {
        let served = self.serving.version.as_ref().map(|version| version.generation);
        let offers = self.members.values().filter_map(Member::offer);
        let of_served = offers.filter(|offer| Some(offer.version.generation) == served);
        let holders: HashSet<&str> = of_served.map(|offer| offer.replica).collect();

        self.members.values().map(move |member| {
            let mut view = ReplicaView { role: self.role(member), ..member.view.clone() };
            // a generation that is loaded beside the served one stands by on purpose
            if view.role == ReplicaRole::Standby
                && let Some(offer) = member.offer()
                && (Some(offer.version.generation) == served || !holders.contains(offer.replica))
            {
                let difference = offer.describe_difference(self.election.hold());
                view.idle_reason = Some(format!("another version is served, {difference}"));
            }
            view
        })
    }

    fn role(&self, member: &Member) -> ReplicaRole {
        match &member.link {
            LinkState::Ended { why, .. } => why.role(),
            LinkState::Dialing { role, .. } => role.clone(),
            LinkState::Open { is_draining: true, .. } => ReplicaRole::Draining,
            LinkState::Open { announcement, .. } if self.serving.version.as_ref() == Some(&announcement.version) => {
                ReplicaRole::Ready
            }
            LinkState::Open { .. } => ReplicaRole::Standby,
            LinkState::None if member.view.model.is_empty() || *member.view.model == *self.terms.model => {
                ReplicaRole::Away
            }
            LinkState::None => ReplicaRole::Refused(format!("the model {:?} is not served here", member.view.model)),
        }
    }
}

/// Shortens a backoff by up to half, so that gateways do not dial at the same time.
fn with_jitter(backoff: Duration, gateway: &str, link: LinkId) -> Duration {
    let mut hasher = DefaultHasher::new();
    (gateway, link).hash(&mut hasher);
    let fraction = hasher.finish() as f64 / u64::MAX as f64;
    backoff - backoff.mul_f64(fraction / 2.0)
}

// === impl Member ===

impl Member {
    fn to_known(&self) -> KnownReplica<'_> {
        let fingerprints = match (&self.link, &self.target) {
            (LinkState::Open { announcement, .. }, Some(target)) if target.version == announcement.version => {
                Some(&announcement.fingerprints)
            }
            _ => None,
        };
        KnownReplica { view: &self.view, offer: self.offer(), fingerprints }
    }

    /// Returns the version that it serves, or that all of its ranks are preparing.
    fn offer(&self) -> Option<Offer<'_>> {
        let RankView { configured_replica: replica, version, details, .. } = self.view.ranks.get(&0)?;
        let details = details.as_ref();
        if let Some(DialTarget { version, leader }) = &self.target {
            let is_usable = matches!(self.link, LinkState::Open { .. });
            return Some(Offer { replica, version, details, epoch: Some(leader.epoch), is_usable });
        }

        let ranks = self.view.ranks.values();
        let preparing = ranks.filter(|rank| rank.version == *version && rank.state != RankPhase::Draining);
        if version.fingerprint.is_empty() || preparing.count() < self.view.world_size as usize {
            return None;
        }
        Some(Offer { replica, version, details, epoch: None, is_usable: !self.view.has_failed() })
    }
}

// === impl LinkState ===

impl LinkState {
    fn id(&self) -> Option<LinkId> {
        match self {
            Self::Dialing { id, .. } | Self::Open { id, .. } => Some(*id),
            Self::None | Self::Ended { .. } => None,
        }
    }

    fn is_active(&self) -> bool {
        self.id().is_some()
    }
}

#[cfg(test)]
mod tests;
