//! The health of one URL of an engine. The status lists it like a replica.

use std::time::Duration;

use dispatch::ReplicaRole;
use engine_client::Error;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::served_engine::{Coverage, PassedCheck};

/// Time between the checks of a URL.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The limit of that time, which doubles with each mismatch. Otherwise a wrong pod would soon meet a lucky check.
const MAX_MISMATCH_PAUSE: Duration = Duration::from_secs(60);
/// Time for which the status shows a remark.
const REMARK_DURATION: Duration = Duration::from_secs(60);
/// Number of reports in a row, a second apart, after which a window at its floor gets a warning.
const MAX_REPORTS_AT_FLOOR: u64 = 15;
const FLOOR_WARNING: &str = "answers slowly, so its window of questions stays at the smallest size: if it has other \
                             clients or idle GPUs, choose a larger one with engine.window";

/// One URL.
pub(super) struct Url {
    pub(super) address: String,
    /// The engine, or the reason why it gets no questions; None until the first check has ended.
    health: Option<Result<PassedCheck, Error>>,
    /// Ends its checks when its health changes.
    pub(super) checks: CancellationToken,
    pub(super) is_probed: bool,

    /// The latest trouble that has not taken it out of service.
    remark: Option<(Instant, String)>,
    reports_at_floor: u64,
    mismatches: u32,
    last_mismatch: Option<Instant>,
}

impl Url {
    pub(super) fn new(address: &str) -> Self {
        Self {
            address: address.to_owned(),
            health: None,
            checks: CancellationToken::new(),
            is_probed: false,
            remark: None,
            reports_at_floor: 0,
            mismatches: 0,
            last_mismatch: None,
        }
    }

    /// Returns its engine while it is in service.
    pub(super) fn passed(&self) -> Option<&PassedCheck> {
        self.health.as_ref()?.as_ref().ok()
    }

    pub(super) fn set_health(&mut self, health: Result<PassedCheck, Error>) {
        match (&health, &self.health) {
            (Ok(passed), _) => tracing::info!(
                url = self.address,
                data_parallel_size = passed.data_parallel_size,
                "the engine is ready"
            ),
            (Err(error), Some(Err(known))) if error.word() == known.word() => {}
            (Err(error), _) => tracing::warn!(url = self.address, "out of service: the engine {error}"),
        }
        if let Err(Error::Mismatch(_)) = health {
            self.mismatches += 1;
            self.last_mismatch = Some(Instant::now());
        }
        std::mem::take(&mut self.checks).cancel();
        self.is_probed = false;
        self.health = Some(health);
    }

    pub(super) fn set_scores(&mut self, scores: Vec<f32>) {
        if let Some(Ok(passed)) = &mut self.health {
            passed.scores = scores;
        }
    }

    /// Returns the pause before the check that can bring it into service.
    pub(super) fn pause(&self) -> Duration {
        match &self.health {
            None => Duration::ZERO,
            Some(Err(Error::Mismatch(_))) => {
                MAX_MISMATCH_PAUSE.min(CHECK_INTERVAL * 2_u32.saturating_pow(self.mismatches - 1))
            }
            Some(_) => CHECK_INTERVAL,
        }
    }

    pub(super) fn coverage(&self) -> Coverage {
        if self.mismatches == 0 { Coverage::Usual } else { Coverage::Wide }
    }

    pub(super) fn record_failed_question(&mut self, error: &Error) {
        // all tenants read the status, and these answers may quote the question of one
        let error = match error {
            Error::Status { status, .. } => Error::Status { status: *status, body: "see its log".to_owned() },
            Error::Malformed(_) => Error::Malformed("see its log".to_owned()),
            other => other.clone(),
        };
        self.record_trouble(format!("{error} (in the last minute)"));
    }

    /// Records trouble that does not take it out of service.
    pub(super) fn record_trouble(&mut self, remark: String) {
        // the other questions of an engine that has died add nothing
        if self.passed().is_none() {
            return;
        }
        if self.recent_trouble().is_none() {
            tracing::warn!(url = self.address, "the engine {remark}");
        }
        self.remark = Some((Instant::now(), remark));
    }

    pub(super) fn record_window(&mut self, is_at_floor: bool) {
        self.reports_at_floor = if is_at_floor { self.reports_at_floor + 1 } else { 0 };
        if self.reports_at_floor == MAX_REPORTS_AT_FLOOR {
            tracing::warn!(url = self.address, "the engine {FLOOR_WARNING}");
        }
    }

    fn recent_trouble(&self) -> Option<&str> {
        let (time, remark) = self.remark.as_ref()?;
        (time.elapsed() < REMARK_DURATION).then_some(remark)
    }

    /// Returns its warnings while it is in service. That of a mismatch stays, because wrong scores may have been used.
    pub(super) fn warning(&self) -> Option<String> {
        self.passed()?;
        let mut warnings = Vec::from_iter(self.recent_trouble().map(str::to_owned));
        if self.reports_at_floor >= MAX_REPORTS_AT_FLOOR {
            warnings.push(FLOOR_WARNING.to_owned());
        }
        if let Some(time) = self.last_mismatch {
            warnings.push(format!(
                "failed the check of its model or its known answers {} min ago, so its scores before that may be wrong: \
                 see the gateway's log, and if the URL has several pods, list each of them in engine.urls",
                time.elapsed().as_secs() / 60
            ));
        }
        (!warnings.is_empty()).then(|| warnings.join("; "))
    }

    pub(super) fn role(&self) -> ReplicaRole {
        match &self.health {
            None => ReplicaRole::Dialing,
            Some(Ok(_)) => ReplicaRole::Ready,
            Some(Err(error @ Error::Mismatch(_))) => ReplicaRole::Refused(error.to_string()),
            Some(Err(error)) => ReplicaRole::Lost(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_with_each_mismatch() {
        let mut url = Url::new("http://a");
        let pauses = [(); 7].map(|()| {
            url.set_health(Err(Error::Mismatch(String::new())));
            url.pause().as_secs()
        });
        assert_eq!(pauses, [2, 4, 8, 16, 32, 60, 60]);
    }
}
