//! Tests of the core, event by event.

use std::sync::Arc;

use protocol::{
    Disagreement, Fingerprints, Outputs, Partials, RankStep, Readout, ReadoutKind, ReplicaAnswer, Reply, Stamp, Tag,
    Tail, Versions, Weight,
};

use super::*;
use crate::{
    AdmissionError, ComputedScore, Item, RankHolder, RankPhase, RegisteredRank, RegistryChange, ReplicaId, RequestId,
    Scope, ScoringOutcome, ScoringRequest,
};

mod lengths;
mod prefixes;
mod rows;

const STEP_TOKENS: u64 = 100;

fn at(millis: u64) -> Time {
    Time::new(Duration::from_millis(millis))
}

fn version() -> Version {
    Version { generation: 1, fingerprint: "f".into() }
}

fn request(id: u64, deadline: u64, items: &[Item]) -> ScoringRequest {
    ScoringRequest {
        id: RequestId(id),
        tenant: TenantId::new("a"),
        weight: Weight::ONE,
        lane: LaneId(id),
        is_row: false,
        stall_timeout: None,
        received: at(0),
        deadline: at(deadline),
        traceparent: Arc::default(),
        adapter: Arc::default(),
        generation: None,
        items: items.to_vec(),
    }
}

/// Creates an item with one conversation of this many tokens.
fn conversation(tokens: usize) -> Item {
    Item::new(&[vec![1; tokens]], 0)
}

/// Creates a core with this many replicas, each with credits for two steps.
fn new_core(replicas: u64) -> Core {
    let settings = Settings {
        limits: QueueLimits { tokens: 10_000, conversations: 1_000, max_conversation_tokens: STEP_TOKENS },
        routing: Routing {
            attempts: 3,
            stalled_after: Duration::from_secs(1),
            overdue_after: Duration::from_secs(10),
            failures: 2,
            pause: Duration::from_secs(5),
            longest_pause: Duration::from_secs(5),
            prompts: 10,
        },
        step_tokens: STEP_TOKENS,
    };
    let protocol = Versions { lowest: 1, highest: 1 };
    let terms = ReplicaRequirements {
        gateway: "g".into(),
        model: "m".into(),
        vocab: 1000,
        max_conversation_tokens: STEP_TOKENS,
        protocol,
    };

    let mut core = Core::new(settings, terms);
    for replica in 0..replicas {
        join(&mut core, replica, 1);
    }
    core
}

fn link(link: u64) -> LinkId {
    LinkId(link)
}

/// Returns the name of a replica. Equally suitable replicas are chosen in the order of their numbers.
fn name(replica: u64) -> String {
    let mut names: Vec<String> = (0..3).map(|name| format!("replica-{name}")).collect();
    names.sort_by_key(|name| ReplicaId::from_name(name));
    names[replica as usize].clone()
}

/// Returns the fingerprints of a replica with one adapter.
fn fingerprints(model: &str) -> Fingerprints {
    Fingerprints { model: model.into(), adapters: [("kind".into(), "g".into())].into(), ..Fingerprints::default() }
}

/// Handles an event and returns the actions, without reports of demand.
fn handle(core: &mut Core, now: Time, event: Event) -> Vec<CoreAction> {
    let mut actions = core.handle(now, event);
    actions.retain(|action| !matches!(action, CoreAction::ReportDemand { .. }));
    actions
}

/// Admits a request at time 0 with one conversation of this many tokens. Returns the actions, as [`handle`] does.
fn admit_one(core: &mut Core, id: u64, deadline: u64, tokens: usize) -> Vec<CoreAction> {
    handle(core, at(0), Event::Admit(request(id, deadline, &[conversation(tokens)])))
}

/// Starts an epoch of a replica and opens its link. Links are numbered in order. Returns the other actions.
fn join(core: &mut Core, replica: u64, epoch: u64) -> Vec<CoreAction> {
    join_with(core, replica, epoch, &version())
}

/// Returns the welcome of a replica of two ranks without a prefix cache.
fn welcome(epoch: u64) -> Welcome {
    Welcome {
        protocol: 1,
        epoch,
        version: version(),
        ranks: 2,
        outputs: 1,
        output_names: [].into(),
        offered_kinds: [ReadoutKind::Score].into(),
        step_tokens: STEP_TOKENS,
        max_tokens: 0,
        cost: protocol::CostModel::default(),
        shares_pages: false,
        has_long_steps: false,
        vocab: 1000,
        fingerprints: fingerprints(""),
    }
}

/// Returns the record of a serving leader that sends this welcome.
fn leader_record(replica: u64, welcome: &Welcome) -> RegisteredRank {
    RegisteredRank {
        replica: name(replica),
        configured_replica: name(replica),
        rank: 0,
        model: "m".to_owned(),
        state: RankPhase::Serving,
        ranks: welcome.ranks,
        holder: RankHolder { epoch: welcome.epoch, ..RankHolder::default() },
        version: welcome.version.clone(),
        details: None,
        problem: String::new(),
    }
}

/// Does the same for a replica with this version.
fn join_with(core: &mut Core, replica: u64, epoch: u64, version: &Version) -> Vec<CoreAction> {
    let welcome = Welcome { version: version.clone(), ..welcome(epoch) };
    let mut actions = handle(core, at(0), Event::Registry(RegistryChange::Written(leader_record(replica, &welcome))));

    let dialed = actions.iter().find_map(|action| match action {
        CoreAction::Dial { link, .. } => Some(*link),
        _ => None,
    });
    if let Some(link) = dialed {
        actions.extend(handle(core, at(0), Event::Welcomed { link, welcome }));
        actions.extend(handle(core, at(0), Event::Granted { link, tenant: None, tokens: 2 * STEP_TOKENS as i64 }));
    }

    actions.retain(|action| {
        !matches!(action, CoreAction::Dial { .. } | CoreAction::HangUp { .. } | CoreAction::Serving(_))
    });
    actions
}

/// Returns the pieces sent, and panics on any other action.
#[track_caller]
fn sent_pieces(actions: Vec<CoreAction>) -> Vec<(u64, protocol::Piece)> {
    let send = |action| match action {
        CoreAction::Send { link, piece, .. } => Some((link.0, piece)),
        CoreAction::Serving(_) | CoreAction::ReportDemand { .. } => None,
        other => panic!("not sent: {other:?}"),
    };
    actions.into_iter().filter_map(send).collect()
}

/// Returns the link and the tag of the only piece that is sent.
#[track_caller]
fn single_piece(actions: Vec<CoreAction>) -> (u64, Tag) {
    match &sent_pieces(actions)[..] {
        [(replica, piece)] => (*replica, piece.tag),
        other => panic!("not one piece: {other:?}"),
    }
}

/// Returns the answer, and panics on any other action.
#[track_caller]
fn single_answer(actions: Vec<CoreAction>) -> Result<f32, ScoringFailure> {
    match <[CoreAction; 1]>::try_from(actions) {
        Ok([CoreAction::Answer(ScoringOutcome { result, .. })]) => result.map(|score| score.outputs.score),
        other => panic!("not one answer: {other:?}"),
    }
}

fn computed(epoch: u64, logits: [f32; 2], checksums: [u64; 2]) -> Reply {
    let stamp = Stamp { generation: 1, epoch, step: 5 };
    let ranks = [0, 1].map(|rank| RankStep { rank, stamp });
    let partials = Partials::new(1, logits.to_vec(), checksums.to_vec()).unwrap();
    Reply::Computed { ranks: ranks.into(), partials, tokens: 4, reused_tokens: 0, reads: Vec::new() }
}

fn answer(core: &mut Core, at_link: u64, tag: Tag, reply: Reply) -> Vec<CoreAction> {
    let answers = vec![ReplicaAnswer { tag, conversation: 0, reply }];
    handle(core, at(1), Event::Answered { link: link(at_link), answers })
}

fn valid_reply() -> Reply {
    computed(1, [1.0, 2.0], [3, 3])
}

fn disagreeing_reply() -> Reply {
    computed(1, [1.0, 2.0], [3, 4])
}

#[test]
fn an_admitted_conversation_is_sent_and_answered_with_a_score() {
    let mut core = new_core(1);
    let (replica, tag) = single_piece(admit_one(&mut core, 0, 100, 10));
    assert_eq!((replica, tag), (0, Tag { piece: PieceId(0), attempt: 1 }));

    let actions = answer(&mut core, 0, tag, valid_reply());
    let [CoreAction::Answer(outcome)] = &actions[..] else { panic!("{actions:?}") };
    let score = ComputedScore {
        critique: None,
        outputs: Outputs { score: 3.0, others: [].into() },
        output_names: [].into(),
        offered_kinds: [ReadoutKind::Score].into(),
        reads: Box::default(),
        stamp: Stamp { generation: 1, epoch: 1, step: 5 },
        fingerprint: "f".into(),
        fingerprints: Arc::new(fingerprints("f")),
        tokens: 4,
        reused_tokens: 0,
        replica: ReplicaId::from_name(&name(0)),
    };
    assert_eq!(outcome.result, Ok(score));
    assert_eq!((outcome.queued, outcome.computed), (Duration::ZERO, Duration::from_millis(1)));

    // A second answer is discarded.
    assert!(answer(&mut core, 0, tag, valid_reply()).is_empty());
    assert_eq!((core.stats().discarded, core.stats().requests), (1, 0));
}

#[test]
fn a_group_is_split_into_pieces_that_wait_for_credits() {
    let mut core = new_core(0);
    let group: Vec<Vec<u32>> = (0..10).map(|end| [vec![7; 40], vec![end; 20]].concat()).collect();
    assert!(handle(&mut core, at(0), Event::Admit(request(0, 100, &[Item::new(&group, 40)]))).is_empty());
    assert_eq!((core.stats().waiting_pieces, core.stats().waiting_tokens), (4, 4 * 40 + 200));

    let sent = sent_pieces(join(&mut core, 0, 1));
    // There are credits for two steps, so two pieces are sent. The third would go if half a step were free.
    let pieces: Vec<_> =
        sent.iter().map(|(_, piece)| (piece.tokens(), piece.prefix.len(), piece.tails.len())).collect();
    assert_eq!(pieces, [(100, 40, 3), (100, 40, 3)]);
    assert_eq!(sent[1].1.tails[0], Tail { conversation: 3, ids: vec![3; 20].into(), readout: Readout::default() });
    assert_eq!((core.stats().credits, core.stats().sent_tokens), (0, 200));
}

/// Returns the reported demand: link, waiting tokens, tokens of the next piece, and credits given back.
fn reported_demand(actions: &[CoreAction]) -> Vec<(u64, u64, u64, u64)> {
    let ask = |action: &CoreAction| match action {
        CoreAction::ReportDemand { link, demand } => Some((link.0, demand.tokens, demand.next_tokens, demand.unused)),
        _ => None,
    };
    actions.iter().filter_map(ask).collect()
}

/// Creates a core that has used all credits of its three replicas.
fn without_credits() -> Core {
    let mut core = new_core(3);
    for id in 0..6 {
        single_piece(core.handle(at(0), Event::Admit(request(id, 900, &[conversation(100)]))));
    }
    core
}

#[test]
fn waiting_work_goes_to_the_first_grant_and_unused_credits_are_returned() {
    let mut core = without_credits();
    let items = [conversation(30), conversation(20), conversation(40)];
    let reports = reported_demand(&core.handle(at(0), Event::Admit(request(6, 900, &items))));
    let [(first, 90, 30, 0), (second, 90, 30, 0)] = reports[..] else { panic!("{reports:?}") };
    assert_ne!(first, second);

    let grant = |link_id, tokens| Event::Granted { link: link(link_id), tenant: Some(TenantId::new("a")), tokens };
    let actions = core.handle(at(1), grant(second, 10));
    assert_eq!(reported_demand(&actions), [(second, 90, 30, 10)], "the first does not fit");

    // Each replica leaves the rest to those that are idle, although its credits would hold more.
    let third = 3 - first - second;
    for (replica, tokens) in [(second, 30), (first, 20), (third, 40)] {
        let actions = core.handle(at(1), grant(replica, 60));
        assert_eq!(reported_demand(&actions)[0], (replica, 0, 0, 60 - tokens));
        let sent: Vec<_> = sent_pieces(actions).iter().map(|(link, piece)| (*link, piece.tokens())).collect();
        assert_eq!(sent, [(replica, tokens)]);
    }

    let actions = core.handle(at(1), grant(first, 60));
    assert_eq!((reported_demand(&actions), sent_pieces(actions).len()), (vec![(first, 0, 0, 60)], 0));
    assert_eq!((core.stats().waiting_pieces, core.stats().credits), (0, 0));
}

#[test]
fn unmet_demand_is_reported_again_to_other_replicas() {
    let mut core = without_credits();
    let mut reports = reported_demand(&core.handle(at(0), Event::Admit(request(6, 900, &[conversation(30)]))));
    assert_eq!((reports.len(), core.wakes_at()), (2, Some(at(100))));

    reports.extend(reported_demand(&core.handle(at(100), Event::Tick)));
    let links: BTreeSet<u64> = reports.iter().map(|(link, ..)| *link).collect();
    assert_eq!((reports.len(), links.len()), (4, 3), "{reports:?}");
}

#[test]
fn pieces_of_a_lost_replica_are_resent_and_late_answers_are_discarded() {
    let mut core = new_core(2);
    let (replica, first) = single_piece(admit_one(&mut core, 0, 100, 10));

    let left = Event::Ended { link: link(replica), why: LinkError::Closed };
    let (other, second) = single_piece(handle(&mut core, at(1), left.clone()));
    assert_eq!((other, second), (1, Tag { attempt: 2, ..first }));
    assert!(handle(&mut core, at(1), left).is_empty());

    assert!(answer(&mut core, replica, first, valid_reply()).is_empty());
    assert!(answer(&mut core, other, first, valid_reply()).is_empty(), "that was the first attempt");
    assert!(join(&mut core, 2, 1).is_empty());
    assert!(answer(&mut core, 2, second, valid_reply()).is_empty(), "it was not sent there");

    assert_eq!(single_answer(answer(&mut core, other, second, valid_reply())), Ok(3.0));
    assert_eq!((core.stats().retried, core.stats().discarded), (1, 3));
}

#[test]
fn pieces_are_resent_when_a_replica_starts_a_new_epoch() {
    let mut core = new_core(1);
    let (_, first) = single_piece(admit_one(&mut core, 0, 100, 10));

    let (next, second) = single_piece(join(&mut core, 0, 2));
    assert_eq!(next, 1);
    assert!(join(&mut core, 0, 1).is_empty(), "that epoch is over");
    assert!(answer(&mut core, 0, first, valid_reply()).is_empty());

    let answers = vec![ReplicaAnswer { tag: second, conversation: 0, reply: valid_reply() }];
    let stale = handle(&mut core, at(1), Event::Answered { link: link(1), answers });
    // Partial logits of an old epoch are not a score. The conversation waits for the replica to recover.
    assert!(stale.is_empty());
    assert_eq!((core.stats().waiting_pieces, core.stats().retried), (1, 2));
}

#[test]
fn ranks_that_disagree_are_asked_elsewhere_and_at_last_the_answer_says_so() {
    let mut core = new_core(3);
    let (mut replica, mut tag) = single_piece(admit_one(&mut core, 0, 100, 10));

    for _ in 0..2 {
        let (next_replica, next_tag) = single_piece(answer(&mut core, replica, tag, disagreeing_reply()));
        assert_ne!(next_replica, replica);
        replica = next_replica;
        tag = next_tag;
    }

    let failure = ScoringFailure::Disagreement(Disagreement::Checksum { rank: 1 });
    assert_eq!(single_answer(answer(&mut core, replica, tag, disagreeing_reply())), Err(failure));
    assert_eq!(core.stats().requests, 0);
}

#[test]
fn a_replica_that_keeps_failing_is_paused() {
    let mut core = new_core(1);
    let (_, mut tag) = single_piece(admit_one(&mut core, 0, 9_000, 10));
    tag = single_piece(answer(&mut core, 0, tag, Reply::Failed("no memory".to_owned()))).1;
    assert!(answer(&mut core, 0, tag, disagreeing_reply()).is_empty());

    assert!(handle(&mut core, at(5_000), Event::Tick).is_empty());
    assert!(core.wakes_at() <= Some(at(5_001)));

    tag = single_piece(handle(&mut core, at(5_001), Event::Tick)).1;
    assert_eq!(single_answer(answer(&mut core, 0, tag, valid_reply())), Ok(3.0));
}

#[test]
fn a_non_finite_score_is_retried_on_another_replica() {
    let nan = || computed(1, [f32::NAN, 1.0], [3, 3]);
    let mut core = new_core(2);
    let (replica, tag) = single_piece(admit_one(&mut core, 0, 100, 10));
    let (other, tag) = single_piece(answer(&mut core, replica, tag, nan()));
    assert_ne!(other, replica);
    assert_eq!(single_answer(answer(&mut core, other, tag, nan())), Err(Disagreement::NotFinite.into()));

    // If the others can compute it, the replica is to blame.
    for id in 1..=2 {
        let (replica, tag) =
            single_piece(handle(&mut core, at(1), Event::Admit(request(id, 100, &[conversation(60)]))));
        assert_eq!(replica, 0);
        let (other, tag) = single_piece(answer(&mut core, replica, tag, nan()));
        assert_eq!(single_answer(answer(&mut core, other, tag, valid_reply())), Ok(3.0));
        let grant = Event::Granted { link: link(0), tenant: None, tokens: 200 };
        assert!(handle(&mut core, at(1), grant).is_empty());
    }

    let (replica, _) = single_piece(handle(&mut core, at(1), Event::Admit(request(3, 100, &[conversation(10)]))));
    assert_eq!(replica, 1);
}

#[test]
fn only_the_failed_conversation_of_a_group_is_retried() {
    let mut core = new_core(1);
    let group: Vec<Vec<u32>> = (0..3).map(|end| [vec![7; 20], vec![end; 5]].concat()).collect();
    let (_, tag) = single_piece(handle(&mut core, at(0), Event::Admit(request(0, 100, &[Item::new(&group, 20)]))));

    let replies = [valid_reply(), disagreeing_reply(), valid_reply()];
    let answers =
        replies.into_iter().enumerate().map(|(conversation, reply)| ReplicaAnswer { tag, conversation, reply });
    let event = Event::Answered { link: link(0), answers: answers.collect() };
    let mut actions = handle(&mut core, at(1), event);

    let (_, piece) = sent_pieces(actions.split_off(2)).remove(0);
    assert!(actions.iter().all(|action| matches!(action, CoreAction::Answer(ScoringOutcome { result: Ok(_), .. }))));
    assert_eq!(piece.tails, [Tail { conversation: 1, ids: vec![1; 5].into(), readout: Readout::default() }]);
    assert_eq!((piece.tokens(), core.stats().conversations), (25, 1));
}

#[test]
fn a_second_reply_for_the_same_attempt_is_discarded() {
    let mut core = new_core(1);
    let group: Vec<Vec<u32>> = (0..2).map(|end| [vec![7; 20], vec![end; 5]].concat()).collect();
    let (_, tag) = single_piece(handle(&mut core, at(0), Event::Admit(request(0, 100, &[Item::new(&group, 20)]))));
    assert!(answer(&mut core, 0, tag, disagreeing_reply()).is_empty());
    assert!(answer(&mut core, 0, tag, valid_reply()).is_empty(), "it has failed this time");
    assert_eq!((core.stats().discarded, core.stats().conversations), (1, 2));
}

#[test]
fn a_declining_replica_gets_no_new_pieces_and_finishes_accepted_ones() {
    let mut core = new_core(1);
    let (_, first) = single_piece(admit_one(&mut core, 0, 100, 10));
    let (_, second) = single_piece(admit_one(&mut core, 1, 100, 10));
    assert!(answer(&mut core, 0, second, Reply::Declined).is_empty());
    assert_eq!(single_answer(answer(&mut core, 0, first, valid_reply())), Ok(3.0));
    assert_eq!(single_piece(join(&mut core, 1, 1)), (1, Tag { attempt: 2, ..second }));
}

#[test]
fn cancelling_a_request_frees_its_capacity_at_once() {
    let mut core = new_core(1);
    let (_, tag) = single_piece(admit_one(&mut core, 0, 100, 90));
    single_piece(admit_one(&mut core, 1, 100, 90));
    assert!(admit_one(&mut core, 2, 100, 90).is_empty());

    assert!(handle(&mut core, at(0), Event::Cancel(RequestId(2))).is_empty());
    let actions = handle(&mut core, at(0), Event::Cancel(RequestId(0)));
    assert!(matches!(actions[..], [CoreAction::Withdraw { tag: withdrawn, .. }] if withdrawn == tag), "{actions:?}");
    assert!(handle(&mut core, at(0), Event::Cancel(RequestId(0))).is_empty());

    let stats = core.stats();
    assert_eq!((stats.requests, stats.tokens, stats.waiting_tokens, stats.sent_tokens), (1, 90, 0, 90));
    assert!(answer(&mut core, 0, tag, valid_reply()).is_empty());
}

#[test]
fn deadlines_expire_for_queued_and_sent_pieces() {
    let mut core = new_core(1);
    let flood = (0..3).map(|id| request(id, 50 + id, &[conversation(90)]));
    let actions: Vec<_> = flood.flat_map(|request| handle(&mut core, at(0), Event::Admit(request))).collect();
    assert_eq!(sent_pieces(actions).len(), 2);
    assert_eq!(core.wakes_at(), Some(at(50)));

    let actions = handle(&mut core, at(52), Event::Tick);
    let is_expired = |action: &&CoreAction| {
        matches!(action, CoreAction::Answer(ScoringOutcome { result: Err(ScoringFailure::DeadlineExceeded), .. }))
    };
    assert_eq!(actions.iter().filter(is_expired).count(), 3);
    assert_eq!(actions.iter().filter(|action| matches!(action, CoreAction::Withdraw { .. })).count(), 2);
    assert_eq!((core.stats().requests, core.wakes_at()), (0, None));
}

#[test]
fn a_stalled_replica_is_disconnected_and_its_work_resent() {
    let mut core = new_core(2);
    let (hung, _) = single_piece(admit_one(&mut core, 0, 9_000, 10));
    assert_eq!(core.wakes_at(), Some(at(1_000)));

    let mut actions = handle(&mut core, at(1_000), Event::Tick);
    let disconnect = actions.remove(0);
    assert!(matches!(disconnect, CoreAction::HangUp { link } if link.0 == hung));
    actions.retain(|action| matches!(action, CoreAction::Send { .. }));
    assert_eq!(single_piece(actions).0, 1 - hung);
}

/// Sends the ticks that a core asks for until this time. Returns the number of links it hangs up.
fn tick_until(core: &mut Core, until: u64) -> usize {
    let mut actions = Vec::new();
    while let Some(wake) = core.wakes_at().filter(|wake| *wake < at(until)) {
        actions.extend(core.handle(wake, Event::Tick));
    }
    actions.iter().filter(|action| matches!(action, CoreAction::HangUp { .. })).count()
}

#[test]
fn a_gateway_pause_does_not_count_as_a_replica_stall() {
    let mut core = new_core(1);
    // The replica computes 50 tokens in half a second, for 10 s.
    for id in 0..20 {
        let now = 500 * id;
        let (_, tag) = single_piece(core.handle(at(now), Event::Admit(request(id, now + 9_000, &[conversation(50)]))));
        assert_eq!(tick_until(&mut core, now + 500), 0);
        let answers = vec![ReplicaAnswer { tag, conversation: 0, reply: valid_reply() }];
        let _ = core.handle(at(now + 499), Event::Answered { link: link(0), answers });
        let _ = core.handle(at(now + 499), Event::Granted { link: link(0), tenant: None, tokens: 50 });
    }

    let speed = core.stats().tokens_per_second.unwrap();
    single_piece(core.handle(at(10_000), Event::Admit(request(20, 99_000, &[conversation(50)]))));

    // The process is paused for a minute, and then all events arrive at once.
    let actions = core.handle(at(70_000), Event::Admit(request(21, 73_000, &[conversation(50)])));
    assert_eq!(sent_pieces(actions).len(), 1, "it is neither refused nor is the replica given up");
    let after = core.stats().tokens_per_second.unwrap();
    assert!((after / speed - 1.0).abs() < 0.01, "{speed} tokens a second before, {after} after");

    // A replica that stays silent after that is still given up.
    assert_eq!((tick_until(&mut core, 70_900), tick_until(&mut core, 72_000)), (0, 1));
}

#[test]
fn a_long_step_is_not_a_stall_while_the_leader_sends_heartbeats() {
    let mut core = new_core(1);
    let (_, tag) = single_piece(core.handle(at(0), Event::Admit(request(0, 99_000, &[conversation(50)]))));
    for half_seconds in 1..120 {
        assert_eq!(tick_until(&mut core, 500 * half_seconds), 0);
        assert!(
            core.handle(at(500 * half_seconds), Event::Granted { link: link(0), tenant: None, tokens: 0 }).is_empty()
        );
    }

    let answers = vec![ReplicaAnswer { tag, conversation: 0, reply: valid_reply() }];
    assert_eq!(single_answer(core.handle(at(60_000), Event::Answered { link: link(0), answers })), Ok(3.0));
}

#[test]
fn invalid_requests_are_refused_with_a_specific_error() {
    let mut core = new_core(0);
    let refusal = |core: &mut Core, request| match &handle(core, at(10), Event::Admit(request))[..] {
        [] => None,
        [CoreAction::Refuse { refusal, .. }] => Some(*refusal),
        other => panic!("{other:?}"),
    };

    assert_eq!(refusal(&mut core, request(0, 100, &[conversation(10)])), None);
    assert_eq!(refusal(&mut core, request(0, 100, &[conversation(10)])), Some(AdmissionError::Duplicate));
    assert_eq!(refusal(&mut core, request(1, 100, &[])), Some(AdmissionError::Empty { item: 0 }));
    let long = AdmissionError::TooLong { item: 0, tokens: 101, limit: 100 };
    assert_eq!(refusal(&mut core, request(1, 100, &[conversation(101)])), Some(long));
    let past = AdmissionError::Deadline { left: Duration::ZERO, wait: Duration::ZERO, retry_after: None };
    assert_eq!(refusal(&mut core, request(1, 10, &[conversation(1)])), Some(past));
    let many = vec![conversation(1); 501];
    let large = AdmissionError::TooLarge { tokens: 501, conversations: 501 };
    assert_eq!(refusal(&mut core, request(1, 100, &many)), Some(large));
}

#[test]
fn a_million_tiny_items_cannot_exhaust_the_memory() {
    let mut core = new_core(0);
    let mut refused = 0;
    for id in 0..1_000_000 {
        let actions = admit_one(&mut core, id, 100, 1);
        let full = AdmissionError::Full { scope: Scope::Tenant, retry_after: Duration::from_secs(1) };
        refused += actions
            .iter()
            .filter(|action| matches!(action, CoreAction::Refuse { refusal, .. } if *refusal == full))
            .count();
    }

    assert_eq!((refused, core.stats().conversations), (999_500, 500));
}

#[test]
fn the_scores_of_an_adapter_have_its_fingerprint() {
    for (adapter, expected) in [("", "f"), ("kind", "g")] {
        let mut core = new_core(1);
        let for_adapter = ScoringRequest { adapter: adapter.into(), ..request(1, 1000, &[conversation(4)]) };
        let [(_, piece)] = &sent_pieces(handle(&mut core, at(0), Event::Admit(for_adapter)))[..] else {
            panic!("not sent")
        };
        assert_eq!(&*piece.adapter, adapter);

        let actions = answer(&mut core, 0, piece.tag, computed(1, [1.0, 2.0], [7, 7]));
        let fingerprint = actions.iter().find_map(|action| match action {
            CoreAction::Answer(ScoringOutcome { result, .. }) => Some(&*result.as_ref().unwrap().fingerprint),
            _ => None,
        });
        assert_eq!(fingerprint, Some(expected));
    }
}

fn promote(core: &mut Core, generation: u64) -> Vec<CoreAction> {
    let change = RegistryChange::Promoted { model: "m".to_owned(), generation: Some(generation) };
    let mut actions = handle(core, at(0), Event::Registry(change));
    actions.retain(|action| !matches!(action, CoreAction::Serving(_)));
    actions
}

fn new_version() -> Version {
    Version { generation: 2, fingerprint: "new".into() }
}

/// Creates a core with a replica of each version. The first has no credits left, and a request with three pieces has
/// sent two of them to it.
fn half_sent() -> (Core, Tag) {
    let mut core = new_core(1);
    promote(&mut core, 1);
    join_with(&mut core, 1, 1, &new_version());
    let items =
        [conversation(STEP_TOKENS as usize), conversation(STEP_TOKENS as usize), conversation(STEP_TOKENS as usize)];
    let sent = sent_pieces(handle(&mut core, at(0), Event::Admit(request(1, 1000, &items))));
    assert_eq!(sent.iter().map(|(link, _)| *link).collect::<Vec<_>>(), [0, 0]);
    let tag = sent[0].1.tag;
    (core, tag)
}

#[test]
fn a_request_stays_with_the_version_that_it_began_with() {
    let (mut core, _) = half_sent();
    assert!(promote(&mut core, 2).is_empty());

    // A new request goes to the new version at once, although the old one still has work.
    let new = single_piece(admit_one(&mut core, 2, 1000, 4));
    assert_eq!(new.0, 1);

    let granted = Event::Granted { link: link(0), tenant: None, tokens: STEP_TOKENS as i64 };
    assert_eq!(single_piece(handle(&mut core, at(0), granted)).0, 0);
    assert_eq!((core.stats().waiting_pieces, core.stats().requests), (0, 2));
}

#[test]
fn a_request_whose_version_is_gone_restarts_unless_partly_answered() {
    for is_answered in [false, true] {
        let (mut core, tag) = half_sent();
        if is_answered {
            assert_eq!(single_answer(answer(&mut core, 0, tag, valid_reply())), Ok(3.0));
        }

        promote(&mut core, 2);
        let removed = RegistryChange::Removed { replica: name(0), rank: 0 };
        assert!(matches!(handle(&mut core, at(1), Event::Registry(removed))[..], [CoreAction::Serving(_)]));
        let mut actions = handle(&mut core, at(1), Event::Ended { link: link(0), why: LinkError::Closed });
        actions.retain(|action| !matches!(action, CoreAction::Serving(_)));

        if is_answered {
            let failed = |action: &CoreAction| match action {
                CoreAction::Answer(outcome) => outcome.result == Err(ScoringFailure::WeightsGone),
                _ => false,
            };
            assert!(actions.len() == 2 && actions.iter().all(failed), "{actions:?}");
        } else {
            assert!(sent_pieces(actions).iter().all(|(link, _)| *link == 1));
        }
        assert_eq!(core.stats().requests, usize::from(!is_answered));
    }
}

#[test]
fn a_generation_that_is_not_served_computes_only_requests_for_it() {
    let mut core = new_core(1);
    promote(&mut core, 1);
    join_with(&mut core, 1, 1, &new_version());
    let for_generation =
        |id, generation| ScoringRequest { generation: Some(generation), ..request(id, 1000, &[conversation(4)]) };

    assert_eq!(single_piece(admit_one(&mut core, 1, 1000, 4)).0, 0);
    assert_eq!(single_piece(handle(&mut core, at(0), Event::Admit(for_generation(2, 2)))).0, 1);
    assert_eq!(single_piece(handle(&mut core, at(0), Event::Admit(for_generation(3, 1)))).0, 0);
    let refused = &handle(&mut core, at(0), Event::Admit(for_generation(4, 3)))[..];
    assert!(matches!(refused, [CoreAction::Refuse { refusal: AdmissionError::NotLoaded(3), .. }]), "{refused:?}");
}
