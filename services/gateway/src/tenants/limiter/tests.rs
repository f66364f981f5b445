//! Tests that no sequence of requests exceeds a limit, or loses any part of it.

use proptest::prelude::*;

use super::*;

/// The last second of January 2027. The tests start one hour before it.
const DAY_ENDS: u64 = 1_801_439_999;

/// An event after a pause: a request starts, with the percentage of it that will have scores, or one ends.
#[derive(Debug, Clone)]
enum Happens {
    Call { cost: Cost, scored: u64 },
    End(usize),
}

fn at(since: Duration) -> Now {
    Now::new(Time::new(since), Duration::from_secs(DAY_ENDS - 3600) + since)
}

fn happens() -> impl Strategy<Value = (Duration, Happens)> {
    let call = (1..20_u64, 1..400_u64, 0..=100_u64)
        .prop_map(|(conversations, tokens, part)| Happens::Call { cost: Cost { conversations, tokens }, scored: part });
    let what = prop_oneof![call, (0..8_usize).prop_map(Happens::End)];
    (prop_oneof![Just(0), 0..2_000_u64, 0..90_000_u64].prop_map(Duration::from_millis), what)
}

/// Returns true if the usage in any interval is at most a minute's limit and what refills in that interval.
fn keeps_to(limit: u64, used: &[(Duration, u64)]) -> bool {
    (0..used.len()).all(|first| {
        let mut sum = 0;
        used[first..].iter().all(|(time, count)| {
            sum += u128::from(*count) * MINUTE;
            sum <= u128::from(limit) * (MINUTE + (*time - used[first].0).as_nanos())
        })
    })
}

proptest! {
    #[test]
    fn no_limit_is_exceeded(events in prop::collection::vec(happens(), 1..200)) {
        let limits =
            KeyLimits { conversations: Some(60), tokens: Some(1_000), in_flight: Some(700), budget: Some((3_000, Every::Day)) };
        let (mut meter, mut time, mut open) = (Meter::new(at(Duration::ZERO)), Duration::ZERO, Vec::new());
        let (mut conversations, mut tokens, mut days) = (Vec::new(), Vec::new(), [0; 3]);
        for (pause, event) in events {
            time += pause;
            match event {
                Happens::Call { cost, scored } => match meter.reserve(&limits, cost, [0; 2], at(time)) {
                    Ok(()) => open.push((cost, scored)),
                    Err(Short { wait, .. }) => {
                        prop_assert!(!wait.is_zero());
                        // a request that is rejected for past usage is admitted after its wait, and not a moment
                        // earlier
                        let (mut alone, whole) = (meter.clone(), KeyLimits { budget: None, in_flight: None, ..limits });
                        open.iter().for_each(|(cost, _)| alone.settle(&limits, *cost, Cost::default(), at(time)));
                        if let Err(Short { wait, .. }) = alone.check(&whole, cost, [0; 2], at(time)) && limits.exceeded_by(cost).is_none() {
                            prop_assert!(alone.clone().check(&whole, cost, [0; 2], at(time + wait - Duration::from_nanos(1))).is_err());
                            prop_assert!(alone.check(&whole, cost, [0; 2], at(time + wait)).is_ok());
                        }
                    }
                },
                Happens::End(number) if number < open.len() => {
                    let (cost, part) = open.swap_remove(number);
                    let scored = Cost { conversations: cost.conversations * part / 100, tokens: cost.tokens * part / 100 };
                    meter.settle(&limits, cost, scored, at(time));
                    conversations.push((time, scored.conversations));
                    tokens.push((time, scored.tokens));
                    days[usize::from(at(time).date > Moment::new(DAY_ENDS))] += scored.tokens;
                }
                Happens::End(_) => {}
            }
            prop_assert!(open.iter().map(|(cost, _)| cost.tokens).sum::<u64>() <= 700);
        }
        prop_assert!(keeps_to(60, &conversations) && keeps_to(1_000, &tokens));
        prop_assert!(days[0] <= 3_000 && days[1] <= 3_000, "{days:?}");
    }
}

#[test]
fn unscored_tokens_are_refunded() {
    let limits = KeyLimits { tokens: Some(100), budget: Some((100, Every::Month)), ..KeyLimits::default() };
    let (now, cost) = (at(Duration::ZERO), Cost { conversations: 2, tokens: 100 });
    let mut meter = Meter::new(now);
    for _ in 0..3 {
        meter.reserve(&limits, cost, [0; 2], now).unwrap();
        assert!(meter.reserve(&limits, Cost { conversations: 1, tokens: 1 }, [0; 2], now).is_err());
        meter.settle(&limits, cost, Cost::default(), now);
    }
    meter.reserve(&limits, cost, [0; 2], now).unwrap();
    meter.settle(&limits, cost, Cost { conversations: 1, tokens: 40 }, now);
    let standing = meter.standing(&limits, now).map(|standing| standing.map(|it| (it.of, it.remaining)));
    assert_eq!(standing, [None, Some((Limit::Tokens, 60)), Some((Limit::Budget, 60))]);
    let Short { limit, wait, .. } = meter.reserve(&limits, cost, [0; 2], now).unwrap_err();
    // the month is over in an hour
    assert_eq!((limit, wait), (Limit::Budget, Duration::from_secs(3601)));
    assert!(meter.reserve(&limits, cost, [0; 2], at(wait)).is_ok());
}

#[test]
fn a_call_larger_than_a_limit_is_never_admitted() {
    let limits = KeyLimits { conversations: Some(60), in_flight: Some(10), ..KeyLimits::default() };
    let exceeded = |conversations, tokens| limits.exceeded_by(Cost { conversations, tokens });
    assert_eq!((exceeded(60, 10), exceeded(61, 10)), (None, Some((Limit::Conversations, 60))));
    assert_eq!(exceeded(1, 11), Some((Limit::InFlight, 10)));
}

#[test]
fn a_budget_is_read_as_it_is_written() {
    let read = |text: &str| text.parse::<Budget>().map(|budget| budget.to_string());
    assert_eq!(read("5_000_000/day").unwrap(), "5000000/day");
    assert_eq!(read("7/month").unwrap(), "7/month");
    for wrong in ["", "5", "0/day", "5/week", "-5/day", "5/day/month", "/day"] {
        assert!(read(wrong).is_err(), "{wrong}");
    }
}
