//! A gateway and its engines in virtual time. An engine computes in steps and in the order of arrival, as vLLM does.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;

use protocol::{Outputs, Stamp, Weight};

use super::ADAPTIVE;
use crate::engine::*;
use crate::{Item, LaneId, ReplicaId, RequestId, ScoringOutcome, ScoringRequest, TenantId};

/// The speed of an engine.
#[derive(Debug, Clone, Copy)]
pub(super) struct Gpu {
    pub(super) step_tokens: u64,
    pub(super) tokens_per_second: f64,
    /// The seconds that each step takes besides.
    pub(super) overhead: f64,
}

/// The tokens of a group's prompt, and of each of its eight responses.
pub(super) type Shape = [usize; 2];

#[derive(Clone, Copy)]
pub(super) enum Fault {
    /// The call gets no answer.
    Ignore,
    /// The engine computes nothing until the call is closed.
    Block,
    Crash,
    Refuse,
    Fail,
    /// Nearly all of the conversation is in the prefix cache.
    CacheHit,
}

/// One process of an engine. Several can stand behind a URL.
pub(super) struct Pod {
    server: usize,
    pub(super) gpu: Gpu,
    queue: VecDeque<Call>,
    /// The end of the current step, and the calls that it finishes.
    step: Option<(Time, Vec<Call>)>,
    pub(super) prompts: HashSet<u32>,
}

struct Call {
    /// None for a call of another gateway.
    id: Option<AttemptId>,
    tokens: u64,
    score: u32,
    fault: Option<Fault>,
}

pub(super) struct World {
    pub(super) core: EngineCore,
    pub(super) now: Time,
    pub(super) pods: Vec<Pod>,
    pub(super) is_up: Vec<bool>,
    /// Chooses a fault by the last token of a conversation, which is also its score.
    pub(super) fault: Box<dyn FnMut(u32) -> Option<Fault>>,
    pub(super) open_calls: BTreeMap<AttemptId, usize>,
    pub(super) answers: BTreeMap<RequestId, Vec<ScoringOutcome>>,
    /// The right scores of each open request.
    pub(super) expected: BTreeMap<RequestId, Vec<Vec<u32>>>,
    pub(super) next_token: u32,
    next_request: u64,
    /// The timeout of new requests, in seconds.
    pub(super) timeout: f64,
    /// Chooses among the pods of a URL, as a Service does. Without it, the pod with the fewest calls gets a call.
    pub(super) balancer: Option<fastrand::Rng>,
    foreign_calls: usize,
    /// The events that are on their way to the gateway.
    events: VecDeque<(Time, EngineEvent)>,
}

const LATENCY: Duration = Duration::from_millis(2);

impl Gpu {
    /// Returns the time for this many tokens in full steps.
    pub(super) fn seconds(self, tokens: u64) -> f64 {
        tokens as f64 / self.tokens_per_second + tokens.div_ceil(self.step_tokens) as f64 * self.overhead
    }
}

impl World {
    /// Starts a URL for each GPU.
    pub(super) fn new(gpus: &[Gpu], pods_per_url: usize) -> Self {
        let limits = QueueLimits { tokens: 1 << 40, conversations: 1 << 30, max_conversation_tokens: 1 << 20 };
        let servers = (0..gpus.len() * pods_per_url).map(|pod| pod / pods_per_url);
        let pod =
            |server| Pod { server, gpu: gpus[server], queue: VecDeque::new(), step: None, prompts: HashSet::new() };
        let mut world = Self {
            core: EngineCore::new(gpus.len(), limits, Duration::from_secs(3600)),
            now: Time::default(),
            pods: servers.map(pod).collect(),
            is_up: vec![false; gpus.len()],
            fault: Box::new(|_| None),
            open_calls: BTreeMap::new(),
            answers: BTreeMap::new(),
            expected: BTreeMap::new(),
            next_token: 0,
            next_request: 0,
            timeout: 3600.0,
            balancer: None,
            foreign_calls: 0,
            events: VecDeque::new(),
        };
        world.restart_all();
        world.run_for(0.01);
        world
    }

    pub(super) fn restart_all(&mut self) {
        for server in 0..self.is_up.len() {
            if !mem::replace(&mut self.is_up[server], true) {
                let gpu = self.pods.iter().find(|pod| pod.server == server).unwrap().gpu;
                let check_time = Duration::from_secs_f64(gpu.seconds(8 * 300));
                self.report(EngineEvent::Ready { server, limit: ADAPTIVE, check_time });
            }
        }
    }

    pub(super) fn crash(&mut self, server: usize) {
        self.is_up[server] = false;
        for id in Vec::from_iter(self.open_calls.keys().copied().filter(|id| id.server == server)) {
            self.end(id, AttemptEnd::Failed("broke the connection".to_owned()));
        }
        self.report(EngineEvent::Lost(server));
    }

    /// Returns the conversations of new groups.
    pub(super) fn groups(&mut self, count: usize, [prompt, response]: Shape) -> Vec<Vec<Vec<u32>>> {
        let first = self.next_token;
        self.next_token += 8 * count as u32;
        let conversation = |token: u32| [vec![u32::MAX - token / 8; prompt], vec![token; response]].concat();
        (first..self.next_token).step_by(8).map(|start| (start..start + 8).map(conversation).collect()).collect()
    }

    pub(super) fn send(&mut self, tenant: &str, groups: usize, shape: Shape) -> RequestId {
        let items = self.groups(groups, shape);
        self.send_items(TenantId::new(tenant), &items)
    }

    pub(super) fn send_items(&mut self, tenant: TenantId, items: &[Vec<Vec<u32>>]) -> RequestId {
        self.next_request += 1;
        let id = RequestId(self.next_request);
        let scores = items.iter().map(|item| item.iter().map(|ids| ids[ids.len() - 1]).collect());
        self.expected.insert(id, scores.collect());

        let request = ScoringRequest {
            id,
            weight: if tenant.is_of_checks() { Weight::SMALL } else { Weight::ONE },
            tenant,
            lane: LaneId(id.0),
            is_row: false,
            stall_timeout: None,
            received: self.now,
            deadline: self.now + Duration::from_secs_f64(self.timeout),
            traceparent: Arc::default(),
            adapter: Arc::default(),
            generation: None,
            items: items.iter().map(|item| Item::new(item, 0)).collect(),
        };
        self.handle(EngineEvent::Admit { request, critique_tokens: None });
        id
    }

    pub(super) fn cancel(&mut self, request: RequestId) {
        self.expected.remove(&request);
        self.handle(EngineEvent::Cancel(request));
    }

    /// Returns the seconds that new groups take. All must get their scores.
    pub(super) fn time(&mut self, tenant: &str, groups: usize, shape: Shape) -> f64 {
        let request = self.send(tenant, groups, shape);
        let seconds = self.wait_for(request);
        assert_eq!(self.failures(request), 0);
        seconds
    }

    /// Returns the seconds that another gateway needs for eight known answers of this length.
    pub(super) fn time_known_answers(&mut self, tokens: u64) -> f64 {
        self.queue_foreign_calls(8, tokens);
        self.run_until(|world| world.foreign_calls == 0)
    }

    /// Lets another client fill its queue at the first pod up to this many calls.
    pub(super) fn queue_foreign_calls(&mut self, count: usize, tokens: u64) {
        while self.foreign_calls < count {
            self.foreign_calls += 1;
            self.pods[0].queue.push_back(Call { id: None, tokens, score: 0, fault: None });
        }
    }

    pub(super) fn urls_up(&self) -> usize {
        self.is_up.iter().filter(|is_up| **is_up).count()
    }

    pub(super) fn failures(&self, request: RequestId) -> usize {
        self.answers[&request].iter().filter(|outcome| outcome.result.is_err()).count()
    }

    pub(super) fn wait_for(&mut self, request: RequestId) -> f64 {
        self.run_until(|world| world.answers.contains_key(&request))
    }

    pub(super) fn run_for(&mut self, seconds: f64) {
        let end = self.now + Duration::from_secs_f64(seconds);
        self.run_until(|world| world.now >= end);
    }

    /// Returns the seconds until a condition holds.
    pub(super) fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> f64 {
        let start = self.now;
        while !is_done(self) {
            (0..self.pods.len()).for_each(|pod| self.compute(pod));
            let ends = self.pods.iter().filter_map(|pod| Some(pod.step.as_ref()?.0));
            let times = ends.chain(self.events.front().map(|(time, _)| *time)).chain(self.core.wakes_at());
            self.now = times.min().unwrap_or(self.now + REVIEW_INTERVAL).max(self.now);

            if self.events.front().is_some_and(|(time, _)| *time <= self.now) {
                let (_, event) = self.events.pop_front().unwrap();
                self.handle(event);
            } else if self.core.wakes_at().is_some_and(|time| time <= self.now) {
                self.handle(EngineEvent::Tick);
                self.probe();
            }
        }
        self.now.since(start).as_secs_f64()
    }

    fn probe(&mut self) {
        for server in 0..self.is_up.len() {
            let is_idle = self.pods.iter().any(|pod| pod.server == server && pod.queue.is_empty());
            if is_idle && self.core.speed(server, self.now).silence.is_some() {
                self.report(EngineEvent::Alive(server));
            }
        }
    }

    /// Ends the step of a pod if it is due, and starts the next one.
    fn compute(&mut self, index: usize) {
        for call in self.pods[index].step.take_if(|(end, _)| *end <= self.now).unwrap_or_default().1 {
            match (call.id, call.fault) {
                (None, _) => self.foreign_calls -= 1,
                (Some(id), Some(Fault::Crash)) => self.crash(id.server),
                (Some(id), _) => self.end(id, AttemptEnd::Answered(score(call.score).into())),
            }
        }

        let pod = &mut self.pods[index];
        let mut tokens = 0;
        let mut finished = Vec::new();
        while let Some(call) = pod.queue.front_mut()
            && pod.step.is_none()
            && tokens < pod.gpu.step_tokens
            && !matches!(call.fault, Some(Fault::Block))
        {
            let part = call.tokens.min(pod.gpu.step_tokens - tokens);
            tokens += part;
            call.tokens -= part;
            if call.tokens == 0 {
                finished.extend(pod.queue.pop_front());
            }
        }
        if tokens > 0 {
            pod.step = Some((self.now + Duration::from_secs_f64(pod.gpu.seconds(tokens)), finished));
        }
    }

    pub(super) fn handle(&mut self, event: EngineEvent) {
        for action in self.core.handle(self.now, event) {
            match action {
                EngineAction::Send(id, _, question) => self.receive(id, &[question.prefix, question.tail].concat()),
                EngineAction::Abort(id) => _ = self.close(id),
                EngineAction::ReportStuck(..) => {}
                EngineAction::Answer(request, outcomes) => self.check_answer(request, outcomes.unwrap()),
            }
        }
    }

    fn check_answer(&mut self, request: RequestId, mut outcomes: Vec<ScoringOutcome>) {
        let expected = self.expected.remove(&request).expect("the request is not open");
        outcomes.sort_by_key(|outcome| (outcome.item, outcome.conversation));
        let scores = Vec::from_iter(outcomes.iter().map(|outcome| expected[outcome.item][outcome.conversation]));
        assert_eq!(scores, expected.concat());
        for (outcome, score) in outcomes.iter().zip(scores) {
            assert!(outcome.result.iter().all(|found| found.outputs.score == score as f32));
        }
        self.answers.insert(request, outcomes);
    }

    fn choose_pod(&mut self, server: usize) -> usize {
        let pods = Vec::from_iter((0..self.pods.len()).filter(|pod| self.pods[*pod].server == server));
        let calls_at = |pod: &usize| self.open_calls.values().filter(|other| *other == pod).count();
        match &mut self.balancer {
            Some(balancer) => balancer.choice(pods).unwrap(),
            None => pods.into_iter().min_by_key(calls_at).unwrap(),
        }
    }

    fn receive(&mut self, id: AttemptId, ids: &[u32]) {
        let index = self.choose_pod(id.server);
        assert!(self.open_calls.insert(id, index).is_none());

        let score = ids[ids.len() - 1];
        match (self.fault)(score) {
            _ if !self.is_up[id.server] => self.end(id, AttemptEnd::Undelivered),
            Some(Fault::Ignore) => {}
            Some(Fault::Refuse) => self.end(id, AttemptEnd::Refused(None)),
            Some(Fault::Fail) => {
                self.end(id, AttemptEnd::Failed("answered 500".to_owned()));
                self.report(EngineEvent::Alive(id.server));
            }
            fault => {
                let pod = &mut self.pods[index];
                let cached = match fault {
                    Some(Fault::CacheHit) => ids.len() * 19 / 20,
                    _ if pod.prompts.insert(ids[0]) => 0,
                    _ => ids.partition_point(|token| *token != score),
                };
                pod.queue.push_back(Call { id: Some(id), tokens: (ids.len() - cached) as u64, score, fault });
            }
        }
    }

    /// Returns false if the call is closed already.
    fn close(&mut self, id: AttemptId) -> bool {
        let Some(pod) = self.open_calls.remove(&id) else { return false };
        self.pods[pod].queue.retain(|call| call.id != Some(id));
        true
    }

    fn end(&mut self, id: AttemptId, end: AttemptEnd) {
        if self.close(id) {
            self.report(EngineEvent::Ended(id, end));
        }
    }

    fn report(&mut self, event: EngineEvent) {
        self.events.push_back((self.now + LATENCY, event));
    }
}

fn score(value: u32) -> ComputedScore {
    ComputedScore {
        outputs: Outputs { score: value as f32, others: Box::default() },
        output_names: Arc::default(),
        offered_kinds: Arc::default(),
        reads: Box::default(),
        stamp: Stamp { generation: 1, epoch: 0, step: 0 },
        fingerprint: Arc::default(),
        fingerprints: Arc::default(),
        tokens: 1,
        reused_tokens: 0,
        replica: ReplicaId(0),
        critique: None,
    }
}
