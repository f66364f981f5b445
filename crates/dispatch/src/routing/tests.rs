//! Tests of the choice of replicas.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::load::Prompt;
use crate::work_size::WorkSize;

const STEP_TOKENS: u64 = 1000;

fn routing() -> Routing {
    Routing {
        attempts: 3,
        stalled_after: Duration::from_secs(10),
        overdue_after: Duration::from_secs(10),
        failures: 2,
        pause: Duration::from_secs(1),
        longest_pause: Duration::from_secs(3),
        prompts: 100,
    }
}

fn version(generation: u64) -> Version {
    Version { generation, fingerprint: Arc::from("f") }
}

fn announcement(replica: u64, epoch: u64) -> Announcement {
    Announcement {
        replica: ReplicaId(replica),
        epoch,
        version: version(1),
        ranks: 2,
        outputs: 1,
        output_names: [].into(),
        offered_kinds: [protocol::ReadoutKind::Score].into(),
        step_tokens: STEP_TOKENS,
        max_tokens: STEP_TOKENS,
        cost: protocol::CostModel::default(),
        shares_pages: false,
        has_long_steps: false,
        fingerprints: Arc::default(),
    }
}

fn at(seconds: u64) -> Time {
    Time::new(Duration::from_secs(seconds))
}

/// Creates a fleet of replicas with these credits.
fn fleet(credits: &[i64]) -> Fleet {
    let mut fleet = Fleet::new(routing());
    fleet.serve(Some(version(1)));
    for (number, tokens) in (0..).zip(credits) {
        fleet.join(at(0), announcement(number, 1));
        fleet.grant(at(0), ReplicaId(number), *tokens);
    }
    fleet
}

fn needs(tokens: u64) -> PieceNeeds {
    PieceNeeds {
        work: PieceWork { size: WorkSize { tokens, ..WorkSize::default() }, prompt: None },
        max_conversation_tokens: tokens,
        avoid: None,
        urgent: false,
        backlog_tokens: 0,
        tokens_behind: None,
    }
}

fn needs_with_prompt(hash: u64, tokens: u64) -> PieceNeeds {
    let mut needs = needs(tokens);
    needs.work.prompt = Some(Prompt { hash, tokens: 0 });
    needs
}

fn choose(fleet: &Fleet, needs: PieceNeeds) -> Option<u64> {
    fleet.choose(needs).map(|replica| replica.0)
}

#[test]
fn the_replica_with_most_credits_is_chosen_and_sending_spends_them() {
    let mut fleet = fleet(&[300, 500, 0]);
    assert_eq!(choose(&fleet, needs(100)), Some(1));

    fleet.record_sent(at(0), ReplicaId(1), needs(400));
    assert_eq!((choose(&fleet, needs(100)), fleet.balance(), fleet.sent_tokens()), (Some(0), 400, 400));

    fleet.record_sent(at(0), ReplicaId(0), needs(300));
    assert_eq!(choose(&fleet, needs(100)), Some(1));

    fleet.record_sent(at(0), ReplicaId(1), needs(100));
    assert_eq!(choose(&fleet, needs(1)), None);
}

#[test]
fn a_piece_over_the_credits_needs_half_a_step_free_or_an_idle_replica() {
    let mut fleet = fleet(&[499]);
    assert_eq!(choose(&fleet, needs(1000)), Some(0), "nothing is there");

    fleet.record_sent(at(0), ReplicaId(0), needs(9));
    assert_eq!((choose(&fleet, needs(491)), choose(&fleet, needs(490))), (None, Some(0)));

    fleet.grant(at(0), ReplicaId(0), 10);
    assert_eq!(choose(&fleet, needs(1000)), Some(0), "half a step is free");
}

#[test]
fn urgent_pieces_may_overdraw_credits_by_half_a_step() {
    let mut fleet = fleet(&[1]);
    fleet.record_sent(at(0), ReplicaId(0), needs(1));
    let urgent = |tokens| PieceNeeds { urgent: true, ..needs(tokens) };
    assert_eq!((choose(&fleet, needs(1)), choose(&fleet, urgent(500))), (None, Some(0)));

    fleet.record_sent(at(0), ReplicaId(0), urgent(100));
    assert_eq!((choose(&fleet, urgent(400)), choose(&fleet, urgent(401))), (Some(0), None));
}

#[test]
fn equal_replicas_take_turns() {
    let mut fleet = fleet(&[100, 100]);
    for turn in 0..6 {
        assert_eq!(choose(&fleet, needs(10)), Some(turn % 2));
        fleet.record_sent(at(0), ReplicaId(turn % 2), needs(10));
        fleet.record_returned(ReplicaId(turn % 2), needs(10).work);
        fleet.grant(at(0), ReplicaId(turn % 2), 10);
    }
}

#[test]
fn a_prompt_sticks_to_its_replica_while_load_allows() {
    let mut fleet = fleet(&[1000, 1000]);
    let with_prompt = needs_with_prompt(7, 100);
    assert_eq!(choose(&fleet, with_prompt), Some(0));

    let mut chosen_replicas = Vec::new();
    for _ in 0..20 {
        let Some(replica) = fleet.choose(with_prompt) else { break };
        fleet.record_sent(at(0), replica, with_prompt);
        chosen_replicas.push(replica.0);
    }

    // The balances differ by at most half a step, and both are used up.
    assert_eq!(chosen_replicas[..7], [0, 0, 0, 0, 0, 0, 1]);
    assert_eq!((chosen_replicas.len(), fleet.balance()), (20, 0));

    let avoided = PieceNeeds { avoid: Some(ReplicaId(1)), ..with_prompt };
    fleet.grant(at(0), ReplicaId(0), 200);
    fleet.grant(at(0), ReplicaId(1), 200);
    assert_eq!(choose(&fleet, avoided), Some(0));
}

#[test]
fn memory_for_prompts_is_bounded() {
    let mut fleet = fleet(&[1000]);
    for prompt_hash in 0..1000 {
        fleet.record_sent(at(0), ReplicaId(0), needs_with_prompt(prompt_hash, 0));
        assert!(fleet.known_prefixes() <= 200);
    }
    assert!((900..1000).all(|prompt_hash| fleet.holders.replica(prompt_hash).is_some()));
}

#[test]
fn only_ready_replicas_of_served_versions_get_work() {
    let mut fleet = fleet(&[100, 200]);
    let newer = Announcement { version: version(2), ..announcement(2, 1) };
    fleet.join(at(0), newer);
    fleet.grant(at(0), ReplicaId(2), 900);
    assert_eq!(choose(&fleet, needs(10)), Some(1));

    fleet.drain(ReplicaId(1));
    assert_eq!(choose(&fleet, needs(10)), Some(0));

    fleet.serve(Some(version(2)));
    assert_eq!(choose(&fleet, needs(10)), Some(2));

    fleet.leave(ReplicaId(2));
    assert_eq!(choose(&fleet, needs(10)), None);
}

#[test]
fn credits_are_capped_at_two_steps() {
    let mut fleet = fleet(&[]);
    fleet.join(at(0), announcement(0, 5));
    fleet.grant(at(0), ReplicaId(0), i64::MAX);
    assert_eq!(fleet.balance(), 2 * STEP_TOKENS as i64);

    fleet.grant(at(0), ReplicaId(0), -2 * STEP_TOKENS as i64);
    assert_eq!((fleet.balance(), choose(&fleet, needs(1))), (0, None), "what is taken back is gone");

    fleet.grant(at(0), ReplicaId(0), i64::MIN);
    fleet.grant(at(0), ReplicaId(0), i64::MIN);
    assert_eq!(fleet.balance(), i64::MIN);
}

#[test]
fn a_failing_replica_is_paused_and_then_probed_with_one_piece() {
    let mut fleet = fleet(&[1000]);
    let choose = |fleet: &mut Fleet, seconds: u64| {
        fleet.check_alarms(at(seconds));
        fleet.choose(needs(10)).is_some()
    };

    fleet.record_failure(at(10), ReplicaId(0));
    fleet.record_success(ReplicaId(0));
    fleet.record_failure(at(10), ReplicaId(0));
    assert!(choose(&mut fleet, 10), "not twice in a row");

    fleet.record_failure(at(10), ReplicaId(0));
    assert!(!choose(&mut fleet, 10));
    assert_eq!(fleet.wakes_at(), Some(at(11)));
    assert!(choose(&mut fleet, 11));

    fleet.record_sent(at(11), ReplicaId(0), needs(10));
    assert!(!choose(&mut fleet, 11), "one piece at a time");

    // The next failure doubles the pause, also in the next epoch.
    fleet.record_returned(ReplicaId(0), needs(10).work);
    fleet.record_failure(at(11), ReplicaId(0));
    fleet.leave(ReplicaId(0));
    fleet.join(at(12), announcement(0, 2));
    fleet.grant(at(12), ReplicaId(0), 1000);
    assert!(!choose(&mut fleet, 12) && choose(&mut fleet, 13));

    for _ in 0..100 {
        fleet.record_failure(at(13), ReplicaId(0));
    }
    assert!(choose(&mut fleet, 16), "a pause has its limit");

    fleet.record_sent(at(16), ReplicaId(0), needs(10));
    fleet.record_success(ReplicaId(0));
    assert!(choose(&mut fleet, 16));
}

#[test]
fn work_without_progress_is_a_stall() {
    let mut fleet = fleet(&[1000]);
    assert_eq!((fleet.check_alarms(at(99)), fleet.wakes_at()), (vec![], None), "idle is no stall");

    fleet.record_sent(at(20), ReplicaId(0), needs(10));
    fleet.record_sent(at(25), ReplicaId(0), needs(10));
    assert_eq!((fleet.check_alarms(at(29)), fleet.wakes_at()), (vec![], Some(at(30))));

    fleet.record_progress(at(29), ReplicaId(0));
    fleet.record_returned(ReplicaId(0), needs(10).work);
    assert_eq!((fleet.check_alarms(at(38)), fleet.check_alarms(at(39))), (vec![], vec![ReplicaId(0)]));

    fleet.record_returned(ReplicaId(0), needs(10).work);
    assert_eq!(fleet.check_alarms(at(99)), vec![]);
}

#[test]
fn memory_for_departed_replicas_is_bounded() {
    let mut fleet = fleet(&[]);
    for number in 0..5 * MAX_DEPARTED_REPLICAS as u64 {
        fleet.join(at(0), announcement(number, 1));
        fleet.record_failure(at(0), ReplicaId(number));
        fleet.leave(ReplicaId(number));
        assert!(fleet.replicas.len() <= MAX_DEPARTED_REPLICAS && fleet.departed == fleet.replicas.len());
    }
    assert!((fleet.groups.len(), fleet.alarms.len()) == (0, 0));
}

#[test]
fn demand_goes_to_the_replica_with_the_prompt_then_the_least_recently_asked() {
    let mut fleet = fleet(&[100, 0, 0, 0, 0]);
    let with_prompt = needs_with_prompt(7, 10);
    fleet.record_sent(at(0), ReplicaId(0), with_prompt);

    let mut ask = |needs| fleet.choose_report_targets(needs, 2).iter().map(|id| id.0).collect::<Vec<_>>();
    assert_eq!([ask(needs(10)), ask(needs(10)), ask(needs(10))], [[0, 1], [2, 3], [4, 0]]);
    assert_eq!([ask(with_prompt), ask(PieceNeeds { avoid: Some(ReplicaId(2)), ..needs(10) })], [[0, 1], [3, 4]]);
}

/// Applies the event with this `kind` to one of a few replicas. `number` provides its parameters.
fn apply_event(fleet: &mut Fleet, now: Time, kind: u8, replica: u64, number: u64) {
    let id = ReplicaId(replica);
    match kind {
        0 if fleet.announcement(id).is_none() => {
            let version = version(1 + number % 2);
            let step_tokens = 500 * (1 + replica % 2);
            fleet.join(now, Announcement { version, step_tokens, ..announcement(replica, 1) });
        }
        1 => fleet.leave(id),
        2 => fleet.drain(id),
        3..8 => fleet.grant(now, id, number as i64 - 200),
        8 => fleet.record_failure(now, id),
        9 => fleet.record_success(id),
        10..14 => fleet.record_returned(id, needs(number / 4).work),
        14 => fleet.record_progress(now, id),
        15 => fleet.serve(Some(version(1 + number % 2))),
        16 => {
            let targets = fleet.choose_report_targets(PieceNeeds { avoid: Some(id), ..needs(number) }, 2);
            let others = fleet.by_last_report.iter().filter(|(_, other)| *other != id).count();
            assert_eq!(targets.len(), if fleet.by_last_report.len() == 1 { 1 } else { others.min(2) });
        }
        _ => {
            let needs = PieceNeeds {
                avoid: number.is_multiple_of(5).then_some(ReplicaId(number % 4)),
                urgent: number.is_multiple_of(7),
                ..if number.is_multiple_of(3) { needs(number) } else { needs_with_prompt(number % 3, number) }
            };

            let chosen = fleet.choose(needs);
            assert_eq!(chosen, choose_naively(fleet, needs), "{needs:?} of {fleet:?}");
            if let Some(chosen) = chosen {
                fleet.record_sent(now, chosen, needs);
            }
        }
    }
}

/// Chooses a replica by checking all of them, to compare with `choose`.
fn choose_naively(fleet: &Fleet, needs: PieceNeeds) -> Option<ReplicaId> {
    let with_room = || fleet.replicas.keys().filter_map(|id| Some((*id, fleet.epoch_with_room(*id, needs)?)));
    let (best_id, best) = with_room().max_by_key(|(id, epoch)| (Some(*id) != needs.avoid, epoch.order()))?;

    let with_prompt = fleet.last_replica_of_prompt(needs).filter(|id| Some(*id) != needs.avoid);
    let is_near_best = |epoch: &ReplicaEpoch| {
        best.balance.saturating_sub(epoch.balance) <= to_credits(epoch.announcement.step_tokens / 2)
    };
    let preferred = with_room().find(|(id, epoch)| with_prompt == Some(*id) && is_near_best(epoch));

    Some(preferred.map_or(best_id, |(id, _)| id))
}

fn epochs(fleet: &Fleet) -> impl Iterator<Item = &ReplicaEpoch> {
    fleet.replicas.values().filter_map(|replica| replica.epoch.as_ref())
}

/// Checks the totals and the indexes against a scan of all replicas.
fn assert_indexes_match_scan(fleet: &Fleet) {
    assert_eq!(fleet.balance, epochs(fleet).map(|epoch| i128::from(epoch.balance)).sum::<i128>());
    assert_eq!(fleet.sent_tokens, epochs(fleet).map(|epoch| epoch.tokens).sum::<u64>());
    assert_eq!(fleet.step_tokens(), epochs(fleet).map(|epoch| epoch.announcement.step_tokens).min());
    assert_eq!(fleet.departed, fleet.replicas.len() - epochs(fleet).count());

    let entries: Vec<IndexEntry> = fleet
        .replicas
        .values()
        .filter_map(|replica| replica.index_entry(&fleet.routing, fleet.served.as_ref()))
        .collect();
    let alarms = entries.iter().filter_map(|entry| Some((entry.alarm?, entry.order.replica.0)));
    assert_eq!(fleet.alarms, alarms.collect());
    let open = entries.iter().filter(|entry| entry.is_open);
    assert_eq!(fleet.by_last_report, open.map(|entry| (entry.last_report, entry.order.replica.0)).collect());

    for (step_tokens, group) in &fleet.groups {
        let members = || entries.iter().filter(|entry| entry.step_tokens == *step_tokens);
        assert_eq!(group.replicas, members().count());
        assert_eq!(group.open, members().filter(|entry| entry.is_open).map(|entry| entry.order).collect());
        assert_eq!(group.idle, members().filter(|entry| entry.is_idle).map(|entry| entry.order).collect());
    }
}

proptest! {
    #[test]
    fn routing_matches_a_full_scan_under_random_events(
        events in prop::collection::vec((0_u8..30, 0_u64..6, 0_u64..600), 1..300),
    ) {
        let mut fleet = fleet(&[500, 500, 500]);
        for ((kind, replica, number), half_seconds) in events.into_iter().zip(0..) {
            let now = at(half_seconds / 2);

            let stalled = BTreeSet::from_iter(fleet.check_alarms(now));
            let overdue = epochs(&fleet).filter(|epoch| epoch.stalls_at(&fleet.routing).is_some_and(|at| at <= now));
            prop_assert_eq!(stalled, overdue.map(|epoch| epoch.announcement.replica).collect());

            apply_event(&mut fleet, now, kind, replica, number);
            assert_indexes_match_scan(&fleet);
        }
    }
}
