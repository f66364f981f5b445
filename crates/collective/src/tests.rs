//! Tests of pairwise sums, broadcasts, and ranks that leave.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use super::*;

pub(crate) fn on_each_rank<T: Send>(world_size: usize, work: impl Fn(&Threads) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let ranks: Vec<_> = threads(world_size).into_iter().map(|rank| scope.spawn(|| work(&{ rank }))).collect();
        ranks.into_iter().map(|rank| rank.join().unwrap()).collect()
    })
}

/// Returns the sum of a row over all ranks.
fn sum(collective: &dyn Collective, row: &[f32]) -> Result<Vec<f32>, Error> {
    let mut row = Activations::new(row.to_vec(), row.len());
    collective.all_reduce(&mut row).map(|()| row.values().to_vec())
}

#[test]
fn all_reduce_adds_pairwise_and_agrees_on_every_rank() {
    // 1e8 + 1 is 1e8, so each other order has another sum
    for (parts, expected) in [
        (&[1e8_f32, 1.0][..], 1e8),
        (&[1e8, 1.0, -1e8], 0.0),
        (&[1e8, 1.0, -1e8, 1.0], 0.0),
        (&[1e8, -1e8, 1.0, 1.0], 2.0),
        (&[1.0, 1.0, 1.0, 1.0, 1e8, -1e8], 4.0),
    ] {
        let numbers = 2500;
        for _ in 0..20 {
            let sums = on_each_rank(parts.len(), |rank| sum(rank, &vec![parts[rank.rank()]; numbers]).unwrap());
            assert!(sums.iter().flatten().all(|sum| *sum == expected), "{parts:?}: {}", sums[0][0]);
        }
    }
}

#[test]
fn ranks_stay_in_sync_over_many_all_reduces() {
    let sums = on_each_rank(4, |rank| {
        (0..500).map(|i| sum(rank, &[(i * (rank.rank() + 1)) as f32]).unwrap()[0]).collect::<Vec<_>>()
    });
    let expected: Vec<f32> = (0..500).map(|i| (i * 10) as f32).collect();
    assert!(sums.iter().all(|rank_sums| *rank_sums == expected));
}

#[test]
fn broadcast_gives_the_roots_numbers_to_all() {
    let results = on_each_rank(3, |rank| rank.broadcast(Some(vec![rank.rank() as f32]), 2).unwrap());
    assert_eq!(results, vec![vec![2.0]; 3]);
}

#[test]
fn a_broadcast_of_nothing_is_an_error_on_every_rank() {
    let results = on_each_rank(2, |rank| rank.broadcast(None, 0).map(drop).unwrap_err().to_string());
    assert_eq!(results, vec!["rank 0 has nothing to broadcast to a world of 2"; 2]);
    assert!(Solo.broadcast(None, 0).is_err());
    assert!(Solo.broadcast(Some(vec![1.0]), 1).is_err());
}

#[test]
fn a_leaving_rank_unblocks_the_waiting_ranks() {
    let results = on_each_rank(3, |rank| match rank.rank() {
        1 => None,
        _ => Some(sum(rank, &[1.0]).unwrap_err().to_string()),
    });
    assert_eq!(results[0].as_deref(), results[2].as_deref());
    assert_eq!(results[0].as_deref(), Some("rank 1 has left the collective"));
}

#[test]
fn shapes_that_differ_are_an_error_not_a_hang() {
    let results = on_each_rank(2, |rank| sum(rank, &vec![0.0; rank.rank() + 1]).is_err());
    assert_eq!(results, vec![true, true]);
}

#[test]
fn a_seat_can_be_reused_in_successive_collectives() {
    let seats: Vec<Seat> = (0..2).map(|rank| Seat::new(rank, 2)).collect();
    let sum = |seat: &Seat| sum(seat, &[1.0]);
    assert!(matches!(sum(&seats[1]), Err(Error::RankLeft { rank: 1 })), "nobody sits there yet");

    for _ in 0..3 {
        for (seat, end) in seats.iter().zip(threads(2)) {
            seat.join(Arc::new(end));
        }
        thread::scope(|scope| {
            let other = scope.spawn(|| sum(&seats[1]));
            assert_eq!(sum(&seats[0]).unwrap(), [2.0]);
            assert_eq!(other.join().unwrap().unwrap(), [2.0]);

            // rank 1 waits for rank 0, which never joins
            let waiting = scope.spawn(|| sum(&seats[1]));
            thread::sleep(Duration::from_millis(20));
            seats[0].abort();
            assert!(matches!(waiting.join().unwrap(), Err(Error::RankLeft { rank: 0 })));
        });

        assert!(sum(&seats[0]).is_err());
        assert!(sum(&seats[1]).is_err());
    }
}
