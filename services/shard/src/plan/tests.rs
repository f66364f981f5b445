//! Tests of the planner, with selected cases and random ones: no piece is lost or divided without need, the budget is
//! kept, and no piece starves.

use proptest::prelude::*;
use protocol::{PieceId, Tail};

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
fn item(gateway: u64, number: u64, sequences: impl IntoIterator<Item = Vec<u32>>) -> Item {
    let tail = |(conversation, ids): (u32, Vec<u32>)| Tail {
        conversation,
        ids: ids.into(),
        readout: protocol::Readout::default(),
    };
    let piece = Piece {
        tag: tag(number),
        prefix: Arc::default(),
        tails: (0..).zip(sequences).map(tail).collect(),
        urgent: false,
        adapter: Arc::default(),
        deadline: Duration::MAX,
        traceparent: Arc::default(),
    };
    Item { gateway: GatewayId(gateway), piece }
}

/// Returns the number of tokens that a step of these items would compute.
fn computed<'a>(items: impl IntoIterator<Item = &'a Item>) -> usize {
    let mut packer = Packer::default();
    items.into_iter().flat_map(|item| &item.piece.tails).for_each(|tail| packer.push(Arc::clone(&tail.ids)));
    packer.tokens()
}

/// A planner, and a record of all items that were pushed and have neither been part of a step nor been dropped.
struct Books {
    planner: Planner,
    settings: Settings,
    waiting: Vec<Item>,
    now: Duration,
    next: u64,
}

impl Books {
    fn new(settings: Settings) -> Self {
        let planner = Planner::new(settings);
        Self { planner, settings, waiting: Vec::new(), now: seconds(100), next: 0 }
    }

    fn small(budget: usize) -> Self {
        Self::new(Settings { look_ahead: 4, patience: 2, ..Settings::new(budget) })
    }

    /// Pushes a piece of these sequences and returns its number.
    fn push(&mut self, gateway: u64, sequences: &[Vec<u32>]) -> u64 {
        self.push_as(gateway, sequences, |piece| piece)
    }

    fn push_as(&mut self, gateway: u64, sequences: &[Vec<u32>], how: impl Fn(Piece) -> Piece) -> u64 {
        self.next += 1;
        let Item { gateway, piece } = item(gateway, self.next, sequences.iter().cloned());
        let item = Item { gateway, piece: how(piece) };
        self.planner.push(item.clone());
        self.waiting.push(item);
        self.check();
        self.next
    }

    fn cancel(&mut self, gateway: u64, piece: u64) {
        self.planner.cancel(GatewayId(gateway), tag(piece));
        self.waiting.retain(|item| (item.gateway, item.piece.tag) != (GatewayId(gateway), tag(piece)));
        self.check();
    }

    /// Forms a step and returns the numbers of its pieces.
    fn step(&mut self) -> Vec<u64> {
        let now = self.now;
        self.waiting.retain(|item| item.piece.deadline > now);
        let Some((batch, items)) = self.planner.next_step(now, now) else {
            assert!(self.waiting.is_empty(), "something waits and no step was formed");
            return Vec::new();
        };
        let mut packer = Packer::default();
        for item in &items {
            let place = self.waiting.iter().position(|waiting| waiting == item);
            self.waiting.remove(place.expect("computed twice, in part, or never sent"));
            item.piece.tails.iter().for_each(|tail| packer.push(Arc::clone(&tail.ids)));
        }
        assert_eq!(packer.pack(), batch);
        assert!(!batch.ends.is_empty() && batch.ends.len() <= self.settings.budget);
        assert!(batch.tokens.len() <= self.settings.budget);
        self.check();
        items.into_iter().map(|item| item.piece.tag.piece.0).collect()
    }

    fn check(&self) {
        let sequences = self.waiting.iter().map(|item| item.piece.tails.len());
        assert_eq!((self.planner.len(), self.planner.is_empty()), (sequences.sum(), self.waiting.is_empty()));
        assert_eq!(self.planner.tokens(), computed(&self.waiting) as u64);
        assert!(self.waiting.iter().all(|item| self.planner.holds(item.gateway, item.piece.tag)));
    }
}

// === any order of events ===

#[derive(Debug, Clone)]
enum PlannerEvent {
    Push { gateway: u64, prompt: u64, prefix: usize, tails: Vec<usize>, patience: Option<u64>, urgent: bool },
    Cancel { gateway: u64, piece: u64 },
    Disconnect { gateway: u64 },
    Wait { seconds: u64 },
    Step,
}

fn event() -> impl Strategy<Value = PlannerEvent> {
    let patience = prop::option::weighted(0.2, 0u64..8);
    let tails = prop::collection::vec(1usize..15, 1..5);
    let push = (0u64..4, 0u64..3, 0usize..40, tails, patience, prop::bool::weighted(0.2)).prop_map(
        |(gateway, prompt, prefix, tails, patience, urgent)| PlannerEvent::Push {
            gateway,
            prompt,
            prefix,
            tails,
            patience,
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
        let mut books = Books::small(budget);
        let mut passed_over = (None, 0);
        for event in events {
            match event {
                PlannerEvent::Push { gateway, prompt, prefix, tails, patience, urgent } => {
                    let number = 100 + 10 * books.next;
                    let tail = |(place, len)| [tokens(prompt, prefix), tokens(number + place, len)].concat();
                    let sequences: Vec<_> = (0..).zip(tails).map(tail).collect();
                    let deadline = patience.map_or(Duration::MAX, |patience| books.now + seconds(patience));
                    books.push_as(gateway, &sequences, |piece| Piece { deadline, urgent, ..piece });
                }
                PlannerEvent::Cancel { gateway, piece } => books.cancel(gateway, piece),
                PlannerEvent::Disconnect { gateway } => {
                    books.planner.disconnect(GatewayId(gateway));
                    books.waiting.retain(|item| item.gateway != GatewayId(gateway));
                    books.check();
                }
                PlannerEvent::Wait { seconds: wait } => books.now += seconds(wait),
                PlannerEvent::Step => {
                    books.step();
                    let oldest = books.waiting.first().map(|item| item.piece.tag);
                    passed_over = (oldest, if oldest == passed_over.0 { passed_over.1 + 1 } else { 1 });
                    prop_assert!(oldest.is_none() || passed_over.1 <= books.settings.patience, "{:?}", passed_over);
                }
            }
        }
        while !books.step().is_empty() {}
    }

    #[test]
    fn a_step_takes_every_piece_that_fits_within_the_look_ahead(lengths in prop::collection::vec(1usize..=100, 1..60)) {
        let mut books = Books::small(100);
        for (number, len) in (0..).zip(lengths) {
            books.push(number % 3, &[tokens(number, len)]);
        }
        loop {
            let before = books.waiting.clone();
            if books.step().is_empty() {
                break;
            }
            let taken = computed(before.iter().filter(|item| !books.waiting.contains(item)));
            let smallest = books.waiting.iter().take(books.settings.look_ahead).map(|item| computed([item])).min();
            prop_assert!(smallest.is_none_or(|smallest| taken + smallest > 100));
        }
    }
}

// === chosen cases ===

#[test]
fn pieces_near_their_deadline_go_before_larger_ones() {
    let mut planner = Planner::new(Settings::new(100));
    for (piece, length, deadline) in [(1, 90, 9), (2, 20, 5), (3, 30, 4), (4, 95, 6)] {
        let Item { gateway, piece } = item(0, piece, [tokens(piece, length)]);
        planner.push(Item { gateway, piece: Piece { deadline: seconds(deadline), ..piece } });
    }
    let mut step = |begins, due| {
        let items = planner.next_step(seconds(begins), seconds(due)).map_or_else(Vec::new, |(_, items)| items);
        items.into_iter().map(|item| item.piece.tag.piece.0).collect::<Vec<_>>()
    };
    assert_eq!(step(1, 5), [3, 2]);
    // a piece whose deadline has passed when the step begins is not computed
    assert_eq!([step(6, 6), step(6, 6)], [vec![1], vec![]]);
}

#[test]
fn an_empty_queue_makes_no_step() {
    let mut books = Books::small(100);
    assert!(books.step().is_empty());
    let piece = books.push(0, &[tokens(1, 10)]);
    assert_eq!(books.step(), [piece]);
    assert!(books.step().is_empty());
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
    let mut books = Books::small(100);
    let group = |prompt, responses: u64| -> Vec<Vec<u32>> {
        (0..responses).map(|number| [tokens(prompt, 20), tokens(prompt + 1 + number, 10)].concat()).collect()
    };
    let first = books.push(0, &group(10, 4));
    let second = books.push(1, &group(20, 4));
    let small = books.push(0, &[tokens(30, 40)]);
    // 60 tokens each: two do not fit, and no piece is divided
    assert_eq!([books.step(), books.step()], [vec![first, small], vec![second]]);
}

#[test]
fn a_piece_that_was_cut_for_larger_steps_is_divided() {
    let mut planner = Planner::new(Settings::new(100));
    planner.push(item(1, 1, (0..10).map(|number| [tokens(1, 50), tokens(2 + number, 20)].concat())));
    for step in 0..5 {
        let (batch, items) = planner.next_step(seconds(1), seconds(1)).unwrap();
        let conversations: Vec<u32> = items[0].piece.tails.iter().map(|tail| tail.conversation).collect();
        assert_eq!((conversations, batch.tokens.len()), (vec![2 * step, 2 * step + 1], 90));
    }
    assert!(planner.is_empty());
}

#[test]
fn pieces_sharing_a_prefix_with_the_step_go_first_within_the_look_ahead() {
    let shares = |tail| [[tokens(1, 50), tokens(tail, 10)].concat()];
    let mut books = Books::small(100);
    let first = books.push(0, &shares(2));
    books.push(1, &[tokens(3, 30)]);
    books.push(2, &[tokens(4, 30)]);
    // this holds for pieces of any gateway
    let second = books.push(1, &shares(5));
    let third = books.push(2, &shares(6));
    assert_eq!(books.step(), [first, second, third]);
    let mut books = Books::small(100);
    let first = books.push(0, &shares(2));
    let others = [3, 4, 5, 6, 7, 8].map(|number| books.push(0, &[tokens(number, 20)]));
    books.push(0, &shares(9));
    assert_eq!(books.step(), [first, others[0], others[1]], "the look-ahead is four");
}

#[test]
fn urgent_pieces_go_first_unless_the_oldest_was_skipped_too_often() {
    let mut books = Books::new(Settings { patience: 1, ..Settings::new(100) });
    let large = books.push(0, &[tokens(1, 90)]);
    let urgent = |books: &mut Books| books.push_as(1, &[tokens(2, 40)], |piece| Piece { urgent: true, ..piece });
    let first = urgent(&mut books);
    assert_eq!(books.step(), [first]);
    let second = urgent(&mut books);
    assert_eq!([books.step(), books.step()], [[large], [second]]);
}

#[test]
fn the_token_budget_also_caps_the_number_of_sequences() {
    let mut books = Books::new(Settings::new(64));
    for _ in 0..100 {
        books.push(0, &[tokens(1, 20)]);
    }
    assert_eq!((books.step().len(), books.step().len()), (64, 36));
}
