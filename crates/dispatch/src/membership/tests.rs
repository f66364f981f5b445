//! Tests of dialing, of the roles of replicas, and of the version that is served.

use protocol::{Fingerprints, Versions};

use super::*;
use crate::explain_unavailable;

fn at(millis: u64) -> Time {
    Time::new(Duration::from_millis(millis))
}

fn membership() -> Membership {
    let protocol = Versions { lowest: 2, highest: 3 };
    Membership::new(ReplicaRequirements {
        gateway: "g".into(),
        model: "m".into(),
        vocab: 100,
        max_conversation_tokens: 50,
        protocol,
    })
}

fn record(replica: &str, epoch: u64) -> RegisteredRank {
    RegisteredRank {
        replica: replica.to_owned(),
        configured_replica: replica.to_owned(),
        rank: 0,
        model: "m".to_owned(),
        state: RankPhase::Serving,
        ranks: 2,
        holder: RankHolder { address: format!("{replica}:{epoch}"), epoch, incarnation: 3 },
        version: version(1, "f"),
        details: None,
        problem: String::new(),
    }
}

fn version(generation: u64, fingerprint: &str) -> Version {
    Version { generation, fingerprint: fingerprint.into() }
}

fn welcome(epoch: u64) -> Welcome {
    Welcome {
        protocol: 2,
        epoch,
        version: version(1, "f"),
        ranks: 2,
        outputs: 1,
        output_names: [].into(),
        offered_kinds: [protocol::ReadoutKind::Score].into(),
        step_tokens: 50,
        max_tokens: 0,
        cost: protocol::CostModel::default(),
        shares_pages: false,
        has_long_steps: false,
        vocab: 100,
        fingerprints: Fingerprints::default(),
    }
}

/// Returns the links that are dialed and hung up.
fn describe_actions(actions: &[CoreAction]) -> Vec<String> {
    let describe = |action: &CoreAction| match action {
        CoreAction::Dial { link, leader, .. } => format!("{}: dial {} in {}", link.0, leader.address, leader.epoch),
        CoreAction::HangUp { link } => format!("{}: hang up", link.0),
        other => panic!("{other:?}"),
    };
    actions.iter().map(describe).collect()
}

/// Applies a record and returns the resulting dials and hang-ups.
fn apply_record(members: &mut Membership, now: u64, record: RegisteredRank) -> Vec<String> {
    let mut actions = Vec::new();
    members.apply_change(at(now), RegistryChange::Written(record), &mut actions);
    describe_actions(&actions)
}

fn remove_record(members: &mut Membership, replica: &str) -> Vec<String> {
    let mut actions = Vec::new();
    members.apply_change(at(0), RegistryChange::Removed { replica: replica.to_owned(), rank: 0 }, &mut actions);
    describe_actions(&actions)
}

/// Creates a membership with one replica and an open link.
fn with_open_link() -> Membership {
    let mut members = membership();
    assert_eq!(apply_record(&mut members, 0, record("a", 5)), ["0: dial a:5 in 5"]);
    assert!(members.handle_welcome(at(0), LinkId(0), welcome(5), &mut Vec::new()).is_some());
    members
}

fn role(members: &Membership) -> ReplicaRole {
    members.replicas().next().map(|replica| replica.role).unwrap_or_default()
}

#[test]
fn only_serving_leaders_of_the_model_are_dialed() {
    let mut members = membership();
    for state in [RankPhase::Loading, RankPhase::Ready, RankPhase::Draining] {
        assert!(apply_record(&mut members, 0, RegisteredRank { state, ..record("a", 0) }).is_empty());
    }
    assert!(apply_record(&mut members, 0, RegisteredRank { rank: 1, ..record("a", 5) }).is_empty());
    assert_eq!(role(&members), ReplicaRole::Away);

    assert!(apply_record(&mut members, 0, RegisteredRank { model: "x".to_owned(), ..record("a", 5) }).is_empty());
    assert_eq!(role(&members), ReplicaRole::Refused("the model \"x\" is not served here".to_owned()));

    assert_eq!(apply_record(&mut members, 0, record("a", 6)), ["0: dial a:6 in 6"]);
    assert_eq!(role(&members), ReplicaRole::Dialing);
    assert!(apply_record(&mut members, 0, record("a", 6)).is_empty(), "it is being dialed already");
}

#[test]
fn an_open_link_outlives_its_record_and_gives_way_to_a_newer_epoch() {
    let mut members = with_open_link();
    assert!(remove_record(&mut members, "a").is_empty());
    assert_eq!(members.replica_at(LinkId(0)), Some(ReplicaId::from_name("a")));
    assert!(apply_record(&mut members, 0, record("a", 5)).is_empty());
    assert!(apply_record(&mut members, 0, record("a", 4)).is_empty(), "an older epoch is ignored");

    let mut actions = Vec::new();
    let lost = members.apply_change(at(0), RegistryChange::Reset(vec![record("a", 6), record("b", 1)]), &mut actions);
    assert_eq!(lost, [ReplicaId::from_name("a")]);
    assert_eq!(describe_actions(&actions), ["0: hang up", "1: dial a:6 in 6", "2: dial b:1 in 1"]);
    assert_eq!((members.replica_at(LinkId(0)), members.replica_at(LinkId(1))), (None, None));

    // Replicas with neither a record nor a link are forgotten.
    members.apply_change(at(0), RegistryChange::Reset(Vec::new()), &mut Vec::new());
    for link in [1, 2] {
        assert_eq!(members.end_link(at(0), LinkId(link), LinkError::Closed, &mut Vec::new()), None, "it was not open");
    }
    assert_eq!((members.members.len(), members.links.len(), members.redials.len()), (0, 0, 0));
}

#[test]
fn a_link_that_ends_is_dialed_again_after_waits_that_double() {
    let mut members = with_open_link();
    let mut now = 0;
    let mut waits = Vec::new();

    for link in 0..8 {
        let lost = members.end_link(at(now), LinkId(link), LinkError::Closed, &mut Vec::new());
        assert_eq!(lost.is_some(), link == 0);
        assert_eq!(role(&members), ReplicaRole::Lost("closed the connection".to_owned()));

        let redial_at = members.wakes_at().unwrap();
        waits.push(redial_at.since(at(now)).as_millis());

        let mut actions = Vec::new();
        members.redial(at(now), &mut actions);
        assert!(actions.is_empty(), "too early");

        now = redial_at.since(at(0)).as_millis() as u64 + 1;
        members.redial(at(now), &mut actions);
        assert_eq!(describe_actions(&actions), [format!("{}: dial a:5 in 5", link + 1)]);
    }

    let max_waits = [50, 100, 200, 400, 800, 1000, 1000, 1000];
    assert!(waits.iter().zip(max_waits).all(|(wait, max)| (max / 2..=max).contains(wait)), "{waits:?}");

    // A link that has lasted resets the backoff.
    members.end_link(at(now + 2_001), LinkId(8), LinkError::Closed, &mut Vec::new());
    assert!(members.wakes_at().unwrap().since(at(now + 2_001)) <= MIN_BACKOFF);

    // A new address is dialed at once.
    assert_eq!(apply_record(&mut members, now, record("a", 7)), ["9: dial a:7 in 7"]);

    members.end_link(at(now), LinkId(9), LinkError::Closed, &mut Vec::new());
    assert!(remove_record(&mut members, "a").is_empty());
    assert_eq!((members.wakes_at(), members.members.len()), (None, 0));
}

#[test]
fn an_incompatible_replica_is_disconnected_and_the_reason_shown() {
    let valid = welcome(5);
    for (welcome, reason) in [
        (Welcome { protocol: 1, ..valid.clone() }, "is incompatible: it uses protocol version 1"),
        (Welcome { epoch: 6, ..valid.clone() }, "is incompatible: it is in epoch 6, not 5"),
        (
            Welcome { offered_kinds: [].into(), ..valid.clone() },
            "is incompatible: it offers no kind of output that this gateway knows",
        ),
        (Welcome { vocab: 7, ..valid.clone() }, "is incompatible: its vocabulary has 7 tokens, not 100"),
        (
            Welcome { step_tokens: 49, ..valid.clone() },
            "is incompatible: its steps hold 49 tokens, but a conversation may have 50",
        ),
        (
            Welcome { ranks: 0, ..valid },
            "violates the protocol: the welcome has no or too many ranks or outputs, or no fingerprint",
        ),
    ] {
        let mut members = membership();
        apply_record(&mut members, 0, record("a", 5));

        let mut actions = Vec::new();
        assert_eq!(members.handle_welcome(at(0), LinkId(0), welcome, &mut actions), None);

        assert_eq!(describe_actions(&actions), ["0: hang up"]);
        assert_eq!(role(&members), ReplicaRole::Refused(reason.to_owned()));
        let message = explain_unavailable(&members.replicas().collect::<Vec<_>>());
        assert_eq!(message, format!("no replica of the model is ready: 1 of them {reason}"));
    }
}

#[test]
fn a_refused_replica_keeps_its_reason_while_it_is_dialed_again() {
    let mut members = membership();
    apply_record(&mut members, 0, record("a", 5));
    members.handle_welcome(at(0), LinkId(0), Welcome { vocab: 7, ..welcome(5) }, &mut Vec::new());
    let refused = role(&members);

    let mut actions = Vec::new();
    members.redial(at(1000), &mut actions);
    assert_eq!((actions.len(), role(&members)), (1, refused));

    apply_record(&mut members, 1000, record("a", 6));
    assert_eq!(role(&members), ReplicaRole::Dialing);
}

#[test]
fn the_serving_state_is_reported_only_when_it_changes() {
    let mut members = with_open_link();
    let served = members.elect().cloned().unwrap();
    assert_eq!((served.version, served.ready, served.standby), (Some(welcome(5).version), 1, 0));
    assert_eq!((role(&members), members.elect()), (ReplicaRole::Ready, None));

    let new_version = version(2, "e");
    apply_record(&mut members, 0, RegisteredRank { version: new_version.clone(), ..record("b", 7) });
    members.handle_welcome(at(0), LinkId(1), Welcome { version: new_version.clone(), ..welcome(7) }, &mut Vec::new());
    assert_eq!(members.elect().map(|served| (served.ready, served.standby)), Some((1, 1)));

    // A draining replica takes no work. The registry still decides which version is served.
    for _ in 0..2 {
        assert_eq!(members.drain(LinkId(0)), Some(ReplicaId::from_name("a")));
    }
    let served = members.elect().cloned().unwrap();
    assert_eq!((served.version, served.ready, served.standby), (Some(version(1, "f")), 0, 1));
    assert_eq!(role(&members), ReplicaRole::Draining);

    apply_record(&mut members, 0, RegisteredRank { state: RankPhase::Draining, ..record("a", 5) });
    let served = members.elect().cloned().unwrap();
    assert_eq!((served.version, served.ready, served.standby), (Some(new_version.clone()), 1, 0));
    members.end_link(at(0), LinkId(0), LinkError::Closed, &mut Vec::new());
    assert_eq!(members.elect(), None);
    remove_record(&mut members, "a");
    let loaded = Arc::clone(&members.elect().unwrap().loaded);
    assert_eq!(Vec::from_iter(loaded.keys()), [&2]);

    // A record that goes away changes nothing while no other leader serves.
    remove_record(&mut members, "b");
    assert_eq!(members.elect(), None);
    members.end_link(at(0), LinkId(1), LinkError::Closed, &mut Vec::new());
    let fingerprints = Some(Arc::new(Fingerprints { model: "e".into(), ..Fingerprints::default() }));
    let without_replicas = Serving {
        loaded,
        version: Some(new_version),
        offered_kinds: [protocol::ReadoutKind::Score].into(),
        fingerprints,
        max_tokens: Some(50),
        has_long_steps: false,
        ..Serving::default()
    };
    assert_eq!(members.elect().cloned(), Some(without_replicas));
}

#[test]
fn absent_and_standby_replicas_report_a_reason() {
    let mut members = membership();
    let check = |members: &Membership, reason: &str| assert_eq!(members.replicas().next().unwrap().reason(), reason);
    let rank = |rank, state| {
        let record = record("a", 0);
        let holder = RankHolder { address: format!("h{rank}"), ..record.holder.clone() };
        RegisteredRank { rank, state, holder, ..record }
    };

    apply_record(&mut members, 0, rank(1, RankPhase::Ready));
    check(&members, "no worker has claimed rank 0");
    apply_record(&mut members, 0, rank(0, RankPhase::Loading));
    check(&members, "rank 0, claimed by h0, is loading its weights");
    apply_record(&mut members, 0, rank(0, RankPhase::Ready));
    check(&members, "rank 0, claimed by h0, is ready, but no epoch has formed yet");
    apply_record(&mut members, 0, rank(1, RankPhase::Serving));
    check(&members, "rank 1, claimed by h1, is in an epoch that has ended");
    apply_record(&mut members, 0, RegisteredRank { version: version(1, "e"), ..rank(1, RankPhase::Ready) });
    let reason = "rank 1 at h1 has generation 1 and fingerprint e, but rank 0 at h0 has generation 1 and fingerprint f";
    check(&members, reason);
    members.apply_change(at(0), RegistryChange::Removed { replica: "a".to_owned(), rank: 1 }, &mut Vec::new());
    check(&members, "no worker has claimed rank 1");

    let mut members = with_open_link();
    let new_version = version(2, "e");
    for (link, name) in [(1, "b"), (2, "c")] {
        apply_record(&mut members, 0, RegisteredRank { version: new_version.clone(), ..record(name, 7) });
        members.handle_welcome(
            at(0),
            LinkId(link),
            Welcome { version: new_version.clone(), ..welcome(7) },
            &mut Vec::new(),
        );
    }
    members.elect();
    let standby = members.replicas().find(|replica| replica.name == "a").unwrap();
    assert_eq!(standby.reason(), "another version is served, this replica has generation 1 and fingerprint f");
}

#[test]
fn a_version_that_is_only_loaded_is_not_elected_beside_that_of_the_settings() {
    let mut members = membership();
    for name in ["a", "b"] {
        let loaded = RegisteredRank { replica: format!("{name}+2"), version: version(2, "g"), ..record(name, 1) };
        apply_record(&mut members, 0, loaded);
    }
    assert_eq!(members.elect_version(), Some(version(2, "g")));

    apply_record(&mut members, 0, record("a", 2));
    assert_eq!(members.elect().unwrap().version, Some(version(1, "f")));
    members.remove_record(at(0), "a", 0, &mut Vec::new());
    assert_eq!(members.elect_version(), Some(version(1, "f")));
}
