//! The simulation's clients: they create requests, keep track of them, and check every response.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use dispatch::{
    AdmissionError, Event, Item, LaneId, RequestId, ScoringFailure, ScoringOutcome, ScoringRequest, TenantId,
};
use protocol::{Disagreement, Piece, PieceId, ReplicaAnswer, Tag, Tail};

use super::score::{POISON, VOCAB, fingerprint, score};
use super::world::{LATE, Micros, SECOND, SeededRandom, Simulation, SimulationEvent, at};

/// A client's request, independent of a gateway.
#[derive(Clone)]
pub(super) struct ClientRequest {
    pub(super) tenant: &'static str,
    pub(super) weight: u32,
    pub(super) lane: u64,
    pub(super) since: Micros,
    pub(super) deadline: Micros,
    /// The conversations of each item. Several of them have a common prompt.
    pub(super) items: Vec<Conversations>,
}

pub(super) type Conversations = Vec<Arc<[u32]>>;

/// A request that a gateway has accepted.
struct TrackedRequest {
    ask: ClientRequest,
    gateway: usize,
    answered: BTreeSet<(usize, usize)>,
    /// The numbers of conversations with a score and of sent tokens.
    scored: u64,
    sent: u64,
    /// The generation of its scores.
    generation: Option<u64>,
    /// The last destination of each conversation.
    places: HashMap<(usize, usize), SentConversation>,
    pieces: Vec<PieceId>,
}

/// A conversation that was sent to a replica.
struct SentConversation {
    link: usize,
    tag: Tag,
    /// True if the replica has responded to it.
    spoken: bool,
}

#[derive(Default)]
pub(super) struct ClientRecords {
    next: u64,
    open: HashMap<RequestId, TrackedRequest>,
    /// True if a rank has ever reported a wrong result.
    pub(super) had_wrong_results: bool,
    /// The number of requests that wait for a live gateway.
    pub(super) looking: usize,
    pub(super) scores: u64,
    pub(super) failures: BTreeMap<String, u64>,
    pub(super) refusals: u64,
    /// The last refusal.
    pub(super) refused: Option<AdmissionError>,
    /// The lane of new requests; `None` for a random one.
    pub(super) lane: Option<u64>,
    /// Counters of rare events.
    pub(super) seen: BTreeMap<&'static str, u64>,
    /// Sent tokens by tenant.
    pub(super) sent: BTreeMap<&'static str, u64>,
    /// Sent tokens of requests in which every conversation has a score, by tenant.
    pub(super) whole: BTreeMap<&'static str, u64>,
    pub(super) waits: BTreeMap<&'static str, Vec<Micros>>,
    /// The number of latencies to skip after each recorded one.
    pub(super) skipped: u64,
}

/// Returns random tokens. They share no prefix with others.
pub(super) fn words(random: &mut SeededRandom, tokens: u64) -> Vec<u32> {
    (0..tokens).map(|_| 1000 + random.below(u64::from(VOCAB) - 1000) as u32).collect()
}

/// Returns conversations with a common prompt.
pub(super) fn group(random: &mut SeededRandom, responses: u64, prompt: u64, longest: u64) -> Conversations {
    let prompt = words(random, prompt);
    let response = |_| {
        let tokens = random.between(1, longest);
        [&prompt[..], &words(random, tokens)].concat().into()
    };
    (0..responses).map(response).collect()
}

// === impl ClientRequest ===

impl ClientRequest {
    fn conversations(&self) -> u64 {
        self.items.iter().map(|item| item.len() as u64).sum()
    }
}

// === impl ClientRecords ===

impl ClientRecords {
    /// Returns the number of requests without a complete response.
    pub(super) fn unanswered(&self) -> usize {
        self.open.len() + self.looking
    }

    /// Resets the counters, but keeps the open requests.
    pub(super) fn forget(&mut self) {
        (self.scores, self.refusals) = (0, 0);
        self.failures.clear();
        self.sent.clear();
        self.whole.clear();
        self.waits.clear();
    }

    pub(super) fn saw(&mut self, what: &'static str) {
        *self.seen.entry(what).or_default() += 1;
    }

    pub(super) fn answers(&self) -> u64 {
        self.scores + self.failures.values().sum::<u64>()
    }
}

// === impl Simulation ===

impl Simulation {
    /// Sends a request to a random gateway.
    pub(super) fn ask(&mut self, tenant: (&'static str, u32), patience: Micros, items: Vec<Conversations>) {
        let gateway = self.random.below(self.gateways.len() as u64) as usize;
        self.ask_at(gateway, tenant, patience, items);
    }

    /// Sends a request to this gateway, or to the next live one.
    pub(super) fn ask_at(
        &mut self,
        gateway: usize,
        (tenant, weight): (&'static str, u32),
        patience: Micros,
        items: Vec<Conversations>,
    ) {
        let lane = self.client_records.lane.unwrap_or_else(|| self.random.below(3));
        let (since, deadline) = (self.now, self.now + patience);
        self.client_records.looking += 1;
        self.submit_at(gateway, ClientRequest { tenant, weight, lane, since, deadline, items });
    }

    /// Checks that every request is answered, every process is back, and no state is left.
    pub(super) fn check_calm(&mut self) {
        assert_eq!(self.client_records.unanswered(), 0, "not all is answered");
        for gateway in &self.gateways {
            let stats = gateway.core.as_ref().expect("it is back").stats();
            assert_eq!((stats.requests, stats.conversations, stats.tokens), (0, 0, 0));
            assert_eq!((stats.waiting_tokens, stats.waiting_pieces, stats.sent_tokens), (0, 0, 0));
        }
        let now = self.now;
        for replica in &mut self.replicas {
            replica.epoch.as_mut().expect("it is back").check_idle(now);
        }
    }

    /// Returns the latencies of new requests that are sent one after another.
    pub(super) fn late_waits(&mut self) -> Vec<Micros> {
        self.client_records.forget();
        for _ in 0..6 {
            let what = vec![words(&mut self.random, 100).into()];
            self.ask(("late", 1), SECOND, vec![what]);
            self.run_for(SECOND / 20);
        }
        self.run_for(SECOND);
        let waits = self.client_records.waits.remove("late").unwrap_or_default();
        assert_eq!(waits.len(), 6, "not all is answered");
        waits
    }

    /// Sends a request to a live gateway, or waits until there is one.
    pub(super) fn submit(&mut self, ask: ClientRequest) {
        let first = self.random.below(self.gateways.len() as u64) as usize;
        self.submit_at(first, ask);
    }

    fn submit_at(&mut self, first: usize, ask: ClientRequest) {
        let numbers = (0..self.gateways.len()).map(|number| (first + number) % self.gateways.len());
        let alive = numbers.into_iter().find(|number| self.gateways[*number].core.is_some());
        match alive {
            _ if self.now >= ask.deadline => {
                assert!(self.had_faults);
                self.client_records.looking -= 1;
                *self.client_records.failures.entry("given up".to_owned()).or_default() += ask.conversations();
            }
            None => self.post(10_000, SimulationEvent::ClientRequest(ask)),
            Some(gateway) => {
                self.client_records.looking -= 1;
                self.admit(gateway, ask);
            }
        }
    }

    pub(super) fn admit(&mut self, gateway: usize, ask: ClientRequest) {
        let id = RequestId(self.client_records.next);
        self.client_records.next += 1;
        let request = ScoringRequest {
            id,
            tenant: TenantId::new(ask.tenant),
            weight: ask.weight.try_into().unwrap(),
            lane: LaneId(ask.lane),
            is_row: false,
            received: at(ask.since),
            deadline: at(ask.deadline),
            items: ask.items.iter().map(|item| Item::new(item, item[0].len() / 2)).collect(),
            traceparent: Arc::default(),
            adapter: Arc::default(),
            generation: None,
        };
        self.gateways[gateway].unanswered += ask.conversations();
        let (answered, places, pieces) = (BTreeSet::new(), HashMap::new(), Vec::new());
        let generation = None;
        self.client_records
            .open
            .insert(id, TrackedRequest { ask, gateway, answered, scored: 0, sent: 0, generation, places, pieces });
        self.tell(gateway, Event::Admit(request));
    }

    /// Cancels a recent request whose deadline has not passed.
    pub(super) fn cancel(&mut self) {
        let skip = self.random.below(20);
        let in_time =
            |id: &RequestId| self.client_records.open.get(id).is_some_and(|asked| asked.ask.deadline > self.now);
        let newest = (0..self.client_records.next).rev().map(RequestId).filter(in_time);
        let Some(id) = newest.take(skip as usize + 1).last() else { return };
        let gateway = self.close(id);
        self.tell(gateway, Event::Cancel(id));
    }

    /// Sends the requests of a dead gateway to others.
    pub(super) fn ask_elsewhere(&mut self, gateway: usize) {
        let of_it = |(id, asked): (&RequestId, &TrackedRequest)| (asked.gateway == gateway).then_some(*id);
        let lost: BTreeSet<RequestId> = self.client_records.open.iter().filter_map(of_it).collect();
        for id in lost {
            let ask = self.client_records.open.remove(&id).unwrap().ask;
            self.client_records.saw("asked elsewhere");
            self.client_records.looking += 1;
            let after = self.random.below(20_000);
            self.post(after, SimulationEvent::ClientRequest(ask));
        }
        self.gateways[gateway].unanswered = 0;
    }

    fn close(&mut self, id: RequestId) -> usize {
        let TrackedRequest { ask, gateway, answered, pieces, .. } = self.client_records.open.remove(&id).unwrap();
        let it = &mut self.gateways[gateway];
        it.unanswered -= ask.conversations() - answered.len() as u64;
        for piece in pieces {
            it.pieces.remove(&piece);
        }
        gateway
    }

    pub(super) fn refused(&mut self, id: RequestId, refusal: AdmissionError) {
        let asked = &self.client_records.open[&id];
        assert!(asked.answered.is_empty() && asked.places.is_empty(), "refused after it came in");
        assert!(matches!(refusal, AdmissionError::Full { .. } | AdmissionError::Deadline { .. }), "{refusal}");
        self.close(id);
        self.client_records.refused = Some(refusal);
        self.client_records.refusals += 1;
    }

    pub(super) fn note_sent(&mut self, gateway: usize, link: usize, request: RequestId, piece: &Piece) {
        let Piece { tag, prefix, tails, .. } = piece;
        let asked = self.client_records.open.get_mut(&request).expect("what is sent was asked for");
        let same = |item: &Conversations, tail: &Tail| {
            let tokens = prefix.iter().chain(tail.ids.iter());
            item.get(tail.conversation as usize).is_some_and(|it| tokens.eq(it.iter()))
        };
        let found = || asked.ask.items.iter().position(|item| same(item, &tails[0])).expect("it was asked for");
        let pieces = &mut self.gateways[gateway].pieces;
        let (_, item) = *pieces.entry(tag.piece).or_insert_with(|| (request, found()));
        if tag.attempt == 1 {
            asked.pieces.push(tag.piece);
            asked.sent += piece.tokens();
            *self.client_records.sent.entry(asked.ask.tenant).or_default() += piece.tokens();
        }
        for tail in tails {
            assert!(same(&asked.ask.items[item], tail));
            let conversation = (item, tail.conversation as usize);
            assert!(!asked.answered.contains(&conversation), "sent after it was answered");
            let place = SentConversation { link, tag: *tag, spoken: false };
            if let Some(before) = asked.places.insert(conversation, place) {
                let over = before.spoken || !self.links[before.link].gateway_end;
                assert!(over, "{:?} is sent again while it may still be answered", before.tag);
            }
        }
    }

    /// Records that a replica has responded to these conversations.
    pub(super) fn spoken(&mut self, gateway: usize, link: usize, answers: &[ReplicaAnswer]) {
        for ReplicaAnswer { tag, conversation, .. } in answers {
            let Some((request, item)) = self.gateways[gateway].pieces.get(&tag.piece) else { continue };
            let asked = self.client_records.open.get_mut(request).expect("its pieces are forgotten with it");
            let place = asked.places.get_mut(&(*item, *conversation));
            place.filter(|it| (it.link, it.tag) == (link, *tag)).into_iter().for_each(|it| it.spoken = true);
        }
    }

    pub(super) fn answered(&mut self, gateway: usize, outcome: ScoringOutcome) {
        let ScoringOutcome { request, item, conversation, result, .. } = outcome;
        let asked = self.client_records.open.get_mut(&request).expect("answered after its end");
        assert_eq!(asked.gateway, gateway);
        assert!(asked.answered.insert((item, conversation)), "answered twice");
        self.gateways[gateway].unanswered -= 1;
        let ClientRequest { tenant, since, deadline, .. } = asked.ask;
        let tokens = &asked.ask.items[item][conversation];
        let poisoned = tokens.contains(&POISON);
        match &result {
            Ok(it) => {
                let expected = score(tokens, it.stamp.generation, self.shape.ranks);
                assert_eq!(it.outputs.score.to_bits(), expected.to_bits(), "a wrong score");
                assert_eq!(it.fingerprint, fingerprint(it.stamp.generation));
                let link = &self.links[asked.places[&(item, conversation)].link];
                assert_eq!(
                    (self.replicas[link.replica].id, link.epoch),
                    (it.replica, it.stamp.epoch),
                    "of another life"
                );
                assert!(self.now < deadline, "a score after the deadline");
                let first = *asked.generation.get_or_insert(it.stamp.generation);
                assert_eq!(first, it.stamp.generation, "scores of several versions in one request");
                asked.scored += 1;
                self.client_records.scores += 1;
                if self.client_records.scores.is_multiple_of(self.client_records.skipped + 1) {
                    self.client_records.waits.entry(tenant).or_default().push(self.now - since);
                }
            }
            Err(failure) => {
                let allowed = match failure {
                    // a request without any sent part fails as soon as it cannot finish in time
                    ScoringFailure::DeadlineExceeded if asked.places.is_empty() => self.now <= deadline + LATE,
                    ScoringFailure::DeadlineExceeded => {
                        (deadline..=deadline + LATE).contains(&self.now) && deadline < self.recovered_at
                    }
                    ScoringFailure::Unavailable => self.had_faults,
                    ScoringFailure::WeightsGone => self.had_faults && asked.generation.is_some(),
                    ScoringFailure::Disagreement(Disagreement::NotFinite) => {
                        poisoned || self.client_records.had_wrong_results
                    }
                    ScoringFailure::Disagreement(_) => self.client_records.had_wrong_results,
                    ScoringFailure::Replica(_) => self.client_records.had_wrong_results,
                };
                assert!(allowed, "{failure} at {} with a deadline at {deadline}", self.now);
                *self.client_records.failures.entry(failure.to_string()).or_default() += 1;
            }
        }
        if asked.answered.len() as u64 == asked.ask.conversations() {
            if asked.scored == asked.ask.conversations() {
                *self.client_records.whole.entry(tenant).or_default() += asked.sent;
            }
            self.close(request);
        }
    }
}
