//! The simulation's gateways: each has a real core, its links, and the registry's updates.

use std::collections::HashMap;
use std::time::Duration;

use dispatch::{
    Core, CoreAction, Event, LinkId, LinkError, RankHolder, RankPhase, Record, RegistryChange, RequestId, Routing,
    Settings, TenantId, ReplicaRequirements, Version,
};
use protocol::{Partial, Partials, PieceId, RankStep, ReplicaAnswer, Reply, Stamp, Versions};
use shard::plan::CreditGrant;

use super::score::{VOCAB, fingerprint};
use super::world::{GatewayMessage, LeaderMessage, Micros, Simulation, SimulationEvent, at};

#[derive(Default)]
pub(super) struct SimulatedGateway {
    /// `None` while the gateway is dead.
    pub(super) core: Option<Core>,
    pub(super) life: u64,
    /// The links that the core knows.
    links: HashMap<LinkId, usize>,
    /// The credits of all links.
    credits: i64,
    /// The request and the item of each piece.
    pub(super) pieces: HashMap<PieceId, (RequestId, usize)>,
    /// Number of unanswered conversations in the core.
    pub(super) unanswered: u64,
    /// True if the core holds work that it has not sent.
    pub(super) holds: bool,
    /// The last received revision of the registry.
    heard: u64,
    pub(super) serves: Option<Version>,
    /// Time of the last update that is on its way from the registry.
    news_until: Micros,
    wakes: Option<Micros>,
}

const MODEL: &str = "m";

/// Returns the record that a replica's leader writes to the registry.
pub(super) fn record(replica: usize, state: RankPhase, epoch: u64, generation: u64) -> Record {
    let holder = RankHolder { address: replica.to_string(), epoch, incarnation: 0 };
    let version = Version { generation, fingerprint: fingerprint(generation) };
    Record {
        replica: name(replica),
        configured_replica: name(replica),
        rank: 0,
        model: MODEL.to_owned(),
        state,
        ranks: 1,
        holder,
        version,
        problem: String::new(),
    }
}

fn promotion(generation: Option<u64>) -> RegistryChange {
    RegistryChange::Promoted { model: MODEL.to_owned(), generation }
}

pub(super) fn name(replica: usize) -> String {
    format!("replica-{replica}")
}

// === impl Simulation ===

impl Simulation {
    pub(super) fn start_gateway(&mut self, number: usize) {
        let full = self.shape.full_step();
        let micros = Duration::from_micros;
        let routing = Routing {
            attempts: 4,
            stalled_after: micros(42 * full),
            failures: 3,
            pause: micros(8 * full),
            longest_pause: micros(28 * full),
            prompts: 4,
        };
        let budget = self.shape.budget as u64;
        let settings = Settings { limits: self.limits, routing, step_tokens: budget };
        let (gateway, model, vocab) = (format!("gateway-{number}").into(), MODEL.into(), VOCAB);
        let terms = ReplicaRequirements { gateway, model, vocab, longest: budget, protocol: Versions::CURRENT };
        let life = self.gateways[number].life + 1;
        self.gateways[number] =
            SimulatedGateway { core: Some(Core::new(settings, terms)), life, ..SimulatedGateway::default() };
        self.announce(number, promotion(self.promoted()));
        self.announce(number, RegistryChange::Reset(self.records.values().cloned().collect()));
    }

    /// Changes a replica's record in the registry and notifies all gateways.
    pub(super) fn write(&mut self, replica: usize, record: Option<Record>) {
        self.revision += 1;
        let news = match record {
            Some(record) => {
                self.records.insert(replica, record.clone());
                RegistryChange::Written(record)
            }
            None => {
                self.records.remove(&replica);
                RegistryChange::Removed { replica: name(replica), rank: 0 }
            }
        };
        (0..self.gateways.len()).for_each(|gateway| self.announce(gateway, news.clone()));
    }

    /// Returns the generation that is promoted.
    pub(super) fn promoted(&self) -> Option<u64> {
        self.promotions.last_key_value().and_then(|(_, generation)| *generation)
    }

    /// Promotes a generation, or leaves the choice to the number of replicas.
    pub(super) fn promote(&mut self, generation: Option<u64>) {
        self.revision += 1;
        self.promotions.insert(self.revision, generation);
        (0..self.gateways.len()).for_each(|gateway| self.announce(gateway, promotion(generation)));
    }

    /// Sends an update of the registry to a gateway, in order.
    fn announce(&mut self, gateway: usize, news: RegistryChange) {
        let arrives = self.now + self.random.below(5_000);
        let it = &mut self.gateways[gateway];
        it.news_until = it.news_until.max(arrives);
        let (life, after) = (it.life, it.news_until - self.now);
        self.post(after, SimulationEvent::RegistryChange(gateway, life, (self.revision, news)));
    }

    pub(super) fn hear_registry(&mut self, gateway: usize, life: u64, (revision, news): (u64, RegistryChange)) {
        if self.gateways[gateway].life == life {
            self.gateways[gateway].heard = revision;
            self.tell(gateway, Event::Registry(news));
        }
    }

    /// Checks that all gateways that have received the same revision serve the same version, and only a promoted one.
    fn check_served(&mut self, number: usize) {
        let SimulatedGateway { heard, serves: Some(version), .. } = &self.gateways[number] else { return };
        let others = self.served.entry(*heard).or_insert_with(|| version.clone());
        assert_eq!(version, others, "gateway {number} serves another version than others at revision {heard}");
        let promoted = self.promotions.range(..=heard).next_back().and_then(|(_, generation)| *generation);
        assert!(promoted.is_none_or(|it| it == version.generation), "{version} is served and {promoted:?} promoted");
    }

    /// Kills a gateway. Its clients retry with another one.
    pub(super) fn kill_gateway(&mut self, number: usize) {
        if self.gateways[number].core.take().is_none() {
            return;
        }
        let notice = self.random.below(20_000);
        let mut links: Vec<usize> = std::mem::take(&mut self.gateways[number].links).into_values().collect();
        links.sort_unstable();
        for link in links {
            self.links[link].gateway_end = false;
            match self.random.chance(500) {
                true => self.send_up(link, LeaderMessage::Closed),
                false => self.cut(link, notice),
            }
        }
        self.note_waiting(number);
        self.ask_elsewhere(number);
        let back = self.random.between(self.shape.back / 4, 4 * self.shape.back);
        self.post(back, SimulationEvent::StartGateway(number));
    }

    fn dial(&mut self, number: usize, link: LinkId, leader: &RankHolder) {
        let line = self.lay(link, number, leader.address.parse().unwrap(), leader.epoch);
        self.gateways[number].links.insert(link, line);
        self.send_up(line, LeaderMessage::Hello);
        self.post(50 * self.shape.delay, SimulationEvent::Unwelcome(line));
    }

    pub(super) fn unwelcome(&mut self, link: usize) {
        if self.links[link].gateway_end && !self.links[link].welcomed {
            self.send_up(link, LeaderMessage::Closed);
            self.ended(link, LinkError::WelcomeTimeout);
        }
    }

    fn ended(&mut self, link: usize, why: LinkError) {
        let (number, id) = (self.links[link].gateway, self.links[link].id);
        self.forget(link);
        self.tell(number, Event::Ended { link: id, why });
    }

    fn forget(&mut self, link: usize) {
        let it = &mut self.links[link];
        it.gateway_end = false;
        let gateway = &mut self.gateways[it.gateway];
        gateway.credits -= std::mem::take(&mut it.balance);
        gateway.links.remove(&it.id);
    }

    /// Handles a message from a replica. It is ignored if the link has ended.
    pub(super) fn hear_replica(&mut self, line: usize, down: GatewayMessage) {
        let number = self.links[line].gateway;
        if !self.links[line].gateway_end {
            return;
        }
        let link = self.links[line].id;
        match down {
            GatewayMessage::Welcome(welcome) => {
                self.links[line].welcomed = true;
                self.tell(number, Event::Welcomed { link, welcome });
            }
            GatewayMessage::Credits(CreditGrant { tenant, tokens, .. }) => {
                let (tenant, tokens) = (tenant.map(|it| TenantId::new(&it)), tokens as i64);
                let most = 2 * self.shape.budget as i64;
                let it = &mut self.links[line];
                let before = it.balance;
                it.balance = (before + tokens).min(most);
                self.gateways[number].credits += it.balance - before;
                self.tell(number, Event::Granted { link, tenant, tokens });
            }
            GatewayMessage::Results(mut answers) => {
                if self.trouble && self.random.chance(20) {
                    // the same answers arrive again later, when nobody waits for them
                    self.client_records.saw("late answers");
                    let later = self.random.below(100 * self.shape.delay);
                    let again = GatewayMessage::Results(answers.clone());
                    self.post(later, SimulationEvent::GatewayMessage(line, again));
                }
                self.garble(&mut answers);
                self.spoken(number, line, &answers);
                self.tell(number, Event::Answered { link, answers });
            }
            GatewayMessage::Rejections(answers) => {
                self.client_records.saw("declined");
                self.spoken(number, line, &answers);
                self.tell(number, Event::Answered { link, answers });
            }
            GatewayMessage::Draining => self.tell(number, Event::Draining(link)),
            GatewayMessage::Closed => self.ended(line, LinkError::Closed),
        }
    }

    /// Corrupts one of the answers on their way.
    fn garble(&mut self, answers: &mut [ReplicaAnswer]) {
        if self.wrong == 0 || !self.random.chance(self.wrong) {
            return;
        }
        let place = self.random.below(answers.len() as u64) as usize;
        let kind = self.random.below(4);
        let Reply::Computed { ranks, partials, .. } = &mut answers[place].reply else { return };
        self.client_records.had_wrong_results = true;
        match kind {
            0 => {
                *ranks = ranks.iter().skip(1).copied().collect();
                *partials = partials.iter().skip(1).fold(Partials::empty(1), with);
            }
            1 => {
                *ranks = ranks.iter().chain(ranks.first()).copied().collect();
                *partials = partials.iter().chain(partials.iter().take(1)).fold(Partials::empty(1), with);
            }
            2 => *ranks = ranks.iter().map(|rank| RankStep { stamp: later(rank.stamp), ..*rank }).collect(),
            _ => answers[place].reply = Reply::Failed("out of memory".to_owned()),
        }
    }

    pub(super) fn tell(&mut self, number: usize, event: Event) {
        let Some(core) = &mut self.gateways[number].core else { return };
        let now = at(self.now);
        for action in self.meter.time(|| core.handle(now, event)) {
            self.act(number, action);
        }
        self.check_gateway(number);
        self.check_served(number);
        self.note_waiting(number);
        let gateway = &self.gateways[number];
        let wake = gateway.core.as_ref().and_then(Core::wakes_at);
        let wake = wake.map(|wake| self.late(wake.since(at(0)).as_micros() as Micros));
        if let Some(wake) = wake.filter(|wake| gateway.wakes.is_none_or(|before| *wake < before)) {
            self.gateways[number].wakes = Some(wake);
            self.post(wake - self.now, SimulationEvent::WakeGateway(number));
        }
    }

    pub(super) fn wake_gateway(&mut self, number: usize) {
        // ignore outdated wake-ups: an earlier one has been posted since
        if self.gateways[number].wakes == Some(self.now) {
            self.gateways[number].wakes = None;
            self.tell(number, Event::Tick);
        }
    }

    /// Compares the core's statistics with those of the simulation.
    fn check_gateway(&self, number: usize) {
        let gateway = &self.gateways[number];
        let Some(core) = &gateway.core else { return };
        let stats = core.stats();
        assert_eq!(stats.conversations, gateway.unanswered);
        assert!(stats.tokens <= self.limits.tokens && stats.conversations <= self.limits.conversations);
        assert_eq!(stats.credits, gateway.credits);
        assert!(stats.waiting_tokens + stats.sent_tokens >= stats.tokens);
        assert!(stats.conversations > 0 || (stats.tokens, stats.waiting_tokens, stats.sent_tokens) == (0, 0, 0));
    }

    fn act(&mut self, number: usize, action: CoreAction) {
        match action {
            CoreAction::Refuse { request, refusal } => self.refused(request, refusal),
            CoreAction::Dial { link, leader, .. } => self.dial(number, link, &leader),
            CoreAction::HangUp { link } => {
                let Some(&line) = self.gateways[number].links.get(&link) else { return };
                let it = &self.links[line];
                let same_life = self.replicas[it.replica].epoch.as_ref().is_some_and(|now| now.number == it.epoch);
                if it.welcomed && same_life {
                    assert!(self.had_faults || !self.thorough, "a replica that does what it should has stalled");
                    self.client_records.saw("stalled");
                }
                self.forget(line);
                self.send_up(line, LeaderMessage::Closed);
            }
            CoreAction::Serving(serving) => self.gateways[number].serves = serving.version,
            CoreAction::Send { link, request, piece } => {
                let line = self.gateways[number].links[&link];
                self.note_sent(number, line, request, &piece);
                let patience = (piece.deadline.as_micros() as Micros).saturating_sub(self.now);
                assert!(patience > 0, "sent what nobody waits for");
                let it = &mut self.links[line];
                it.balance -= piece.tokens() as i64;
                // urgent requests may overdraw their credits
                let overdraft = (self.shape.budget / 2) as i64;
                assert!(it.balance >= -overdraft, "sent without credit");
                self.gateways[number].credits -= piece.tokens() as i64;
                self.send_up(line, LeaderMessage::Piece(piece, patience));
            }
            CoreAction::Withdraw { link, tag } => {
                // the link may have ended meanwhile
                if let Some(line) = self.gateways[number].links.get(&link).copied() {
                    self.send_up(line, LeaderMessage::Withdraw(tag));
                }
            }
            CoreAction::Ask { link, demand } => {
                let line = self.gateways[number].links[&link];
                self.links[line].balance -= demand.unused as i64;
                self.gateways[number].credits -= demand.unused as i64;
                self.send_up(line, LeaderMessage::Demand(demand));
            }
            CoreAction::Answer(outcome) => self.answered(number, outcome),
        }
    }
}

fn with(mut partials: Partials, partial: Partial<'_>) -> Partials {
    partials.push(partial);
    partials
}

fn later(stamp: Stamp) -> Stamp {
    Stamp { generation: stamp.generation + 1, ..stamp }
}
