//! Checks the files of a version that is to replace the served one, before any replica gives up its weights. The result
//! is in the records of that version's ranks: a fingerprint, or a problem.

use std::sync::Arc;

use generations::{ModelRecord, VersionSource};
use proto::shard::v1::RankRecord;
use runtime::net::error_with_causes;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Host, RELEASE_TIMEOUT};

/// The check that a replacement asks for. Dropping it removes its records.
#[derive(Default)]
pub(super) struct FileCheck {
    running: Option<(u64, DropGuard)>,
}

// === impl FileCheck ===

impl FileCheck {
    /// Starts or ends the check, as the record asks.
    pub(super) fn follow(&mut self, host: &Host, record: &ModelRecord) {
        let wanted = generations::source_to_check(record);
        self.running.take_if(|(generation, _)| wanted.is_none_or(|source| source.generation != *generation));

        if self.running.is_none()
            && let Some(source) = wanted
        {
            let stop = CancellationToken::new();
            tokio::spawn(host.clone().report_files(source.clone(), stop.clone()));
            self.running = Some((source.generation, stop.drop_guard()));
        }
    }
}

// === impl Host ===

impl Host {
    /// Checks the files of a version, and reports the result until it is told to stop.
    async fn report_files(self, source: VersionSource, stop: CancellationToken) {
        let record = watch::Sender::new(self.loading_record(source.generation));
        let membership = self.hold_ranks(&self.replica_name(&source), record.subscribe());

        if let Some(checked) = stop.run_until_cancelled(self.check_files(&source)).await {
            record.send_modify(|record: &mut RankRecord| match checked {
                Ok(fingerprint) => record.fingerprint = fingerprint,
                Err(problem) => record.problem = problem,
            });
        }
        stop.cancelled().await;
        membership.release(RELEASE_TIMEOUT).await;
    }

    /// Returns the fingerprint of a version, if its files are usable and the same as those of the other replicas.
    async fn check_files(&self, source: &VersionSource) -> Result<String, String> {
        let files = Arc::clone(&self.files);
        let expected = self.contents.expected(source.generation);
        let weights = source.weights.clone();
        let checked = spawn_blocking(move || files.open(&weights, expected.as_ref())).await;
        let options = checked.unwrap_or_else(|_| Err("opening its files failed".to_owned()))?;

        let options = self.contents.identify(source.generation, options).await;
        let options = options.map_err(|error| error_with_causes(&error))?;
        match self.contents.pin(&self.content_of(source, &options)).await {
            Ok(()) => Ok(options.fingerprint),
            Err(error) => Err(self.contents.explain(&error, &options).await),
        }
    }
}
