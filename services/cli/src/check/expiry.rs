//! Judges the remaining lifetime of a certificate.

use std::time::{Duration, SystemTime};

use runtime::tls::Expiry;

use super::finding::Finding;

/// Remaining lifetime below which a certificate gets a warning.
const EXPIRY_WARNING: Duration = Duration::from_secs(14 * DAY);
const DAY: u64 = 24 * 3600;

/// Returns the finding for a certificate at the time `now`. `whose` is the setting, or the address that presented it.
pub(super) fn judge_expiry(whose: &str, expiry: &Expiry, now: SystemTime) -> Finding {
    let hint = "replace the file, and restart the processes that read it, one at a time (docs/settings.md#tls)";
    match expiry.end().duration_since(now) {
        Err(_) => Finding::wrong(format!("{whose}: has expired: {expiry}"), hint),
        Ok(left) if left < EXPIRY_WARNING => {
            Finding::warning(format!("{whose}: expires in {} days: {expiry}", left.as_secs() / DAY), hint)
        }
        Ok(_) => Finding::ok(format!("{whose}: {expiry}")),
    }
}

#[cfg(test)]
mod tests;
