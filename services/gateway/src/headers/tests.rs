//! Tests the parsers of timeouts and of percent signs.

use super::*;

#[test]
fn a_timeout_has_digits_and_a_unit() {
    let parse =
        |text: &str| grpc_timeout(&[(TIMEOUT_HEADER.parse().unwrap(), text.parse().unwrap())].into_iter().collect());

    for (text, expected) in [
        ("1H", Duration::from_secs(3600)),
        ("2M", Duration::from_secs(120)),
        ("3S", Duration::from_secs(3)),
        ("4m", Duration::from_millis(4)),
        ("5u", Duration::from_micros(5)),
        ("99999999n", Duration::from_nanos(99_999_999)),
        ("0n", Duration::ZERO),
    ] {
        assert_eq!(parse(text), Ok(Some(expected)), "{text}");
    }

    for text in ["", "S", "1", "1s", "-1S", "+1S", "123456789S", "1 S"] {
        assert!(parse(text).is_err(), "{text:?}");
    }
    assert_eq!(grpc_timeout(&HeaderMap::new()), Ok(None));
}

#[test]
fn a_text_is_decoded_only_if_each_percent_sign_begins_a_code() {
    assert_eq!(percent_decode("50%25+r%C3%A9%2f").as_deref(), Some("50%+ré/"));
    for text in ["50%", "a%20b 50%", "%2", "%zz", "%C3"] {
        assert_eq!(percent_decode(text), None, "{text}");
    }
}
