//! Elects the version of a model to serve while replicas of several versions are running.
//!
//! Scores of different versions cannot be compared. So one version is served at a time, and it is the same at all
//! gateways. Gateways do not talk to each other: each decides by the registry's records alone, which all of them see
//! (docs/design/cluster.md). One of these records is the [`Hold`], in which gateways keep their last result.
//!
//! | a version differs from the held one in | it takes over |
//! |---|---|
//! | its generation, or its named adapters | when it has more replicas |
//! | its files or settings | when it has more replicas. After a promotion, in a takeover without growth |
//! | its numerics, such as the kind of GPU | in a *takeover* |
//!
//! A takeover needs replicas that a gateway can use. It happens in these cases:
//! - The fleet has grown beyond three times the most replicas that the hold has had. No drain makes a fleet grow.
//! - A rollout has replaced the last held replica.
//! - No held replica can be used, and none has returned in time.
//!
//! Links and clocks differ between gateways. So one of them stores the new hold, and all follow that record.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::{Hold, Time, Version, VersionDetails};

/// The hold of a model, and the one that this gateway wants.
#[derive(Debug, Default)]
pub(crate) struct Election {
    hold: Option<Hold>,
    winner: Option<Hold>,
    vacancy: Option<Vacancy>,
}

/// The time in which only replicas of other versions can be used.
#[derive(Debug)]
struct Vacancy {
    /// None until the next proposal, which knows the time.
    since: Option<Time>,
    successor: Hold,
}

/// A replica that serves a version, or is about to.
#[derive(Clone, Copy)]
pub(crate) struct Offer<'a> {
    /// Its name in the settings.
    pub(crate) replica: &'a str,
    pub(crate) version: &'a Version,
    pub(crate) details: Option<&'a VersionDetails>,
    /// None unless it serves.
    pub(crate) epoch: Option<u64>,
    /// True if this gateway has a link to it, or if it prepares without a problem.
    pub(crate) is_usable: bool,
}

/// The hold that a gateway wants in the registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldProposal {
    /// The new hold.
    pub hold: Hold,
    /// True if the reason is that this gateway can use no held replica. Other gateways may still use one.
    pub ends_vacancy: bool,
    /// The hold that the gateway knows.
    known: Option<Hold>,
}

/// The claim of a group of replicas to be served. The greatest one wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Votes {
    replicas: usize,
    is_held: bool,
    oldest_epoch: Reverse<u64>,
}

/// Time for which calls wait for the held version to return. It is longer than a lease, and shorter than the timeouts of
/// trainers. A replica has returned as soon as it knows its fingerprint, which is before it loads its weights.
pub const MAX_VACANCY: Duration = Duration::from_secs(30);
/// The size of the fleet up to which the hold stays, as a multiple of its peak.
const MAX_FLEET_FACTOR: u64 = 3;

// === impl Election ===

impl Election {
    pub(crate) fn hold(&self) -> Option<&Hold> {
        self.hold.as_ref()
    }

    pub(crate) fn set_hold(&mut self, hold: Hold) {
        self.hold = Some(hold);
    }

    /// Returns the version to serve, if there is one. The result depends neither on the time nor on links.
    pub(crate) fn elect(&mut self, all: &[Offer<'_>], promoted: Option<u64>) -> Option<Version> {
        let since = self.vacancy.take().and_then(|vacancy| vacancy.since);
        self.winner = None;

        let held = self.hold.as_ref().map(|hold| &hold.version);
        let generation = match promoted {
            Some(promoted) => promoted,
            None => largest_group(all, |version| version.generation, held)?.version.generation,
        };
        let offers = Vec::from_iter(all.iter().copied().filter(|offer| offer.version.generation == generation));
        let largest = majority(&offers, None)?;
        let Some(hold) = &self.hold else { return Some(self.accept(largest, &offers, 0)) };

        let is_new_generation = generation != hold.version.generation;
        let allows_other_files = is_new_generation || promoted.is_none();
        let is_eligible =
            |offer: &Offer<'_>| offer.has_scores_of(hold) || (allows_other_files && offer.has_numerics_of(hold));
        let mut eligible = Vec::from_iter(offers.iter().copied().filter(is_eligible));
        let winner = majority(&eligible, held);

        // New replicas may bring a generation with other numerics. A rollback among loaded versions must not.
        let was_idle = all.iter().any(|offer| offer.replica == largest.replica && offer.is_kept_idle_by(hold));
        if winner.is_none() && is_new_generation && !was_idle {
            return Some(self.accept(largest, &offers, 0));
        }

        // without a recorded peak, any of the other replicas may be a held one that a drain has moved
        let peak = hold.peak_replicas.map_or(offers.len() as u64, |peak| peak.max(eligible.len() as u64));
        let served = match winner {
            Some(winner) => Some(self.accept(winner, &offers, peak)),
            None if is_new_generation => None,
            None => Some(hold.version.clone()),
        };
        eligible.retain(|offer| winner.is_none_or(|winner| winner.version == offer.version));
        self.plan_takeover(&offers, &eligible, peak, since);
        served
    }

    /// Decides if other replicas take over from the `holders`: at once, or after a vacancy that may have begun `since`.
    fn plan_takeover(&mut self, offers: &[Offer<'_>], holders: &[Offer<'_>], peak: u64, since: Option<Time>) {
        let held = holders.first().map(|holder| holder.version);
        let rivals =
            Vec::from_iter(offers.iter().copied().filter(|offer| offer.is_usable && Some(offer.version) != held));
        let (Some(rival), Some(hold)) = (majority(&rivals, None), &self.hold) else { return };

        // an odd first pod may have the same name, but the rest of its fleet is missing
        let is_odd_pod = rivals.len() == 1 && peak > 1;
        let is_rolled_out =
            holders.is_empty() && !is_odd_pod && offers.iter().any(|offer| *offer.replica == *hold.replica);
        // a rival with the held numerics has other files, against which a promotion holds
        let fleet = holders.len() as u64 + rival.count_in(&rivals);
        let is_outgrown = fleet > MAX_FLEET_FACTOR * peak && !rival.has_numerics_of(hold);
        if is_rolled_out || is_outgrown {
            self.winner = Some(rival.to_hold(offers, 0));
        } else if !holders.iter().any(|holder| holder.is_usable) {
            self.vacancy = Some(Vacancy { since, successor: rival.to_hold(offers, 0) });
        }
    }

    /// Records the winner. The hold keeps its replica if it can, so that it is rarely written.
    fn accept(&mut self, winner: Offer<'_>, offers: &[Offer<'_>], earlier_peak: u64) -> Version {
        let named = self.hold.as_ref().map(|hold| &*hold.replica);
        let mut winners = offers.iter().filter(|offer| offer.version == winner.version && offer.epoch.is_some());
        let kept = winners.find(|offer| Some(offer.replica) == named).unwrap_or(&winner);
        self.winner = Some(kept.to_hold(offers, earlier_peak));
        winner.version.clone()
    }

    /// Returns the hold that the registry should have.
    pub(crate) fn proposal(&mut self, now: Time) -> Option<HoldProposal> {
        let known = self.hold.clone();
        if let Some(Vacancy { since, successor }) = &mut self.vacancy
            && now.since(*since.get_or_insert(now)) >= MAX_VACANCY
        {
            return Some(HoldProposal { hold: successor.clone(), ends_vacancy: true, known });
        }
        Some(HoldProposal { hold: self.winner.as_ref().or(known.as_ref())?.clone(), ends_vacancy: false, known })
    }
}

/// Returns the oldest replica of the version that most replicas serve.
pub(crate) fn majority<'a: 'o, 'o>(
    offers: impl IntoIterator<Item = &'o Offer<'a>>,
    held: Option<&'o Version>,
) -> Option<Offer<'a>> {
    largest_group(offers, |version| version, held)
}

/// Groups the replicas that serve, and returns the oldest one of the group with the greatest [`Votes`].
fn largest_group<'a: 'o, 'o, Group: Ord>(
    offers: impl IntoIterator<Item = &'o Offer<'a>>,
    group_of: impl Fn(&'o Version) -> Group,
    held: Option<&'o Version>,
) -> Option<Offer<'a>> {
    let mut groups = BTreeMap::new();
    for offer in offers {
        let Some(epoch) = offer.epoch else { continue };
        let group = group_of(offer.version);
        let is_held = held.is_some_and(|held| group_of(held) == group);

        let first = Votes { replicas: 0, is_held, oldest_epoch: Reverse(epoch) };
        let (votes, oldest) = groups.entry(group).or_insert((first, *offer));
        votes.replicas += 1;
        if offer.epoch < oldest.epoch {
            votes.oldest_epoch = Reverse(epoch);
            *oldest = *offer;
        }
    }
    groups.into_values().max_by_key(|(votes, _)| *votes).map(|(_, oldest)| oldest)
}

// === impl Offer ===

impl Offer<'_> {
    /// Returns true if it has the held version, apart from named adapters.
    fn has_scores_of(&self, hold: &Hold) -> bool {
        let has_details = self.details.is_some() && self.details == hold.details.as_ref();
        *self.version == hold.version || (has_details && self.version.generation == hold.version.generation)
    }

    pub(crate) fn has_numerics_of(&self, hold: &Hold) -> bool {
        self.details.zip(hold.details.as_ref()).is_some_and(|(own, held)| own.numerics == held.numerics)
    }

    pub(crate) fn is_kept_idle_by(&self, hold: &Hold) -> bool {
        self.version.generation == hold.version.generation && !self.has_scores_of(hold)
    }

    /// Says how it differs from the held version.
    pub(crate) fn describe_difference(&self, hold: Option<&Hold>) -> String {
        let hold = hold.filter(|hold| hold.version.generation == self.version.generation);
        match (self.details, hold.and_then(|hold| hold.details.as_ref())) {
            (Some(own), Some(held)) if own.numerics != held.numerics => {
                format!("this replica computes with `{}` instead of `{}`", own.numerics, held.numerics)
            }
            (Some(own), Some(held)) if own == held => "this replica has other named adapters".to_owned(),
            (Some(_), Some(_)) => "this replica has other weights, or another template or head".to_owned(),
            _ => format!("this replica has {}", self.version),
        }
    }

    /// Returns the number of these replicas that serve its version.
    fn count_in(&self, offers: &[Offer<'_>]) -> u64 {
        offers.iter().filter(|offer| offer.version == self.version && offer.epoch.is_some()).count() as u64
    }

    fn to_hold(self, offers: &[Offer<'_>], earlier_peak: u64) -> Hold {
        let peak_replicas = Some(self.count_in(offers).max(earlier_peak));
        Hold {
            replica: self.replica.into(),
            version: self.version.clone(),
            details: self.details.cloned(),
            peak_replicas,
            loaded: Arc::default(),
        }
    }
}

// === impl HoldProposal ===

impl HoldProposal {
    /// Returns true if it is to be written over the registry's hold. It is not if another gateway was faster.
    pub fn replaces(&self, stored: Option<&Hold>) -> bool {
        stored.is_none_or(|stored| *stored != self.hold && Some(stored) == self.known.as_ref())
    }
}

#[cfg(test)]
mod tests;
