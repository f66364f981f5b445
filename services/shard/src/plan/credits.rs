//! Credits: the number of tokens of each tenant that a gateway may send. Together they fill about one step.
//!
//! Gateways report how many tokens of each tenant are in their queues. When a step has room beyond the leader's own
//! queue and the credits that are already granted, credits are granted as follows:
//! - The tenant that was granted the fewest tokens relative to its weight goes first.
//! - Among the gateways of a tenant the order is that of [`RequestOrder`]: a large request that was started is finished
//!   before another one is started.
//! - Each grant is large enough for the next piece.
//! - A tenant that is busy with long conversations here gets no grant for another one, so they spread over the replicas.
//!
//! Credits count the tokens that are sent. The charge of a tenant is then corrected to the cost of what is computed.
//!
//! The gateway sends the pieces that fit. Then it returns the unused credits and reports its queue again. It may report
//! the same piece to several replicas: the first one with room gets it, and the others get their credits back. A
//! gateway that does not answer for two rounds loses its reservation, and is granted nothing until it reports again.
//!
//! Tokens that were sent without credits are charged to the gateway itself, which is then treated like a tenant.
//! Credits and pieces may cross on the way: both sides only add and subtract, so the order does not matter.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use protocol::{Demand, RequestOrder, RequestPosition, SizeClass, Weight};

use super::GatewayId;

/// A grant of credits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreditGrant {
    /// The gateway that may send the tokens.
    pub gateway: GatewayId,
    /// The tenant whose tokens may be sent; None for any tenant.
    pub tenant: Option<Arc<str>>,
    /// Number of tokens.
    pub tokens: u64,
}

/// The credits and the demand of all gateways.
#[derive(Debug)]
pub struct Credits {
    /// Maximum number of tokens in a step.
    budget: u64,
    /// Maximum size of a grant for a single piece.
    max_piece_tokens: u64,
    accounts: BTreeMap<GatewayId, Account>,
    /// Credits that are granted and for which room in a step is reserved.
    granted: u64,
    payers: HashMap<Payer, PayerState>,
    /// All payers, ordered by the tokens they were charged for, relative to their weight.
    payer_order: BTreeSet<(u64, Payer)>,
    /// The charge of the last payer that was served. New payers start from here.
    virtual_time: u64,
    /// The last reports whose next piece is longer than a step. They count only while their tenant is not busy.
    long_demands: BTreeMap<(Arc<str>, GatewayId), Demand>,
    busy_tenants: BTreeSet<Arc<str>>,
}

/// The credits of one gateway.
#[derive(Debug)]
struct Account {
    /// Credits that were granted and not used; negative if more was sent.
    balance: i64,
    /// Number of rounds in which the gateway had credits and sent nothing.
    silent_rounds: u32,
}

/// The party that granted tokens are charged to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Payer {
    Gateway(GatewayId),
    Tenant(Arc<str>),
}

/// The charge of a payer, and the demand that is open for it.
#[derive(Debug)]
struct PayerState {
    weight: u32,
    /// Tokens that were granted, divided by the weight and multiplied by [`TOKEN_COST`].
    charged: u64,
    /// The demand of each gateway.
    demands: BTreeMap<GatewayId, GatewayDemand>,
    request_order: RequestOrder<GatewayId>,
}

/// The demand of one gateway for one tenant.
#[derive(Debug)]
struct GatewayDemand {
    /// Tokens of the next piece.
    next_tokens: u64,
    /// Tokens of all pieces.
    total_tokens: u64,
    /// True if part of the next piece's request was granted before.
    is_begun: bool,
    position: RequestPosition,
}

/// The charge for one token at weight 1.
const TOKEN_COST: u64 = 1 << 16;
/// Number of rounds for which room is reserved for unused credits.
const MAX_SILENT_ROUNDS: u32 = 2;
/// Maximum size of a single piece, in steps. A gateway may have cut the piece for a replica with larger steps.
const MAX_PIECE_STEPS: u64 = 8;
/// A request is small if it has at most a step's tokens divided by this. Gateways use the same number.
const SMALL_REQUEST_DIVISOR: u64 = 2;
/// A grant has a step's tokens divided by this, or as many as the next piece if that is more.
const GRANT_DIVISOR: u64 = 8;

// === impl Credits ===

impl Credits {
    /// Creates credits for a replica without gateways. `budget` is the maximum number of tokens in a step.
    pub fn new(budget: u64) -> Self {
        Self {
            budget,
            max_piece_tokens: budget.saturating_mul(MAX_PIECE_STEPS),
            accounts: BTreeMap::new(),
            granted: 0,
            payers: HashMap::new(),
            payer_order: BTreeSet::new(),
            virtual_time: 0,
            long_demands: BTreeMap::new(),
            busy_tenants: BTreeSet::new(),
        }
    }

    /// Allows grants for a conversation of this many tokens, with a step of further responses to its prompt.
    pub fn allow_conversations_of(&mut self, tokens: u64) {
        self.max_piece_tokens = self.max_piece_tokens.max(tokens.saturating_add(self.budget));
    }

    /// Returns the weight of a tenant that has a recent demand, and otherwise 1.
    pub fn weight(&self, tenant: &Arc<str>) -> u32 {
        self.payers.get(&Payer::Tenant(Arc::clone(tenant))).map_or(1, |state| state.weight)
    }

    /// Charges a tenant the cost of a piece in place of the tokens that it has sent.
    pub fn correct_charge(&mut self, tenant: &Arc<str>, sent_tokens: u64, cost: u64) {
        // The tokens may never have been charged to the tenant, so a refund puts it at most a step ahead of the others.
        let Self { virtual_time, budget, .. } = *self;
        self.charge(&Payer::Tenant(Arc::clone(tenant)), |charged, weight| {
            let min_charge = charged.min(virtual_time.saturating_sub(weighted(budget, weight)));
            charged.saturating_add(weighted(cost, weight)).saturating_sub(weighted(sent_tokens, weight)).max(min_charge)
        });
    }

    /// Charges a tenant for a part of a long conversation.
    pub fn charge_part(&mut self, tenant: &Arc<str>, cost: u64) {
        // Parts also fill room that nobody wants, so they delay the tenant's other calls by a step at most.
        let Self { virtual_time, budget, .. } = *self;
        self.charge(&Payer::Tenant(Arc::clone(tenant)), |charged, weight| {
            let max_charge = charged.max(virtual_time.saturating_add(weighted(budget, weight)));
            charged.saturating_add(weighted(cost, weight)).min(max_charge)
        });
    }

    /// Sets the tenants that get no credits for pieces that are longer than a step.
    pub fn set_busy_tenants(&mut self, tenants: BTreeSet<Arc<str>>) {
        let previous = std::mem::replace(&mut self.busy_tenants, tenants);
        let mut changed = Vec::new();
        for tenant in previous.symmetric_difference(&self.busy_tenants) {
            let keys = (Arc::clone(tenant), GatewayId(0))..=(Arc::clone(tenant), GatewayId(u64::MAX));
            changed.extend(self.long_demands.range(keys).map(|((_, gateway), demand)| (*gateway, demand.clone())));
        }

        for (gateway, demand) in changed {
            self.set_tenant_demand(gateway, demand);
        }
    }

    /// Returns the unused credits of a gateway; negative if it has sent more than it was granted.
    pub fn balance(&self, gateway: GatewayId) -> Option<i64> {
        self.accounts.get(&gateway).map(|account| account.balance)
    }

    /// Adds a gateway without credits.
    pub fn connect(&mut self, gateway: GatewayId) {
        self.accounts.insert(gateway, Account { balance: 0, silent_rounds: 0 });
    }

    /// Removes a gateway and its credits.
    pub fn disconnect(&mut self, gateway: GatewayId) {
        // frees the room that is reserved for its credits
        self.add_to_balance(gateway, i64::MIN);
        self.accounts.remove(&gateway);
        self.remove_demand(gateway);
    }

    /// Returns the credits for which room is reserved.
    pub fn granted(&self) -> u64 {
        self.granted
    }

    /// Returns the weights of the tenants whose demand is not met, or was met recently.
    pub fn tenants(&self) -> BTreeMap<Arc<str>, u32> {
        let tenant = |(payer, state): (&Payer, &PayerState)| match payer {
            Payer::Tenant(tenant) => Some((Arc::clone(tenant), state.weight)),
            Payer::Gateway(_) => None,
        };
        self.payers.iter().filter_map(tenant).collect()
    }

    /// Ends a round. Call this after each step that was formed, and regularly while no step is.
    pub fn end_round(&mut self) {
        let mut expired = Vec::new();
        for (gateway, account) in self.accounts.iter_mut().filter(|(_, account)| account.reserved() > 0) {
            let reserved = account.reserved();
            account.silent_rounds += 1;
            if account.reserved() == 0 {
                self.granted -= reserved;
                expired.push(*gateway);
            }
        }

        for gateway in expired {
            self.remove_demand(gateway);
        }
    }

    /// Removes the demand of a gateway.
    fn remove_demand(&mut self, gateway: GatewayId) {
        for state in self.payers.values_mut() {
            state.remove_demand(gateway);
        }
        self.long_demands.retain(|(_, reporter), _| *reporter != gateway);
    }

    /// Deducts the tokens of a piece from the credits of the gateway that sent it.
    pub fn spend(&mut self, gateway: GatewayId, tokens: u64) {
        self.add_to_balance(gateway, saturating_i64(tokens).saturating_neg());
        self.add_overdraft_demand(gateway);
    }

    /// Adds a demand for the tokens that a gateway has sent beyond its credits.
    fn add_overdraft_demand(&mut self, gateway: GatewayId) {
        let missing = self.balance(gateway).unwrap_or_default().min(0).unsigned_abs();
        if missing > 0 {
            let demand = Demand {
                weight: 1,
                tokens: missing,
                next_tokens: missing.min(self.max_piece_tokens),
                ..Demand::default()
            };
            self.set_demand(Payer::Gateway(gateway), gateway, &demand);
        }
    }

    /// Updates the demand of a gateway for one tenant.
    pub fn update_demand(&mut self, gateway: GatewayId, demand: Demand) {
        if !self.accounts.contains_key(&gateway) {
            return;
        }
        let payer = Payer::Tenant(Arc::clone(&demand.tenant));
        let unused = demand.unused;

        // unused credits are returned, and the tenant gets back what it was charged for them
        self.add_to_balance(gateway, saturating_i64(unused).saturating_neg());
        self.add_overdraft_demand(gateway);
        self.charge(&payer, |charged, weight| charged.saturating_sub(weighted(unused, weight)));
        self.set_tenant_demand(gateway, demand);
    }

    /// Replaces the demand of a gateway for a tenant. Demand for a long piece is put aside while the tenant is busy.
    fn set_tenant_demand(&mut self, gateway: GatewayId, mut demand: Demand) {
        let key = (Arc::clone(&demand.tenant), gateway);
        if demand.next_tokens > self.budget {
            self.long_demands.insert(key, demand.clone());
            if self.busy_tenants.contains(&demand.tenant) {
                demand.tokens = 0;
            }
        } else {
            self.long_demands.remove(&key);
        }

        demand.next_tokens = demand.next_tokens.min(self.max_piece_tokens);
        self.set_demand(Payer::Tenant(Arc::clone(&demand.tenant)), gateway, &demand);
    }

    /// Grants the credits that fit into the next step beside `queued_tokens`, the tokens in the leader's queue.
    #[must_use]
    pub fn grant(&mut self, queued_tokens: u64) -> Vec<CreditGrant> {
        let mut grants: BTreeMap<(GatewayId, Payer), u64> = BTreeMap::new();
        while queued_tokens + self.granted < self.budget
            && let Some((charged, payer)) = self.payer_order.first().cloned()
        {
            self.virtual_time = self.virtual_time.max(charged);
            let turn_tokens = self.budget / GRANT_DIVISOR;
            match self.payers.get_mut(&payer).and_then(|state| state.take_turn(turn_tokens)) {
                Some((gateway, tokens)) => {
                    self.charge(&payer, |charged, weight| charged.saturating_add(weighted(tokens, weight).max(1)));
                    self.add_to_balance(gateway, saturating_i64(tokens));
                    *grants.entry((gateway, payer)).or_default() += tokens;
                }
                // the payer has no demand, and all others have been granted as much since
                None => {
                    self.payer_order.pop_first();
                    self.payers.remove(&payer);
                }
            }
        }

        let to_grant = |((gateway, payer), tokens)| match payer {
            Payer::Gateway(_) => CreditGrant { gateway, tenant: None, tokens },
            Payer::Tenant(tenant) => CreditGrant { gateway, tenant: Some(tenant), tokens },
        };
        grants.into_iter().map(to_grant).collect()
    }

    /// Replaces the demand of a gateway for a payer. Adds the payer if it is new.
    fn set_demand(&mut self, payer: Payer, gateway: GatewayId, demand: &Demand) {
        let state = self.payers.entry(payer.clone()).or_insert_with(|| PayerState {
            weight: 1,
            charged: self.virtual_time,
            demands: BTreeMap::new(),
            request_order: RequestOrder::default(),
        });
        state.weight = demand.weight;
        state.set_demand(gateway, demand, self.budget);
        self.payer_order.insert((state.charged, payer));
    }

    /// Changes the charge of a payer. `update` receives its charge and its weight.
    fn charge(&mut self, payer: &Payer, update: impl FnOnce(u64, u32) -> u64) {
        if let Some(state) = self.payers.get_mut(payer) {
            self.payer_order.remove(&(state.charged, payer.clone()));
            state.charged = update(state.charged, state.weight);
            self.payer_order.insert((state.charged, payer.clone()));
        }
    }

    fn add_to_balance(&mut self, gateway: GatewayId, tokens: i64) {
        if let Some(account) = self.accounts.get_mut(&gateway) {
            self.granted -= account.reserved();
            account.balance = account.balance.saturating_add(tokens);
            account.silent_rounds = 0;
            self.granted += account.reserved();
        }
    }
}

/// Returns the charge for tokens of a payer with this weight.
pub(super) fn weighted(tokens: u64, weight: u32) -> u64 {
    Weight::from_wire(weight).divide(tokens.saturating_mul(TOKEN_COST))
}

fn saturating_i64(tokens: u64) -> i64 {
    i64::try_from(tokens).unwrap_or(i64::MAX)
}

// === impl Account ===

impl Account {
    /// Returns the credits for which room is reserved.
    fn reserved(&self) -> u64 {
        if self.silent_rounds < MAX_SILENT_ROUNDS { self.balance.max(0).unsigned_abs() } else { 0 }
    }
}

// === impl PayerState ===

impl PayerState {
    /// Updates the demand of a gateway. `budget` is the maximum number of tokens in a step.
    fn set_demand(&mut self, gateway: GatewayId, demand: &Demand, budget: u64) {
        if demand.tokens == 0 {
            return self.remove_demand(gateway);
        }

        let is_begun = demand.is_begun;
        let size = SizeClass::from_tokens(demand.request_tokens, budget / SMALL_REQUEST_DIVISOR);
        // small requests are interchangeable, so they keep the position
        let is_small = size == SizeClass::default();
        let position = match self.demands.get(&gateway) {
            Some(previous) if previous.position.size() == size && (is_small || previous.is_begun == is_begun) => {
                previous.position
            }
            Some(previous) => {
                self.request_order.leave(previous.position);
                self.request_order.enter(gateway, size, is_begun)
            }
            None => self.request_order.enter(gateway, size, is_begun),
        };

        let next_tokens = demand.next_tokens;
        self.demands.insert(gateway, GatewayDemand { next_tokens, total_tokens: demand.tokens, is_begun, position });
    }

    fn remove_demand(&mut self, gateway: GatewayId) {
        if let Some(demand) = self.demands.remove(&gateway) {
            self.request_order.leave(demand.position);
        }
    }

    /// Grants about `turn_tokens` to the next gateway in turn. Returns the gateway and its number of tokens.
    fn take_turn(&mut self, turn_tokens: u64) -> Option<(GatewayId, u64)> {
        let (position, gateway) = self.request_order.first()?;
        let demand = self.demands.get_mut(&gateway)?;
        let tokens = demand.total_tokens.min(turn_tokens).max(demand.next_tokens);

        demand.total_tokens = demand.total_tokens.saturating_sub(tokens);
        // the piece after the next one may be as large
        demand.next_tokens = demand.next_tokens.min(demand.total_tokens);
        demand.is_begun = true;
        demand.position = self.request_order.end_turn(position);
        if demand.total_tokens == 0 {
            self.remove_demand(gateway);
        }
        Some((gateway, tokens))
    }
}
