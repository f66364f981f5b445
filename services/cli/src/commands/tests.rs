//! Tests the values of flags, and which flags can be combined.

use std::time::Duration;

use super::*;
use crate::args::{ScorerArgs, parse_duration, parse_tenant};

fn refused(arguments: &str) -> ErrorKind {
    Args::try_parse_from(arguments.split(' ')).unwrap_err().kind()
}

#[test]
fn durations_take_a_unit_or_default_to_seconds() {
    let ms = |text: &str| parse_duration(text).map(|duration| duration.as_millis());
    assert_eq!(["30", "30s", "0.5", "250ms", "2m"].map(ms), [30_000, 30_000, 500, 250, 120_000].map(Ok));
    for wrong in ["", "0", "0s", "-1", "nan", "1e300", "soon", "30 parsecs"] {
        assert!(parse_duration(wrong).is_err(), "{wrong}");
    }
    assert_eq!(refused("assay status --endpoint a:1 --watch 0.01"), ErrorKind::ValueValidation);
}

#[test]
fn a_tenant_fits_into_metadata() {
    assert!(parse_tenant("team-a").is_ok());
    for wrong in ["", "é", "a\nb", &"a".repeat(65)] {
        assert!(parse_tenant(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn local_and_remote_scoring_flags_are_mutually_exclusive() {
    let conflict = ErrorKind::ArgumentConflict;
    for flag in ["--tensor-parallel 2", "--threads 2", "--max-batch-tokens 10", "--revision main"] {
        assert_eq!(refused(&format!("assay score --endpoint a:1 {flag}")), conflict, "{flag}");
    }
    let missing = ErrorKind::MissingRequiredArgument;
    for flag in ["--tenant a", "--timeout 1s", "--retry-for 1s", "--ca f", "--domain d"] {
        assert_eq!(refused(&format!("assay score --model m {flag}")), missing, "{flag}");
    }
    assert_eq!(refused("assay score"), missing);
    assert_eq!(refused("assay score --endpoint a:1 --key f"), missing);
    assert_eq!(refused("assay status"), missing);
    let parsed = Args::try_parse_from("assay score --endpoint a:1,https://b:2 --max-length 9".split(' ')).unwrap();
    let Command::Score(score) = parsed.command else { panic!("it is score") };
    let ScorerArgs { remote, model, .. } = score.scorer;
    assert_eq!((remote.gateways().endpoint.len(), model), (2, None));
    assert_eq!(remote.retry_for, Duration::from_secs(60));
}

#[test]
fn watch_takes_an_optional_interval() {
    let watch = |arguments: &str| match Args::try_parse_from(arguments.split(' ')).unwrap().command {
        Command::Status(status) => status.watch,
        _ => panic!("it is status"),
    };
    assert_eq!(watch("assay status --endpoint a:1"), None);
    assert_eq!(watch("assay status --endpoint a:1 --watch"), Some(Duration::from_secs(2)));
    assert_eq!(watch("assay status --endpoint a:1 --watch 0.5 --json"), Some(Duration::from_millis(500)));
}
