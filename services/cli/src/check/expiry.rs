//! Judges the remaining lifetime of a certificate.

use std::time::{Duration, SystemTime};

use runtime::tls::Expiry;

use super::finding::Finding;

/// Remaining lifetime below which a certificate gets a warning.
const MIN_REMAINING_LIFETIME: Duration = Duration::from_secs(14 * SECONDS_PER_DAY);
const SECONDS_PER_DAY: u64 = 24 * 3600;

/// Returns the finding for a certificate at the time `now`. `origin` is the setting, or the address that presented it.
pub(super) fn judge_expiry(origin: &str, expiry: &Expiry, now: SystemTime) -> Finding {
    let hint = "replace the file: running processes read it again (docs/reference/cluster.md#tls)";
    match expiry.end().duration_since(now) {
        Err(_) => Finding::error(format!("{origin}: has expired: {expiry}"), hint),
        Ok(remaining) if remaining < MIN_REMAINING_LIFETIME => Finding::warning(
            format!("{origin}: expires in {} days: {expiry}", remaining.as_secs() / SECONDS_PER_DAY),
            hint,
        ),
        Ok(_) => Finding::ok(format!("{origin}: {expiry}")),
    }
}

#[cfg(test)]
mod tests;
