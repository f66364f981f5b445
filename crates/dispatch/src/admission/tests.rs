//! Tests of fair shares, retry delays and the measurement of throughput.

use super::*;

const LIMITS: QueueLimits = QueueLimits { tokens: 1000, conversations: 100, max_conversation_tokens: 500 };

fn size(tokens: u64, conversations: u64) -> WorkSize {
    WorkSize { tokens, conversations, keys: 0 }
}

/// Admits work until it is refused. Returns the number of admissions and the refusal.
fn flood(admission: &mut Admission, tenant: &str, request_size: WorkSize) -> (u64, AdmissionError) {
    let tenant = TenantId::new(tenant);
    for admitted in 0.. {
        match admission.check(&tenant, request_size, &DrainRate::default()) {
            Ok(()) => admission.hold(&tenant, request_size),
            Err(refusal) => return (admitted, refusal),
        }
    }
    unreachable!()
}

fn full(scope: Scope) -> AdmissionError {
    AdmissionError::Full { scope, retry_after: DEFAULT_RETRY_DELAY }
}

#[test]
fn empty_and_overlong_items_are_refused() {
    let valid = Item::new(&[vec![1; 10]], 0);
    assert_eq!(check_items(std::slice::from_ref(&valid), 10), Ok(()));
    assert_eq!(check_items(&[], 10), Err(AdmissionError::Empty { item: 0 }));

    let no_conversations = Item::new::<Vec<u32>>(&[], 0);
    assert_eq!(check_items(&[valid.clone(), no_conversations], 10), Err(AdmissionError::Empty { item: 1 }));

    let empty_conversation = Item::new(&[vec![1], vec![]], 0);
    assert_eq!(check_items(&[valid.clone(), empty_conversation], 10), Err(AdmissionError::Empty { item: 1 }));

    let too_long = Item::new(&[vec![1; 11]], 5);
    assert_eq!(check_items(&[valid, too_long], 10), Err(AdmissionError::TooLong { item: 1, tokens: 11, limit: 10 }));
}

#[test]
fn a_flooding_tenant_leaves_room_for_other_tenants() {
    let mut admission = Admission::new(LIMITS);
    assert_eq!(flood(&mut admission, "a", size(10, 1)), (50, full(Scope::Tenant)));
    assert_eq!(flood(&mut admission, "b", size(10, 1)), (25, full(Scope::Tenant)));
    assert_eq!(flood(&mut admission, "c", size(10, 1)), (12, full(Scope::Tenant)));
    assert!(admission.held().tokens <= LIMITS.tokens);

    // This request is too large for the room that is left.
    let refusal = admission.check(&TenantId::new("d"), size(200, 1), &DrainRate::default());
    assert_eq!(refusal, Err(full(Scope::Queue)));
}

#[test]
fn admission_limits_the_number_of_conversations() {
    let mut admission = Admission::new(LIMITS);
    assert_eq!(flood(&mut admission, "a", size(0, 1)), (50, full(Scope::Tenant)));

    let too_large = AdmissionError::TooLarge { tokens: 51, conversations: 51 };
    let mut empty = Admission::new(LIMITS);
    assert_eq!(flood(&mut empty, "a", size(51, 51)), (0, too_large));
    assert_eq!(flood(&mut empty, "a", size(501, 1)).1, AdmissionError::TooLarge { tokens: 501, conversations: 1 });
}

#[test]
fn released_capacity_becomes_available_again() {
    let mut admission = Admission::new(LIMITS);
    let tenant = TenantId::new("a");
    assert_eq!(flood(&mut admission, "a", size(10, 2)).0, 25);
    for _ in 0..25 {
        admission.release(&tenant, size(10, 2));
    }
    assert_eq!((admission.held(), admission.held_by_tenant.len()), (WorkSize::default(), 0));
}

#[test]
fn a_full_queue_refusal_has_a_retry_delay() {
    let mut rate = DrainRate::default();
    rate.advance(Time::new(Duration::from_millis(100)), true);
    rate.record(size(20, 1));

    let mut admission = Admission::new(LIMITS);
    let tenant = TenantId::new("a");
    admission.hold(&tenant, size(500, 10));

    let Err(AdmissionError::Full { retry_after, .. }) = admission.check(&tenant, size(100, 1), &rate) else { panic!() };
    // There are 200 tokens too many, at 200 tokens per second.
    assert!((0.9..1.1).contains(&retry_after.as_secs_f64()), "{retry_after:?}");
}

#[test]
fn the_drain_rate_ignores_idle_time_and_follows_changes() {
    let mut rate = DrainRate::default();
    assert_eq!((rate.per_second(), rate.time_for(1.0)), (None, None));

    let mut now = Time::default();
    let mut run = |rate: &mut DrainRate, seconds: u64, tokens: u64, is_busy: bool| {
        for _ in 0..10 * seconds {
            now = now + Duration::from_millis(100);
            rate.advance(now, is_busy);
            rate.record(size(tokens / 10, 1));
        }
    };

    run(&mut rate, 30, 1000, true);
    let is_close = |rate: &DrainRate, expected: f64| (rate.per_second().unwrap() / expected - 1.0).abs() < 0.05;
    assert!(is_close(&rate, 1000.0), "{rate:?}");

    run(&mut rate, 100, 0, false);
    assert!(is_close(&rate, 1000.0), "idle time counts: {rate:?}");

    run(&mut rate, 30, 4000, true);
    assert!(is_close(&rate, 4000.0), "{rate:?}");
    assert_eq!(rate.time_for(6000.0).unwrap().as_millis() / 100, 15);

    // An hour of work without any result.
    run(&mut rate, 3600, 0, true);
    assert!(rate.time_for(1e18).is_none_or(|time| time > Duration::from_secs(3600)));
}

#[test]
fn admission_errors_have_readable_messages() {
    let refusal = AdmissionError::Full { scope: Scope::Tenant, retry_after: DEFAULT_RETRY_DELAY };
    assert_eq!(refusal.to_string(), "the tenant's share of the queue is full");
    let refusal = AdmissionError::TooLong { item: 3, tokens: 9000, limit: 8192 };
    assert_eq!(refusal.to_string(), "a conversation of item 3 has 9000 tokens, the limit is 8192");
}

#[test]
fn the_drain_rate_settles_after_a_second_of_work() {
    let mut rate = DrainRate::default();
    rate.advance(Time::new(Duration::from_millis(500)), true);
    rate.record(size(1, 1));
    assert!(rate.per_second().is_some() && !rate.is_reliable());

    rate.advance(Time::new(Duration::from_secs(60)), false);
    assert!(!rate.is_reliable(), "idle time says nothing");

    rate.advance(Time::new(Duration::from_secs(61)), true);
    assert!(!rate.is_reliable(), "nor does a step that is not done");

    rate.record(size(1000, 1));
    assert!(rate.is_reliable());
}

#[test]
fn the_drain_rate_stays_stable_between_minute_long_steps() {
    let mut rate = DrainRate::default();
    for second in 1..=600 {
        rate.advance(Time::new(Duration::from_secs(second)), true);
        if second % 60 == 0 {
            // A step with 60 conversations.
            (0..60).for_each(|_| rate.record(size(100, 1)));
        }
        let is_close = |speed: f64| (speed / 100.0 - 1.0).abs() < 0.01;
        assert!(rate.per_second().map_or(second < 60, is_close), "{rate:?} after {second} s");
    }
}

/// Returns the seconds that are predicted for a step, after steps that have taken these seconds, and an idle time.
fn predicted_after(steps: &[f64], idle_seconds: u64) -> Option<f64> {
    let mut rate = DrainRate::default();
    let mut now = Time::default();
    for seconds in steps {
        now = now + Duration::from_secs_f64(*seconds);
        rate.advance(now, true);
        rate.record(size(1000, 1));
    }
    rate.advance(now + Duration::from_secs(idle_seconds), false);
    rate.predict(1000).map(|time| time.as_secs_f64().round())
}

#[test]
fn the_drain_rate_forgets_a_stall_and_an_old_speed_but_follows_steps_that_stay_long() {
    assert_eq!(predicted_after(&[1.0, 1.0, 30.0], 0), None);
    assert_eq!(predicted_after(&[1.0, 1.0, 30.0, 1.0], 0), Some(1.0));
    assert_eq!(predicted_after(&[1.0, 1.0, 30.0, 30.0], 50), Some(30.0));
    assert_eq!(predicted_after(&[1.0, 1.0, 30.0, 30.0], 70), None);
    assert_eq!(predicted_after(&[50.0, 10.0, 50.0], 0), Some(50.0), "two slow replicas answer in turn");
}
