//! A test bench for the leader, with ranks whose partial logits encode the rank and the index.

use std::collections::HashMap;

use protocol::PieceId;

use super::*;

pub(super) const RANKS: usize = 2;
pub(super) const BUDGET: usize = 64;
pub(super) const VOCAB: u32 = 1000;
pub(super) const STAMP: Stamp = Stamp { generation: 3, epoch: 7, step: 0 };
pub(super) const A: GatewayId = GatewayId(1);
pub(super) const B: GatewayId = GatewayId(2);

pub(super) fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(super) fn tag(piece: u64) -> Tag {
    Tag { piece: PieceId(piece), attempt: 1 }
}

/// Returns tokens without a common prefix with those of another number, for up to 50 numbers.
pub(super) fn tokens(number: u32, len: usize) -> Vec<u32> {
    (0..len as u32).map(|position| (number % 50 * 20 + position % 20) % VOCAB).collect()
}

pub(super) fn piece(number: u64, prefix: Vec<u32>, tails: Vec<(u32, Vec<u32>)>) -> Piece {
    let tails = tails
        .into_iter()
        .map(|(conversation, ids)| Tail { conversation, ids: ids.into(), readout: protocol::Readout::default() })
        .collect();
    Piece {
        tag: tag(number),
        prefix: prefix.into(),
        tails,
        urgent: false,
        is_for_served: true,
        adapter: Arc::default(),
        tenant: None,
        deadline: Duration::MAX,
        traceparent: Arc::default(),
    }
}

/// Returns the partial logits of a rank for this many sequences.
pub(super) fn partials(rank: usize, step: u64, sequences: usize) -> Partials {
    let values = (0..sequences).map(|index| (1000 * rank + index) as f32).collect();
    Partials::new(1, values, (0..sequences as u64).map(|index| step * 1000 + index).collect()).unwrap()
}

/// Returns the steps and the partial results of all ranks, and panics on any other reply.
#[track_caller]
pub(super) fn computed(reply: &Reply) -> (&[RankStep], &Partials) {
    match reply {
        Reply::Computed { ranks, partials, .. } => (ranks, partials),
        other => panic!("not computed: {other:?}"),
    }
}

pub(super) fn settings() -> Settings {
    let allowance = StepTimeLimit { min: Duration::from_secs(2), factor: 4.0, min_rate: 1.0 };
    let plan = plan::Settings::new(BUDGET);
    Settings { plan, stamp: STAMP, ranks: RANKS, vocab: VOCAB as usize, time_limit: allowance }
}

pub(super) struct LeaderBench {
    pub(super) leader: Leader,
    pub(super) now: Duration,
    /// The steps that each rank still has to compute.
    pub(super) pending_steps: [VecDeque<u64>; RANKS],
    /// The number of sequences of each step.
    sequences: HashMap<u64, usize>,
    pub(super) answered: Vec<(GatewayId, Tag)>,
    /// True if gateways need no credits.
    pub(super) has_unlimited_credits: bool,
}

// === impl LeaderBench ===

impl LeaderBench {
    pub(super) fn new(leader: Leader) -> Self {
        Self {
            leader,
            now: Duration::from_secs(100),
            pending_steps: Default::default(),
            sequences: HashMap::new(),
            answered: Vec::new(),
            has_unlimited_credits: false,
        }
    }

    /// Creates a bench with gateways, numbered from 1, that have credits.
    pub(super) fn with_gateways(gateways: u64) -> Self {
        let mut bench = Self::new(Leader::new(settings(), None));
        for gateway in 1..=gateways {
            bench.handle(LeaderEvent::Attached(GatewayId(gateway)));
        }
        assert_eq!(bench.advance(), []);
        bench
    }

    /// Handles an event without advancing the leader.
    pub(super) fn handle(&mut self, event: LeaderEvent) -> Vec<LeaderAction> {
        let mut actions = Vec::new();
        self.leader.handle(self.now, event, &mut actions);
        actions
    }

    /// Advances the leader. Credits are left out of the actions.
    pub(super) fn advance(&mut self) -> Vec<LeaderAction> {
        let mut actions = Vec::new();
        self.leader.queue_canary(self.now);
        self.leader.advance(self.now, &mut actions);
        actions.retain(|action| !matches!(action, LeaderAction::Credit(_) | LeaderAction::Announce(_)));

        for action in &actions {
            if let LeaderAction::Compute(step) = action {
                self.sequences.insert(step.stamp.step, step.batch.ends.len());
            }
        }
        actions
    }

    pub(super) fn handle_and_advance(&mut self, event: LeaderEvent) -> Vec<LeaderAction> {
        let mut actions = self.handle(event);
        actions.extend(self.advance());
        actions
    }

    pub(super) fn send_piece(&mut self, gateway: GatewayId, piece: Piece) -> Vec<LeaderAction> {
        if self.has_unlimited_credits {
            self.leader.credits.disconnect(gateway);
            self.leader.credits.connect(gateway);
        }
        self.handle_and_advance(LeaderEvent::Arrived(gateway, piece))
    }

    /// Handles an event that must lead to a step.
    pub(super) fn compute(&mut self, event: LeaderEvent) -> ComputeStep {
        match <[LeaderAction; 1]>::try_from(self.handle_and_advance(event)) {
            Ok([LeaderAction::Compute(step)]) => step,
            other => panic!("not one step: {other:?}"),
        }
    }

    /// Reports that a rank has computed a step.
    pub(super) fn computed(&mut self, rank: usize, step: u64) -> Vec<LeaderAction> {
        let sequences = self.sequences.get(&step).copied().unwrap_or_default();
        let rank_step = RankStep { rank, stamp: Stamp { step, ..STAMP } };
        self.handle_and_advance(LeaderEvent::Computed(rank_step, partials(rank, step, sequences)))
    }

    /// Reports that all ranks have computed a step.
    pub(super) fn finish_step(&mut self, step: u64) -> BTreeMap<GatewayId, Vec<ReplicaAnswer>> {
        let actions: Vec<LeaderAction> = (0..RANKS).flat_map(|rank| self.computed(rank, step)).collect();
        let answer = |action| match action {
            LeaderAction::Answer(gateway, answers, _) => Some((gateway, answers)),
            LeaderAction::Compute(_) => None,
            other => panic!("not an answer: {other:?}"),
        };
        actions.into_iter().filter_map(answer).collect()
    }

    /// Records steps and results, and checks that they match.
    pub(super) fn record_actions(&mut self, actions: &[LeaderAction]) {
        for action in actions {
            match action {
                LeaderAction::Compute(step) => {
                    self.pending_steps.iter_mut().for_each(|steps| steps.push_back(step.stamp.step))
                }
                LeaderAction::Answer(gateway, answers, _) => {
                    for ReplicaAnswer { tag, reply, .. } in answers {
                        let (ranks, found) = computed(reply);
                        // the checksum has the step and the index
                        let index = (found.get(0).unwrap().checksum % 1000) as usize;
                        for (rank, (reported, partial)) in ranks.iter().zip(found.iter()).enumerate() {
                            let step = reported.stamp.step;
                            assert_eq!(*reported, RankStep { rank, stamp: Stamp { step, ..STAMP } });
                            assert_eq!(Some(partial), partials(rank, step, index + 1).get(index));
                        }
                        assert_eq!((ranks.len(), found.len()), (RANKS, RANKS));
                        assert!(!self.answered.contains(&(*gateway, *tag)), "{tag:?} is answered twice");
                        self.answered.push((*gateway, *tag));
                    }
                }
                other => panic!("{other:?}"),
            }
        }
    }

    /// Advances the time until nothing is left to do or a step is overdue.
    pub(super) fn run_until_idle(&mut self) {
        let overdue = self.leader.watchdog.overdue_at();
        while let Some(wakes_at) = self.leader.wakes_at() {
            assert!(wakes_at > self.now);
            self.now = wakes_at;
            if overdue == Some(wakes_at) {
                return;
            }
            assert_eq!(self.advance(), []);
        }
    }

    /// Checks that no step is computed and the queue is empty.
    #[track_caller]
    pub(super) fn assert_idle(&self) {
        assert!(self.leader.in_flight.is_empty() && self.leader.planner.is_empty());
    }
}
