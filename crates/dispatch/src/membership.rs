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

use crate::election::elect;
use crate::replica::Announcement;
use crate::{
    CoreAction, LinkId, NoLink, RankHolder, RankPhase, RankView, Record, RegistryChange, ReplicaId, ReplicaRole,
    ReplicaView, Serving, Terms, Time, Version, Welcome,
};

/// The replicas that have a record or a link.
#[derive(Debug)]
pub(crate) struct Membership {
    terms: Terms,
    members: BTreeMap<ReplicaId, Member>,
    /// The replica of each link, until the link ends.
    links: HashMap<LinkId, ReplicaId>,
    redials: BTreeSet<(Time, ReplicaId)>,
    serving: Serving,
    /// The generation that operators have promoted.
    promoted: Option<u64>,
    /// True if a record or a link has changed since the last election.
    changed: bool,
    next: u64,
}

#[derive(Debug, Default)]
struct Member {
    /// The registry's view of the replica. Its role is derived from the link.
    view: ReplicaView,
    /// The leader to dial; None if no record says SERVING.
    target: Option<Target>,
    link: LinkState,
    /// Time of the last dial, and the next backoff.
    dialed: Time,
    wait: Duration,
}

/// The leader of a replica, and the version it serves.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Target {
    leader: RankHolder,
    version: Version,
}

/// The state of the link to a replica.
#[derive(Debug, Default)]
enum LinkState {
    #[default]
    None,
    /// The link has ended and is dialed again at the time `again`.
    Ended {
        tried: Target,
        why: NoLink,
        again: Time,
    },
    Dialing {
        id: LinkId,
        target: Target,
    },
    Open {
        id: LinkId,
        target: Target,
        announced: Announcement,
        draining: bool,
    },
}

/// The shortest and the longest backoff before a replica is dialed again.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

// === impl Membership ===

impl Membership {
    pub(crate) fn new(terms: Terms) -> Self {
        Self {
            terms,
            members: BTreeMap::new(),
            links: HashMap::new(),
            redials: BTreeSet::new(),
            serving: Serving::default(),
            promoted: None,
            changed: false,
            next: 0,
        }
    }

    /// Applies changes of the registry. Returns the replicas that have lost an open link.
    pub(crate) fn apply_change(
        &mut self,
        now: Time,
        news: RegistryChange,
        actions: &mut Vec<CoreAction>,
    ) -> Vec<ReplicaId> {
        match news {
            RegistryChange::Reset(records) => {
                let there: HashSet<(&str, u32)> = records.iter().map(|it| (it.replica.as_str(), it.rank)).collect();
                let ranks = self.members.values().map(|member| &member.view);
                let ranks = ranks.flat_map(|view| view.ranks.keys().map(|rank| (view.name.clone(), *rank)));
                let gone = ranks.filter(|(name, rank)| !there.contains(&(name.as_str(), *rank)));
                for (name, rank) in gone.collect::<Vec<_>>() {
                    self.remove(now, &name, rank, actions);
                }
                records.into_iter().filter_map(|record| self.write(now, record, actions)).collect()
            }
            RegistryChange::Written(record) => self.write(now, record, actions).into_iter().collect(),
            RegistryChange::Promoted { model, .. } if *model != *self.terms.model => Vec::new(),
            RegistryChange::Promoted { generation, .. } => {
                self.changed |= std::mem::replace(&mut self.promoted, generation) != generation;
                Vec::new()
            }
            RegistryChange::Removed { replica, rank } => {
                self.remove(now, &replica, rank, actions);
                Vec::new()
            }
        }
    }

    fn write(&mut self, now: Time, record: Record, actions: &mut Vec<CoreAction>) -> Option<ReplicaId> {
        let Record { replica, configured_replica, rank, model, state, ranks, holder, version, problem } = record;
        let id = ReplicaId::of(&replica);
        let member = self.members.entry(id).or_default();
        let view = &mut member.view;
        view.name = replica;
        let address = holder.address.clone();
        view.ranks.insert(rank, RankView { configured_replica, state, address, version: version.clone(), problem });
        let known = member.target.is_some() || member.link.is_there();
        // records of other ranks and of older epochs do not change the target
        if rank != 0 || state == RankPhase::Serving && holder.epoch < view.epoch && known {
            return None;
        }
        let ours = *model == *self.terms.model;
        (view.model, view.world_size, view.epoch) = (model, ranks, holder.epoch);
        view.address.clone_from(&holder.address);
        member.target = (ours && state == RankPhase::Serving).then_some(Target { leader: holder, version });
        self.changed = true;
        self.update_link(now, id, actions)
    }

    fn remove(&mut self, now: Time, replica: &str, rank: u32, actions: &mut Vec<CoreAction>) {
        let id = ReplicaId::of(replica);
        let Some(member) = self.members.get_mut(&id) else { return };
        member.view.ranks.remove(&rank);
        if rank == 0 {
            member.target = None;
            self.changed = true;
        }
        self.update_link(now, id, actions);
    }

    /// Dials a replica if it has a new target, and replaces the link to an older epoch. Removes a replica that has
    /// neither a record nor a link. Returns the replica if that ended an open link.
    fn update_link(&mut self, now: Time, id: ReplicaId, actions: &mut Vec<CoreAction>) -> Option<ReplicaId> {
        let member = self.members.get_mut(&id)?;
        let mut lost = None;
        match (&member.target, &member.link) {
            (None, LinkState::Ended { again, .. }) => {
                self.redials.remove(&(*again, id));
                member.link = LinkState::None;
            }
            (Some(target), LinkState::Ended { tried, .. }) if target != tried => self.dial(now, id, actions),
            (Some(_), LinkState::None) => self.dial(now, id, actions),
            (Some(new), LinkState::Dialing { target, .. } | LinkState::Open { target, .. })
                if new.leader.epoch > target.leader.epoch =>
            {
                lost = self.hang_up(now, id, NoLink::Replaced, actions);
            }
            _ => {}
        }
        self.forget(id);
        lost
    }

    fn dial(&mut self, now: Time, id: ReplicaId, actions: &mut Vec<CoreAction>) {
        let Some(member) = self.members.get_mut(&id) else { return };
        let Some(target) = member.target.clone() else { return };
        if let LinkState::Ended { again, tried, .. } = &member.link {
            self.redials.remove(&(*again, id));
            if *tried != target {
                member.wait = Duration::ZERO;
            }
        }
        let link = LinkId(self.next);
        self.next += 1;
        self.links.insert(link, id);
        let (replica, leader) = (member.view.name.clone(), target.leader.clone());
        (member.link, member.dialed) = (LinkState::Dialing { id: link, target }, now);
        actions.push(CoreAction::Dial { link, replica, leader });
    }

    /// Removes a replica that has neither a record nor a link.
    fn forget(&mut self, id: ReplicaId) {
        if self.members.get(&id).is_some_and(|member| member.view.ranks.is_empty() && !member.link.is_there()) {
            self.members.remove(&id);
        }
    }

    /// Handles the welcome of a leader. Returns None and closes the link if the replica is not suitable.
    pub(crate) fn welcomed(
        &mut self,
        now: Time,
        link: LinkId,
        welcome: Welcome,
        actions: &mut Vec<CoreAction>,
    ) -> Option<Announcement> {
        let id = *self.links.get(&link)?;
        let member = self.members.get_mut(&id)?;
        let LinkState::Dialing { target, .. } = &member.link else {
            self.hang_up(now, id, NoLink::Protocol("a second welcome"), actions);
            return None;
        };
        match welcome.check(id, target.leader.epoch, &self.terms) {
            Ok(announced) => {
                let target = target.clone();
                self.changed = true;
                member.link = LinkState::Open { id: link, target, announced: announced.clone(), draining: false };
                Some(announced)
            }
            Err(why) => {
                self.hang_up(now, id, why, actions);
                None
            }
        }
    }

    /// Handles the end of a link. Returns the replica if the link was open.
    pub(crate) fn ended(
        &mut self,
        now: Time,
        link: LinkId,
        why: NoLink,
        actions: &mut Vec<CoreAction>,
    ) -> Option<ReplicaId> {
        let id = self.links.remove(&link)?;
        let member = self.members.get_mut(&id)?;
        let (tried, open) = match std::mem::take(&mut member.link) {
            LinkState::Dialing { target, .. } => (target, false),
            LinkState::Open { target, .. } => {
                self.changed = true;
                (target, true)
            }
            LinkState::None | LinkState::Ended { .. } => return None,
        };
        if why == NoLink::Replaced || now.since(member.dialed) > 2 * MAX_BACKOFF {
            member.wait = Duration::ZERO;
        }
        let wait = member.wait.max(MIN_BACKOFF);
        member.wait = (2 * wait).min(MAX_BACKOFF);
        let again = now + shortened(wait, &self.terms.gateway, link);
        self.redials.insert((again, id));
        member.link = LinkState::Ended { tried, why, again };
        self.update_link(now, id, actions);
        open.then_some(id)
    }

    /// Closes the link to a replica. Returns the replica if the link was open.
    pub(crate) fn hang_up(
        &mut self,
        now: Time,
        id: ReplicaId,
        why: NoLink,
        actions: &mut Vec<CoreAction>,
    ) -> Option<ReplicaId> {
        let link = self.members.get(&id)?.link.id()?;
        actions.push(CoreAction::HangUp { link });
        self.ended(now, link, why, actions)
    }

    /// Marks a replica as draining and returns it.
    pub(crate) fn drain(&mut self, link: LinkId) -> Option<ReplicaId> {
        let id = *self.links.get(&link)?;
        if let LinkState::Open { draining, .. } = &mut self.members.get_mut(&id)?.link {
            self.changed |= !std::mem::replace(draining, true);
        }
        Some(id)
    }

    /// Returns the replica of a link, if the link is open.
    pub(crate) fn at(&self, link: LinkId) -> Option<ReplicaId> {
        let id = self.links.get(&link)?;
        matches!(self.members.get(id)?.link, LinkState::Open { .. }).then_some(*id)
    }

    /// Returns the link to a replica, if it is open.
    pub(crate) fn link(&self, replica: ReplicaId) -> Option<LinkId> {
        match self.members.get(&replica)?.link {
            LinkState::Open { id, .. } => Some(id),
            _ => None,
        }
    }

    /// Dials the replicas whose backoff is over.
    pub(crate) fn redial(&mut self, now: Time, actions: &mut Vec<CoreAction>) {
        while let Some(&(_, id)) = self.redials.first().filter(|(again, _)| *again <= now) {
            self.redials.pop_first();
            self.dial(now, id, actions);
        }
    }

    /// Returns the time of the next dial.
    pub(crate) fn wakes_at(&self) -> Option<Time> {
        self.redials.first().map(|(again, _)| *again)
    }

    /// Returns the version of a replica that accepts work and has this generation.
    pub(crate) fn of_generation(&self, generation: u64) -> Option<&Version> {
        let open = self.members.values().filter_map(|member| match &member.link {
            LinkState::Open { announced, draining: false, .. } => Some(&announced.version),
            _ => None,
        });
        open.filter(|version| version.generation == generation).min()
    }

    /// Returns true if a replica has this version, or may have it again soon.
    pub(crate) fn has(&self, version: &Version) -> bool {
        self.members.values().any(|member| {
            let is_open = matches!(&member.link, LinkState::Open { announced, .. } if announced.version == *version);
            is_open || member.view.ranks.values().any(|rank| rank.version == *version)
        })
    }

    /// Elects the version to serve, by the registry's records alone. Returns the new state if it has changed. The
    /// version stays if no record says SERVING, as after an outage longer than the leases. If a generation is promoted,
    /// no other is served.
    pub(crate) fn elect(&mut self) -> Option<&Serving> {
        if !std::mem::take(&mut self.changed) {
            return None;
        }
        let may_serve = |version: &Version| self.promoted.is_none_or(|generation| generation == version.generation);
        let targets = self.members.values().filter_map(|member| member.target.as_ref());
        let targets = targets.filter(|target| may_serve(&target.version));
        let elected = elect(targets.map(|target| (&target.version, target.leader.epoch)));
        let kept = self.serving.version.as_ref().filter(|version| may_serve(version));
        let version = elected.or(kept).cloned();
        let open = self.members.values().filter_map(|member| match &member.link {
            LinkState::Open { announced, draining: false, .. } => Some(announced),
            _ => None,
        });
        let (ready, standby): (Vec<_>, Vec<_>) = open.partition(|open| Some(&open.version) == version.as_ref());
        let known = match self.serving.version == version {
            true => self.serving.clone(),
            false => Serving::default(),
        };
        let known = match ready.first() {
            Some(first) => Serving {
                offered_kinds: Arc::clone(&first.offered_kinds),
                fingerprints: Some(Arc::clone(&first.fingerprints)),
                ..known
            },
            None => known,
        };
        let serving = Serving { version, ready: ready.len(), standby: standby.len(), ..known };
        (std::mem::replace(&mut self.serving, serving.clone()) != serving).then_some(&self.serving)
    }

    /// Returns the generation that operators have promoted.
    pub(crate) fn promoted(&self) -> Option<u64> {
        self.promoted
    }

    /// Returns all known replicas.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = ReplicaView> {
        self.members.values().map(|member| ReplicaView { role: self.role(member), ..member.view.clone() })
    }

    fn role(&self, member: &Member) -> ReplicaRole {
        match &member.link {
            LinkState::Ended { why, .. } => why.role(),
            LinkState::Dialing { .. } => ReplicaRole::Dialing,
            LinkState::Open { draining: true, .. } => ReplicaRole::Draining,
            LinkState::Open { announced, .. } if self.serving.version.as_ref() == Some(&announced.version) => {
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
fn shortened(wait: Duration, gateway: &str, link: LinkId) -> Duration {
    let mut hasher = DefaultHasher::new();
    (gateway, link).hash(&mut hasher);
    wait - wait.mul_f64(hasher.finish() as f64 / u64::MAX as f64 / 2.0)
}

// === impl LinkState ===

impl LinkState {
    fn id(&self) -> Option<LinkId> {
        match self {
            Self::Dialing { id, .. } | Self::Open { id, .. } => Some(*id),
            Self::None | Self::Ended { .. } => None,
        }
    }

    fn is_there(&self) -> bool {
        self.id().is_some()
    }
}

#[cfg(test)]
mod tests;
