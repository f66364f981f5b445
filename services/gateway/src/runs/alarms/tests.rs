//! Tests when the warnings of a run are logged.

use proto::v1::{CheckStatus, Divergence, RunStatus};

use super::has_new_warning;

fn diverging(check: &str, warning: &str) -> RunStatus {
    let check = CheckStatus { name: check.into(), divergence: Some(Divergence::default()), ..CheckStatus::default() };
    RunStatus { checks: vec![check], warnings: vec![warning.into()], ..RunStatus::default() }
}

#[test]
fn an_alarm_is_new_once_even_if_it_replaces_another() {
    let first = diverging("right", "right fell to 0.3");

    assert!(has_new_warning(&RunStatus::default(), &first));
    assert!(has_new_warning(&first, &diverging("safe", "safe fell to 0.3")));
    assert!(!has_new_warning(&first, &diverging("right", "right fell to 0.2")));
    assert!(!has_new_warning(&first, &RunStatus::default()));
}
