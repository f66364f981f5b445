//! The simulation's clients: they send requests, follow them through the cluster, and check every response.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use dispatch::{
    AdmissionError, ComputedScore, Event, Item, LaneId, RequestId, ScoringFailure, ScoringOutcome, ScoringRequest,
    TenantId, Version,
};
use protocol::{Disagreement, Piece, PieceId, ReplicaAnswer, Tag, Tail, Weight};

use super::{MAX_WAKE_DELAY, Simulation, SimulationEvent};
use crate::score::{POISON_TOKEN, score};
use crate::time::{Micros, SECOND, to_core_time};
use crate::workload::{Conversations, Episode, random_conversation};

/// The open requests of all clients, and the statistics of the others.
#[derive(Default)]
pub(crate) struct ClientRecords {
    next_request_id: u64,
    open: HashMap<RequestId, TrackedRequest>,
    /// Number of requests that wait for a live gateway.
    without_gateway: usize,
    /// The lane of new requests; `None` for a random one.
    pub(crate) lane: Option<u64>,
    /// The generation to which the key of a tenant is pinned.
    pub(crate) pins: BTreeMap<&'static str, u64>,
    /// True if a result was ever corrupted, so that disagreements are expected.
    pub(super) had_wrong_results: bool,

    pub(crate) scores: u64,
    /// Number of failed conversations by message.
    pub(crate) failures: BTreeMap<String, u64>,
    pub(crate) refusals: u64,
    pub(crate) last_refusal: Option<AdmissionError>,
    /// The first refusal or failure of each tenant.
    pub(crate) first_errors: BTreeMap<&'static str, String>,
    /// Counters of rare events.
    pub(crate) event_counts: BTreeMap<&'static str, u64>,

    /// Sent tokens by tenant.
    pub(crate) sent_tokens: BTreeMap<&'static str, u64>,
    /// Sent tokens of requests in which every conversation has a score, by tenant.
    pub(crate) completed_tokens: BTreeMap<&'static str, u64>,
    /// Latencies of scores by tenant.
    pub(crate) latencies: BTreeMap<&'static str, Vec<Micros>>,
    /// Number of latencies to skip after each recorded one.
    pub(crate) latencies_to_skip: u64,
}

/// The tenant of a client.
#[derive(Clone, Copy)]
pub(crate) struct ClientTenant {
    pub(crate) name: &'static str,
    pub(crate) weight: u32,
}

/// A client's request, independent of a gateway.
pub(super) struct ClientRequest {
    tenant: ClientTenant,
    lane: u64,
    created_at: Micros,
    deadline: Micros,
    items: Vec<Conversations>,
    /// The episode that goes on when the request has ended.
    pub(super) episode: Option<Episode>,
}

/// The conversation of a request for each number that a tail of a piece has.
pub(super) type PieceIndexes = HashMap<usize, ConversationIndex>;

/// A request that a gateway has received.
struct TrackedRequest {
    request: ClientRequest,
    gateway: usize,

    pieces: Vec<PieceId>,
    sent_tokens: u64,
    /// The last attempt at each conversation that was sent.
    attempts: HashMap<ConversationIndex, SentConversation>,

    answered: BTreeSet<ConversationIndex>,
    scores: u64,
    /// The version of its scores.
    version: Option<Version>,
}

/// The position of a conversation in its request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ConversationIndex {
    item: usize,
    conversation: usize,
}

/// A conversation that was sent to a replica.
struct SentConversation {
    link: usize,
    tag: Tag,
    has_reply: bool,
    is_withdrawn: bool,
}

// === impl ClientTenant ===

impl ClientTenant {
    /// Creates a tenant with weight 1.
    pub(crate) const fn new(name: &'static str) -> Self {
        Self { name, weight: 1 }
    }
}

// === impl ClientRequest ===

impl ClientRequest {
    fn conversations(&self) -> u64 {
        self.items.iter().map(|item| item.len() as u64).sum()
    }

    fn tokens(&self, index: ConversationIndex) -> &[u32] {
        &self.items[index.item][index.conversation]
    }

    /// Finds the conversations of a piece by their tokens. They are of one item, or each is an item of its own.
    fn locate(&self, piece: &Piece) -> PieceIndexes {
        let find = |tail: &Tail, conversation: usize| {
            let tokens = [&piece.prefix[..], &tail.ids].concat();
            self.items.iter().position(|item| item.get(conversation).is_some_and(|own| **own == *tokens))
        };
        let first = &piece.tails[0];
        let group = find(first, first.conversation as usize).filter(|item| self.items[*item].len() > 1);

        let mut indexes = PieceIndexes::new();
        for tail in &piece.tails {
            let number = tail.conversation as usize;
            let index = match group {
                Some(item) => ConversationIndex { item, conversation: number },
                None => ConversationIndex { item: find(tail, 0).expect("a tail is of its request"), conversation: 0 },
            };
            indexes.insert(number, index);
        }
        indexes
    }

    fn to_scoring_request(&self, id: RequestId, generation: Option<u64>) -> ScoringRequest {
        let prompt_tokens = self.episode.as_ref().map(|episode| episode.prompt_tokens);
        ScoringRequest {
            id,
            tenant: TenantId::new(self.tenant.name),
            weight: Weight::from_wire(self.tenant.weight),
            lane: LaneId(self.lane),
            is_row: false,
            stall_timeout: None,
            received: to_core_time(self.created_at),
            deadline: to_core_time(self.deadline),
            items: self.items.iter().map(|item| Item::new(item, prompt_tokens.unwrap_or(item[0].len() / 2))).collect(),
            traceparent: Arc::default(),
            adapter: Arc::default(),
            generation,
        }
    }
}

// === impl ClientRecords ===

impl ClientRecords {
    /// Returns the number of requests without a complete response.
    pub(crate) fn unanswered(&self) -> usize {
        self.open.len() + self.without_gateway
    }

    /// Returns the number of a tenant's requests that gateways have, or that wait for a gateway.
    pub(crate) fn unanswered_of(&self, tenant: ClientTenant) -> usize {
        self.open.values().filter(|tracked| tracked.request.tenant.name == tenant.name).count() + self.without_gateway
    }

    /// Returns the number of conversations with a score or a failure.
    pub(crate) fn answers(&self) -> u64 {
        self.scores + self.failures.values().sum::<u64>()
    }

    /// Resets the statistics, but keeps the open requests.
    pub(crate) fn reset_statistics(&mut self) {
        self.scores = 0;
        self.refusals = 0;
        self.failures.clear();
        self.sent_tokens.clear();
        self.completed_tokens.clear();
        self.latencies.clear();
    }

    pub(super) fn count_event(&mut self, name: &'static str) {
        *self.event_counts.entry(name).or_default() += 1;
    }

    fn record_error(&mut self, id: RequestId, error: &impl ToString) {
        self.first_errors.entry(self.open[&id].request.tenant.name).or_insert_with(|| error.to_string());
    }

    fn record_score(&mut self, id: RequestId, version: &Version, now: Micros) {
        let tracked = self.open.get_mut(&id).unwrap();
        let first_version = tracked.version.get_or_insert_with(|| version.clone());
        assert_eq!(first_version, version, "one request has scores of several versions");
        tracked.scores += 1;

        self.scores += 1;
        if self.scores.is_multiple_of(self.latencies_to_skip + 1) {
            let latency = now - tracked.request.created_at;
            self.latencies.entry(tracked.request.tenant.name).or_default().push(latency);
        }
    }
}

// === requests ===

impl Simulation {
    /// Sends a request to a random gateway.
    pub(crate) fn send_request(&mut self, tenant: ClientTenant, timeout: Micros, items: Vec<Conversations>) {
        let gateway = self.random.index(self.gateways.len());
        self.send_request_to(gateway, tenant, timeout, items);
    }

    /// Sends a request with one conversation of this many tokens to a random gateway.
    pub(crate) fn send_conversation(&mut self, tenant: ClientTenant, timeout: Micros, tokens: u64) {
        let item = random_conversation(&mut self.random, tokens);
        self.send_request(tenant, timeout, vec![item]);
    }

    /// Sends a request to this gateway, or to the next live one.
    pub(crate) fn send_request_to(
        &mut self,
        gateway: usize,
        tenant: ClientTenant,
        timeout: Micros,
        items: Vec<Conversations>,
    ) {
        let request = self.new_request(tenant, timeout, items);
        self.submit_new(gateway, request);
    }

    pub(super) fn new_request(
        &mut self,
        tenant: ClientTenant,
        timeout: Micros,
        items: Vec<Conversations>,
    ) -> ClientRequest {
        let lane = self.clients.lane.unwrap_or_else(|| self.random.below(3));
        ClientRequest { tenant, lane, created_at: self.now, deadline: self.now + timeout, items, episode: None }
    }

    pub(super) fn submit_new(&mut self, gateway: usize, request: ClientRequest) {
        self.clients.without_gateway += 1;
        self.submit(gateway, request);
    }

    /// Sends the requests of a dead gateway to others, a moment later.
    pub(super) fn retry_requests_of(&mut self, gateway: usize) {
        let at_gateway = self.clients.open.iter().filter(|(_, tracked)| tracked.gateway == gateway);
        let lost: BTreeSet<RequestId> = at_gateway.map(|(id, _)| *id).collect();

        for id in lost {
            let request = self.clients.open.remove(&id).unwrap().request;
            self.clients.count_event("asked elsewhere");
            self.clients.without_gateway += 1;

            let delay = self.random.below(20_000);
            self.schedule(delay, SimulationEvent::RetryRequest(request));
        }
        self.gateways[gateway].unanswered = 0;
    }

    pub(super) fn retry_request(&mut self, request: ClientRequest) {
        let gateway = self.random.index(self.gateways.len());
        self.submit(gateway, request);
    }

    /// Passes a request to the first live gateway from `preferred` on. If there is none, retries until its deadline.
    fn submit(&mut self, preferred: usize, request: ClientRequest) {
        if self.now >= request.deadline {
            assert!(self.had_faults);
            self.clients.without_gateway -= 1;
            *self.clients.failures.entry("given up".to_owned()).or_default() += request.conversations();
            return;
        }

        // A gateway applies pins, and reports that it is ready, only when it has read the registry.
        let is_pinned = self.clients.pins.contains_key(request.tenant.name);
        let takes_call = |gateway: &usize| {
            let state = &self.gateways[*gateway];
            state.core.is_some() && (state.has_read_registry || !is_pinned)
        };
        let mut candidates = (preferred..self.gateways.len()).chain(0..preferred);
        let Some(gateway) = candidates.find(takes_call) else {
            return self.schedule(10_000, SimulationEvent::RetryRequest(request));
        };

        let id = RequestId(self.clients.next_request_id);
        self.clients.next_request_id += 1;
        self.clients.without_gateway -= 1;
        self.gateways[gateway].unanswered += request.conversations();

        let pin = self.clients.pins.get(request.tenant.name).copied();
        let event = Event::Admit(request.to_scoring_request(id, pin));
        let tracked = TrackedRequest {
            request,
            gateway,
            pieces: Vec::new(),
            sent_tokens: 0,
            attempts: HashMap::new(),
            answered: BTreeSet::new(),
            scores: 0,
            version: None,
        };
        self.clients.open.insert(id, tracked);
        self.handle_in_gateway(gateway, event);
    }

    /// Cancels one of the newest requests whose deadline has not passed.
    pub(crate) fn cancel_random_request(&mut self) {
        let skip = self.random.index(20);
        let is_in_time =
            |id: &RequestId| self.clients.open.get(id).is_some_and(|tracked| tracked.request.deadline > self.now);
        let newest_first = (0..self.clients.next_request_id).rev().map(RequestId).filter(is_in_time);
        let Some(id) = newest_first.take(skip + 1).last() else { return };

        let gateway = self.clients.open[&id].gateway;
        self.stop_tracking(id);
        self.handle_in_gateway(gateway, Event::Cancel(id));
    }

    fn stop_tracking(&mut self, id: RequestId) {
        let tracked = self.clients.open.remove(&id).unwrap();
        let gateway = &mut self.gateways[tracked.gateway];

        gateway.unanswered -= tracked.request.conversations() - tracked.answered.len() as u64;
        for piece in tracked.pieces {
            gateway.pieces.remove(&piece);
        }

        if let Some(episode) = tracked.request.episode {
            self.continue_episode(episode);
        }
    }
}

// === pieces ===

impl Simulation {
    /// Checks that a piece has the tokens of its request, and that none of its conversations is at another replica.
    pub(super) fn track_sent_piece(&mut self, link: usize, id: RequestId, piece: &Piece) {
        let tracked = self.clients.open.get_mut(&id).expect("only pieces of open requests are sent");
        let gateway = &mut self.gateways[self.links[link].gateway];
        let (_, indexes) = gateway.pieces.entry(piece.tag.piece).or_insert_with(|| (id, tracked.request.locate(piece)));

        if piece.tag.attempt == 1 {
            tracked.pieces.push(piece.tag.piece);
            tracked.sent_tokens += piece.tokens();
            *self.clients.sent_tokens.entry(tracked.request.tenant.name).or_default() += piece.tokens();
        }

        for tail in &piece.tails {
            let index = indexes[&(tail.conversation as usize)];
            assert_eq!(tracked.request.tokens(index), [&piece.prefix[..], &tail.ids].concat());
            assert!(!tracked.answered.contains(&index), "a conversation is sent after it was answered");

            let attempt = SentConversation { link, tag: piece.tag, has_reply: false, is_withdrawn: false };
            if let Some(previous) = tracked.attempts.insert(index, attempt) {
                let is_over =
                    previous.has_reply || previous.is_withdrawn || !self.links[previous.link].is_open_at_gateway;
                assert!(is_over, "{:?} is sent again while it may still be answered", previous.tag);
            }
        }
    }

    /// Records that a gateway has withdrawn a piece from its replica.
    pub(super) fn track_withdrawal(&mut self, gateway: usize, tag: Tag) {
        let Some((id, _)) = self.gateways[gateway].pieces.get(&tag.piece) else { return };
        let tracked = self.clients.open.get_mut(id).expect("pieces are forgotten with their request");
        for attempt in tracked.attempts.values_mut().filter(|attempt| attempt.tag == tag) {
            attempt.is_withdrawn = true;
        }
    }

    /// Records that a replica has replied to these conversations.
    pub(super) fn track_replies(&mut self, link: usize, answers: &[ReplicaAnswer]) {
        let gateway = &self.gateways[self.links[link].gateway];
        for answer in answers {
            let Some((id, indexes)) = gateway.pieces.get(&answer.tag.piece) else { continue };
            let tracked = self.clients.open.get_mut(id).expect("pieces are forgotten with their request");

            if let Some(attempt) = indexes.get(&answer.conversation).and_then(|index| tracked.attempts.get_mut(index))
                && attempt.link == link
                && attempt.tag == answer.tag
            {
                attempt.has_reply = true;
            }
        }
    }
}

// === responses ===

impl Simulation {
    pub(super) fn receive_refusal(&mut self, id: RequestId, refusal: AdmissionError) {
        let tracked = &self.clients.open[&id];
        assert!(tracked.answered.is_empty() && tracked.attempts.is_empty(), "an admitted request is refused");
        assert!(matches!(refusal, AdmissionError::Full { .. } | AdmissionError::Deadline { .. }), "{refusal}");

        self.clients.record_error(id, &refusal);
        self.stop_tracking(id);
        self.clients.last_refusal = Some(refusal);
        self.clients.refusals += 1;
    }

    pub(super) fn receive_answer(&mut self, gateway: usize, outcome: ScoringOutcome) {
        let id = outcome.request;
        let index = ConversationIndex { item: outcome.item, conversation: outcome.conversation };

        let tracked = self.clients.open.get_mut(&id).expect("only open requests are answered");
        assert_eq!(tracked.gateway, gateway);
        assert!(tracked.answered.insert(index), "a conversation is answered twice");
        self.gateways[gateway].unanswered -= 1;

        match &outcome.result {
            Ok(computed) => {
                self.check_score(id, index, computed);
                let version =
                    Version { generation: computed.stamp.generation, fingerprint: Arc::clone(&computed.fingerprint) };
                self.clients.record_score(id, &version, self.now);
            }
            Err(failure) => {
                self.check_failure(id, index, failure);
                // No reply mixes versions, so clients send such a call again.
                if *failure != ScoringFailure::WeightsGone {
                    self.clients.record_error(id, failure);
                }
                *self.clients.failures.entry(failure.to_string()).or_default() += 1;
            }
        }

        let tracked = &self.clients.open[&id];
        let conversations = tracked.request.conversations();
        if tracked.scores == conversations {
            *self.clients.completed_tokens.entry(tracked.request.tenant.name).or_default() += tracked.sent_tokens;
        }
        if tracked.answered.len() as u64 == conversations {
            self.stop_tracking(id);
        }
    }

    /// Checks that a score has the right bits, comes from the replica that got the conversation last, and is in time.
    fn check_score(&self, id: RequestId, index: ConversationIndex, computed: &ComputedScore) {
        let tracked = &self.clients.open[&id];
        let generation = computed.stamp.generation;

        let expected = score(tracked.request.tokens(index), generation, self.shape.ranks);
        assert_eq!(computed.outputs.score.to_bits(), expected.to_bits(), "a wrong score");

        assert!(!tracked.attempts[&index].is_withdrawn, "a score of a withdrawn attempt");
        let link = &self.links[tracked.attempts[&index].link];
        assert_eq!(computed.fingerprint, link.pod.version(generation).fingerprint);
        assert_eq!(computed.replica, self.replicas[link.replica].id, "a score of another replica");
        assert_eq!(computed.stamp.epoch, link.epoch, "a score of another epoch");
        assert!(self.now < tracked.request.deadline, "a score after the deadline");

        if let Some(pin) = self.clients.pins.get(tracked.request.tenant.name) {
            assert_eq!(generation, *pin, "a pinned key gets another generation");
            let was_served =
                self.served_by_revision.values().any(|served| *served == link.pod.version(served.generation));
            assert!(was_served, "a pinned key gets numerics that were never served");
        }
    }

    /// Checks that something has happened that explains a failure.
    fn check_failure(&self, id: RequestId, index: ConversationIndex, failure: &ScoringFailure) {
        let tracked = &self.clients.open[&id];
        let deadline = tracked.request.deadline;

        let is_explained = match failure {
            // A request of which nothing was sent fails as soon as it cannot finish in time.
            ScoringFailure::DeadlineExceeded if tracked.attempts.is_empty() => self.now <= deadline + MAX_WAKE_DELAY,
            ScoringFailure::DeadlineExceeded => {
                (deadline..=deadline + MAX_WAKE_DELAY).contains(&self.now) && deadline < self.recovered_at
            }
            ScoringFailure::Unavailable => self.had_faults,
            ScoringFailure::TooLong { limit } => tracked.request.tokens(index).len() as u64 > *limit,
            // simulated replicas know of no rollbacks, and are no engines
            ScoringFailure::RolledBack | ScoringFailure::Engine(_) => false,
            ScoringFailure::WeightsGone => self.had_faults && tracked.version.is_some(),
            ScoringFailure::Disagreement(Disagreement::NotFinite) => {
                tracked.request.tokens(index).contains(&POISON_TOKEN) || self.clients.had_wrong_results
            }
            ScoringFailure::Disagreement(_) | ScoringFailure::Replica(_) => self.clients.had_wrong_results,
        };
        assert!(is_explained, "{failure} at {} with a deadline at {deadline}", self.now);
    }
}

// === the end of a run ===

impl Simulation {
    /// Checks that every request is answered, every process is back, and no state is left.
    pub(crate) fn assert_recovered(&mut self) {
        assert_eq!(self.clients.unanswered(), 0, "not all requests are answered");

        for gateway in &self.gateways {
            let stats = gateway.core.as_ref().expect("the gateway has restarted").stats();
            assert_eq!((stats.requests, stats.conversations, stats.tokens), (0, 0, 0));
            assert_eq!((stats.waiting_tokens, stats.waiting_pieces, stats.sent_tokens), (0, 0, 0));
            assert_eq!(stats.preferring_pieces, 0);
        }
        for replica in &mut self.replicas {
            replica.epoch_mut().assert_idle(self.now);
        }
    }

    /// Returns the latencies of a few new requests that are sent one after another.
    pub(crate) fn probe_latencies(&mut self) -> Vec<Micros> {
        const PROBE_COUNT: usize = 6;
        let tenant = ClientTenant::new("late");

        self.clients.reset_statistics();
        for _ in 0..PROBE_COUNT {
            self.send_conversation(tenant, SECOND, 100);
            self.run_for(SECOND / 20);
        }
        self.run_for(SECOND);

        let latencies = self.clients.latencies.remove(tenant.name).unwrap_or_default();
        assert_eq!(latencies.len(), PROBE_COUNT, "not all probes are answered");
        latencies
    }
}
