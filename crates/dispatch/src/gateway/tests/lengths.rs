//! Tests of conversations that are longer than a step.

use protocol::CostModel;

use super::*;

/// Number of keys that cost as much as a token. A conversation of 1,000 tokens then costs about 6,000.
const KEYS_PER_TOKEN: u64 = 100;

/// Creates a core without replicas that admits long conversations.
fn long_core() -> Core {
    let Core { settings, .. } = new_core(0);
    let terms = ReplicaRequirements {
        gateway: "g".into(),
        model: "m".into(),
        vocab: 1000,
        max_conversation_tokens: STEP_TOKENS,
        protocol: Versions { lowest: 1, highest: 1 },
    };
    let limits = QueueLimits { max_conversation_tokens: 2000, ..settings.limits };
    let routing = Routing { stalled_after: Duration::from_secs(1000), ..settings.routing };
    Core::new(Settings { limits, routing, ..settings }, terms)
}

/// Adds a replica that holds conversations of `max_tokens`, without credits. Its link has its number.
fn join_with_pool(core: &mut Core, now: Time, replica: u64, max_tokens: u64) -> Vec<CoreAction> {
    let welcome = Welcome { max_tokens, cost: CostModel::new(KEYS_PER_TOKEN), ..welcome(1) };
    handle(core, now, Event::Registry(RegistryChange::Written(leader_record(replica, &welcome))));
    handle(core, now, Event::Welcomed { link: link(replica), welcome })
}

/// Grants credits to the tenant of [`request`], and returns the pieces that are sent.
fn grant(core: &mut Core, now: Time, tokens: i64) -> Vec<protocol::Piece> {
    let actions = handle(core, now, Event::Granted { link: link(0), tenant: Some(TenantId::new("a")), tokens });
    sent_pieces(actions).into_iter().map(|(_, piece)| piece).collect()
}

/// Creates a prompt with responses of these lengths.
fn group(prompt_tokens: usize, response_tokens: &[usize]) -> Item {
    let responses = (0..).zip(response_tokens).map(|(id, tokens)| vec![id; *tokens]);
    Item::new(&responses.map(|response| [vec![99; prompt_tokens], response].concat()).collect::<Vec<_>>(), 0)
}

/// Returns the length and the failure of each conversation that has failed.
fn failures(actions: Vec<CoreAction>) -> Vec<(u64, ScoringFailure)> {
    let failure = |action| match action {
        CoreAction::Answer(outcome) => Some((outcome.tokens, outcome.result.err()?)),
        _ => None,
    };
    actions.into_iter().filter_map(failure).collect()
}

#[test]
fn responses_to_a_long_prompt_share_a_piece() {
    let mut core = long_core();
    join_with_pool(&mut core, at(0), 0, 1000);
    handle(&mut core, at(0), Event::Admit(request(0, 900, &[group(500, &[30, 30, 30, 30])])));

    let pieces = grant(&mut core, at(0), 590);
    assert_eq!(pieces.iter().map(|piece| piece.tails.len()).collect::<Vec<_>>(), [3]);
    assert_eq!(core.stats().waiting_tokens, 530);
}

#[test]
fn only_the_conversations_that_no_replica_holds_fail() {
    let mut core = long_core();
    let items = [group(480, &[10, 40, 20]), conversation(900), conversation(20)];
    assert!(handle(&mut core, at(0), Event::Admit(request(0, 9000, &items))).is_empty());
    assert!(handle(&mut core, at(500), Event::Tick).is_empty(), "they wait while there is no replica");

    let too_long = ScoringFailure::TooLong { limit: 500 };
    assert_eq!(failures(join_with_pool(&mut core, at(550), 0, 500)), []);
    assert_eq!(failures(handle(&mut core, at(600), Event::Tick)), [(520, too_long.clone())]);

    let [piece] = &grant(&mut core, at(600), 510)[..] else { panic!("not one piece") };
    assert_eq!(piece.tails.iter().map(|tail| tail.conversation).collect::<Vec<_>>(), [0, 2]);
    assert_eq!(failures(handle(&mut core, at(700), Event::Tick)), [(900, too_long)]);
    assert_eq!((core.stats().tokens, core.stats().conversations, core.stats().waiting_tokens), (530, 3, 20));
}

#[test]
fn the_limit_follows_the_replica_that_holds_most_and_outlasts_its_restart() {
    let max_tokens = |actions: Vec<CoreAction>| {
        actions.into_iter().find_map(|action| match action {
            CoreAction::Serving(serving) => serving.max_tokens,
            _ => None,
        })
    };

    let mut core = long_core();
    assert_eq!(max_tokens(join_with_pool(&mut core, at(0), 0, 0)), Some(STEP_TOKENS), "a replica without a pool");
    assert_eq!(max_tokens(join_with_pool(&mut core, at(0), 1, 1000)), Some(1000));
    admit_one(&mut core, 0, 900_000, 800);
    assert_eq!(failures(handle(&mut core, at(200), Event::Tick)), []);

    assert_eq!(max_tokens(handle(&mut core, at(210), Event::Draining(link(1)))), Some(1000));
    assert_eq!(failures(handle(&mut core, at(1000), Event::Ended { link: link(1), why: LinkError::Stalled })), []);
    assert_eq!(failures(handle(&mut core, at(300_990), Event::Tick)), []);

    assert_eq!(max_tokens(handle(&mut core, at(301_000), Event::Tick)), Some(STEP_TOKENS));
    let failed = failures(handle(&mut core, at(301_100), Event::Tick));
    assert_eq!(failed, [(800, ScoringFailure::TooLong { limit: STEP_TOKENS })]);
    assert_eq!((core.stats().requests, core.stats().tokens), (0, 0));
}

#[test]
fn deadlines_count_attention_and_only_a_turn_of_a_long_conversation() {
    // The replica computes a cost of about 150 in a second.
    let mut core = long_core();
    join_with_pool(&mut core, at(0), 0, 2000);
    admit_one(&mut core, 0, 9000, 100);
    let tag = grant(&mut core, at(0), 100)[0].tag;
    let answers = vec![ReplicaAnswer { tag, conversation: 0, reply: valid_reply() }];
    handle(&mut core, at(1000), Event::Answered { link: link(0), answers });

    handle(&mut core, at(1000), Event::Admit(request(1, 900_000, &[conversation(1000)])));
    assert_eq!(grant(&mut core, at(1000), 1000).len(), 1);

    let mut is_refused = |now: u64, id: u64, seconds: u64, tokens| {
        let admit = Event::Admit(request(id, now + seconds * 1000, &[conversation(tokens)]));
        let actions = handle(&mut core, at(now), admit);
        handle(&mut core, at(now), Event::Cancel(RequestId(id)));
        matches!(actions[..], [CoreAction::Refuse { refusal: AdmissionError::Deadline { .. }, .. }])
    };
    assert!(!is_refused(1000, 2, 2, 10), "the 40 s of the long conversation are not ahead of a small call");
    assert!(!is_refused(1000, 3, 60, 1000), "nothing has waited yet");
    assert!(is_refused(50_000, 4, 60, 1000), "2,000 tokens take 20 s at the rate of tokens, but they cost 80 s");
    assert!(!is_refused(50_000, 5, 90, 1000));
}

#[test]
fn rows_without_a_timeout_are_sent_however_slow_the_replica_seems() {
    // One token has taken 900 s, because it has shared its steps with unfinished conversations.
    let month_millis = 30 * 24 * 3_600_000;
    let mut core = long_core();
    join_with_pool(&mut core, at(0), 0, 2000);
    admit_one(&mut core, 0, month_millis, 1);
    let tag = grant(&mut core, at(0), 1)[0].tag;
    for second in 1..900 {
        handle(&mut core, at(1000 * second), Event::Tick);
    }
    let now = at(900_000);
    let answers = vec![ReplicaAnswer { tag, conversation: 0, reply: valid_reply() }];
    handle(&mut core, now, Event::Answered { link: link(0), answers });
    assert!(core.stats().tokens_per_second.unwrap() < 0.002);

    for (id, tokens) in [(1, 1000), (2, 1000), (3, 27)] {
        let row = ScoringRequest { is_row: true, ..request(id, month_millis, &[conversation(tokens)]) };
        handle(&mut core, now, Event::Admit(row));
    }
    assert_eq!(grant(&mut core, now, 2027).len(), 3);
}
