//! Tests of the order between tenants and within a tenant, and that no piece is lost.

use std::collections::HashSet;

use proptest::prelude::*;
use protocol::PieceId;

use super::*;

fn key(tenant: &str, weight: u32, lane: u64) -> QueueKey {
    let weight = Weight::from_wire(weight);
    QueueKey { tenant: TenantId::new(tenant), weight, lane: LaneId(lane), deadline: DeadlineKind::Fixed }
}

fn renewed_key(tenant: &str, weight: u32, lane: u64) -> QueueKey {
    QueueKey { deadline: DeadlineKind::Renewed, ..key(tenant, weight, lane) }
}

fn pop_all(queue: &mut FairQueue<PieceId>) -> Vec<u64> {
    std::iter::from_fn(|| queue.pop()).map(|piece| piece.0).collect()
}

fn assert_empty(queue: &FairQueue<PieceId>) {
    assert_eq!((queue.pieces(), queue.tokens(), queue.first()), (0, 0, None));
    assert!(queue.tenants.is_empty() && queue.idle_ahead.is_empty() && queue.waiting.is_empty(), "tenants are kept");
}

#[test]
fn a_new_tenant_goes_next_but_gains_nothing_from_idle_time() {
    let mut queue = FairQueue::new(1000);
    for piece in 0..10 {
        queue.push(&[(PieceId(piece), 100)], &key("flood", 1, 0));
    }
    for expected in 0..5 {
        assert_eq!(queue.pop(), Some(PieceId(expected)));
    }

    // A tenant that was away does not get five in a row to catch up.
    for piece in 10..15 {
        queue.push(&[(PieceId(piece), 100)], &key("late", 1, 0));
    }

    assert_eq!(pop_all(&mut queue), [10, 5, 11, 6, 12, 7, 13, 8, 14, 9]);
    assert_empty(&queue);
}

#[test]
fn a_newly_active_tenant_counts_as_behind_until_it_is_served() {
    let mut queue = FairQueue::new(1000);
    queue.push(&[(PieceId(0), 100)], &key("flood", 1, 0));
    queue.push(&[(PieceId(1), 100)], &key("flood", 1, 0));
    assert!(!queue.tenants().next().is_some_and(|next| queue.is_behind(next)), "there is nobody else");

    queue.pop();
    queue.push(&[(PieceId(2), 10)], &key("rare", 1, 0));
    queue.push(&[(PieceId(3), 10)], &key("rare", 1, 0));
    assert_eq!(
        (queue.first(), queue.tenants().next().is_some_and(|next| queue.is_behind(next))),
        (Some(PieceId(2)), true)
    );

    queue.pop();
    assert_eq!(
        (queue.first(), queue.tenants().next().is_some_and(|next| queue.is_behind(next))),
        (Some(PieceId(3)), false)
    );
}

#[test]
fn a_tenant_that_leaves_for_a_moment_is_still_charged() {
    let mut queue = FairQueue::new(1000);
    for piece in 0..4 {
        queue.push(&[(PieceId(piece), 100)], &key("steady", 1, 0));
    }
    queue.push(&[(PieceId(10), 300)], &key("hopper", 1, 0));

    let mut order = vec![queue.pop().unwrap().0];
    for piece in 11..13 {
        order.push(queue.pop().unwrap().0);
        queue.push(&[(PieceId(piece), 300)], &key("hopper", 1, 0));
    }
    order.extend(pop_all(&mut queue));

    assert_eq!(order, [10, 0, 1, 2, 11, 3, 12]);
    assert_empty(&queue);
}

#[test]
fn lanes_take_turns() {
    let mut queue = FairQueue::new(100);
    for piece in 0..6 {
        queue.push(&[(PieceId(piece), 50)], &key("a", 1, 99));
    }
    for piece in 6..9 {
        queue.push(&[(PieceId(piece), 1)], &key("a", 1, piece));
    }

    // Two pieces fill a turn.
    assert_eq!(pop_all(&mut queue), [0, 1, 6, 7, 8, 2, 3, 4, 5]);
    assert_empty(&queue);
}

/// Creates a call with three pieces of 100 tokens; the first has this number.
fn large_call(first: u64) -> [(PieceId, u64); 3] {
    [0, 1, 2].map(|number| (PieceId(first + number), 100))
}

#[test]
fn large_calls_are_finished_one_after_another_and_small_ones_go_between() {
    let mut queue = FairQueue::new(100);
    for lane in 1..4 {
        queue.push(&large_call(10 * lane), &key("a", 1, lane));
    }

    let mut order: Vec<u64> = (0..2).map(|_| queue.pop().unwrap().0).collect();
    queue.push(&[(PieceId(40), 10)], &key("a", 1, 4));
    order.extend(pop_all(&mut queue));
    // The call whose turn it is when the small one arrives goes first.
    assert_eq!(order, [10, 11, 12, 40, 20, 21, 22, 30, 31, 32]);
    assert_empty(&queue);
}

#[test]
fn lanes_with_many_large_calls_take_turns_by_whole_calls() {
    let mut queue = FairQueue::new(100);
    for call in 1..4 {
        queue.push(&large_call(10 * call), &key("a", 1, 1));
    }
    queue.push(&large_call(40), &key("a", 1, 2));

    // Removing the piece that waits first does not count as service.
    (10..13).for_each(|piece| queue.remove(PieceId(piece), &key("a", 1, 1)));
    assert_eq!(queue.tokens_until_done(&key("a", 1, 3), 300), 300 + 600 + 300);
    assert_eq!(pop_all(&mut queue), [20, 21, 22, 40, 41, 42, 30, 31, 32]);
    assert_empty(&queue);
}

#[test]
fn the_calls_of_a_lane_keep_their_order_whatever_their_sizes() {
    let mut queue = FairQueue::new(100);
    let rows = key("a", 1, 1);
    queue.push(&large_call(10), &rows);
    queue.push(&[(PieceId(20), 10)], &rows);
    queue.push(&large_call(30), &rows);
    queue.push(&[(PieceId(40), 10)], &key("a", 1, 2));

    // Only the small call of the other lane goes between.
    assert_eq!(pop_all(&mut queue), [10, 40, 11, 12, 20, 30, 31, 32]);
    assert_empty(&queue);
}

#[test]
fn a_fixed_call_passes_renewed_ones_with_every_other_piece() {
    let mut queue = FairQueue::new(100);
    for lane in 1..4 {
        queue.push(&large_call(10 * lane), &renewed_key("a", 1, lane));
    }
    queue.push(&large_call(40), &key("a", 1, 4));

    assert_eq!(pop_all(&mut queue), [10, 40, 11, 41, 12, 42, 20, 21, 22, 30, 31, 32]);
    assert_empty(&queue);
}

#[test]
fn a_renewed_call_passes_no_fixed_one() {
    let mut queue = FairQueue::new(100);
    queue.push(&large_call(10), &key("a", 1, 1));
    queue.push(&large_call(20), &renewed_key("a", 1, 2));

    assert_eq!(pop_all(&mut queue), [10, 11, 12, 20, 21, 22]);
}

#[test]
fn small_renewed_calls_keep_half_of_the_tokens_beside_a_large_fixed_one() {
    let mut queue = FairQueue::new(100);
    for piece in 0..9 {
        queue.push(&[(PieceId(piece), 25)], &renewed_key("a", 1, piece));
    }
    queue.push(&large_call(10), &key("a", 1, 10));

    assert_eq!(pop_all(&mut queue), [0, 10, 1, 2, 3, 4, 11, 5, 6, 7, 8, 12]);
}

/// Turns are skipped while a long piece waits for room, and all pieces may be long.
#[test]
fn a_fixed_call_that_is_skipped_goes_on_passing() {
    let mut queue = FairQueue::new(100);
    queue.push(&large_call(10), &renewed_key("a", 1, 1));
    queue.push(&large_call(20), &key("a", 1, 2));
    assert_eq!((queue.pop(), queue.first()), (Some(PieceId(10)), Some(PieceId(20))));

    queue.skip_turn(&TenantId::new("a"));
    assert_eq!(queue.first(), Some(PieceId(20)));
}

#[test]
fn the_estimate_counts_renewed_calls_only_while_they_are_passed() {
    let mut queue = FairQueue::new(100);
    for lane in 1..10 {
        queue.push(&large_call(10 * lane), &renewed_key("a", 1, lane));
    }
    assert_eq!(queue.tokens_until_done(&key("a", 1, 10), 300), 2 * 300);

    queue.push(&large_call(100), &key("a", 1, 10));
    assert_eq!(queue.tokens_until_done(&key("a", 1, 11), 300), 2 * 600);
}

#[test]
fn requeued_pieces_go_first_and_are_not_charged_again() {
    let mut queue = FairQueue::new(1000);
    for piece in 0..4 {
        queue.push(&[(PieceId(piece), 100)], &key("a", 1, 0));
        queue.push(&[(PieceId(piece + 10), 100)], &key("b", 1, 0));
    }

    assert_eq!([queue.pop(), queue.pop()], [Some(PieceId(0)), Some(PieceId(10))]);
    queue.put_back(PieceId(0), &key("a", 1, 0), 100);
    assert_eq!(queue.tokens(), 700);
    assert_eq!(pop_all(&mut queue), [0, 1, 11, 2, 12, 3, 13]);
    assert_empty(&queue);
}

#[test]
fn removed_pieces_leave_the_queue() {
    let mut queue = FairQueue::new(1000);
    let lane_key = key("a", 1, 0);
    for piece in 0..3 {
        queue.push(&[(PieceId(piece), 100)], &lane_key);
    }

    queue.put_back(PieceId(9), &lane_key, 50);
    queue.remove(PieceId(9), &lane_key);
    queue.remove(PieceId(1), &lane_key);
    queue.remove(PieceId(1), &lane_key);
    queue.remove(PieceId(1), &key("a", 1, 1));
    queue.remove(PieceId(1), &key("nobody", 1, 1));

    assert_eq!((queue.pieces(), queue.tokens()), (2, 200));
    assert_eq!(pop_all(&mut queue), [0, 2]);
    assert_empty(&queue);
}

#[test]
fn the_estimate_counts_the_tokens_that_are_served_first() {
    let mut queue = FairQueue::new(500);
    for piece in 0..100 {
        queue.push(&[(PieceId(piece), 100)], &key("flood", 1, 0));
    }
    queue.push(&[(PieceId(100), 30)], &key("small", 1, 0));

    assert_eq!(queue.tokens_until_done(&key("flood", 1, 0), 100), 10_000 + 100 + 30);
    // One turn of the other lane goes first, and everything that is small.
    assert_eq!(queue.tokens_until_done(&key("flood", 1, 1), 100), 500 + 100 + 30);
    assert_eq!(queue.tokens_until_done(&key("new", 1, 0), 100), 100 + 100 + 30);
    assert_eq!(queue.tokens_until_done(&key("new", 4, 0), 100), 100 + 25 + 25);
}

#[derive(Debug, Clone)]
enum QueueOperation {
    Push { tenant: u8, lane: u64, tokens: u64, pieces: u64 },
    Pop,
    PutBack(prop::sample::Index),
    Remove(prop::sample::Index),
}

fn any_operation() -> impl Strategy<Value = QueueOperation> {
    prop_oneof![
        4 => (0u8..4, 0u64..5, 0u64..50, 1u64..5)
            .prop_map(|(tenant, lane, tokens, pieces)| QueueOperation::Push { tenant, lane, tokens, pieces }),
        3 => Just(QueueOperation::Pop),
        1 => any::<prop::sample::Index>().prop_map(QueueOperation::PutBack),
        1 => any::<prop::sample::Index>().prop_map(QueueOperation::Remove),
    ]
}

proptest! {
    #[test]
    fn each_piece_is_popped_once_under_random_operations(operations in prop::collection::vec(any_operation(), 0..200)) {
        let mut queue = FairQueue::new(60);
        let mut all_pieces: Vec<(QueueKey, u64)> = Vec::new();
        let mut waiting = HashSet::new();
        let mut popped = Vec::new();

        for operation in operations {
            match operation {
                QueueOperation::Push { tenant, lane, tokens, pieces } => {
                    let first = all_pieces.len() as u64;
                    let new_key = if lane < 3 { key } else { renewed_key };
                    let key = new_key(&tenant.to_string(), 1 + u32::from(tenant), lane);
                    let call: Vec<_> = (first..first + pieces).map(|piece| (PieceId(piece), tokens)).collect();
                    queue.push(&call, &key);
                    for (PieceId(piece), tokens) in call {
                        all_pieces.push((key.clone(), tokens));
                        waiting.insert(piece);
                    }
                }
                QueueOperation::Pop => {
                    let next = queue.first();
                    prop_assert_eq!(next.is_some(), !waiting.is_empty());
                    prop_assert_eq!(queue.pop(), next);
                    if let Some(PieceId(piece)) = next {
                        prop_assert!(waiting.remove(&piece), "{piece} came out twice");
                        let (key, _) = &all_pieces[piece as usize];
                        let is_same_lane = |other: usize| all_pieces[other].0 == *key;
                        let earlier = waiting.iter().find(|&&other| other < piece && is_same_lane(other as usize));
                        prop_assert!(earlier.is_none(), "{piece} overtook {earlier:?}");
                        popped.push(piece);
                    }
                }
                QueueOperation::PutBack(index) if !popped.is_empty() => {
                    let piece = popped.swap_remove(index.index(popped.len()));
                    let (key, tokens) = &all_pieces[piece as usize];
                    queue.put_back(PieceId(piece), key, *tokens);
                    waiting.insert(piece);
                }
                QueueOperation::Remove(index) if !all_pieces.is_empty() => {
                    let piece = index.index(all_pieces.len());
                    queue.remove(PieceId(piece as u64), &all_pieces[piece].0);
                    waiting.remove(&(piece as u64));
                }
                QueueOperation::PutBack(_) | QueueOperation::Remove(_) => {}
            }

            prop_assert_eq!(queue.pieces(), waiting.len());
            prop_assert_eq!(queue.tokens(), waiting.iter().map(|&piece| all_pieces[piece as usize].1).sum::<u64>());
            prop_assert_eq!(queue.backlogs().map(|(_, backlog)| backlog.tokens).sum::<u64>(), queue.tokens());
        }

        prop_assert_eq!(pop_all(&mut queue).len(), waiting.len());
        assert_empty(&queue);
    }

    /// Checks the fairness bound of start-time fair queueing for tenants that always have work waiting.
    #[test]
    fn tenants_are_served_by_weight_up_to_a_piece(
        weights in prop::collection::vec(1u32..10, 2..5),
        costs in prop::collection::vec(1u64..100, 300),
    ) {
        let mut queue = FairQueue::new(1000);
        let mut pieces = Vec::new();

        // Two pieces of each tenant always wait.
        for number in 0..2 * weights.len() {
            let tenant = number % weights.len();
            let key = key(&tenant.to_string(), weights[tenant], 0);
            queue.push(&[(PieceId(number as u64), costs[0])], &key);
            pieces.push((tenant, key, costs[0]));
        }

        let mut served = vec![0.0; weights.len()];
        for cost in &costs {
            let piece = queue.pop().unwrap();
            let (tenant, key, tokens) = pieces[piece.0 as usize].clone();
            served[tenant] += tokens as f64 / f64::from(weights[tenant]);
            queue.push(&[(PieceId(pieces.len() as u64), *cost)], &key);
            pieces.push((tenant, key, *cost));

            let min_served = served.iter().copied().fold(f64::MAX, f64::min);
            let max_served = served.iter().copied().fold(0.0, f64::max);
            prop_assert!(max_served - min_served <= 200.0, "a tenant is {} ahead", max_served - min_served);
        }
    }
}
