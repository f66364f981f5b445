//! A leader with a prefix cache, between a gateway that obeys its credits and a rank that models its pool.
//!
//! The rank's result is a hash of all tokens up to the position, continued from the slots that a step names. So a wrong
//! slot changes an answer, and every answer is compared with the hash of its conversation.

use std::collections::HashMap;

use model::{CacheWrite, PoolSize, Segment};
use protocol::checksum::fold;
use protocol::{CostModel, PAGE_TOKENS, Readout, empty_prefix_digest};

use super::*;

/// The number of tokens in a step.
pub(super) const STEP: usize = 1024;

/// The time for one unit of cost.
const TOKEN_TIME: Duration = Duration::from_millis(1);

pub(super) struct PoolBench {
    pub(super) leader: Leader,
    pub(super) now: Duration,
    pool: ModelPool,
    /// The steps that the rank has, and their results.
    running: VecDeque<(ComputeStep, Partials)>,
    /// The work of all finished steps.
    pub(super) steps: Vec<StepWork>,

    /// The pieces that wait for credits, by tenant.
    backlogs: BTreeMap<Arc<str>, VecDeque<Piece>>,
    pub(super) weights: BTreeMap<Arc<str>, u32>,
    /// All pieces, by number.
    pieces: Vec<Piece>,
    pub(super) answers: Vec<Answered>,
    pub(super) rejections: Vec<ReplicaAnswer>,
    pub(super) end: Option<EpochEnd>,
}

/// A conversation that got its correct results.
#[derive(Debug)]
pub(super) struct Answered {
    pub(super) tag: Tag,
    pub(super) tenant: Option<Arc<str>>,
    pub(super) reused_tokens: usize,
    /// Number of steps that were finished by then.
    pub(super) steps: usize,
}

/// The hashes behind the slots of a pool.
struct ModelPool {
    settings: CacheSettings,
    /// The hashes before and after each page.
    pages: HashMap<u32, [u64; 2]>,
    states: HashMap<u32, u64>,
}

/// Returns tokens that begin differently for each number.
pub(super) fn text(number: u32, len: usize) -> Vec<u32> {
    (0..len as u32).map(|position| number * 1000 + position % 997).collect()
}

/// Returns the settings for a pool. The model has delta rules if there are states.
pub(super) fn cache(pages: usize, states: usize) -> CacheSettings {
    CacheSettings { pool: PoolSize { pages, states }, has_states: states > 0, ..CacheSettings::default() }
}

/// Returns a piece of a tenant, whose tag is set when it is submitted.
pub(super) fn group(tenant: &str, prompt: Vec<u32>, responses: impl IntoIterator<Item = Vec<u32>>) -> Piece {
    Piece { tenant: Some(tenant.into()), ..piece(0, prompt, (0..).zip(responses).collect()) }
}

pub(super) fn single(tenant: &str, ids: Vec<u32>) -> Piece {
    group(tenant, Vec::new(), [ids])
}

/// Sets the read positions of the first conversation.
pub(super) fn with_reads(mut piece: Piece, positions: &[u32]) -> Piece {
    piece.tails[0].readout = Readout { positions: positions.into(), ..Readout::default() };
    piece
}

// === impl PoolBench ===

impl PoolBench {
    pub(super) fn new(cache: CacheSettings) -> Self {
        Self::with_plan(cache, plan::Settings::new(STEP))
    }

    pub(super) fn with_cost(cache: CacheSettings, cost: CostModel) -> Self {
        Self::with_plan(cache, plan::Settings { cost, ..plan::Settings::new(STEP) })
    }

    pub(super) fn with_plan(cache: CacheSettings, plan: plan::Settings) -> Self {
        let settings = Settings { plan, ranks: 1, vocab: 1 << 30, ..bench::settings() };
        let probe_time = plan.cost.cost(0..32) as u32 * TOKEN_TIME;
        let leader = Leader::new(settings, Some((32, probe_time))).with_adapters(vec!["lora".into()]);
        let mut bench = Self {
            leader: leader.with_cache(cache.clone()),
            now: Duration::ZERO,
            pool: ModelPool { settings: cache, pages: HashMap::new(), states: HashMap::new() },
            running: VecDeque::new(),
            steps: Vec::new(),
            backlogs: BTreeMap::new(),
            weights: BTreeMap::new(),
            pieces: Vec::new(),
            answers: Vec::new(),
            rejections: Vec::new(),
            end: None,
        };
        bench.handle([LeaderEvent::Attached(A)]);
        bench
    }

    /// Queues pieces at the gateway, which sends them as it gets credits. Returns the tag of the last one.
    pub(super) fn submit(&mut self, pieces: impl IntoIterator<Item = Piece>) -> Tag {
        let mut tenants = BTreeSet::new();
        for piece in pieces {
            let piece = self.register(piece);
            let tenant = piece.tenant.clone().unwrap_or_default();
            self.backlogs.entry(Arc::clone(&tenant)).or_default().push_back(piece);
            tenants.insert(tenant);
        }

        let reports: Vec<_> = tenants.iter().map(|tenant| self.report(tenant, 0)).collect();
        self.handle(reports);
        tag(self.pieces.len() as u64 - 1)
    }

    /// Sends a piece without credits.
    pub(super) fn send(&mut self, piece: Piece) -> Tag {
        let piece = self.register(piece);
        let tag = piece.tag;
        self.handle([LeaderEvent::Arrived(A, piece)]);
        tag
    }

    /// Computes a piece and all that waits, and returns the reused tokens of the last answer.
    pub(super) fn score(&mut self, piece: Piece) -> usize {
        let tag = self.submit([piece]);
        self.run();
        self.answer(tag).unwrap().reused_tokens
    }

    pub(super) fn answer(&self, tag: Tag) -> Option<&Answered> {
        self.answers.iter().rfind(|answer| answer.tag == tag)
    }

    pub(super) fn computed_tokens(&self) -> usize {
        self.steps.iter().map(|step| step.tokens).sum()
    }

    /// Computes steps until nothing is left.
    pub(super) fn run(&mut self) {
        while self.step() {}
        assert!(self.leader.planner.is_empty() && self.leader.unfinished.is_empty());
        assert_eq!(self.leader.stats().pinned_pages, 0);
    }

    /// Lets the time pass until shortly before the end of the oldest step, so that the next one is planned.
    pub(super) fn plan_ahead(&mut self) {
        self.now = self.now.max(self.leader.watchdog.next_due());
        self.handle([]);
    }

    /// Finishes the oldest step. Returns false if there is none.
    pub(super) fn step(&mut self) -> bool {
        let Some((step, partials)) = self.running.pop_front() else { return false };
        let work = StepWork::of(&step.batch, self.leader.settings.plan.cost);
        let ends_at = self.now + work.cost as u32 * TOKEN_TIME;

        self.plan_ahead();
        self.now = self.now.max(ends_at);
        self.handle([]);
        self.steps.push(work);
        self.handle([LeaderEvent::Computed(RankStep { rank: 0, stamp: step.stamp }, partials)]);
        true
    }

    /// Handles events, and all that follow from them without a step.
    pub(super) fn handle(&mut self, events: impl IntoIterator<Item = LeaderEvent>) {
        let mut events: Vec<_> = events.into_iter().collect();
        loop {
            let mut actions = Vec::new();
            events.drain(..).for_each(|event| self.leader.handle(self.now, event, &mut actions));
            self.leader.queue_canary(self.now);
            self.leader.advance(self.now, &mut actions);

            actions.into_iter().for_each(|action| self.carry_out(action, &mut events));
            if events.is_empty() {
                return;
            }
        }
    }

    fn carry_out(&mut self, action: LeaderAction, events: &mut Vec<LeaderEvent>) {
        match action {
            LeaderAction::Compute(step) => {
                let partials = self.pool.compute(&step.batch, self.leader.settings.plan.budget);
                self.running.push_back((step, partials));
            }
            LeaderAction::Credit(CreditGrant { tenant: Some(tenant), mut tokens, .. }) => {
                let backlog = self.backlogs.entry(Arc::clone(&tenant)).or_default();
                while let Some(piece) = backlog.pop_front_if(|piece| piece.tokens() <= tokens) {
                    tokens -= piece.tokens();
                    events.push(LeaderEvent::Arrived(A, piece));
                }
                events.push(self.report(&tenant, tokens));
            }
            LeaderAction::Answer(_, answers, _) => answers.into_iter().for_each(|answer| self.check_answer(answer)),
            LeaderAction::Reject(_, rejections) => self.rejections.extend(rejections),
            LeaderAction::End(EpochEnd::Drained) => self.end = Some(EpochEnd::Drained),
            LeaderAction::End(_) | LeaderAction::Detach(..) => panic!("{action:?}"),
            _ => {}
        }
    }

    fn register(&mut self, piece: Piece) -> Piece {
        let piece = Piece { tag: tag(self.pieces.len() as u64), ..piece };
        self.pieces.push(piece.clone());
        piece
    }

    fn report(&self, tenant: &Arc<str>, unused: u64) -> LeaderEvent {
        let backlog = &self.backlogs[tenant];
        let demand = Demand {
            tenant: Arc::clone(tenant),
            weight: self.weights.get(tenant).copied().unwrap_or(1),
            tokens: backlog.iter().map(Piece::tokens).sum(),
            next_tokens: backlog.front().map_or(0, Piece::tokens),
            unused,
            ..Demand::default()
        };
        LeaderEvent::DemandReported(A, demand)
    }

    fn check_answer(&mut self, answer: ReplicaAnswer) {
        let ReplicaAnswer { tag, conversation, reply } = answer;
        let Reply::Computed { partials, reads, reused_tokens, .. } = reply else { panic!("{reply:?}") };
        let piece = &self.pieces[tag.piece.0 as usize];
        let tail = &piece.tails[conversation];

        let tokens = [&piece.prefix[..], &tail.ids].concat();
        let positions = tail.readout.positions.iter().map(|position| *position as usize).chain([tokens.len()]);
        let start = empty_prefix_digest(usize::from(!piece.adapter.is_empty()));
        let expected = positions.map(|position| tokens[..position].iter().fold(start, next_hash));
        let found = reads.iter().chain([&partials]).map(|partials| partials.get(0).unwrap().checksum);
        assert!(found.eq(expected), "{tag:?} has the results of other tokens");

        let tenant = piece.tenant.clone();
        self.answers.push(Answered { tag, tenant, reused_tokens: reused_tokens as usize, steps: self.steps.len() });
    }
}

fn next_hash(hash: u64, token: &u32) -> u64 {
    fold(hash, u64::from(*token))
}

// === impl ModelPool ===

impl ModelPool {
    /// Checks a step as a rank does, and returns its results.
    fn compute(&mut self, batch: &PackedBatch, budget: usize) -> Partials {
        let access = &batch.cache;
        let read_pages = || access.prefixes.iter().flat_map(|prefix| prefix.pages.iter().copied());
        assert!((1..=budget).contains(&batch.tokens.len()));
        assert!(read_pages().count() <= self.settings.pool.max_listed_pages(budget));
        let roots = batch.segments.iter().filter(|segment| segment.parent.is_none() && segment.position > 0);
        assert!(roots.map(|root| root.rows.start).eq(access.prefixes.iter().map(|prefix| prefix.first_row)));

        // the hashes at the start of each row's page and after the row, and the tokens up to there
        let mut rows: Vec<([u64; 2], usize)> = Vec::new();
        for segment in &batch.segments {
            let after_parent = |parent: usize| rows[batch.segments[parent].rows.end - 1].0;
            let mut hashes = segment.parent.map_or_else(|| [self.read(batch, segment); 2], after_parent);
            for (position, token) in (segment.position..).zip(&batch.tokens[segment.rows.clone()]) {
                hashes = [hashes[usize::from(position.is_multiple_of(PAGE_TOKENS))], next_hash(hashes[1], token)];
                rows.push((hashes, position + 1));
            }
        }

        let check_writes = |writes: &[CacheWrite], mut used: BTreeSet<u32>, slots: usize| {
            for write in writes {
                assert!(used.insert(write.slot) && (write.slot as usize) < slots);
                assert!(rows[write.last_row].1.is_multiple_of(PAGE_TOKENS));
            }
        };
        check_writes(&access.page_writes, read_pages().collect(), self.settings.pool.pages);
        let read_states = access.prefixes.iter().filter_map(|prefix| prefix.state);
        check_writes(&access.state_writes, read_states.collect(), self.settings.pool.states);
        self.pages.extend(access.page_writes.iter().map(|write| (write.slot, rows[write.last_row].0)));
        self.states.extend(access.state_writes.iter().map(|write| (write.slot, rows[write.last_row].0[1])));

        let hashes = batch.ends.iter().map(|end| rows[batch.segments[*end].rows.end - 1].0[1]);
        Partials::new(1, vec![0.0; batch.ends.len()], hashes.collect()).unwrap()
    }

    /// Returns the hash before a root segment.
    fn read(&self, batch: &PackedBatch, root: &Segment) -> u64 {
        let mut hash = empty_prefix_digest(root.adapter);
        let Some(prefix) = batch.cache.prefix_before(root.rows.start) else { return hash };

        for slot in &prefix.pages {
            assert_eq!(self.pages[slot][0], hash);
            hash = self.pages[slot][1];
        }
        assert_eq!((prefix.pages.len() * PAGE_TOKENS, prefix.digest), (root.position, hash));
        assert_eq!(prefix.state.map(|slot| self.states[&slot]), self.settings.has_states.then_some(hash));
        hash
    }
}
