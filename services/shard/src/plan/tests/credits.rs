//! Tests of the credits against an independent account. Credits never exceed the available room, are shared fairly
//! between tenants, and are not kept by gateways that do not need them.

use std::collections::BTreeMap;

use protocol::Demand;

use super::*;

const BUDGET: u64 = 1000;

/// Gateways with a number of tokens for each tenant, in pieces of one size, which they send as credits permit.
struct CreditBench {
    credits: Credits,
    backlogs: BTreeMap<(GatewayId, &'static str), u64>,
    weights: BTreeMap<&'static str, u32>,
    piece_tokens: u64,
    /// Tokens in the leader's queue, and all tokens that have arrived, by tenant.
    queued_tokens: u64,
    sent: BTreeMap<&'static str, u64>,
}

impl CreditBench {
    fn new(piece_tokens: u64, weights: &[(&'static str, u32)]) -> Self {
        Self {
            credits: Credits::new(BUDGET),
            backlogs: BTreeMap::new(),
            weights: weights.iter().copied().collect(),
            piece_tokens,
            queued_tokens: 0,
            sent: BTreeMap::new(),
        }
    }

    fn set_backlog(&mut self, gateway: u64, tenant: &'static str, tokens: u64) {
        if self.credits.balance(GatewayId(gateway)).is_none() {
            self.credits.connect(GatewayId(gateway));
        }
        self.backlogs.insert((GatewayId(gateway), tenant), tokens);
        self.report_demand(GatewayId(gateway), tenant, 0);
    }

    fn report_demand(&mut self, gateway: GatewayId, tenant: &'static str, unused: u64) {
        let tokens = self.backlogs[&(gateway, tenant)];
        let weight = self.weights[tenant];
        let next = self.piece_tokens.min(tokens);
        self.credits.update_demand(
            gateway,
            Demand { tenant: tenant.into(), weight, tokens, next_tokens: next, unused, ..Demand::default() },
        );
    }

    /// Grants credits and lets the gateways send the pieces that fit, until nothing more is granted.
    fn fill(&mut self) {
        loop {
            let grants = self.credits.grant(self.queued_tokens);
            if grants.is_empty() {
                break;
            }

            for CreditGrant { gateway, tenant, tokens } in grants {
                let tenant = *self.weights.keys().find(|name| Some(**name) == tenant.as_deref()).unwrap();
                let backlog = self.backlogs.get_mut(&(gateway, tenant)).unwrap();
                let sent_tokens = tokens / self.piece_tokens * self.piece_tokens;
                assert!(
                    sent_tokens <= *backlog && sent_tokens > 0,
                    "{sent_tokens} of {backlog} tokens for {tokens} credits"
                );
                *backlog -= sent_tokens;
                self.queued_tokens += sent_tokens;
                *self.sent.entry(tenant).or_default() += sent_tokens;
                self.credits.spend(gateway, sent_tokens);
                self.report_demand(gateway, tenant, tokens - sent_tokens);
            }

            let has_credits = |(gateway, _): &(GatewayId, _)| self.credits.balance(*gateway) != Some(0);
            assert!(!self.backlogs.keys().any(has_credits), "what was not used is given back");
        }
        assert!(self.queued_tokens < BUDGET + self.piece_tokens.max(BUDGET / 8), "{} tokens wait", self.queued_tokens);
    }

    fn run_steps(&mut self, count: u64) {
        for _ in 0..count {
            self.fill();
            self.queued_tokens = self.queued_tokens.saturating_sub(BUDGET);
        }
    }
}

proptest! {
    #[test]
    fn tenants_share_by_weight_however_many_gateways_send_for_them(
        piece in 1u64..=BUDGET, gateways in 1u64..20, weight in 1u32..5,
    ) {
        let mut bench = CreditBench::new(piece, &[("one", weight), ("all", 1)]);
        let backlog = piece * 1_000_000;
        bench.set_backlog(0, "one", backlog);
        (0..gateways).for_each(|gateway| bench.set_backlog(gateway, "all", backlog));
        bench.run_steps(200);

        let one_gateway = bench.sent["one"] as f64;
        let all_gateways = bench.sent["all"] as f64;
        let ratio = one_gateway / all_gateways / f64::from(weight);
        prop_assert!((ratio - 1.0).abs() < 0.05, "{} to {} tokens", one_gateway, all_gateways);

        // the gateways of a tenant are served equally
        let sent = |gateway| backlog - bench.backlogs[&(GatewayId(gateway), "all")];
        let min = (0..gateways).map(sent).min().unwrap();
        let max = (0..gateways).map(sent).max().unwrap();
        prop_assert!(max - min <= max / 10 + 2 * piece.max(BUDGET / 8), "{} to {} tokens", min, max);
    }
}

#[test]
fn a_large_call_that_one_gateway_has_begun_is_finished_before_another_begins_one() {
    let mut credits = Credits::new(BUDGET);
    let demand = |call, begun| Demand {
        tenant: "a".into(),
        weight: 1,
        tokens: 9000,
        next_tokens: 1000,
        request_tokens: call,
        is_begun: begun,
        unused: 0,
    };
    let mut order = Vec::new();
    for gateway in [1, 2, 3].map(GatewayId) {
        credits.connect(gateway);
        credits.update_demand(gateway, demand(if gateway.0 == 3 { 100 } else { 3000 }, false));
    }

    for sent in 1..=10 {
        let [CreditGrant { gateway, tokens: 1000, .. }] = credits.grant(0)[..] else {
            panic!("one piece fills the step")
        };
        order.push(gateway.0);
        credits.spend(gateway, 1000);
        let pieces_sent = order.iter().filter(|id| **id == gateway.0).count();
        credits.update_demand(
            gateway,
            if gateway.0 == 3 { demand(100, false) } else { demand(3000, pieces_sent % 3 > 0) },
        );
        assert_eq!(order.len(), sent);
    }
    assert_eq!(order, [1, 3, 1, 3, 1, 3, 2, 3, 2, 3]);
}

#[test]
fn a_tenant_that_was_idle_gets_an_equal_share_and_no_more() {
    let mut bench = CreditBench::new(10, &[("a", 1), ("b", 1)]);
    bench.set_backlog(0, "a", 1_000_000);
    bench.run_steps(50);

    bench.set_backlog(1, "b", 1_000_000);
    bench.sent.clear();
    bench.run_steps(20);

    let a = bench.sent["a"] as f64;
    let b = bench.sent["b"] as f64;
    assert!((a / b - 1.0).abs() < 0.02, "{a} to {b} tokens");
}

#[test]
fn overdrawn_credits_are_repaid_when_there_is_room() {
    let mut credits = Credits::new(BUDGET);
    let gateway = GatewayId(1);
    credits.connect(gateway);
    assert_eq!(credits.grant(0), [], "nothing is wanted");

    credits.spend(gateway, 100);
    assert_eq!((credits.grant(BUDGET), credits.balance(gateway)), (vec![], Some(-100)));
    assert_eq!(credits.grant(BUDGET - 1), [CreditGrant { gateway, tenant: None, tokens: 100 }]);
    assert_eq!((credits.grant(0), credits.balance(gateway)), (vec![], Some(0)));

    // also if returned credits had covered the debt
    let demand = |tokens, unused| Demand {
        tenant: "a".into(),
        weight: 1,
        tokens,
        next_tokens: tokens,
        unused,
        ..Demand::default()
    };
    credits.update_demand(gateway, demand(50, 0));
    assert_eq!(credits.grant(0).len(), 1);
    credits.spend(gateway, 20);
    credits.update_demand(gateway, demand(0, 50));
    assert_eq!(credits.grant(0), [CreditGrant { gateway, tenant: None, tokens: 20 }]);
}

#[test]
fn credits_of_an_unresponsive_gateway_go_to_others() {
    let mut bench = CreditBench::new(10, &[("a", 1)]);
    bench.set_backlog(0, "a", 5_000);
    assert_eq!(bench.credits.grant(0).len(), 1);
    bench.set_backlog(1, "a", 5_000);

    bench.credits.end_round();
    assert_eq!((bench.credits.grant(0), bench.credits.granted()), (vec![], BUDGET));
    bench.credits.end_round();
    assert_eq!(bench.credits.granted(), 0);
    assert!(bench.credits.grant(0).iter().all(|grant| grant.gateway == GatewayId(1)));

    // the gateway responds after all, and gets credits again
    bench.credits.spend(GatewayId(0), BUDGET);
    bench.report_demand(GatewayId(0), "a", 0);
    bench.credits.disconnect(GatewayId(1));
    assert_eq!(bench.credits.grant(0)[0].gateway, GatewayId(0));
}

#[test]
fn credits_of_a_disconnected_gateway_go_to_others() {
    let mut bench = CreditBench::new(10, &[("a", 1)]);
    bench.set_backlog(0, "a", 5_000);
    assert_eq!(bench.credits.grant(0).iter().map(|grant| grant.tokens).sum::<u64>(), BUDGET);

    bench.set_backlog(1, "a", 5_000);
    assert_eq!(bench.credits.grant(0), []);
    bench.credits.disconnect(GatewayId(0));
    assert!(bench.credits.grant(0).iter().all(|grant| grant.gateway == GatewayId(1)));
    assert_eq!(bench.credits.balance(GatewayId(1)), Some(BUDGET as i64));
}
