//! The requests of an engine's model and their questions, from admission to the answer.
//!
//! A question waits in the fair queue, waits for a suitable server, or is at one server. Equal questions of a request are
//! asked once, because an engine's numbers vary from call to call.
//!
//! The conversations of a reward model's group follow the first one to its server, whose cache then has their prompt.
//! A judge's questions do not, because a critique takes much longer than its prompt.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use dispatch::{
    AdmissionError, ComputedScore, CoreStats, FairQueue, Item, QueueKey, QueueLimits, RequestId, Scope, ScoringFailure,
    ScoringOutcome, TenantId, Time,
};
use judge::CritiqueRule;
use limits::{Cost, shortfall};
use proto::v1::TenantStatus;
use sha2::{Digest as _, Sha256};
use tokio::sync::oneshot;
use tokio_util::sync::DropGuard;

use super::question::Question;
use super::window::Windows;
use crate::runner::{Admit, Totals};

/// Tokens of a turn between the calls of a tenant.
pub(super) const TURN_TOKENS: u64 = 8192;
/// Time after which a caller tries a full queue again.
const FULL_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The number of a question. Later ones have higher numbers.
pub(super) type QuestionId = u64;

/// All work that is not answered.
pub(super) struct Backlog {
    limits: QueueLimits,
    requests: HashMap<RequestId, OpenRequest>,
    deadlines: BTreeSet<(Time, RequestId)>,
    held_by_tenant: HashMap<TenantId, Cost>,

    questions: BTreeMap<QuestionId, OpenQuestion>,
    next_id: QuestionId,
    queue: FairQueue<QuestionId>,
    /// Questions that have had their turn: retries, and those that wait for the server of their group.
    due: VecDeque<QuestionId>,

    retried: u64,
    pub(super) scored: Totals,
}

struct OpenRequest {
    key: QueueKey,
    admitted: Time,
    deadline: Time,
    /// Its size in the limits of the queue.
    size: Cost,
    questions: Range<QuestionId>,
    outcomes: Vec<ScoringOutcome>,
    answer: oneshot::Sender<Result<Vec<ScoringOutcome>, AdmissionError>>,
}

/// A question without an answer.
pub(super) struct OpenQuestion {
    pub(super) question: Question,
    request: RequestId,
    places: Vec<Place>,
    /// The server that has got the first question of its group.
    group_server: Option<usize>,
    /// The server of each attempt that has failed.
    pub(super) failed_at: Vec<usize>,
    pub(super) attempt: Option<Attempt>,
    /// Attempts at servers that seem to hang. They go on, because the first answer counts.
    overdue: Vec<Attempt>,
}

/// The call in which a question is at a server. Dropping it cancels the call.
pub(super) struct Attempt {
    pub(super) id: AttemptId,
    pub(super) _cancel: DropGuard,
}

/// Identifies an attempt among those of its question.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct AttemptId {
    pub(super) server: usize,
    pub(super) sent: Time,
}

/// The place of a question in its request.
struct Place {
    item: usize,
    conversation: usize,
}

impl Backlog {
    pub(super) fn new(limits: QueueLimits) -> Self {
        Self {
            limits,
            requests: HashMap::new(),
            deadlines: BTreeSet::new(),
            held_by_tenant: HashMap::new(),
            questions: BTreeMap::new(),
            next_id: 0,
            queue: FairQueue::new(TURN_TOKENS),
            due: VecDeque::new(),
            retried: 0,
            scored: Totals::default(),
        }
    }

    /// Queues the questions of a request, or refuses it.
    pub(super) fn admit(&mut self, admit: Admit, now: Time) {
        let Admit { request, critique_rule, answer, .. } = admit;
        let tokens = request.items.iter().map(|item| item.stored_tokens() as u64).sum();
        let size = Cost { conversations: request.conversations(), tokens };
        if let Err(refusal) = self.check_room(&request.tenant, size) {
            return drop(answer.send(Err(refusal)));
        }

        let key = QueueKey { tenant: request.tenant, weight: request.weight, lane: request.lane };
        let first_id = self.next_id;
        let mut costs = Vec::new();
        for open in distinct_questions(request.id, &request.items, critique_rule.as_ref()) {
            costs.push((self.next_id, open.question.max_tokens()));
            self.questions.insert(self.next_id, open);
            self.next_id += 1;
        }
        self.queue.push(&costs, &key);

        let held = self.held_by_tenant.entry(key.tenant.clone()).or_default();
        held.conversations += size.conversations;
        held.tokens += size.tokens;

        let deadline = request.deadline;
        let questions = first_id..self.next_id;
        self.deadlines.insert((deadline, request.id));
        self.requests.insert(
            request.id,
            OpenRequest { key, admitted: now, deadline, size, questions, outcomes: Vec::new(), answer },
        );
    }

    /// Applies the rule of all queues: a tenant holds at most as much as it leaves free.
    fn check_room(&self, tenant: &TenantId, size: Cost) -> Result<(), AdmissionError> {
        let fits = |held: Cost, own: Cost| {
            shortfall(self.limits.tokens, held.tokens, own.tokens, size.tokens) == 0
                && shortfall(self.limits.conversations, held.conversations, own.conversations, size.conversations) == 0
        };
        if !fits(Cost::default(), Cost::default()) {
            return Err(AdmissionError::TooLarge { tokens: size.tokens, conversations: size.conversations });
        }
        if !fits(self.held(), self.held_by_tenant.get(tenant).copied().unwrap_or_default()) {
            return Err(AdmissionError::Full { scope: Scope::Tenant, retry_after: FULL_RETRY_DELAY });
        }
        Ok(())
    }

    fn held(&self) -> Cost {
        Cost {
            conversations: self.held_by_tenant.values().map(|held| held.conversations).sum(),
            tokens: self.held_by_tenant.values().map(|held| held.tokens).sum(),
        }
    }

    /// Takes the next question for a server. Questions that suit another server wait for that one, as far as the other
    /// windows hold them.
    pub(super) fn pop(&mut self, server: usize, windows: &Windows) -> Option<(QuestionId, &mut OpenQuestion)> {
        let suits = |id: &QuestionId| self.questions.get(id).is_some_and(|open| open.suits(server, windows));
        let mut found = self.due.iter().position(suits).and_then(|index| self.due.remove(index));
        while found.is_none() {
            if self.due.len() > windows.of_others(server) {
                found = self.due.pop_front();
                break;
            }
            let id = self.queue.pop()?;
            if suits(&id) { found = Some(id) } else { self.due.push_back(id) }
        }

        let id = found?;
        self.bind_group(id, server);
        Some((id, self.questions.get_mut(&id)?))
    }

    /// Lets the later conversations of a group follow a question to its server.
    fn bind_group(&mut self, id: QuestionId, server: usize) {
        let mut later = self.questions.range_mut(id..).map(|(_, open)| open);
        let Some(first) = later.next() else { return };
        if first.group_server.is_some() || !first.question.shares_prompt() {
            return;
        }
        let group = later.take_while(|open| Arc::ptr_eq(&open.question.prefix, &first.question.prefix));
        group.for_each(|open| open.group_server = Some(server));
        first.group_server = Some(server);
    }

    /// Returns a question, unless its caller has gone.
    pub(super) fn get_mut(&mut self, id: QuestionId) -> Option<&mut OpenQuestion> {
        self.questions.get_mut(&id)
    }

    /// Queues a question again whose attempt has ended, unless it has moved since.
    pub(super) fn retry(&mut self, id: QuestionId, attempt: AttemptId) {
        if self.is_current(id, attempt)
            && let Some(open) = self.questions.get_mut(&id)
        {
            open.attempt = None;
            self.due.push_back(id);
            self.retried += 1;
        }
    }

    /// Queues the questions of a server that hangs for the others.
    pub(super) fn move_from(&mut self, server: usize) {
        for (id, open) in &mut self.questions {
            if let Some(attempt) = open.attempt.take_if(|attempt| attempt.id.server == server) {
                open.overdue.push(attempt);
                self.due.push_back(*id);
                self.retried += 1;
            }
        }
    }

    /// True unless the question is answered, or has moved since this attempt.
    pub(super) fn is_current(&self, question: QuestionId, attempt: AttemptId) -> bool {
        let current = self.questions.get(&question).and_then(|open| open.attempt.as_ref());
        current.is_some_and(|current| current.id == attempt)
    }

    /// Stores the result of a question, and answers its request if this was the last one.
    pub(super) fn answer(&mut self, id: QuestionId, mut result: Result<ComputedScore, ScoringFailure>, now: Time) {
        let Some(open) = self.remove_question(id) else { return };
        let Some(request) = self.requests.get_mut(&open.request) else { return };
        let sent = open.attempt.map_or(now, |attempt| attempt.id.sent);

        for Place { item, conversation } in open.places {
            let tokens = open.question.tokens() + u64::from(result.as_ref().map_or(0, ComputedScore::generated_tokens));
            request.outcomes.push(ScoringOutcome {
                request: open.request,
                item,
                conversation,
                tokens,
                result: result.clone(),
                queued: sent.since(request.admitted),
                computed: now.since(sent),
            });

            let Ok(score) = &mut result else { continue };
            self.scored.scores += 1;
            self.scored.tokens += tokens;
            // nothing was computed for the further places
            score.tokens = 0;
            if let Some(critique) = &mut score.critique {
                critique.tokens = 0;
            }
        }

        if request.outcomes.len() as u64 == request.size.conversations
            && let Some(request) = self.remove_request(open.request)
        {
            // ignore callers that have gone
            let _ = request.answer.send(Ok(request.outcomes));
        }
    }

    /// Forgets a request, and cancels its calls.
    pub(super) fn cancel(&mut self, request: RequestId) {
        for id in self.questions_of(request) {
            self.remove_question(id);
        }
        self.remove_request(request);
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Answers the request with the next deadline, with the results that it has.
    pub(super) fn expire_next(&mut self, now: Time) {
        let Some((_, request)) = self.deadlines.pop_first() else { return };
        for id in self.questions_of(request) {
            self.answer(id, Err(ScoringFailure::DeadlineExceeded), now);
        }
    }

    fn questions_of(&self, request: RequestId) -> Range<QuestionId> {
        self.requests.get(&request).map(|open| open.questions.clone()).unwrap_or_default()
    }

    fn remove_question(&mut self, id: QuestionId) -> Option<OpenQuestion> {
        let open = self.questions.remove(&id)?;
        if open.attempt.is_none() {
            self.queue.remove(id, &self.requests.get(&open.request)?.key);
            self.due.retain(|due| *due != id);
        }
        Some(open)
    }

    fn remove_request(&mut self, id: RequestId) -> Option<OpenRequest> {
        let request = self.requests.remove(&id)?;
        self.deadlines.remove(&(request.deadline, id));

        let held = self.held_by_tenant.get_mut(&request.key.tenant)?;
        held.conversations -= request.size.conversations;
        held.tokens -= request.size.tokens;
        if held.conversations == 0 {
            self.held_by_tenant.remove(&request.key.tenant);
        }
        Some(request)
    }

    pub(super) fn stats(&self) -> CoreStats {
        let Cost { conversations, tokens } = self.held();
        let sent = self.questions.values().filter(|open| open.attempt.is_some());
        CoreStats {
            requests: self.requests.len(),
            conversations,
            tokens,
            waiting_tokens: self.queue.tokens(),
            waiting_pieces: self.queue.pieces(),
            sent_tokens: sent.map(|open| open.question.max_tokens()).sum(),
            retried: self.retried,
            ..CoreStats::default()
        }
    }

    /// Returns the questions of each tenant that are at no server.
    pub(super) fn waiting(&self, now: Time) -> Vec<TenantStatus> {
        let mut tenants = BTreeMap::new();
        for open in self.questions.values().filter(|open| open.attempt.is_none()) {
            let Some(request) = self.requests.get(&open.request) else { continue };
            let status = tenants.entry(&request.key.tenant).or_insert_with(|| TenantStatus {
                tenant: request.key.tenant.as_str().to_owned(),
                oldest_seconds: now.since(request.admitted).as_secs_f64(),
                ..TenantStatus::default()
            });
            status.tokens += open.question.max_tokens();
            status.pieces += 1;
        }
        tenants.into_values().collect()
    }
}

impl OpenQuestion {
    /// A question avoids the server at which it has just failed, and otherwise stays with its group.
    fn suits(&self, server: usize, windows: &Windows) -> bool {
        match (self.failed_at.last(), self.group_server) {
            (Some(&failed_at), _) => failed_at != server,
            (None, Some(group_server)) => group_server == server || !windows.is_open(group_server),
            (None, None) => true,
        }
    }
}

/// Lists the questions of a request, each with all its places.
fn distinct_questions(
    request: RequestId,
    items: &[Item],
    critique_rule: Option<&Arc<CritiqueRule>>,
) -> Vec<OpenQuestion> {
    let mut questions: Vec<OpenQuestion> = Vec::new();
    let mut indices = HashMap::<_, usize>::new();
    for (item, (prefix, tails)) in items.iter().map(Item::parts).enumerate() {
        let prefix_digest = Sha256::new_with_prefix(to_bytes(prefix));
        for (conversation, tail) in tails.iter().enumerate() {
            let place = Place { item, conversation };
            let labels = &tail.readout.labels;
            match indices.entry((prefix_digest.clone().chain_update(to_bytes(&tail.ids)).finalize(), labels)) {
                Entry::Occupied(known) => questions[*known.get()].places.push(place),
                Entry::Vacant(new) => {
                    new.insert(questions.len());
                    let question = Question {
                        prefix: Arc::clone(prefix),
                        tail: Arc::clone(&tail.ids),
                        readout: tail.readout.clone(),
                        critique_rule: critique_rule.cloned(),
                    };
                    questions.push(OpenQuestion {
                        question,
                        request,
                        places: vec![place],
                        group_server: None,
                        failed_at: Vec::new(),
                        attempt: None,
                        overdue: Vec::new(),
                    });
                }
            }
        }
    }
    questions
}

fn to_bytes(ids: &[u32]) -> Vec<u8> {
    ids.iter().flat_map(|id| id.to_le_bytes()).collect()
}
