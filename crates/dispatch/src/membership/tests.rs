//! Tests of dialing, of the roles of replicas, and of the version that is served.

use protocol::{Fingerprints, Versions};

use super::*;
use crate::why_none;

fn at(millis: u64) -> Time {
    Time::new(Duration::from_millis(millis))
}

fn membership() -> Membership {
    let (gateway, model, vocab, longest) = ("g".into(), "m".into(), 100, 50);
    Membership::new(Terms { gateway, model, vocab, longest, protocol: Versions { lowest: 2, highest: 3 } })
}

fn record(replica: &str, epoch: u64) -> Record {
    let holder = RankHolder { address: format!("{replica}:{epoch}"), epoch, incarnation: 3 };
    let (replica, model, version) = (replica.to_owned(), "m".to_owned(), version(1, "f"));
    Record {
        configured_replica: replica.clone(),
        replica,
        rank: 0,
        model,
        state: RankPhase::Serving,
        ranks: 2,
        holder,
        version,
        problem: String::new(),
    }
}

fn version(generation: u64, fingerprint: &str) -> Version {
    Version { generation, fingerprint: fingerprint.into() }
}

fn welcome(epoch: u64) -> Welcome {
    let (version, fingerprints) = (version(1, "f"), Fingerprints::default());
    let output_names = [].into();
    Welcome {
        protocol: 2,
        epoch,
        version,
        ranks: 2,
        outputs: 1,
        output_names,
        offered_kinds: [protocol::ReadoutKind::Score].into(),
        step_tokens: 50,
        vocab: 100,
        fingerprints,
    }
}

/// Returns the links that are dialed and hung up.
fn told(actions: &[CoreAction]) -> Vec<String> {
    let tell = |action: &CoreAction| match action {
        CoreAction::Dial { link, leader, .. } => format!("{}: dial {} in {}", link.0, leader.address, leader.epoch),
        CoreAction::HangUp { link } => format!("{}: hang up", link.0),
        other => panic!("{other:?}"),
    };
    actions.iter().map(tell).collect()
}

/// Applies a record and returns the resulting dials and hang-ups.
fn written(members: &mut Membership, now: u64, record: Record) -> Vec<String> {
    let mut actions = Vec::new();
    members.apply_change(at(now), RegistryChange::Written(record), &mut actions);
    told(&actions)
}

fn removed(members: &mut Membership, replica: &str) -> Vec<String> {
    let mut actions = Vec::new();
    members.apply_change(at(0), RegistryChange::Removed { replica: replica.to_owned(), rank: 0 }, &mut actions);
    told(&actions)
}

/// Creates a membership with one replica and an open link.
fn attached() -> Membership {
    let mut members = membership();
    assert_eq!(written(&mut members, 0, record("a", 5)), ["0: dial a:5 in 5"]);
    assert!(members.welcomed(at(0), LinkId(0), welcome(5), &mut Vec::new()).is_some());
    members
}

fn role(members: &Membership) -> ReplicaRole {
    members.replicas().next().map(|replica| replica.role).unwrap_or_default()
}

#[test]
fn only_serving_leaders_of_the_model_are_dialed() {
    let mut members = membership();
    for state in [RankPhase::Loading, RankPhase::Ready, RankPhase::Draining] {
        assert!(written(&mut members, 0, Record { state, ..record("a", 0) }).is_empty());
    }
    assert!(written(&mut members, 0, Record { rank: 1, ..record("a", 5) }).is_empty());
    assert_eq!(role(&members), ReplicaRole::Away);
    assert!(written(&mut members, 0, Record { model: "x".to_owned(), ..record("a", 5) }).is_empty());
    assert_eq!(role(&members), ReplicaRole::Refused("the model \"x\" is not served here".to_owned()));
    assert_eq!(written(&mut members, 0, record("a", 6)), ["0: dial a:6 in 6"]);
    assert_eq!(role(&members), ReplicaRole::Dialing);
    assert!(written(&mut members, 0, record("a", 6)).is_empty(), "that is tried");
}

#[test]
fn an_open_link_outlives_its_record_and_gives_way_to_a_newer_epoch() {
    let mut members = attached();
    assert!(removed(&mut members, "a").is_empty());
    assert_eq!(members.at(LinkId(0)), Some(ReplicaId::of("a")));
    assert!(written(&mut members, 0, record("a", 5)).is_empty());
    assert!(written(&mut members, 0, record("a", 4)).is_empty(), "a life that is over");
    let mut actions = Vec::new();
    let lost = members.apply_change(at(0), RegistryChange::Reset(vec![record("a", 6), record("b", 1)]), &mut actions);
    assert_eq!(lost, [ReplicaId::of("a")]);
    assert_eq!(told(&actions), ["0: hang up", "1: dial a:6 in 6", "2: dial b:1 in 1"]);
    assert_eq!((members.at(LinkId(0)), members.at(LinkId(1))), (None, None));
    // replicas with neither a record nor a link are forgotten
    members.apply_change(at(0), RegistryChange::Reset(Vec::new()), &mut Vec::new());
    for link in [1, 2] {
        assert_eq!(members.ended(at(0), LinkId(link), NoLink::Closed, &mut Vec::new()), None, "it was not open");
    }
    assert_eq!((members.members.len(), members.links.len(), members.redials.len()), (0, 0, 0));
}

#[test]
fn a_link_that_ends_is_dialed_again_after_waits_that_double() {
    let mut members = attached();
    let (mut now, mut waits) = (0, Vec::new());
    for link in 0..8 {
        let lost = members.ended(at(now), LinkId(link), NoLink::Closed, &mut Vec::new());
        assert_eq!(lost.is_some(), link == 0);
        assert_eq!(role(&members), ReplicaRole::Lost("closed the connection".to_owned()));
        let again = members.wakes_at().unwrap();
        waits.push(again.since(at(now)).as_millis());
        let mut actions = Vec::new();
        members.redial(at(now), &mut actions);
        assert!(actions.is_empty(), "too early");
        now = again.since(at(0)).as_millis() as u64 + 1;
        members.redial(at(now), &mut actions);
        assert_eq!(told(&actions), [format!("{}: dial a:5 in 5", link + 1)]);
    }
    let most = [50, 100, 200, 400, 800, 1000, 1000, 1000];
    assert!(waits.iter().zip(most).all(|(wait, most)| (most / 2..=most).contains(wait)), "{waits:?}");
    // a link that lasted resets the backoff
    members.ended(at(now + 2_001), LinkId(8), NoLink::Closed, &mut Vec::new());
    assert!(members.wakes_at().unwrap().since(at(now + 2_001)) <= MIN_BACKOFF);
    // a new address is dialed at once
    assert_eq!(written(&mut members, now, record("a", 7)), ["9: dial a:7 in 7"]);
    members.ended(at(now), LinkId(9), NoLink::Closed, &mut Vec::new());
    assert!(removed(&mut members, "a").is_empty());
    assert_eq!((members.wakes_at(), members.members.len()), (None, 0));
}

#[test]
fn an_incompatible_replica_is_disconnected_and_the_reason_shown() {
    let good = welcome(5);
    for (welcome, why) in [
        (Welcome { protocol: 1, ..good.clone() }, "is incompatible: it uses protocol version 1"),
        (Welcome { epoch: 6, ..good.clone() }, "is incompatible: it is in epoch 6, not 5"),
        (
            Welcome { offered_kinds: [].into(), ..good.clone() },
            "is incompatible: it offers no kind of output that this gateway knows",
        ),
        (Welcome { vocab: 7, ..good.clone() }, "is incompatible: its vocabulary has 7 tokens, not 100"),
        (
            Welcome { step_tokens: 49, ..good.clone() },
            "is incompatible: its steps hold 49 tokens, but a conversation may have 50",
        ),
        (
            Welcome { ranks: 0, ..good },
            "violates the protocol: the welcome has no ranks, too many ranks or outputs, or no fingerprint",
        ),
    ] {
        let mut members = membership();
        written(&mut members, 0, record("a", 5));
        let mut actions = Vec::new();
        assert_eq!(members.welcomed(at(0), LinkId(0), welcome, &mut actions), None);
        assert_eq!(told(&actions), ["0: hang up"]);
        assert_eq!(role(&members), ReplicaRole::Refused(why.to_owned()));
        let reason = why_none(&members.replicas().collect::<Vec<_>>());
        assert_eq!(reason, format!("no replica of the model is ready: 1 of them {why}"));
    }
}

#[test]
fn the_serving_state_is_reported_only_when_it_changes() {
    let mut members = attached();
    let served = members.elect().cloned().unwrap();
    assert_eq!((served.version, served.ready, served.standby), (Some(welcome(5).version), 1, 0));
    assert_eq!((role(&members), members.elect()), (ReplicaRole::Ready, None));
    let new = version(2, "e");
    written(&mut members, 0, Record { version: new.clone(), ..record("b", 7) });
    members.welcomed(at(0), LinkId(1), Welcome { version: new.clone(), ..welcome(7) }, &mut Vec::new());
    assert_eq!(members.elect().map(|served| (served.ready, served.standby)), Some((1, 1)));
    // a draining replica takes no work; the registry still decides which version is served
    for _ in 0..2 {
        assert_eq!(members.drain(LinkId(0)), Some(ReplicaId::of("a")));
    }
    let served = members.elect().cloned().unwrap();
    assert_eq!((served.version, served.ready, served.standby), (Some(version(1, "f")), 0, 1));
    assert_eq!(role(&members), ReplicaRole::Draining);
    written(&mut members, 0, Record { state: RankPhase::Draining, ..record("a", 5) });
    let served = members.elect().cloned().unwrap();
    assert_eq!((served.version, served.ready, served.standby), (Some(new.clone()), 1, 0));
    members.ended(at(0), LinkId(0), NoLink::Closed, &mut Vec::new());
    assert_eq!(members.elect(), None);
    // a record that goes away changes nothing while no other leader serves
    removed(&mut members, "b");
    assert_eq!(members.elect(), None);
    members.ended(at(0), LinkId(1), NoLink::Closed, &mut Vec::new());
    let fingerprints = Some(Arc::new(Fingerprints { model: "e".into(), ..Fingerprints::default() }));
    let none = Serving {
        version: Some(new),
        offered_kinds: [protocol::ReadoutKind::Score].into(),
        fingerprints,
        ..Serving::default()
    };
    assert_eq!(members.elect().cloned(), Some(none));
}

#[test]
fn absent_and_standby_replicas_report_a_reason() {
    let mut members = membership();
    let check = |members: &Membership, why: &str| assert_eq!(members.replicas().next().unwrap().why(), why);
    let rank = |rank, state| {
        let record = record("a", 0);
        let holder = RankHolder { address: format!("h{rank}"), ..record.holder.clone() };
        Record { rank, state, holder, ..record }
    };
    written(&mut members, 0, rank(1, RankPhase::Ready));
    check(&members, "no worker has claimed rank 0");
    written(&mut members, 0, rank(0, RankPhase::Loading));
    check(&members, "rank 0, claimed by h0, is loading its weights");
    written(&mut members, 0, rank(0, RankPhase::Ready));
    check(&members, "rank 0, claimed by h0, is ready, but no epoch has formed yet");
    written(&mut members, 0, rank(1, RankPhase::Serving));
    check(&members, "rank 1, claimed by h1, is in an epoch that has ended");
    written(&mut members, 0, Record { version: version(1, "e"), ..rank(1, RankPhase::Ready) });
    let why = "rank 1 at h1 has generation 1 and fingerprint e, but rank 0 at h0 has generation 1 and fingerprint f";
    check(&members, why);
    members.apply_change(at(0), RegistryChange::Removed { replica: "a".to_owned(), rank: 1 }, &mut Vec::new());
    check(&members, "no worker has claimed rank 1");

    let mut members = attached();
    let new = version(2, "e");
    for (link, name) in [(1, "b"), (2, "c")] {
        written(&mut members, 0, Record { version: new.clone(), ..record(name, 7) });
        members.welcomed(at(0), LinkId(link), Welcome { version: new.clone(), ..welcome(7) }, &mut Vec::new());
    }
    members.elect();
    let standby = members.replicas().find(|replica| replica.name == "a").unwrap();
    assert_eq!(standby.why(), "another version is served, this replica has generation 1 and fingerprint f");
}
