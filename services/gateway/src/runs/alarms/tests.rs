//! Tests when the warnings of a run are logged.

use proto::v1::Warning;
use proto::v1::WarningKind::{Divergence, SkippingCheck};

#[test]
fn a_warning_is_new_once_even_if_it_replaces_another() {
    let warning = |kind, check: &str, message: &str| [Warning::new(kind, "mix", check, message.to_owned())];
    for (kind, other_kind) in [(Divergence, SkippingCheck), (SkippingCheck, Divergence)] {
        let first = warning(kind, "right", "0.3");

        assert_eq!(Warning::begun(&[], &first).count(), 1);
        assert_eq!(Warning::begun(&first, &warning(kind, "safe", "0.3")).count(), 1);
        assert_eq!(Warning::begun(&first, &warning(other_kind, "right", "0.3")).count(), 1);
        assert_eq!(Warning::begun(&first, &warning(kind, "right", "0.2")).count(), 0);
    }
}
