//! Tests of the credits against an independent account. Credits never exceed the available room, are shared fairly
//! between tenants, and are not kept by gateways that do not need them.

use std::collections::BTreeMap;

use protocol::Demand;

use super::*;

const BUDGET: u64 = 1000;

/// Gateways with a number of tokens for each tenant, in pieces of one size, which they send as credits permit.
struct Market {
    credits: Credits,
    backlogs: BTreeMap<(GatewayId, &'static str), u64>,
    weights: BTreeMap<&'static str, u32>,
    piece: u64,
    /// Tokens in the leader's queue, and all tokens that have arrived, by tenant.
    waiting: u64,
    sent: BTreeMap<&'static str, u64>,
}

impl Market {
    fn new(piece: u64, weights: &[(&'static str, u32)]) -> Self {
        let (credits, weights) = (Credits::new(BUDGET), weights.iter().copied().collect());
        Self { credits, backlogs: BTreeMap::new(), weights, piece, waiting: 0, sent: BTreeMap::new() }
    }

    fn has(&mut self, gateway: u64, tenant: &'static str, tokens: u64) {
        if self.credits.balance(GatewayId(gateway)).is_none() {
            self.credits.connect(GatewayId(gateway), Manner::Asks);
        }
        self.backlogs.insert((GatewayId(gateway), tenant), tokens);
        self.says(GatewayId(gateway), tenant, 0);
    }

    fn says(&mut self, gateway: GatewayId, tenant: &'static str, unused: u64) {
        let tokens = self.backlogs[&(gateway, tenant)];
        let (weight, next) = (self.weights[tenant], self.piece.min(tokens));
        self.credits
            .wanted(gateway, Demand { tenant: tenant.into(), weight, tokens, next, unused, ..Demand::default() });
    }

    /// Grants credits and lets the gateways send the pieces that fit, until nothing more is granted.
    fn fill(&mut self) {
        loop {
            let changes = self.credits.grant(self.waiting);
            if changes.is_empty() {
                break;
            }
            for Change { gateway, tenant, tokens } in changes {
                let tenant = *self.weights.keys().find(|name| Some(**name) == tenant.as_deref()).unwrap();
                let backlog = self.backlogs.get_mut(&(gateway, tenant)).unwrap();
                let sends = tokens / self.piece * self.piece;
                assert!(sends <= *backlog && sends > 0, "{sends} of {backlog} tokens for {tokens} credits");
                *backlog -= sends;
                self.waiting += sends;
                *self.sent.entry(tenant).or_default() += sends;
                self.credits.spent(gateway, sends);
                self.says(gateway, tenant, tokens - sends);
            }
            let kept = |(gateway, _): &(GatewayId, _)| self.credits.balance(*gateway) != Some(0);
            assert!(!self.backlogs.keys().any(kept), "what was not used is given back");
        }
        assert!(self.waiting < BUDGET + self.piece.max(BUDGET / 8), "{} tokens wait", self.waiting);
    }

    fn steps(&mut self, steps: u64) {
        for _ in 0..steps {
            self.fill();
            self.waiting = self.waiting.saturating_sub(BUDGET);
        }
    }
}

proptest! {
    #[test]
    fn tenants_share_by_weight_however_many_gateways_send_for_them(
        piece in 1u64..=BUDGET, gateways in 1u64..20, weight in 1u32..5,
    ) {
        let mut market = Market::new(piece, &[("one", weight), ("all", 1)]);
        let much = piece * 1_000_000;
        market.has(0, "one", much);
        (0..gateways).for_each(|gateway| market.has(gateway, "all", much));
        market.steps(200);
        let (one, all) = (market.sent["one"] as f64, market.sent["all"] as f64);
        prop_assert!((one / all / f64::from(weight) - 1.0).abs() < 0.05, "{} to {} tokens", one, all);
        // the gateways of a tenant are served equally
        let sent = |gateway| much - market.backlogs[&(GatewayId(gateway), "all")];
        let (least, most) = ((0..gateways).map(sent).min().unwrap(), (0..gateways).map(sent).max().unwrap());
        prop_assert!(most - least <= most / 10 + 2 * piece.max(BUDGET / 8), "{} to {} tokens", least, most);
    }

    #[test]
    fn gateways_that_report_no_demand_get_credits_up_to_half_a_step_in_total(
        gateways in 1u64..20, sends in prop::collection::vec((0u64..20, 1u64..400), 1..200),
    ) {
        let mut credits = Credits::new(BUDGET);
        (0..gateways).for_each(|gateway| credits.connect(GatewayId(gateway), Manner::Takes));
        let mut balances: BTreeMap<GatewayId, i64> = BTreeMap::new();
        for (gateway, tokens) in sends {
            for Change { gateway, tenant, tokens } in credits.grant(0) {
                prop_assert_eq!(tenant, None);
                *balances.entry(gateway).or_default() += tokens as i64;
            }
            prop_assert!(balances.len() as u64 == gateways && balances.values().all(|balance| *balance > 0));
            prop_assert!(balances.values().sum::<i64>() as u64 <= BUDGET / 2 + gateways);
            let gateway = GatewayId(gateway % gateways);
            *balances.get_mut(&gateway).unwrap() -= tokens as i64;
            credits.spent(gateway, tokens);
            prop_assert_eq!(credits.balance(gateway), Some(balances[&gateway]));
        }
    }
}

#[test]
fn a_large_call_that_one_gateway_has_begun_is_finished_before_another_begins_one() {
    let mut credits = Credits::new(BUDGET);
    let wants =
        |call, begun| Demand { tenant: "a".into(), weight: 1, tokens: 9000, next: 1000, call, begun, unused: 0 };
    let mut order = Vec::new();
    for gateway in [1, 2, 3].map(GatewayId) {
        credits.connect(gateway, Manner::Asks);
        credits.wanted(gateway, wants(if gateway.0 == 3 { 100 } else { 3000 }, false));
    }
    for sent in 1..=10 {
        let [Change { gateway, tokens: 1000, .. }] = credits.grant(0)[..] else { panic!("one piece fills the step") };
        order.push(gateway.0);
        credits.spent(gateway, 1000);
        let of_it = order.iter().filter(|it| **it == gateway.0).count();
        credits.wanted(gateway, if gateway.0 == 3 { wants(100, false) } else { wants(3000, of_it % 3 > 0) });
        assert_eq!(order.len(), sent);
    }
    assert_eq!(order, [1, 3, 1, 3, 1, 3, 2, 3, 2, 3]);
}

#[test]
fn a_tenant_that_was_idle_gets_an_equal_share_and_no_more() {
    let mut market = Market::new(10, &[("a", 1), ("b", 1)]);
    market.has(0, "a", 1_000_000);
    market.steps(50);
    market.has(1, "b", 1_000_000);
    market.sent.clear();
    market.steps(20);
    let (a, b) = (market.sent["a"] as f64, market.sent["b"] as f64);
    assert!((a / b - 1.0).abs() < 0.02, "{a} to {b} tokens");
}

#[test]
fn overdrawn_credits_are_repaid_when_there_is_room() {
    let (mut credits, gateway) = (Credits::new(BUDGET), GatewayId(1));
    credits.connect(gateway, Manner::Asks);
    assert_eq!(credits.grant(0), [], "nothing is wanted");
    credits.spent(gateway, 100);
    assert_eq!((credits.grant(BUDGET), credits.balance(gateway)), (vec![], Some(-100)));
    assert_eq!(credits.grant(BUDGET - 1), [Change { gateway, tenant: None, tokens: 100 }]);
    assert_eq!((credits.grant(0), credits.balance(gateway)), (vec![], Some(0)));
    // also if returned credits had covered the debt
    let demand =
        |tokens, unused| Demand { tenant: "a".into(), weight: 1, tokens, next: tokens, unused, ..Demand::default() };
    credits.wanted(gateway, demand(50, 0));
    assert_eq!(credits.grant(0).len(), 1);
    credits.spent(gateway, 20);
    credits.wanted(gateway, demand(0, 50));
    assert_eq!(credits.grant(0), [Change { gateway, tenant: None, tokens: 20 }]);
}

#[test]
fn credits_of_an_unresponsive_gateway_go_to_others() {
    let mut market = Market::new(10, &[("a", 1)]);
    market.has(0, "a", 5_000);
    assert_eq!(market.credits.grant(0).len(), 1);
    market.has(1, "a", 5_000);
    market.credits.end_round();
    assert_eq!((market.credits.grant(0), market.credits.granted()), (vec![], BUDGET));
    market.credits.end_round();
    assert_eq!(market.credits.granted(), 0);
    assert!(market.credits.grant(0).iter().all(|change| change.gateway == GatewayId(1)));
    // the gateway responds after all, and gets credits again
    market.credits.spent(GatewayId(0), BUDGET);
    market.says(GatewayId(0), "a", 0);
    market.credits.disconnect(GatewayId(1));
    assert_eq!(market.credits.grant(0)[0].gateway, GatewayId(0));
}

#[test]
fn credits_of_a_disconnected_gateway_go_to_others() {
    let mut market = Market::new(10, &[("a", 1)]);
    market.has(0, "a", 5_000);
    assert_eq!(market.credits.grant(0).iter().map(|change| change.tokens).sum::<u64>(), BUDGET);
    market.has(1, "a", 5_000);
    assert_eq!(market.credits.grant(0), []);
    market.credits.disconnect(GatewayId(0));
    assert!(market.credits.grant(0).iter().all(|change| change.gateway == GatewayId(1)));
    assert_eq!(market.credits.balance(GatewayId(1)), Some(BUDGET as i64));
}
