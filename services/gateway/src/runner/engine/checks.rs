//! Decides which URLs are in service. Only the gateway's own calls do, so that no tenant's question takes a URL out.
//!
//! | a URL that | must |
//! |---|---|
//! | is out of service | pass the whole check |
//! | is in service | keep its model, and give a known answer from time to time |
//! | has failed a question, or is silent | compute a probe of two tokens |

use std::sync::Arc;
use std::time::Duration;

use dispatch::engine::{EngineEvent, WindowLimit};
use engine_client::Error;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::EngineRunner;
use super::url::CHECK_INTERVAL;
use crate::served_engine::{CHECK_PATIENCE, PassedCheck};

/// The limits of the time between two known answers that a URL must give.
const MIN_SPOT_INTERVAL: Duration = Duration::from_secs(10);
const MAX_SPOT_INTERVAL: Duration = Duration::from_secs(120);
/// The share of an engine's time that these may take.
const MAX_SPOT_SHARE: f64 = 0.02;
/// Number of probes in a row that must fail to take a URL out.
const PROBE_ATTEMPTS: usize = 3;

/// The end of a check.
pub(super) struct CheckEnd {
    server: usize,
    /// Cancelled if the URL's health has changed since the check began.
    validity: CancellationToken,
    finding: Finding,
}

enum Finding {
    Passed(Box<PassedCheck>),
    Failed(Error),
    /// The latest scores after this turn of the known answers; None if the engine gave none.
    SpotChecked(usize, Option<Vec<f32>>),
    ProbeAnswered,
    ProbeTimedOut,
}

impl EngineRunner {
    pub(super) fn start_checks(&mut self) {
        for server in 0..self.urls.len() {
            match self.settings.passed.get(&server) {
                Some(passed) => self.enter_service(server, passed.clone()),
                None => self.check(server),
            }
        }
    }

    pub(super) fn end_check(&mut self, end: CheckEnd) {
        let CheckEnd { server, validity, finding } = end;
        match finding {
            _ if validity.is_cancelled() => {}
            Finding::Passed(passed) => self.enter_service(server, *passed),
            Finding::Failed(error) => self.take_out(server, error),
            Finding::SpotChecked(turn, scores) => {
                if let Some(scores) = scores {
                    self.urls[server].set_scores(scores);
                }
                self.spot_check(server, turn + 1);
            }
            Finding::ProbeAnswered => {
                self.urls[server].is_probed = false;
                self.handle_event(EngineEvent::Alive(server));
            }
            Finding::ProbeTimedOut => {
                self.urls[server].is_probed = false;
                self.record_hang(server);
            }
        }
    }

    fn enter_service(&mut self, server: usize, passed: PassedCheck) {
        let adaptive =
            WindowLimit::Adaptive { slots: passed.engine.slots(), ranks: passed.data_parallel_size.unwrap_or(1) };
        let limit = self.settings.window.map_or(adaptive, WindowLimit::Chosen);
        let check_time = passed.time;
        self.set_health(server, Ok(passed));
        self.handle_event(EngineEvent::Ready { server, limit, check_time });
        self.watch_model(server);
        self.spot_check(server, 0);
    }

    pub(super) fn take_out(&mut self, server: usize, error: Error) {
        let is_wrong = matches!(error, Error::Mismatch(_));
        self.set_health(server, Err(error));
        self.handle_event(if is_wrong { EngineEvent::Rejected(server) } else { EngineEvent::Lost(server) });
        self.check(server);
    }

    fn set_health(&mut self, server: usize, health: Result<PassedCheck, Error>) {
        self.urls[server].set_health(health);
        let ready = self.urls.iter().filter(|url| url.passed().is_some()).count();
        self.serving.send_if_modified(|serving| std::mem::replace(&mut serving.ready, ready) != ready);
    }

    fn record_hang(&mut self, server: usize) {
        // the probe may only have waited behind questions that were answered meanwhile
        let Some(silence) = self.core.speed(server, self.now()).silence else {
            return self.handle_event(EngineEvent::Alive(server));
        };
        // the last URL stays, because it may only be slow
        if self.serving.borrow().ready == 1 {
            self.urls[server].record_trouble(Error::Hung(silence).to_string());
        } else {
            self.take_out(server, Error::Hung(silence));
        }
    }

    fn check(&mut self, server: usize) {
        let settings = Arc::clone(&self.settings);
        let pause = self.urls[server].pause();
        let coverage = self.urls[server].coverage();
        self.spawn_check(server, async move {
            sleep(pause).await;
            match settings.check_with(&settings.endpoints[server], coverage).await {
                Ok(passed) => Finding::Passed(passed.into()),
                Err(error) => Finding::Failed(error),
            }
        });
    }

    fn watch_model(&mut self, server: usize) {
        let settings = Arc::clone(&self.settings);
        self.spawn_check(server, async move {
            loop {
                sleep(CHECK_INTERVAL).await;
                match settings.connect(&settings.endpoints[server]).await {
                    Ok(_) | Err(Error::Busy(_)) => {}
                    Err(error) => return Finding::Failed(error),
                }
            }
        });
    }

    fn spot_check(&mut self, server: usize, turn: usize) {
        let Some(passed) = self.urls[server].passed().cloned() else { return };
        let settings = Arc::clone(&self.settings);
        let patience = self.patience(server);
        self.spawn_check(server, async move {
            sleep(passed.spot_time.div_f64(MAX_SPOT_SHARE).clamp(MIN_SPOT_INTERVAL, MAX_SPOT_INTERVAL)).await;
            match settings.spot_check(passed, turn, patience).await {
                Err(error @ Error::Mismatch(_)) => Finding::Failed(error),
                // the other checks find outages
                scores => Finding::SpotChecked(turn, scores.ok()),
            }
        });
    }

    pub(super) fn review_urls(&mut self) {
        for server in 0..self.urls.len() {
            let speed = self.core.speed(server, self.now());
            self.urls[server].record_window(speed.is_at_floor);
            if speed.silence.is_some() {
                self.probe(server);
            }
        }
    }

    pub(super) fn probe(&mut self, server: usize) {
        let url = &mut self.urls[server];
        let Some(engine) = url.passed().map(|passed| passed.engine.clone()) else { return };
        if std::mem::replace(&mut url.is_probed, true) {
            return;
        }

        let settings = Arc::clone(&self.settings);
        let patience = self.patience(server);
        self.spawn_check(server, async move {
            let mut attempts = 1;
            loop {
                match settings.probe(&engine, patience).await {
                    Ok(()) => return Finding::ProbeAnswered,
                    Err(Error::Timeout(_)) => return Finding::ProbeTimedOut,
                    Err(error) if attempts == PROBE_ATTEMPTS => return Finding::Failed(error),
                    Err(_) => attempts += 1,
                }
            }
        });
    }

    /// Returns the time for a question of a check, which waits behind the others in the engine.
    fn patience(&self, server: usize) -> Duration {
        CHECK_PATIENCE + self.core.speed(server, self.now()).usual_time
    }

    fn spawn_check(&mut self, server: usize, check: impl Future<Output = Finding> + Send + 'static) {
        let validity = self.urls[server].checks.clone();
        self.checks.spawn(async move {
            let finding = validity.run_until_cancelled(check).await?;
            Some(CheckEnd { server, validity, finding })
        });
    }
}
