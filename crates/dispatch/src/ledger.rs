//! The ledger of admitted requests, their pieces, and the attempts to compute them.
//!
//! A piece is either queued or at exactly one replica. An answer must name the piece, the current attempt, and a
//! conversation without an answer; any other answer changes nothing. So no conversation is lost or answered twice.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use protocol::{PieceId, Tag, Tail};

use crate::load::{PieceWork, Prompt};
use crate::replica::Announcement;
use crate::request::{PieceRange, prompt_hash};
use crate::routing::{PieceNeeds, PrefixQuery};
use crate::sent_work::SentWork;
use crate::work_size::WorkSize;
use crate::{
    ComputedScore, LaneId, QueueKey, ReplicaId, RequestId, ScoringFailure, ScoringOutcome, ScoringRequest, Time,
    Version,
};

/// All admitted requests that are not completely answered.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    requests: HashMap<RequestId, LedgerEntry>,
    /// Boxed, because up to half of a hash table is empty.
    pieces: HashMap<PieceId, Box<TrackedPiece>>,
    deadlines: BTreeSet<(Time, RequestId)>,
    pieces_by_replica: BTreeMap<ReplicaId, BTreeSet<PieceId>>,
    sent_work: SentWork,
    next_piece_id: u64,
}

#[derive(Debug)]
struct LedgerEntry {
    queue_key: QueueKey,
    traceparent: Arc<str>,
    adapter: Arc<str>,
    /// The version that it began with, or that it was requested for.
    version: Option<Version>,
    /// True if it was requested for a generation.
    is_pinned: bool,
    is_row: bool,
    received: Time,
    admitted_at: Time,
    deadline: Time,
    stall_timeout: Option<Duration>,
    pieces: BTreeSet<PieceId>,
    /// Tokens at admission.
    tokens: u64,
    /// The work that is not answered.
    remaining: WorkSize,
    /// True if a piece of it was sent.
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
    pub(crate) stall_timeout: Option<Duration>,
    /// Tokens at admission.
    pub(crate) tokens: u64,
    /// The work that is not answered.
    pub(crate) remaining: WorkSize,
    /// True if a piece of it was sent.
    pub(crate) is_begun: bool,
}

/// A conversation of a piece.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConversationId {
    pub(crate) piece: PieceId,
    /// Index of the conversation in its item.
    pub(crate) index: usize,
}

/// A piece, from its admission until all its conversations are answered.
#[derive(Debug)]
pub(crate) struct TrackedPiece {
    request: RequestId,
    item: usize,
    /// Those of its item.
    joined_items: Option<Arc<[usize]>>,
    /// Index of its first conversation in the item.
    first_index: usize,
    prefix: Arc<[u32]>,
    prompt_hash: Option<u64>,
    /// Number of tokens of its longest conversation.
    max_conversation_tokens: u64,
    conversations: Box<[Conversation]>,
    /// The work that is held: the prefix until the piece is removed, and each conversation until it is answered.
    size: WorkSize,
    /// Number of conversations without an answer that the replica has not reported on in this attempt.
    open: usize,
    /// Number of times it was sent.
    attempt: u32,
    /// Number of times it was taken back from a slow replica.
    moves: u32,
    /// Boxed, because most pieces of a long queue have none.
    assignment: Option<Box<Assignment>>,
    /// The replica at which it failed last.
    failed_at: Option<ReplicaId>,
}

#[derive(Debug)]
struct Conversation {
    /// The conversation as the replica gets it. Its token ids are dropped when it is answered.
    tail: Tail,
    state: ConversationState,
    /// The replica whose score was not finite.
    not_finite_at: Option<ReplicaId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConversationState {
    Open,
    /// Failed in this attempt, and is sent again in the next one.
    Failed,
    Answered,
}

/// The replica that has a piece.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Assignment {
    pub(crate) replica: ReplicaId,
    sent_at: Time,
    /// The work of the piece when it was sent. Its tokens are the credits that it has taken there.
    pub(crate) work: PieceWork,
}

/// The resources that are released when a piece, or one of its conversations, is finished.
#[derive(Debug)]
pub(crate) struct Released {
    /// None if the piece is queued, or if only a conversation is finished.
    pub(crate) assignment: Option<Assignment>,
    pub(crate) tag: Tag,
    pub(crate) queue_key: QueueKey,
    pub(crate) size: WorkSize,
    /// Answers for the conversations that had none.
    pub(crate) outcomes: Vec<ScoringOutcome>,
}

// === impl Ledger ===

impl Ledger {
    pub(crate) fn contains(&self, request: RequestId) -> bool {
        self.requests.contains_key(&request)
    }

    pub(crate) fn request_count(&self) -> usize {
        self.requests.len()
    }

    /// Records a request that is split into pieces. With a version, only replicas of that version get it. Returns the
    /// id and the tokens of each piece.
    pub(crate) fn insert(
        &mut self,
        now: Time,
        request: &ScoringRequest,
        version: Option<Version>,
        ranges: Vec<PieceRange>,
    ) -> Vec<(PieceId, u64)> {
        let size = request.size_of(&ranges);
        let mut ids_and_tokens = Vec::with_capacity(ranges.len());
        for range in ranges {
            let Some(piece) = TrackedPiece::new(request, &range) else { continue };
            let id = PieceId(self.next_piece_id);
            self.next_piece_id += 1;

            self.pieces.insert(id, Box::new(piece));
            ids_and_tokens.push((id, range.tokens));
        }

        let entry = LedgerEntry {
            queue_key: QueueKey::for_request(request),
            traceparent: Arc::clone(&request.traceparent),
            adapter: Arc::clone(&request.adapter),
            is_pinned: version.is_some(),
            version,
            is_row: request.is_row,
            received: request.received,
            admitted_at: now,
            deadline: request.deadline,
            stall_timeout: request.stall_timeout,
            pieces: ids_and_tokens.iter().map(|(id, _)| *id).collect(),
            tokens: size.tokens,
            remaining: size,
            is_begun: false,
            has_scores: false,
        };
        self.requests.insert(request.id, entry);
        self.deadlines.insert((request.deadline, request.id));

        ids_and_tokens
    }

    pub(crate) fn sent_work(&self) -> &SentWork {
        &self.sent_work
    }

    pub(crate) fn piece(&self, id: PieceId) -> Option<&TrackedPiece> {
        self.pieces.get(&id).map(Box::as_ref)
    }

    /// Returns the entry of the request that a piece belongs to.
    fn entry_of(&self, id: PieceId) -> Option<&LedgerEntry> {
        self.requests.get(&self.pieces.get(&id)?.request)
    }

    pub(crate) fn queue_key(&self, id: PieceId) -> Option<&QueueKey> {
        self.entry_of(id).map(|entry| &entry.queue_key)
    }

    /// Returns the progress of the request that a piece belongs to.
    pub(crate) fn progress(&self, id: PieceId) -> Option<RequestProgress> {
        let request = self.pieces.get(&id)?.request;
        let entry = self.requests.get(&request)?;

        Some(RequestProgress {
            request,
            lane: entry.queue_key.lane,
            is_row: entry.is_row,
            received: entry.received,
            deadline: entry.deadline,
            stall_timeout: entry.stall_timeout,
            tokens: entry.tokens,
            remaining: entry.remaining,
            is_begun: entry.is_begun,
        })
    }

    /// Returns the name of the adapter that a piece is computed with; empty for the model itself.
    pub(crate) fn adapter(&self, id: PieceId) -> &str {
        self.entry_of(id).map_or("", |entry| &entry.adapter)
    }

    /// Returns the first conversation of a piece, to look for a replica that holds a prefix of it.
    pub(crate) fn prefix_query(&self, id: PieceId) -> Option<PrefixQuery<'_>> {
        let piece = self.pieces.get(&id)?;
        let entry = self.requests.get(&piece.request)?;
        let tail = &piece.conversations.first()?.tail;

        // A token that is read must be computed.
        let mut reusable_ids = [&piece.prefix[..], &tail.ids].concat();
        let first_read = tail.readout.positions.iter().min().map_or(reusable_ids.len(), |position| *position as usize);
        reusable_ids.truncate(first_read.saturating_sub(1));

        let tenant = entry.queue_key.tenant.as_str();
        let version = entry.version.as_ref();
        Some(PrefixQuery { tenant, adapter: &entry.adapter, version, reusable_ids, tokens: piece.size.tokens })
    }

    /// Returns the time at which a piece was admitted.
    pub(crate) fn admitted_at(&self, id: PieceId) -> Option<Time> {
        self.entry_of(id).map(|entry| entry.admitted_at)
    }

    /// Returns the version that the request of a piece began with, or was requested for.
    pub(crate) fn version(&self, id: PieceId) -> Option<&Version> {
        self.entry_of(id)?.version.as_ref()
    }

    /// Returns the waiting pieces of all requests that have a version, each with that version.
    pub(crate) fn waiting_with_version(&self) -> Vec<(PieceId, Version)> {
        let mut waiting = Vec::new();
        for entry in self.requests.values() {
            let Some(version) = &entry.version else { continue };
            let unsent = entry.pieces.iter().filter(|id| !self.is_sent(**id));
            waiting.extend(unsent.map(|id| (*id, version.clone())));
        }
        waiting
    }

    /// Returns true if a replica has the piece.
    pub(crate) fn is_sent(&self, id: PieceId) -> bool {
        self.pieces.get(&id).is_some_and(|piece| piece.assignment.is_some())
    }

    /// Returns the generation that the request of a piece names.
    pub(crate) fn pinned_generation(&self, id: PieceId) -> Option<u64> {
        let entry = self.entry_of(id).filter(|entry| entry.is_pinned)?;
        entry.version.as_ref().map(|version| version.generation)
    }

    pub(crate) fn has_scores(&self, request: RequestId) -> bool {
        self.requests.get(&request).is_some_and(|entry| entry.has_scores)
    }

    /// Lets a request begin again with this version; None for the served one.
    pub(crate) fn set_version(&mut self, request: RequestId, version: Option<Version>) {
        if let Some(entry) = self.requests.get_mut(&request) {
            entry.version = version;
        }
    }

    /// Records that a piece is sent to a replica. Returns its request, and the piece as the replica gets it.
    pub(crate) fn assign(
        &mut self,
        now: Time,
        id: PieceId,
        to: &Announcement,
        urgent: bool,
    ) -> Option<(RequestId, protocol::Piece)> {
        let piece = self.pieces.get_mut(&id)?;
        let entry = self.requests.get_mut(&piece.request)?;

        entry.is_begun = true;
        entry.version.get_or_insert_with(|| to.version.clone());
        piece.attempt += 1;
        piece.assignment = Some(Box::new(Assignment { replica: to.replica, sent_at: now, work: piece.work() }));
        self.sent_work.insert(id, piece.size, piece.max_conversation_tokens > to.step_tokens);
        self.pieces_by_replica.entry(to.replica).or_default().insert(id);

        let message = protocol::Piece {
            tag: Tag { piece: id, attempt: piece.attempt },
            prefix: Arc::clone(&piece.prefix),
            tails: piece.unanswered_tails(),
            urgent,
            is_for_served: !entry.is_pinned,
            adapter: Arc::clone(&entry.adapter),
            tenant: Some(entry.queue_key.tenant.name()),
            deadline: entry.deadline.since(Time::default()),
            traceparent: Arc::clone(&entry.traceparent),
        };
        Some((piece.request, message))
    }

    /// Returns true if a replica may answer a conversation: it has the piece in this attempt, and the conversation is
    /// open.
    pub(crate) fn expects(&self, replica: ReplicaId, tag: Tag, index: usize) -> bool {
        let Some(piece) = self.pieces.get(&tag.piece) else { return false };

        piece.attempt == tag.attempt
            && piece.assignment().is_some_and(|assignment| assignment.replica == replica)
            && piece.conversation(index).is_some_and(Conversation::is_open)
    }

    fn conversation(&self, id: ConversationId) -> Option<&Conversation> {
        self.pieces.get(&id.piece)?.conversation(id.index)
    }

    /// Returns the number of positions at which a conversation is read besides its end.
    pub(crate) fn read_positions(&self, id: ConversationId) -> usize {
        self.conversation(id).map_or(0, |conversation| conversation.tail.readout.positions.len())
    }

    /// Returns the replica whose score for a conversation was not finite in an earlier attempt.
    pub(crate) fn not_finite_at(&self, id: ConversationId) -> Option<ReplicaId> {
        self.conversation(id)?.not_finite_at
    }

    /// Answers an open conversation and returns what that releases.
    pub(crate) fn answer(
        &mut self,
        now: Time,
        id: ConversationId,
        result: Result<ComputedScore, ScoringFailure>,
    ) -> Option<Released> {
        let piece = self.pieces.get_mut(&id.piece)?;
        let entry = self.requests.get_mut(&piece.request)?;

        // The outcome comes first, because it counts the token ids that are then dropped.
        let is_scored = result.is_ok();
        let outcome = piece.outcome(now, entry.admitted_at, id.index, result);
        let size = piece.mark_answered(id.index)?;

        entry.remaining = entry.remaining.saturating_sub(size);
        entry.has_scores |= is_scored;

        Some(Released {
            assignment: None,
            tag: Tag { piece: id.piece, attempt: piece.attempt },
            queue_key: entry.queue_key.clone(),
            size,
            outcomes: vec![outcome],
        })
    }

    /// Lowers the length of a waiting piece to `limit`. Returns its longer conversations, which the caller must answer.
    pub(crate) fn take_longer_than(&mut self, id: PieceId, limit: u64) -> Vec<ConversationId> {
        let Some(piece) = self.pieces.get_mut(&id) else { return Vec::new() };
        let length = |tail: &Tail| (piece.prefix.len() + tail.ids.len()) as u64;
        let (longer, others): (Vec<_>, Vec<_>) =
            piece.unanswered_tails().into_iter().partition(|tail| length(tail) > limit);

        piece.max_conversation_tokens = others.iter().map(length).max().unwrap_or_default();
        longer.iter().map(|tail| ConversationId { piece: id, index: tail.conversation as usize }).collect()
    }

    /// Marks an open conversation as failed, so that it is sent again.
    pub(crate) fn mark_failed(&mut self, id: ConversationId, is_not_finite: bool) {
        let Some(piece) = self.pieces.get_mut(&id.piece) else { return };
        let Some(Assignment { replica, .. }) = piece.assignment() else { return };
        let Some(conversation) = piece.open_conversation_mut(id.index) else { return };

        conversation.state = ConversationState::Failed;
        conversation.not_finite_at = is_not_finite.then_some(replica);
        piece.open -= 1;
        piece.failed_at = Some(replica);
    }

    /// Returns true if the replica has reported on all conversations of a piece.
    pub(crate) fn is_attempt_complete(&self, id: PieceId) -> bool {
        self.pieces.get(&id).is_some_and(|piece| piece.open == 0)
    }

    /// Records that a piece leaves a slow replica. Returns the tag that it has there.
    pub(crate) fn record_move(&mut self, id: PieceId) -> Option<Tag> {
        let piece = self.pieces.get_mut(&id)?;
        piece.moves += 1;
        Some(Tag { piece: id, attempt: piece.attempt })
    }

    /// Takes a piece back from its replica. All its conversations without an answer are open again.
    pub(crate) fn take_back(&mut self, id: PieceId) -> Option<Assignment> {
        let piece = self.pieces.get_mut(&id)?;
        let assignment = *piece.assignment.take()?;
        if piece.open > 0 {
            piece.failed_at = Some(assignment.replica);
        }

        for conversation in &mut piece.conversations {
            if conversation.state == ConversationState::Failed {
                conversation.state = ConversationState::Open;
            }
        }
        piece.open = piece.size.conversations as usize;

        self.unassign(assignment, id);
        Some(assignment)
    }

    /// Returns the pieces at a replica, in order of admission.
    pub(crate) fn pieces_at(&self, replica: ReplicaId) -> Vec<PieceId> {
        self.pieces_by_replica.get(&replica).into_iter().flatten().copied().collect()
    }

    /// Returns a request whose deadline has passed.
    pub(crate) fn next_expired(&self, now: Time) -> Option<RequestId> {
        self.deadlines.first().filter(|(deadline, _)| *deadline <= now).map(|(_, request)| *request)
    }

    /// Returns the next deadline.
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Returns the time at which the request with the next deadline was admitted.
    pub(crate) fn most_urgent_admitted_at(&self) -> Option<Time> {
        let (_, request) = self.deadlines.first()?;
        Some(self.requests.get(request)?.admitted_at)
    }

    /// Returns the unfinished pieces of a request.
    pub(crate) fn pieces_of(&self, request: RequestId) -> Vec<PieceId> {
        self.requests.get(&request).into_iter().flat_map(|entry| &entry.pieces).copied().collect()
    }

    /// Removes a piece, and its request with the last piece. Conversations without an answer get `failure`.
    pub(crate) fn remove(&mut self, now: Time, id: PieceId, failure: &ScoringFailure) -> Option<Released> {
        let piece = self.pieces.remove(&id)?;
        let entry = self.requests.get_mut(&piece.request)?;

        let fail = |tail: Tail| piece.outcome(now, entry.admitted_at, tail.conversation as usize, Err(failure.clone()));
        let released = Released {
            assignment: piece.assignment(),
            tag: Tag { piece: id, attempt: piece.attempt },
            queue_key: entry.queue_key.clone(),
            size: piece.size(),
            outcomes: piece.unanswered_tails().into_iter().map(fail).collect(),
        };

        entry.pieces.remove(&id);
        entry.remaining = entry.remaining.saturating_sub(piece.size);
        if entry.pieces.is_empty() {
            self.deadlines.remove(&(entry.deadline, piece.request));
            self.requests.remove(&piece.request);
        }
        if let Some(assignment) = piece.assignment() {
            self.unassign(assignment, id);
        }

        Some(released)
    }

    fn unassign(&mut self, assignment: Assignment, id: PieceId) {
        let Assignment { replica, work, .. } = assignment;
        self.sent_work.remove(id, work.size);
        if let Some(pieces) = self.pieces_by_replica.get_mut(&replica) {
            pieces.remove(&id);
            if pieces.is_empty() {
                self.pieces_by_replica.remove(&replica);
            }
        }
    }
}

// === impl TrackedPiece ===

impl TrackedPiece {
    /// Creates the piece for a range of a request. Returns None if the request has no such item.
    fn new(request: &ScoringRequest, range: &PieceRange) -> Option<Self> {
        let item = request.items.get(range.item)?;
        let tails = item.tails.get(range.conversations.clone()).unwrap_or_default();
        let longest_tail = tails.iter().map(|tail| tail.ids.len()).max().unwrap_or_default();

        Some(Self {
            request: request.id,
            item: range.item,
            joined_items: item.joined_items.clone(),
            first_index: range.conversations.start,
            prefix: Arc::clone(&item.prefix),
            prompt_hash: prompt_hash(&item.prefix),
            max_conversation_tokens: (item.prefix.len() + longest_tail) as u64,
            conversations: tails.iter().cloned().map(Conversation::new).collect(),
            size: item.size_of(range.conversations.clone()),
            open: tails.len(),
            attempt: 0,
            moves: 0,
            assignment: None,
            failed_at: None,
        })
    }

    /// Returns the properties by which a replica is chosen.
    pub(crate) fn needs(&self) -> PieceNeeds {
        PieceNeeds {
            work: self.work(),
            max_conversation_tokens: self.max_conversation_tokens,
            avoid: self.failed_at,
            urgent: false,
            backlog_tokens: 0,
            tokens_behind: None,
        }
    }

    fn assignment(&self) -> Option<Assignment> {
        self.assignment.as_deref().copied()
    }

    fn work(&self) -> PieceWork {
        PieceWork { size: self.size, prompt: self.prompt_hash.map(|hash| Prompt { hash, tokens: self.prefix.len() }) }
    }

    /// Returns the number of times it was sent, except to slow replicas that it was taken back from.
    pub(crate) fn attempts(&self) -> u32 {
        self.attempt - self.moves
    }

    pub(crate) fn moves(&self) -> u32 {
        self.moves
    }

    /// Returns the work that is held for it.
    pub(crate) fn size(&self) -> WorkSize {
        self.size
    }

    fn unanswered_tails(&self) -> Vec<Tail> {
        let unanswered =
            self.conversations.iter().filter(|conversation| conversation.state != ConversationState::Answered);
        unanswered.map(|conversation| conversation.tail.clone()).collect()
    }

    /// Returns the conversation with this index in the item.
    fn conversation(&self, index: usize) -> Option<&Conversation> {
        self.conversations.get(index.checked_sub(self.first_index)?)
    }

    fn open_conversation_mut(&mut self, index: usize) -> Option<&mut Conversation> {
        self.conversations.get_mut(index.checked_sub(self.first_index)?).filter(|conversation| conversation.is_open())
    }

    /// Marks an open conversation as answered. Returns the work that this releases.
    fn mark_answered(&mut self, index: usize) -> Option<WorkSize> {
        let start = self.prefix.len();
        let conversation = self.open_conversation_mut(index)?;
        conversation.state = ConversationState::Answered;
        let size = WorkSize::of_tail(start..start + std::mem::take(&mut conversation.tail.ids).len());

        self.open -= 1;
        self.size = self.size.saturating_sub(size);
        Some(size)
    }

    fn outcome(
        &self,
        now: Time,
        admitted_at: Time,
        index: usize,
        result: Result<ComputedScore, ScoringFailure>,
    ) -> ScoringOutcome {
        let sent_at = self.assignment().map_or(now, |assignment| assignment.sent_at);
        let tail_tokens = self.conversation(index).map_or(0, |conversation| conversation.tail.ids.len());
        let (item, conversation) = match &self.joined_items {
            Some(items) => (items[index], 0),
            None => (self.item, index),
        };

        ScoringOutcome {
            request: self.request,
            item,
            conversation,
            tokens: (self.prefix.len() + tail_tokens) as u64,
            result,
            queued: sent_at.since(admitted_at),
            computed: now.since(sent_at),
        }
    }
}

// === impl Conversation ===

impl Conversation {
    fn new(tail: Tail) -> Self {
        Self { tail, state: ConversationState::Open, not_finite_at: None }
    }

    fn is_open(&self) -> bool {
        self.state == ConversationState::Open
    }
}
