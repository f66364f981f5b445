//! Remembers why a reward has refused the rollouts of a trainer that calls a URL. Such a trainer shows no reply, so its
//! user finds the reason only in the log and in the status.

use std::collections::BTreeMap;
use std::time::Duration;

use dispatch::TenantId;
use parking_lot::Mutex;
use proto::v1::{ProblemCode as Code, Warning, WarningKind};
use tokio::time::Instant;

use crate::problem::Problem;
use crate::runs::RunName;

/// Time for which a refusal is shown. A later score proves nothing, because only some prompts may be refused.
const SHOWN_TIME: Duration = Duration::from_secs(3600);
/// Maximum number of tenants, and of runs. Without API keys, a caller may name any.
const MAX_TENANTS: usize = 64;
/// Number of cut prompts in a row that no data set explains.
const MAX_CUT_PROMPTS: usize = 32;

/// The recent rollouts that a reward could not read.
#[derive(Default)]
pub(crate) struct RefusedRollouts {
    /// The last warning for each tenant, with its time.
    warnings: Mutex<BTreeMap<TenantId, (Instant, Warning)>>,
    /// The number of cut prompts with which each run's texts end, if there are any.
    cut_prompts: Mutex<BTreeMap<(TenantId, Option<RunName>), usize>>,
}

impl RefusedRollouts {
    /// Records the failure of a call if the model cannot read its conversations.
    pub(crate) fn record(&self, reward: &str, tenant: &TenantId, problem: &Problem) {
        if matches!(problem.code, Code::Template | Code::Unsupported | Code::NoEncoderInput) {
            let reason = &problem.message;
            self.warn(reward, tenant, &format!("has refused a trainer's rollouts within the last hour: {reason}"));
        }
    }

    /// Counts the texts of a call that were read as cut prompts. Returns a warning if a run has only such texts.
    pub(crate) fn count_cut_prompts(
        &self,
        reward: &str,
        run: (TenantId, Option<RunName>),
        are_cut: &[bool],
    ) -> Option<String> {
        let mut counts = self.cut_prompts.lock();
        let earlier = counts.remove(&run).unwrap_or(0);
        let count = are_cut.iter().fold(earlier, |count, is_cut| if *is_cut { count + 1 } else { 0 });
        if count > 0 {
            if counts.len() >= MAX_TENANTS {
                counts.pop_first();
            }
            counts.insert(run.clone(), count);
        }
        if count < MAX_CUT_PROMPTS {
            return None;
        }

        let reason = format!(
            "{MAX_CUT_PROMPTS} texts in a row have no header of the assistant, and count as prompts that cutoff_len has \
             cut: Assay probably does not know the trainer's chat template, so name the policy (--policy, or policy in \
             a reward file)"
        );
        self.warn(
            reward,
            &run.0,
            &format!("has found no answers in a trainer's rollouts within the last hour: {reason}"),
        );
        Some(reason)
    }

    /// Keeps a warning for the status, and logs it if it is new.
    fn warn(&self, reward: &str, tenant: &TenantId, finding: &str) {
        let mut warnings = self.warnings.lock();
        if warnings.len() >= MAX_TENANTS && !warnings.contains_key(tenant) {
            return;
        }

        let subject = format!("{reward} for the tenant {}", tenant.as_str());
        let message = format!("{subject} {finding}");
        if warnings.get(tenant).is_none_or(|(_, last)| last.message != message) {
            tracing::warn!("{message}");
        }
        let warning = Warning::about(WarningKind::RefusedRollouts, subject, message);
        warnings.insert(tenant.clone(), (Instant::now(), warning));
    }

    /// Forgets old refusals, and returns the warnings of the tenants that are visible.
    pub(crate) fn warnings(&self, is_visible: impl Fn(&str) -> bool) -> Vec<Warning> {
        let mut refusals = self.warnings.lock();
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

        let problem = Problem { quote: "; secret".into(), ..Problem::new(Code::Template, "the template fails") };
        refusals.record("quality", &tenant, &problem);
        let [warning] = &refusals.warnings(|name| name == "lab")[..] else { panic!("no warning") };
        assert!(warning.message.ends_with("last hour: the template fails"), "{}", warning.message);
        assert_eq!(refusals.warnings(|name| name == "other"), []);

        tokio::time::advance(SHOWN_TIME).await;
        assert_eq!(refusals.warnings(|_| true), []);
    }
}
