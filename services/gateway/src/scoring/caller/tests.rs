//! Tests of the headers and the deadline of a caller.

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

fn caller(pairs: &[(&'static str, &str)], timeout: Option<Duration>) -> Result<Caller, Problem> {
    let account = Account { tenant: TenantId::new("lab"), weight: NonZeroU32::MIN, key: None };
    let headers = pairs.iter().map(|(key, value)| (key.parse().unwrap(), value.parse().unwrap())).collect();
    Caller::new(&headers, timeout, account, MINUTE)
}

#[test]
fn the_deadline_leaves_a_margin_before_the_client_timeout() {
    let left = |timeout| {
        let caller = caller(&[], timeout).unwrap();
        caller.deadline - caller.received
    };
    let millis = |count| Some(Duration::from_millis(count));
    assert_eq!((left(millis(10_000)), left(millis(100))), (Duration::from_millis(9900), Duration::from_millis(95)));
    assert_eq!((left(Some(Duration::MAX)), left(None)), (MAX_TIMEOUT, MINUTE));
    for passed in [Duration::ZERO, Duration::from_nanos(1), Duration::from_micros(999)] {
        assert_eq!(caller(&[], Some(passed)).unwrap_err(), Problem::deadline(), "{passed:?}");
    }
}

#[test]
fn only_a_well_formed_trace_is_carried_on() {
    let good = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let carried = |text: &str| caller(&[(trace::TRACEPARENT, text)], None).unwrap().traceparent;
    assert_eq!(&*carried(good), good);
    for bad in ["", "00-1-2-01", &good[1..], &good.replace('a', "x")] {
        assert_eq!(&*carried(bad), "", "{bad}");
    }
}
