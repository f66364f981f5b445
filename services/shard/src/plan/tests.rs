//! Tests of the planner, with selected cases and random ones: no piece is lost or divided without need, the budget is
//! kept, and no piece starves.

use proptest::prelude::*;
use protocol::PieceId;

use super::*;

mod credits;
mod watchdog;

/// Returns tokens without a common prefix with those of another number.
fn tokens(number: u64, len: usize) -> Vec<u32> {
    (0..len as u32).map(|position| ((number as u32) << 12) | position).collect()
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn tag(piece: u64) -> Tag {
    Tag { piece: PieceId(piece), attempt: 1 }
}

/// Creates a piece of these sequences.
fn accepted_piece(gateway: u64, number: u64, sequences: impl IntoIterator<Item = Vec<u32>>) -> AcceptedPiece {
    let to_sequence =
        |(conversation, ids): (u32, Vec<u32>)| TokenSequence::new(conversation, ids.into(), Readout::default());
    AcceptedPiece {
        gateway: GatewayId(gateway),
        tag: tag(number),
        sequences: (0..).zip(sequences).map(to_sequence).collect(),
        tenant: None,
        weight: 1,
        long_id: None,
        urgent: false,
        deadline: Duration::MAX,
        traceparent: Arc::default(),
    }
}

/// Returns the number of tokens that a step of these pieces would compute.
fn computed_tokens<'a>(pieces: impl IntoIterator<Item = &'a AcceptedPiece>) -> usize {
    let mut packer = Packer::default();
    for sequence in pieces.into_iter().flat_map(|piece| &piece.sequences) {
        packer.push(Arc::clone(&sequence.ids));
    }
    packer.tokens()
}

/// A planner, and a record of all pieces that were pushed and have neither been part of a step nor been dropped.
struct PlannerBench {
    planner: Planner,
    settings: Settings,
    waiting: Vec<AcceptedPiece>,
    now: Duration,
    last_number: u64,
}

impl PlannerBench {
    fn new(settings: Settings) -> Self {
        let planner = Planner::new(settings);
        Self { planner, settings, waiting: Vec::new(), now: seconds(100), last_number: 0 }
    }

    fn small(budget: usize) -> Self {
        Self::new(Settings { look_ahead: 4, max_skips: 2, ..Settings::new(budget) })
    }

    /// Pushes a piece of these sequences and returns its number.
    fn push(&mut self, gateway: u64, sequences: &[Vec<u32>]) -> u64 {
        self.push_with(gateway, sequences, |piece| piece)
    }

    fn push_with(
        &mut self,
        gateway: u64,
        sequences: &[Vec<u32>],
        adjust: impl Fn(AcceptedPiece) -> AcceptedPiece,
    ) -> u64 {
        self.last_number += 1;
        let piece = adjust(accepted_piece(gateway, self.last_number, sequences.iter().cloned()));
        self.planner.push(piece.clone());
        self.waiting.push(piece);
        self.check();
        self.last_number
    }

    fn cancel(&mut self, gateway: u64, number: u64) {
        self.planner.cancel(GatewayId(gateway), tag(number));
        self.waiting.retain(|piece| (piece.gateway, piece.tag) != (GatewayId(gateway), tag(number)));
        self.check();
    }

    /// Forms a step and returns the numbers of its pieces.
    fn step(&mut self) -> Vec<u64> {
        let now = self.now;
        self.waiting.retain(|piece| piece.deadline > now);
        let Some((batch, pieces)) = self.planner.next_step(now, now) else {
            assert!(self.waiting.is_empty(), "something waits and no step was formed");
            return Vec::new();
        };

        let mut packer = Packer::default();
        for piece in &pieces {
            let index = self.waiting.iter().position(|waiting| waiting == piece);
            self.waiting.remove(index.expect("computed twice, in part, or never sent"));
            piece.sequences.iter().for_each(|sequence| packer.push(Arc::clone(&sequence.ids)));
        }

        assert_eq!(packer.pack(), batch);
        assert!(!batch.ends.is_empty() && batch.ends.len() <= self.settings.budget);
        assert!(batch.tokens.len() <= self.settings.budget);
        self.check();
        pieces.into_iter().map(|piece| piece.tag.piece.0).collect()
    }

    fn check(&self) {
        let sequences = self.waiting.iter().map(|piece| piece.sequences.len());
        assert_eq!((self.planner.len(), self.planner.is_empty()), (sequences.sum(), self.waiting.is_empty()));
        assert_eq!(self.planner.tokens(), computed_tokens(&self.waiting) as u64);
        assert!(self.waiting.iter().all(|piece| self.planner.contains(piece.gateway, piece.tag)));
    }
}

// === any order of events ===

#[derive(Debug, Clone)]
enum PlannerEvent {
    Push { gateway: u64, prompt: u64, prefix: usize, tails: Vec<usize>, timeout: Option<u64>, urgent: bool },
    Cancel { gateway: u64, piece: u64 },
    Disconnect { gateway: u64 },
    Wait { seconds: u64 },
    Step,
}

fn event() -> impl Strategy<Value = PlannerEvent> {
    let timeout = prop::option::weighted(0.2, 0u64..8);
    let tails = prop::collection::vec(1usize..15, 1..5);
    let push = (0u64..4, 0u64..3, 0usize..40, tails, timeout, prop::bool::weighted(0.2)).prop_map(
        |(gateway, prompt, prefix, tails, timeout, urgent)| PlannerEvent::Push {
            gateway,
            prompt,
            prefix,
            tails,
            timeout,
            urgent,
        },
    );
    prop_oneof![
        12 => push,
        1 => (0u64..4, 1u64..100).prop_map(|(gateway, piece)| PlannerEvent::Cancel { gateway, piece }),
        1 => (0u64..4).prop_map(|gateway| PlannerEvent::Disconnect { gateway }),
        1 => (1u64..4).prop_map(|seconds| PlannerEvent::Wait { seconds }),
        4 => Just(PlannerEvent::Step),
    ]
}

proptest! {
    #[test]
    fn the_planner_never_loses_duplicates_or_starves_pieces_or_exceeds_the_budget(
        // no piece of `event` exceeds a step, because short prefixes are not shared
        budget in 120usize..300, events in prop::collection::vec(event(), 1..200),
    ) {
        let mut bench = PlannerBench::small(budget);
        let mut oldest = None;
        let mut skips = 0;

        for event in events {
            match event {
                PlannerEvent::Push { gateway, prompt, prefix, tails, timeout, urgent } => {
                    let number = 100 + 10 * bench.last_number;
                    let tail = |(index, len)| [tokens(prompt, prefix), tokens(number + index, len)].concat();
                    let sequences: Vec<_> = (0..).zip(tails).map(tail).collect();
                    let deadline = timeout.map_or(Duration::MAX, |timeout| bench.now + seconds(timeout));
                    bench.push_with(gateway, &sequences, |piece| AcceptedPiece { deadline, urgent, ..piece });
                }
                PlannerEvent::Cancel { gateway, piece } => bench.cancel(gateway, piece),
                PlannerEvent::Disconnect { gateway } => {
                    bench.planner.disconnect(GatewayId(gateway));
                    bench.waiting.retain(|piece| piece.gateway != GatewayId(gateway));
                    bench.check();
                }
                PlannerEvent::Wait { seconds: wait } => bench.now += seconds(wait),
                PlannerEvent::Step => {
                    bench.step();
                    let previous = std::mem::replace(&mut oldest, bench.waiting.first().map(|piece| piece.tag));
                    skips = if oldest == previous { skips + 1 } else { 1 };
                    prop_assert!(oldest.is_none() || skips <= bench.settings.max_skips, "{:?}: {}", oldest, skips);
                }
            }
        }

        while !bench.step().is_empty() {}
    }

    #[test]
    fn a_step_takes_every_piece_that_fits_within_the_look_ahead(lengths in prop::collection::vec(1usize..=100, 1..60)) {
        let mut bench = PlannerBench::small(100);
        for (number, len) in (0..).zip(lengths) {
            bench.push(number % 3, &[tokens(number, len)]);
        }
        loop {
            let before = bench.waiting.clone();
            if bench.step().is_empty() {
                break;
            }
            let taken = computed_tokens(before.iter().filter(|piece| !bench.waiting.contains(piece)));
            let smallest = bench.waiting.iter().take(bench.settings.look_ahead).map(|piece| computed_tokens([piece])).min();
            prop_assert!(smallest.is_none_or(|smallest| taken + smallest > 100));
        }
    }
}

// === chosen cases ===

#[test]
fn pieces_near_their_deadline_go_before_larger_ones() {
    let mut planner = Planner::new(Settings::new(100));
    for (number, length, deadline) in [(1, 90, 9), (2, 20, 5), (3, 30, 4), (4, 95, 6)] {
        let piece = accepted_piece(0, number, [tokens(number, length)]);
        planner.push(AcceptedPiece { deadline: seconds(deadline), ..piece });
    }
    let mut step = |starts_at, due| {
        let pieces = planner.next_step(seconds(starts_at), seconds(due)).map_or_else(Vec::new, |(_, pieces)| pieces);
        pieces.into_iter().map(|piece| piece.tag.piece.0).collect::<Vec<_>>()
    };

    assert_eq!(step(1, 5), [3, 2]);
    // a piece whose deadline has passed when the step begins is not computed
    assert_eq!([step(6, 6), step(6, 6)], [vec![1], vec![]]);
}

#[test]
fn an_empty_queue_makes_no_step() {
    let mut bench = PlannerBench::small(100);
    assert!(bench.step().is_empty());
    let piece = bench.push(0, &[tokens(1, 10)]);
    assert_eq!(bench.step(), [piece]);
    assert!(bench.step().is_empty());
}

#[test]
fn empty_and_oversized_sequences_are_refused() {
    let settings = Settings::new(100);
    assert_eq!(settings.check(0), Err(SequenceError::Empty));
    assert_eq!(settings.check(101), Err(SequenceError::TooLong { tokens: 101, budget: 100 }));
    assert_eq!(settings.check(100), Ok(()));
}

#[test]
fn a_group_stays_in_one_step_and_small_pieces_fill_the_rest() {
    let mut bench = PlannerBench::small(100);
    let group = |prompt, responses: u64| -> Vec<Vec<u32>> {
        (0..responses).map(|number| [tokens(prompt, 20), tokens(prompt + 1 + number, 10)].concat()).collect()
    };
    let first = bench.push(0, &group(10, 4));
    let second = bench.push(1, &group(20, 4));
    let small = bench.push(0, &[tokens(30, 40)]);
    // 60 tokens each: two do not fit, and no piece is divided
    assert_eq!([bench.step(), bench.step()], [vec![first, small], vec![second]]);
}

#[test]
fn a_piece_that_was_cut_for_larger_steps_is_divided() {
    let mut planner = Planner::new(Settings::new(100));
    planner.push(accepted_piece(1, 1, (0..10).map(|number| [tokens(1, 50), tokens(2 + number, 20)].concat())));
    for step in 0..5 {
        let (batch, pieces) = planner.next_step(seconds(1), seconds(1)).unwrap();
        let conversations: Vec<u32> = pieces[0].sequences.iter().map(|sequence| sequence.conversation).collect();
        assert_eq!((conversations, batch.tokens.len()), (vec![2 * step, 2 * step + 1], 90));
    }
    assert!(planner.is_empty());
}

#[test]
fn pieces_sharing_a_prefix_with_the_step_go_first_within_the_look_ahead() {
    let with_shared_prefix = |tail| [[tokens(1, 50), tokens(tail, 10)].concat()];
    let mut bench = PlannerBench::small(100);
    let first = bench.push(0, &with_shared_prefix(2));
    bench.push(1, &[tokens(3, 30)]);
    bench.push(2, &[tokens(4, 30)]);
    // this holds for pieces of any gateway
    let second = bench.push(1, &with_shared_prefix(5));
    let third = bench.push(2, &with_shared_prefix(6));
    assert_eq!(bench.step(), [first, second, third]);

    let mut bench = PlannerBench::small(100);
    let first = bench.push(0, &with_shared_prefix(2));
    let others = [3, 4, 5, 6, 7, 8].map(|number| bench.push(0, &[tokens(number, 20)]));
    bench.push(0, &with_shared_prefix(9));
    assert_eq!(bench.step(), [first, others[0], others[1]], "the look-ahead is four");
}

#[test]
fn urgent_pieces_go_first_unless_the_oldest_was_skipped_too_often() {
    let mut bench = PlannerBench::new(Settings { max_skips: 1, ..Settings::new(100) });
    let large = bench.push(0, &[tokens(1, 90)]);
    let urgent = |bench: &mut PlannerBench| {
        bench.push_with(1, &[tokens(2, 40)], |piece| AcceptedPiece { urgent: true, ..piece })
    };
    let first = urgent(&mut bench);
    assert_eq!(bench.step(), [first]);
    let second = urgent(&mut bench);
    assert_eq!([bench.step(), bench.step()], [[large], [second]]);
}

#[test]
fn the_token_budget_also_caps_the_number_of_sequences() {
    let mut bench = PlannerBench::new(Settings::new(64));
    for _ in 0..100 {
        bench.push(0, &[tokens(1, 20)]);
    }
    assert_eq!((bench.step().len(), bench.step().len()), (64, 36));
}
