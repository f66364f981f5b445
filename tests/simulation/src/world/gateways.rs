//! The simulation's gateways. Each has a real core, and the simulation checks it after every event.

use std::collections::HashMap;
use std::mem;
use std::time::Duration;

use dispatch::{
    Core, CoreAction, Event, LinkError, LinkId, RankHolder, ReplicaRequirements, RequestId, Routing, Settings,
    TenantId, Time, Version,
};
use protocol::{Partial, Partials, Piece, PieceId, RankStep, ReplicaAnswer, Reply, Stamp, Versions};
use shard::plan::CreditGrant;

use super::clients::PieceIndexes;
use super::links::{GatewayMessage, LeaderMessage};
use super::registry::MODEL_NAME;
use super::{Simulation, SimulationEvent};
use crate::score::VOCAB;
use crate::time::{Micros, to_core_time};

#[derive(Default)]
pub(crate) struct SimulatedGateway {
    /// `None` while the gateway is dead.
    pub(crate) core: Option<Core>,
    /// Number of times that it has started.
    pub(super) incarnation: u64,
    next_wake: Option<Micros>,

    /// The index of each link that the core knows.
    links: HashMap<LinkId, usize>,
    /// The credits that the core should have over all links.
    credits: i64,
    /// The number of unanswered conversations that the core should have.
    pub(super) unanswered: u64,
    /// The request and the conversations of each piece that was sent.
    pub(super) pieces: HashMap<PieceId, (RequestId, PieceIndexes)>,
    /// True if the core holds work that it has not sent.
    has_backlog: bool,

    /// The last revision of the registry that it has received.
    pub(super) revision: u64,
    pub(super) has_read_registry: bool,
    pub(super) last_update_arrival: Micros,
    pub(crate) served_version: Option<Version>,
}

// === the process ===

impl Simulation {
    pub(super) fn start_gateway(&mut self, gateway: usize) {
        let full_step = self.shape.full_step();
        let steps = |count: u64| Duration::from_micros(count * full_step);
        let routing = self.routing.unwrap_or(Routing {
            attempts: 4,
            stalled_after: steps(42),
            // A tenth of it covers the messages of a call.
            overdue_after: steps(1) + Duration::from_micros(60 * self.shape.max_delay),
            failures: 3,
            pause: steps(8),
            longest_pause: steps(28),
            prompts: self.shape.cache.known_prefixes,
        });

        let step_tokens = self.shape.step_tokens as u64;
        let settings = Settings { limits: self.limits, routing, step_tokens };
        let terms = ReplicaRequirements {
            gateway: format!("gateway-{gateway}").into(),
            model: MODEL_NAME.into(),
            vocab: VOCAB,
            max_conversation_tokens: step_tokens,
            protocol: Versions::CURRENT,
        };

        self.gateways[gateway] = SimulatedGateway {
            core: Some(Core::new(settings, terms)),
            incarnation: self.gateways[gateway].incarnation + 1,
            ..SimulatedGateway::default()
        };
        self.send_registry_snapshot(gateway);
    }

    /// Kills a gateway, and schedules its restart. Its clients retry with another one.
    pub(crate) fn kill_gateway(&mut self, gateway: usize) {
        if self.gateways[gateway].core.take().is_none() {
            return;
        }

        let max_notice_delay = self.random.below(20_000);
        let mut links: Vec<usize> = mem::take(&mut self.gateways[gateway].links).into_values().collect();
        // The order of a hash map would differ between runs with the same seed.
        links.sort_unstable();
        for link in links {
            self.links[link].is_open_at_gateway = false;
            if self.random.chance(500) {
                self.send_to_leader(link, LeaderMessage::Closed);
            } else {
                self.break_link(link, max_notice_delay);
            }
        }

        self.update_backlog(gateway);
        self.retry_requests_of(gateway);

        let restart_time = self.random.between(self.shape.max_restart_time / 4, 4 * self.shape.max_restart_time);
        self.schedule(restart_time, SimulationEvent::StartGateway { gateway });
    }

    /// Passes an event to the core of a gateway, carries out its actions, and checks its state.
    pub(super) fn handle_in_gateway(&mut self, gateway: usize, event: Event) {
        let Some(core) = &mut self.gateways[gateway].core else { return };
        let now = to_core_time(self.now);
        for action in self.meter.measure_event(|| core.handle(now, event)) {
            self.carry_out(gateway, action);
        }

        self.check_stats(gateway);
        self.check_served_version(gateway);
        self.update_backlog(gateway);
        self.schedule_gateway_wake(gateway);
    }

    fn schedule_gateway_wake(&mut self, gateway: usize) {
        let Some(due) = self.gateways[gateway].core.as_ref().and_then(Core::wakes_at) else { return };
        let wake = self.delayed_wake(due.since(Time::default()).as_micros() as Micros);

        if self.gateways[gateway].next_wake.is_none_or(|scheduled| wake < scheduled) {
            self.gateways[gateway].next_wake = Some(wake);
            self.schedule(wake - self.now, SimulationEvent::WakeGateway { gateway });
        }
    }

    pub(super) fn wake_gateway(&mut self, gateway: usize) {
        // A wake-up is outdated if an earlier one has been scheduled since.
        if self.gateways[gateway].next_wake == Some(self.now) {
            self.gateways[gateway].next_wake = None;
            self.handle_in_gateway(gateway, Event::Tick);
        }
    }

    /// Records if a gateway holds work that it has not sent.
    fn update_backlog(&mut self, gateway: usize) {
        let state = &mut self.gateways[gateway];
        let has_backlog = state.core.as_ref().is_some_and(|core| core.stats().waiting_pieces > 0);
        if has_backlog != state.has_backlog {
            state.has_backlog = has_backlog;
            self.backlog_clock.record_change(has_backlog, self.now);
        }
    }

    /// Compares the core's statistics with those of the simulation.
    fn check_stats(&self, gateway: usize) {
        let state = &self.gateways[gateway];
        let Some(core) = &state.core else { return };
        let stats = core.stats();

        assert_eq!(stats.conversations, state.unanswered);
        assert_eq!(stats.credits, state.credits);
        assert!(stats.tokens <= self.limits.tokens && stats.conversations <= self.limits.conversations);
        assert!(stats.preferring_pieces <= stats.waiting_pieces);
        assert!(stats.known_prefixes <= 2 * self.shape.cache.known_prefixes);
        assert!(stats.waiting_tokens + stats.sent_tokens >= stats.tokens);
        assert!(stats.conversations > 0 || (stats.tokens, stats.waiting_tokens, stats.sent_tokens) == (0, 0, 0));
    }

    /// Checks that all gateways that have received the same revision serve the same version, and only a promoted one.
    fn check_served_version(&mut self, gateway: usize) {
        let SimulatedGateway { revision, served_version: Some(version), .. } = &self.gateways[gateway] else { return };

        let of_others = self.served_by_revision.entry(*revision).or_insert_with(|| version.clone());
        assert_eq!(version, of_others, "gateway {gateway} serves another version than others at revision {revision}");

        let promoted = self.promotions.range(..=revision).next_back().and_then(|(_, generation)| *generation);
        let is_allowed = promoted.is_none_or(|generation| generation == version.generation);
        assert!(is_allowed, "{version} is served and {promoted:?} promoted");
    }
}

// === actions of the core ===

impl Simulation {
    fn carry_out(&mut self, gateway: usize, action: CoreAction) {
        match action {
            CoreAction::Refuse { request, refusal } => self.receive_refusal(request, refusal),
            CoreAction::Answer(outcome) => self.receive_answer(gateway, outcome),
            CoreAction::Serving(serving) => self.gateways[gateway].served_version = serving.version,
            CoreAction::Dial { link: id, leader, .. } => self.dial(gateway, id, &leader),
            CoreAction::HangUp { link: id } => {
                if let Some(&link) = self.gateways[gateway].links.get(&id) {
                    self.hang_up(link);
                }
            }
            CoreAction::Send { link: id, request, piece } => {
                self.send_piece(self.gateways[gateway].links[&id], request, piece);
            }
            CoreAction::Withdraw { link: id, tag } => {
                // The link may have ended meanwhile.
                if let Some(&link) = self.gateways[gateway].links.get(&id) {
                    self.track_withdrawal(gateway, tag);
                    self.send_to_leader(link, LeaderMessage::Withdraw(tag));
                }
            }
            CoreAction::ReportDemand { link: id, demand } => {
                let link = self.gateways[gateway].links[&id];
                self.add_credits(link, -(demand.unused as i64));
                self.send_to_leader(link, LeaderMessage::Demand(demand));
            }
        }
    }

    fn dial(&mut self, gateway: usize, id: LinkId, leader: &RankHolder) {
        let replica = leader.address.parse().unwrap();
        let link = self.add_link(id, gateway, replica, leader.epoch);
        self.gateways[gateway].links.insert(id, link);

        self.send_to_leader(link, LeaderMessage::Hello);
        self.schedule(50 * self.shape.max_delay, SimulationEvent::WelcomeTimeout { link });
    }

    fn hang_up(&mut self, link: usize) {
        let state = &self.links[link];
        let is_current = self.replicas[state.replica].epoch.as_ref().is_some_and(|epoch| epoch.number == state.epoch);
        if state.is_welcomed && is_current {
            assert!(self.had_faults || !self.is_thorough, "a healthy replica is taken to have stalled");
            self.clients.count_event("stalled");
        }

        self.close_at_gateway(link);
        self.send_to_leader(link, LeaderMessage::Closed);
    }

    fn send_piece(&mut self, link: usize, request: RequestId, piece: Piece) {
        self.track_sent_piece(link, request, &piece);

        let timeout = (piece.deadline.as_micros() as Micros).saturating_sub(self.now);
        assert!(timeout > 0, "a piece is sent after its deadline");
        let max_tokens = self.shape.max_tokens(self.links[link].replica);
        let is_held = piece.tails.iter().all(|tail| piece.prefix.len() + tail.ids.len() <= max_tokens);
        assert!(is_held, "a conversation is sent to a replica that cannot hold it");

        self.add_credits(link, -(piece.tokens() as i64));
        let max_overdraft = (self.shape.step_tokens / 2) as i64;
        assert!(self.links[link].balance >= -max_overdraft, "a piece is sent without credits");

        self.send_to_leader(link, LeaderMessage::Piece { piece, timeout });
    }

    /// Changes the credits that the gateway of a link should have.
    fn add_credits(&mut self, link: usize, tokens: i64) {
        let state = &mut self.links[link];
        state.balance += tokens;
        self.gateways[state.gateway].credits += tokens;
    }

    fn close_at_gateway(&mut self, link: usize) {
        self.add_credits(link, -self.links[link].balance);

        let state = &mut self.links[link];
        state.is_open_at_gateway = false;
        self.gateways[state.gateway].links.remove(&state.id);
    }
}

// === messages of leaders ===

impl Simulation {
    /// Handles a message from a leader. It is ignored if the link has ended.
    pub(super) fn receive_in_gateway(&mut self, link: usize, message: GatewayMessage) {
        if !self.links[link].is_open_at_gateway {
            return;
        }

        let id = self.links[link].id;
        let event = match message {
            GatewayMessage::Welcome(welcome) => {
                self.links[link].is_welcomed = true;
                Event::Welcomed { link: id, welcome }
            }
            GatewayMessage::Credits(CreditGrant { tenant, tokens, .. }) => {
                let tokens = tokens as i64;
                let max_tokens = self.shape.max_tokens(self.links[link].replica);
                let long_tokens = if max_tokens > self.shape.step_tokens { max_tokens } else { 0 };
                let max_balance = (2 * self.shape.step_tokens + long_tokens) as i64;
                self.add_credits(link, tokens.min(max_balance - self.links[link].balance));
                Event::Granted { link: id, tenant: tenant.map(|name| TenantId::new(&name)), tokens }
            }
            GatewayMessage::Prefixes(changes) => Event::Announced { link: id, changes },
            GatewayMessage::FinishedStep(step) => Event::Stepped { link: id, step },
            GatewayMessage::Results(mut answers) => {
                self.maybe_duplicate(link, &answers);
                self.maybe_corrupt(&mut answers);
                self.track_replies(link, &answers);
                Event::Answered { link: id, answers }
            }
            GatewayMessage::Rejections(answers) => {
                self.clients.count_event("declined");
                self.track_replies(link, &answers);
                Event::Answered { link: id, answers }
            }
            GatewayMessage::Draining => Event::Draining(id),
            GatewayMessage::Closed => return self.end_link(link, LinkError::Closed),
        };
        self.handle_in_gateway(self.links[link].gateway, event);
    }

    pub(super) fn close_unless_welcomed(&mut self, link: usize) {
        if self.links[link].is_open_at_gateway && !self.links[link].is_welcomed {
            self.send_to_leader(link, LeaderMessage::Closed);
            self.end_link(link, LinkError::WelcomeTimeout);
        }
    }

    fn end_link(&mut self, link: usize, reason: LinkError) {
        self.close_at_gateway(link);
        self.handle_in_gateway(self.links[link].gateway, Event::Ended { link: self.links[link].id, why: reason });
    }

    /// Sometimes delivers the same answers again later, when nobody waits for them.
    fn maybe_duplicate(&mut self, link: usize, answers: &[ReplicaAnswer]) {
        if self.injects_faults && self.random.chance(20) {
            self.clients.count_event("late answers");
            let delay = self.random.below(100 * self.shape.max_delay);
            let message = GatewayMessage::Results(answers.to_vec());
            self.schedule(delay, SimulationEvent::ToGateway { link, message });
        }
    }

    /// Sometimes corrupts one of the answers.
    fn maybe_corrupt(&mut self, answers: &mut [ReplicaAnswer]) {
        if self.corruption_permille == 0 || !self.random.chance(self.corruption_permille) {
            return;
        }

        let reply = &mut answers[self.random.index(answers.len())].reply;
        let kind = self.random.below(4);
        let Reply::Computed { ranks, partials, .. } = reply else { return };
        self.clients.had_wrong_results = true;

        match kind {
            // A rank is missing.
            0 => {
                *ranks = ranks.iter().skip(1).copied().collect();
                *partials = collect_partials(partials.iter().skip(1));
            }
            // A rank is there twice.
            1 => {
                *ranks = ranks.iter().chain(ranks.first()).copied().collect();
                *partials = collect_partials(partials.iter().chain(partials.iter().take(1)));
            }
            2 => *ranks = ranks.iter().copied().map(with_next_generation).collect(),
            _ => *reply = Reply::Failed("out of memory".to_owned()),
        }
    }
}

fn collect_partials<'a>(items: impl Iterator<Item = Partial<'a>>) -> Partials {
    let mut partials = Partials::empty(1);
    for partial in items {
        partials.push(partial);
    }
    partials
}

fn with_next_generation(step: RankStep) -> RankStep {
    RankStep { stamp: Stamp { generation: step.stamp.generation + 1, ..step.stamp }, ..step }
}
