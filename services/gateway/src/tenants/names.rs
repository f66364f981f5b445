//! Limits the number of tenants if there are no keys, as any client can then name any tenant in a header. Recently used
//! names are tenants of their own, up to a limit, and all others count as one tenant.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dispatch::TenantId;
use tokio::time::Instant;

use super::OTHERS;
use super::weights::{DEFAULT_TENANT, Tenants};

/// The names in use, with the time of the last request.
#[derive(Default)]
pub(crate) struct TenantNames(Mutex<HashMap<TenantId, Instant>>);

/// Maximum number of names, besides the tenants that have a share in the settings.
const MOST: usize = 1000;
/// Time after which an unused name may be replaced.
const LATELY: Duration = Duration::from_secs(60);

// === impl TenantNames ===

impl TenantNames {
    /// Returns the tenant to charge for a request with this name.
    pub(super) fn of(&self, given: &TenantId, tenants: &Tenants, now: Instant) -> TenantId {
        if given.as_str() == DEFAULT_TENANT || tenants.0.contains_key(given.as_str()) {
            return given.clone();
        }
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.len() >= MOST && !seen.contains_key(given) {
            seen.retain(|_, last| now.duration_since(*last) < LATELY);
            if seen.len() >= MOST {
                return TenantId::new(OTHERS);
            }
        }
        seen.insert(given.clone(), now);
        given.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_labels_are_capped_and_inactive_ones_expire() {
        let (names, now) = (TenantNames::default(), Instant::now());
        let tenants = Tenants([("heavy".to_owned(), std::num::NonZeroU32::MIN)].into());
        let of = |name: &str, at| names.of(&TenantId::new(name), &tenants, at).as_str().to_owned();
        for number in 0..MOST {
            assert_eq!(of(&format!("t{number}"), now), format!("t{number}"));
        }
        assert_eq!((of("new", now), of("t7", now)), (OTHERS.to_owned(), "t7".to_owned()));
        assert_eq!((of("heavy", now), of(DEFAULT_TENANT, now)), ("heavy".to_owned(), DEFAULT_TENANT.to_owned()));
        let later = now + LATELY;
        assert_eq!((of("new", later), of("t7", later)), ("new".to_owned(), "t7".to_owned()));
        assert_eq!(names.0.lock().unwrap().len(), 2);
    }
}
