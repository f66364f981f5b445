//! Tests of routing by cached prefixes, and of conversations that are longer than a step.

use protocol::{Demand, PrefixChanges, empty_prefix_key, page_digests};

use super::*;

const LARGE_STEP: u64 = 1000;
/// The replica that holds prefixes and long conversations, and one that holds neither.
const HOLDER: u64 = 0;
const OTHER: u64 = 1;

/// Creates a core with these two replicas, without credits.
fn core_with_pool(shares_pages: bool) -> Core {
    let mut core = new_core(0);
    core.admission =
        Admission::new(QueueLimits { tokens: 1 << 20, conversations: 1_000, max_conversation_tokens: 10 * LARGE_STEP });

    for (replica, max_tokens) in [(HOLDER, 10 * LARGE_STEP), (OTHER, 0)] {
        open_link(&mut core, replica, 1, max_tokens, shares_pages);
    }
    core
}

fn open_link(core: &mut Core, replica: u64, epoch: u64, max_tokens: u64, shares_pages: bool) {
    let welcome = Welcome { ranks: 1, step_tokens: LARGE_STEP, max_tokens, shares_pages, ..welcome(epoch) };
    let record = leader_record(replica, &welcome);

    for action in core.handle(at(0), Event::Registry(RegistryChange::Written(record))) {
        if let CoreAction::Dial { link, .. } = action {
            let _ = core.handle(at(0), Event::Welcomed { link, welcome: welcome.clone() });
        }
    }
}

/// Returns the key of the first tokens of every [`conversation`].
fn key(tenant: Option<&str>, tokens: usize) -> u64 {
    page_digests(empty_prefix_key(tenant, ""), &vec![1; tokens]).last().unwrap()
}

/// Lets the holder announce keys. It computes a token in a millisecond.
fn announce(core: &mut Core, held: &[u64], dropped: &[u64]) {
    let changes = PrefixChanges { held: held.to_vec(), dropped: dropped.to_vec(), tokens_per_second: 1000 };
    let _ = core.handle(at(0), Event::Announced { link: link(HOLDER), changes });
}

fn core_with_prefix(tokens: usize) -> Core {
    let mut core = core_with_pool(false);
    announce(&mut core, &[key(Some("a"), tokens)], &[]);
    core
}

/// Returns a conversation that shares no token with [`conversation`].
fn unrelated(tokens: usize) -> Item {
    Item::new(&[vec![2; tokens]], 0)
}

/// Returns the links that get a demand.
fn asked(actions: &[CoreAction]) -> Vec<u64> {
    let link_of = |action: &CoreAction| match action {
        CoreAction::ReportDemand { link, demand: Demand { tokens: 1.., .. } } => Some(link.0),
        _ => None,
    };
    actions.iter().filter_map(link_of).collect::<BTreeSet<_>>().into_iter().collect()
}

fn admit(core: &mut Core, id: u64, item: Item) -> Vec<u64> {
    asked(&core.handle(at(0), Event::Admit(request(id, 60_000, &[item]))))
}

/// Grants credits for the tenant of all requests, and returns the pieces that are sent.
fn grant(core: &mut Core, millis: u64, replica: u64, tokens: i64) -> Vec<u64> {
    let granted = Event::Granted { link: link(replica), tenant: Some(TenantId::new("a")), tokens };
    sent_pieces(core.handle(at(millis), granted)).iter().map(|(_, piece)| piece.tag.piece.0).collect()
}

#[test]
fn a_piece_waits_for_the_holder_of_its_prefix_as_long_as_the_prefix_would_take() {
    let mut core = core_with_prefix(64);
    assert_eq!(admit(&mut core, 0, conversation(100)), [HOLDER]);
    assert_eq!((grant(&mut core, 63, OTHER, 1000), core.wakes_at()), (vec![], Some(at(64))));

    assert_eq!(asked(&core.handle(at(64), Event::Tick)), [HOLDER, OTHER]);
    assert_eq!((grant(&mut core, 65, OTHER, 1000), core.stats().preferring_pieces), (vec![0], 0));
}

#[test]
fn no_piece_waits_for_a_prefix_that_it_cannot_use_or_that_saves_little() {
    let asked_for = |core: &mut Core, request| asked(&core.handle(at(0), Event::Admit(request)));
    let turn = || request(0, 60_000, &[conversation(400)]);
    let read_early = Readout { positions: [320].into(), ..Readout::default() };
    assert_eq!(asked_for(&mut core_with_prefix(320), turn()), [HOLDER]);

    for request in [
        ScoringRequest { tenant: TenantId::new("b"), ..turn() },
        ScoringRequest { adapter: "kind".into(), ..turn() },
        ScoringRequest { items: vec![conversation(400).with_readouts(vec![read_early])], ..turn() },
        ScoringRequest { items: vec![conversation(641)], ..turn() },
    ] {
        assert_eq!(asked_for(&mut core_with_prefix(320), request), [HOLDER, OTHER]);
    }

    let mut dropped = core_with_prefix(320);
    announce(&mut dropped, &[], &[key(Some("a"), 320)]);
    let mut restarted = core_with_prefix(320);
    open_link(&mut restarted, HOLDER, 2, 0, false);
    assert_eq!([dropped, restarted].map(|mut core| asked_for(&mut core, turn()).len()), [2, 2]);
}

#[test]
fn shared_pages_attract_every_tenant_and_pieces_name_theirs() {
    let mut core = core_with_pool(true);
    announce(&mut core, &[key(None, 320)], &[]);
    assert_eq!(admit(&mut core, 0, conversation(400)), [HOLDER]);

    let granted = Event::Granted { link: link(HOLDER), tenant: Some(TenantId::new("a")), tokens: 400 };
    assert_eq!(sent_pieces(core.handle(at(1), granted))[0].1.tenant.as_deref(), Some("a"));
}

#[test]
fn a_popular_prefix_goes_to_any_replica_and_counts_as_no_saving() {
    let mut core = core_with_prefix(320);
    for id in 0..4 {
        assert_eq!(admit(&mut core, id, conversation(420)), [HOLDER]);
        assert_eq!(grant(&mut core, 0, HOLDER, 420), [id]);
    }
    assert_eq!(admit(&mut core, 4, conversation(420)), [OTHER], "the holder is busy");
    assert_eq!(grant(&mut core, 0, OTHER, 420), [4]);

    announce(&mut core, &[key(Some("a"), 384)], &[]);
    assert_eq!((admit(&mut core, 5, conversation(420)), core.wakes_at()), (vec![HOLDER], Some(at(64))));
}

#[test]
fn a_holder_takes_its_pieces_out_of_turn_until_a_step_of_each_replica_has_overtaken() {
    let mut core = core_with_pool(false);
    admit(&mut core, 0, unrelated(100));
    for token in 3..11 {
        let ids = vec![token; 640];
        let key = page_digests(empty_prefix_key(Some("a"), ""), &ids[..320]).last().unwrap();
        announce(&mut core, &[key], &[]);
        admit(&mut core, token.into(), Item::new(&[ids], 0));
    }

    let sent: Vec<u64> = (0..9).flat_map(|_| grant(&mut core, 1, HOLDER, 640)).collect();
    assert_eq!(sent, [1, 2, 3, 4, 5, 6, 7, 0, 8]);
}

#[test]
fn the_pieces_behind_a_cancelled_one_are_reported_at_once() {
    let mut core = core_with_prefix(320);
    admit(&mut core, 0, conversation(400));
    admit(&mut core, 1, unrelated(100));

    assert_eq!(asked(&core.handle(at(1), Event::Cancel(RequestId(0)))), [HOLDER, OTHER]);
    assert_eq!(core.stats().preferring_pieces, 0);
}

#[test]
fn a_long_conversation_goes_only_to_a_replica_that_holds_it_and_blocks_no_other_tenant() {
    let mut core = core_with_pool(false);
    assert_eq!(admit(&mut core, 0, conversation(5_000)), [HOLDER]);
    assert!(grant(&mut core, 0, OTHER, 2_000).is_empty());

    // Credits without a tenant cannot be overdrawn by it, and go to the next tenant.
    assert!(handle(&mut core, at(0), Event::Granted { link: link(HOLDER), tenant: None, tokens: 1000 }).is_empty());
    let other_tenant = ScoringRequest { tenant: TenantId::new("b"), ..request(1, 60_000, &[conversation(1000)]) };
    assert_eq!(single_piece(core.handle(at(0), Event::Admit(other_tenant))).1.piece, PieceId(1));

    assert_eq!((grant(&mut core, 1, HOLDER, 5_000), core.stats().credits), (vec![0], 0));
}

#[test]
fn conversations_with_one_prompt_share_a_piece_unless_much_of_one_is_cached() {
    for (cached_tokens, tokens, pieces) in [(64, 140, 1), (128, 140, 2), (64, 110, 2)] {
        let items = [conversation(tokens), Item::new(&[[vec![1; 100], vec![2; 20]].concat()], 0)];
        let mut core = core_with_prefix(cached_tokens);
        let _ = core.handle(at(0), Event::Admit(request(0, 60_000, &items)));
        assert_eq!(grant(&mut core, 1, HOLDER, 1000).len() + grant(&mut core, 1, OTHER, 1000).len(), pieces);
    }
}
