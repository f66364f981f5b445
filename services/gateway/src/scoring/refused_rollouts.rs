//! Remembers why a reward has refused the rollouts of a trainer that calls a URL. Such a trainer shows no reply, so its
//! user finds the reason only in the log and in the status.

use std::collections::BTreeMap;
use std::time::Duration;

use dispatch::TenantId;
use parking_lot::Mutex;
use proto::v1::{ProblemCode as Code, Warning, WarningKind};
use tokio::time::Instant;

use crate::problem::Problem;

/// The words with which an error begins to quote a response.
pub(super) const RESPONSE_QUOTE: &str = "the response ends with ";
/// Time for which a refusal is shown. A later score proves nothing, because only some prompts may be refused.
const SHOWN_TIME: Duration = Duration::from_secs(3600);
/// Maximum number of tenants. Without API keys, a caller may name any.
const MAX_TENANTS: usize = 64;

/// The warning about the last refusal of each tenant, with its time.
#[derive(Default)]
pub(crate) struct RefusedRollouts(Mutex<BTreeMap<TenantId, (Instant, Warning)>>);

impl RefusedRollouts {
    /// Records the failure of a call if the model cannot read its conversations. Logs each new reason.
    pub(crate) fn record(&self, reward: &str, tenant: &TenantId, problem: &Problem) {
        let mut refusals = self.0.lock();
        let has_room = refusals.len() < MAX_TENANTS || refusals.contains_key(tenant);
        if !has_room || !matches!(problem.code, Code::Template | Code::Unsupported | Code::NoEncoderInput) {
            return;
        }

        // a gateway keeps the text of a response only if asked to
        let reason = problem.message.split(RESPONSE_QUOTE).next().unwrap_or_default().trim_end_matches("; ");
        let subject = format!("{reward} for the tenant {}", tenant.as_str());
        let message = format!("{subject} has refused a trainer's rollouts within the last hour: {reason}");
        if refusals.get(tenant).is_none_or(|(_, last)| last.message != message) {
            tracing::warn!("{message}");
        }
        let warning = Warning::about(WarningKind::RefusedRollouts, subject, message);
        refusals.insert(tenant.clone(), (Instant::now(), warning));
    }

    /// Forgets old refusals, and returns the warnings of the tenants that are visible.
    pub(crate) fn warnings(&self, is_visible: impl Fn(&str) -> bool) -> Vec<Warning> {
        let mut refusals = self.0.lock();
        refusals.retain(|_, (time, _)| time.elapsed() < SHOWN_TIME);
        let shown = refusals.iter().filter(|(tenant, _)| is_visible(tenant.as_str()));
        shown.map(|(_, (_, warning))| warning.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_shown_to_its_tenant_for_an_hour_without_the_response() {
        let refusals = RefusedRollouts::default();
        let tenant = TenantId::new("lab");
        refusals.record("quality", &tenant, &Problem::deadline());
        assert_eq!(refusals.warnings(|_| true), []);

        let message = format!("the template fails; {RESPONSE_QUOTE}\"secret\"");
        refusals.record("quality", &tenant, &Problem::new(Code::Template, message));
        let [warning] = &refusals.warnings(|name| name == "lab")[..] else { panic!("no warning") };
        assert!(warning.message.ends_with("last hour: the template fails"), "{}", warning.message);
        assert_eq!(refusals.warnings(|name| name == "other"), []);

        tokio::time::advance(SHOWN_TIME).await;
        assert_eq!(refusals.warnings(|_| true), []);
    }
}
