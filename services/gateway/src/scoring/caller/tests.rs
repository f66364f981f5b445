//! Tests of the headers and the deadline of a caller.

use std::num::NonZeroU32;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

fn caller(pairs: &[(&'static str, &str)], timeout: Option<Duration>) -> Result<Caller, Problem> {
    let account = Account { tenant: TenantId::new("lab"), weight: NonZeroU32::MIN, key: None };
    let headers = pairs.iter().map(|(key, value)| (key.parse().unwrap(), value.parse().unwrap())).collect();
    Caller::new(&headers, timeout, account, MINUTE)
}

#[test]
fn the_deadline_leaves_a_margin_before_the_client_timeout() {
    let time_left = |timeout| {
        let caller = caller(&[], timeout).unwrap();
        caller.deadline - caller.received
    };

    let millis = |count| Some(Duration::from_millis(count));
    assert_eq!(time_left(millis(10_000)), Duration::from_millis(9900));
    assert_eq!(time_left(millis(100)), Duration::from_millis(95));
    assert_eq!(time_left(Some(Duration::MAX)), MAX_TIMEOUT);
    assert_eq!(time_left(None), MINUTE);

    for too_short in [Duration::ZERO, Duration::from_nanos(1), Duration::from_micros(999)] {
        assert_eq!(caller(&[], Some(too_short)).unwrap_err(), Problem::deadline(), "{too_short:?}");
    }
}

#[test]
fn only_a_well_formed_trace_is_carried_on() {
    let valid = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let traceparent_of = |text: &str| caller(&[(trace::TRACEPARENT, text)], None).unwrap().traceparent;

    assert_eq!(&*traceparent_of(valid), valid);
    for invalid in ["", "00-1-2-01", &valid[1..], &valid.replace('a', "x")] {
        assert_eq!(&*traceparent_of(invalid), "", "{invalid}");
    }
}

#[test]
fn a_stream_with_the_longest_timeout_never_ends() {
    let stream = caller(&[], Some(MAX_TIMEOUT)).unwrap();
    let item = stream.for_stream_item(MINUTE);
    assert_eq!((stream.stream_deadline(), item.deadline), (None, item.received + MAX_TIMEOUT));
}
