//! The ledger of admitted requests, their pieces, and the attempts to compute them.
//!
//! A piece is either queued or at exactly one replica. An answer must name the piece, the current attempt, and a
//! conversation without an answer; any other answer changes nothing. So no conversation is lost or answered twice.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use protocol::{PieceId, Tag, Tail};

use crate::admission::Size;
use crate::request::{PieceRange, prompt_hash};
use crate::routing::PieceNeeds;
use crate::{
    ComputedScore, LaneId, QueueKey, ReplicaId, RequestId, ScoringFailure, ScoringOutcome, ScoringRequest, Time,
    Version,
};

/// All admitted requests that are not completely answered.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    requests: HashMap<RequestId, LedgerEntry>,
    /// Boxed, because up to half of a hash table is empty.
    pieces: HashMap<PieceId, Box<Piece>>,
    deadlines: BTreeSet<(Time, RequestId)>,
    sent: BTreeMap<ReplicaId, BTreeSet<PieceId>>,
    next: u64,
}

#[derive(Debug)]
struct LedgerEntry {
    share: QueueKey,
    traceparent: Arc<str>,
    adapter: Arc<str>,
    /// The version that it began with, or that it was requested for.
    version: Option<Version>,
    is_pinned: bool,
    is_row: bool,
    received: Time,
    admitted: Time,
    deadline: Time,
    pieces: BTreeSet<PieceId>,
    /// Tokens at admission, and those of them that are not answered.
    tokens: u64,
    left: u64,
    is_begun: bool,
    has_scores: bool,
}

/// Properties of the request that a piece belongs to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestProgress {
    pub(crate) request: RequestId,
    pub(crate) lane: LaneId,
    pub(crate) is_row: bool,
    pub(crate) received: Time,
    pub(crate) deadline: Time,
    /// Tokens at admission, and those of them that are not answered.
    pub(crate) tokens: u64,
    pub(crate) left: u64,
    /// True if a piece of it was sent.
    pub(crate) is_begun: bool,
}

#[derive(Debug)]
pub(crate) struct Piece {
    request: RequestId,
    item: usize,
    /// Index of its first conversation in the item.
    first: usize,
    prefix: Arc<[u32]>,
    prompt: Option<u64>,
    conversations: Vec<Conversation>,
    /// Tokens held: the prefix until the piece is removed, and each tail until it is answered.
    tokens: u64,
    /// Number of conversations without an answer, and of those among them that the replica has not reported on.
    unanswered: usize,
    open: usize,
    attempt: u32,
    sent: Option<Sent>,
    /// The replica at which it failed last.
    failed_at: Option<ReplicaId>,
}

#[derive(Debug)]
struct Conversation {
    /// The conversation as the replica gets it. Its token ids are dropped when it is answered.
    tail: Tail,
    state: State,
    /// The replica whose score was not finite.
    not_finite_at: Option<ReplicaId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    Failed,
    Answered,
}

#[derive(Debug, Clone, Copy)]
struct Sent {
    replica: ReplicaId,
    at: Time,
    tokens: u64,
}

/// The resources that are released when a piece, or one of its conversations, is finished.
#[derive(Debug)]
pub(crate) struct Freed {
    /// The replica that has the piece, and the credits taken there. None if the piece is queued, or if only a
    /// conversation is finished.
    pub(crate) sent: Option<(ReplicaId, u64)>,
    pub(crate) tag: Tag,
    pub(crate) share: QueueKey,
    pub(crate) size: Size,
    /// Answers for the conversations that had none.
    pub(crate) outcomes: Vec<ScoringOutcome>,
}

// === impl Ledger ===

impl Ledger {
    pub(crate) fn knows(&self, request: RequestId) -> bool {
        self.requests.contains_key(&request)
    }

    pub(crate) fn requests(&self) -> usize {
        self.requests.len()
    }

    /// Records a request that is split into pieces. With a version, only replicas of that version get it. Returns the id
    /// and the tokens of each piece.
    pub(crate) fn open(
        &mut self,
        now: Time,
        request: &ScoringRequest,
        version: Option<Version>,
        cuts: Vec<PieceRange>,
    ) -> Vec<(PieceId, u64)> {
        let mut named = Vec::with_capacity(cuts.len());
        for cut in cuts {
            let Some(item) = request.items.get(cut.item) else { continue };
            let id = PieceId(self.next);
            self.next += 1;
            let tails = item.tails.get(cut.conversations.clone()).unwrap_or_default();
            let conversation =
                |tail: &Tail| Conversation { tail: tail.clone(), state: State::Open, not_finite_at: None };
            let piece = Piece {
                request: request.id,
                item: cut.item,
                first: cut.conversations.start,
                prefix: Arc::clone(&item.prefix),
                prompt: prompt_hash(&item.prefix),
                conversations: tails.iter().map(conversation).collect(),
                tokens: cut.tokens,
                unanswered: tails.len(),
                open: tails.len(),
                attempt: 0,
                sent: None,
                failed_at: None,
            };
            self.pieces.insert(id, Box::new(piece));
            named.push((id, cut.tokens));
        }
        let (admitted, deadline) = (now, request.deadline);
        let pieces = named.iter().map(|(id, _)| *id).collect();
        let tokens = named.iter().map(|(_, tokens)| tokens).sum();
        self.deadlines.insert((deadline, request.id));
        let entry = LedgerEntry {
            share: request.share(),
            traceparent: Arc::clone(&request.traceparent),
            adapter: Arc::clone(&request.adapter),
            is_pinned: version.is_some(),
            version,
            is_row: request.is_row,
            received: request.received,
            admitted,
            deadline,
            pieces,
            tokens,
            left: tokens,
            is_begun: false,
            has_scores: false,
        };
        self.requests.insert(request.id, entry);
        named
    }

    pub(crate) fn piece(&self, id: PieceId) -> Option<&Piece> {
        self.pieces.get(&id).map(Box::as_ref)
    }

    pub(crate) fn share(&self, id: PieceId) -> Option<&QueueKey> {
        let piece = self.pieces.get(&id)?;
        self.requests.get(&piece.request).map(|entry| &entry.share)
    }

    /// Returns the request that a piece belongs to.
    pub(crate) fn call(&self, id: PieceId) -> Option<RequestProgress> {
        let request = self.pieces.get(&id)?.request;
        let entry = self.requests.get(&request)?;
        let &LedgerEntry { is_row, received, deadline, tokens, left, is_begun, .. } = entry;
        Some(RequestProgress { request, lane: entry.share.lane, is_row, received, deadline, tokens, left, is_begun })
    }

    /// Returns the name of the adapter that a piece is computed with; empty for the model itself.
    pub(crate) fn adapter(&self, id: PieceId) -> &str {
        let entry = self.pieces.get(&id).and_then(|piece| self.requests.get(&piece.request));
        entry.map_or("", |entry| &entry.adapter)
    }

    /// Returns the time at which a piece was admitted.
    pub(crate) fn admitted(&self, id: PieceId) -> Option<Time> {
        let piece = self.pieces.get(&id)?;
        self.requests.get(&piece.request).map(|entry| entry.admitted)
    }

    /// Returns the version that the request of a piece began with.
    pub(crate) fn version(&self, id: PieceId) -> Option<&Version> {
        self.requests.get(&self.pieces.get(&id)?.request)?.version.as_ref()
    }

    /// Returns the waiting pieces of all requests that have begun, with the version of each.
    pub(crate) fn waiting_of_begun(&self) -> Vec<(PieceId, Version)> {
        let begun = self.requests.values().filter_map(|entry| Some((entry, entry.version.as_ref()?)));
        let pieces = begun.flat_map(|(entry, version)| entry.pieces.iter().map(move |id| (*id, version)));
        pieces.filter(|(id, _)| !self.is_sent(*id)).map(|(id, version)| (id, version.clone())).collect()
    }

    /// Returns true if a replica has the piece.
    pub(crate) fn is_sent(&self, id: PieceId) -> bool {
        self.pieces.get(&id).is_some_and(|piece| piece.sent.is_some())
    }

    /// Returns true if the request cannot begin again with another version: it was requested for one, or has scores.
    pub(crate) fn is_bound(&self, request: RequestId) -> bool {
        self.requests.get(&request).is_some_and(|entry| entry.is_pinned || entry.has_scores)
    }

    /// Lets a request begin again with any version.
    pub(crate) fn unbind(&mut self, request: RequestId) {
        self.requests.get_mut(&request).into_iter().for_each(|entry| entry.version = None);
    }

    /// Records that a piece is sent to a replica of this version. Returns its request, and the piece as the replica gets
    /// it.
    pub(crate) fn send(
        &mut self,
        now: Time,
        id: PieceId,
        (replica, version): (ReplicaId, &Version),
        urgent: bool,
    ) -> Option<(RequestId, protocol::Piece)> {
        let piece = self.pieces.get_mut(&id)?;
        let entry = self.requests.get_mut(&piece.request)?;
        entry.is_begun = true;
        entry.version.get_or_insert_with(|| version.clone());
        piece.attempt += 1;
        piece.sent = Some(Sent { replica, at: now, tokens: piece.tokens });
        self.sent.entry(replica).or_default().insert(id);
        let sent = protocol::Piece {
            tag: Tag { piece: id, attempt: piece.attempt },
            prefix: Arc::clone(&piece.prefix),
            tails: piece.to_compute(),
            urgent,
            adapter: Arc::clone(&entry.adapter),
            deadline: entry.deadline.since(Time::default()),
            traceparent: Arc::clone(&entry.traceparent),
        };
        Some((piece.request, sent))
    }

    /// Returns true if a replica may answer a conversation: it has the piece in this attempt, and the conversation is
    /// open.
    pub(crate) fn expects(&self, replica: ReplicaId, tag: Tag, conversation: usize) -> bool {
        let Some(piece) = self.pieces.get(&tag.piece).filter(|piece| piece.attempt == tag.attempt) else {
            return false;
        };
        let at = piece.sent.is_some_and(|sent| sent.replica == replica);
        at && piece.get(conversation).is_some_and(|it| it.state == State::Open)
    }

    /// Returns the number of positions at which a conversation is read besides its end.
    pub(crate) fn read_positions(&self, id: PieceId, conversation: usize) -> usize {
        self.pieces.get(&id).and_then(|piece| piece.get(conversation)).map_or(0, |it| it.tail.readout.positions.len())
    }

    /// Answers an open conversation and returns what that releases.
    pub(crate) fn answer(
        &mut self,
        now: Time,
        (id, conversation): (PieceId, usize),
        result: Result<ComputedScore, ScoringFailure>,
    ) -> Option<Freed> {
        let piece = self.pieces.get_mut(&id)?;
        let entry = self.requests.get_mut(&piece.request)?;
        let is_scored = result.is_ok();
        let outcome = piece.outcome(now, entry.admitted, conversation, result);
        let tokens = piece.answered(conversation)?;
        entry.left -= tokens;
        entry.has_scores |= is_scored;
        let tag = Tag { piece: id, attempt: piece.attempt };
        let size = Size { tokens, conversations: 1 };
        Some(Freed { sent: None, tag, share: entry.share.clone(), size, outcomes: vec![outcome] })
    }

    /// Marks an open conversation as failed, so that it is sent again.
    pub(crate) fn failed(&mut self, id: PieceId, conversation: usize, not_finite: bool) {
        let Some(piece) = self.pieces.get_mut(&id) else { return };
        let Some(replica) = piece.sent.map(|sent| sent.replica) else { return };
        if let Some(it) = piece.get_mut(conversation).filter(|it| it.state == State::Open) {
            it.state = State::Failed;
            it.not_finite_at = not_finite.then_some(replica);
            piece.open -= 1;
            piece.failed_at = Some(replica);
        }
    }

    /// Returns the replica whose score for a conversation was not finite in an earlier attempt.
    pub(crate) fn not_finite_at(&self, id: PieceId, conversation: usize) -> Option<ReplicaId> {
        self.pieces.get(&id)?.get(conversation)?.not_finite_at
    }

    /// Takes a piece back from its replica if the replica has reported on all of it or is `gone`. Returns the replica
    /// and the credits taken there.
    pub(crate) fn take_back(&mut self, id: PieceId, gone: bool) -> Option<(ReplicaId, u64)> {
        let piece = self.pieces.get_mut(&id).filter(|piece| piece.open == 0 || gone)?;
        let sent = piece.sent.take()?;
        if piece.open > 0 {
            piece.failed_at = Some(sent.replica);
        }
        let failed = piece.conversations.iter_mut().filter(|it| it.state == State::Failed);
        failed.for_each(|it| it.state = State::Open);
        piece.open = piece.unanswered;
        self.forget_sent(sent.replica, id);
        Some((sent.replica, sent.tokens))
    }

    /// Returns the pieces at a replica, in order of admission.
    pub(crate) fn sent_to(&self, replica: ReplicaId) -> Vec<PieceId> {
        self.sent.get(&replica).into_iter().flatten().copied().collect()
    }

    /// Returns a request whose deadline has passed.
    pub(crate) fn expired(&self, now: Time) -> Option<RequestId> {
        self.deadlines.first().filter(|(deadline, _)| *deadline <= now).map(|(_, request)| *request)
    }

    /// Returns the next deadline.
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Returns the unfinished pieces of a request.
    pub(crate) fn pieces_of(&self, request: RequestId) -> Vec<PieceId> {
        self.requests.get(&request).into_iter().flat_map(|entry| &entry.pieces).copied().collect()
    }

    /// Removes a piece, and its request with the last piece. Conversations without an answer get `failure`.
    pub(crate) fn remove(&mut self, now: Time, id: PieceId, failure: &ScoringFailure) -> Option<Freed> {
        let piece = self.pieces.remove(&id)?;
        let entry = self.requests.get_mut(&piece.request)?;
        let unanswered = piece.to_compute().into_iter();
        let outcome = |tail: Tail| piece.outcome(now, entry.admitted, tail.conversation as usize, Err(failure.clone()));
        let outcomes = unanswered.map(outcome).collect();
        let share = entry.share.clone();
        entry.pieces.remove(&id);
        entry.left -= piece.tokens;
        if entry.pieces.is_empty() {
            self.deadlines.remove(&(entry.deadline, piece.request));
            self.requests.remove(&piece.request);
        }
        if let Some(sent) = piece.sent {
            self.forget_sent(sent.replica, id);
        }
        let tag = Tag { piece: id, attempt: piece.attempt };
        let sent = piece.sent.map(|sent| (sent.replica, sent.tokens));
        Some(Freed { sent, tag, share, size: piece.size(), outcomes })
    }

    fn forget_sent(&mut self, replica: ReplicaId, id: PieceId) {
        if let Some(pieces) = self.sent.get_mut(&replica) {
            pieces.remove(&id);
            if pieces.is_empty() {
                self.sent.remove(&replica);
            }
        }
    }
}

// === impl Piece ===

impl Piece {
    /// Returns the properties by which a replica is chosen.
    pub(crate) fn wanted(&self) -> PieceNeeds {
        PieceNeeds { tokens: self.size().tokens, prompt: self.prompt, avoid: self.failed_at, urgent: false }
    }

    /// Returns the number of times it was sent.
    pub(crate) fn attempts(&self) -> u32 {
        self.attempt
    }

    /// Returns the work that is held for it.
    pub(crate) fn size(&self) -> Size {
        Size { tokens: self.tokens, conversations: self.unanswered as u64 }
    }

    fn to_compute(&self) -> Vec<Tail> {
        let unanswered = self.conversations.iter().filter(|it| it.state != State::Answered);
        unanswered.map(|it| it.tail.clone()).collect()
    }

    fn get(&self, conversation: usize) -> Option<&Conversation> {
        self.conversations.get(conversation.checked_sub(self.first)?)
    }

    fn get_mut(&mut self, conversation: usize) -> Option<&mut Conversation> {
        self.conversations.get_mut(conversation.checked_sub(self.first)?)
    }

    /// Marks an open conversation as answered. Returns the number of tokens released.
    fn answered(&mut self, conversation: usize) -> Option<u64> {
        let it = self.get_mut(conversation).filter(|it| it.state == State::Open)?;
        it.state = State::Answered;
        let tokens = std::mem::take(&mut it.tail.ids).len() as u64;
        self.open -= 1;
        self.unanswered -= 1;
        self.tokens -= tokens;
        Some(tokens)
    }

    fn outcome(
        &self,
        now: Time,
        admitted: Time,
        number: usize,
        result: Result<ComputedScore, ScoringFailure>,
    ) -> ScoringOutcome {
        let sent = self.sent.map_or(now, |sent| sent.at);
        let (queued, computed): (Duration, Duration) = (sent.since(admitted), now.since(sent));
        let tail = self.get(number).map_or(0, |it| it.tail.ids.len());
        let tokens = (self.prefix.len() + tail) as u64;
        ScoringOutcome {
            request: self.request,
            item: self.item,
            conversation: number,
            tokens,
            result,
            queued,
            computed,
        }
    }
}
