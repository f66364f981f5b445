//! Keeps the content of generations in the record of a model. The first replica that has a generation writes its digest,
//! by compare-and-swap, and all others must find the same. Replicas also answer questions for the digest of a source.
//! Gateways and commands cannot hash the files themselves, because they may have no access to the folders.
//!
//! The questions go through the record too, so gateways need no connection to replicas that sleep.
//!
//! A loaded version gets its digest before its weights are read. That of the settings gets it when it serves, so that
//! weights that never worked can be repaired in place.
//!
//! Fingerprints and the hello of a gateway hash the bytes of config and tokenizer, because pinned keys have these. So a
//! replica compares the properties of a new version with those of its settings, and then accepts the hello for the
//! files of the settings. That builds a tokenizer for each version whose text files differ. The record keeps the
//! properties, so that replicas and gateways can start without the folder of their settings.

use std::sync::Arc;
use std::time::Duration;

use discovery::{Change, Incarnation, Key, Registry};
use generations::{
    ContentError, ModelRecord, SourceInspection, WeightsContent, add_content, check_content, check_pinned,
    find_content, is_pinned, set_encoding,
};
use proto::v1::InspectWeightsResponse;
use runtime::net::error_with_causes;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::model::VersionFiles;
use super::peers;
use super::upgrade::SampleBindings;
use crate::Error;
use crate::worker::{ReplicaIdentity, WorkerOptions};

/// The record of a model, as far as it is about content.
#[derive(Clone)]
pub(super) struct ContentRecord {
    registry: Registry,
    model: String,
    /// The sources that the settings of this process name.
    settings: String,
    files: Arc<dyn VersionFiles>,
    bindings: SampleBindings,
    /// The record that the process follows.
    latest: watch::Sender<ModelRecord>,
}

/// Time to wait for the registry at the start. Without an answer the version of the settings is opened.
pub(super) const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after the registry could not be reached.
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of characters of a problem in an answer. The size of a record is limited.
const MAX_PROBLEM_CHARS: usize = 500;

/// Reads the record of a model at the start of a process. It is empty if there is none, or if the registry is away.
pub async fn read_record(registry: &Registry, model: &str) -> ModelRecord {
    let read = timeout(REGISTRY_TIMEOUT, read_with_revision(registry, model)).await;
    read.ok().and_then(Result::ok).map(|(_, record)| record).unwrap_or_default()
}

/// Returns the revision and the record; 0 and an empty record if there is none.
async fn read_with_revision(registry: &Registry, model: &str) -> Result<(u64, ModelRecord), Error> {
    let key = Key::new(protocol::registry::model(model))?;
    let Some(member) = registry.member(&key).await? else { return Ok(Default::default()) };

    let invalid = |error| Error::Option(format!("the record {key} in the registry is invalid: {error}"));
    Ok((member.revision, ModelRecord::decode(&member.value).map_err(invalid)?))
}

// === impl ContentRecord ===

impl ContentRecord {
    pub(super) fn new(registry: Registry, model: String, settings: String, files: Arc<dyn VersionFiles>) -> Self {
        Self {
            bindings: SampleBindings::new(registry.clone()),
            registry,
            model,
            settings,
            files,
            latest: watch::Sender::default(),
        }
    }

    /// Takes the record that the process follows from now on.
    pub(super) fn follow(&self, record: &ModelRecord) {
        self.latest.send_replace(record.clone());
    }

    /// Returns the content that a generation must have, if it is known.
    pub(super) fn expected(&self, generation: u64) -> Option<WeightsContent> {
        find_content(&self.latest.borrow(), generation, Some(&self.settings)).cloned()
    }

    /// Gives a version the digest and the fingerprints that it has in this cluster. Waits while the registry is away.
    pub(super) async fn identify(&self, generation: u64, options: WorkerOptions) -> Result<WorkerOptions, Error> {
        loop {
            match self.try_identify(generation, &options).await {
                Ok(identity) => return Ok(options.with_identity(identity)),
                Err(Error::Registry(discovery::Error::Unavailable(reason))) => {
                    tracing::warn!(reason, "cannot compare the weights yet, waiting for the registry");
                }
                Err(error) => return Err(error),
            }
            sleep(WRITE_RETRY_DELAY).await;
        }
    }

    async fn try_identify(&self, generation: u64, options: &WorkerOptions) -> Result<ReplicaIdentity, Error> {
        let (_, record) = read_with_revision(&self.registry, &self.model).await?;
        let peers = peers::sample(&self.registry, &record, generation, options).await?;
        let of_generation = peers.iter().filter(|peer| peer.generation == generation);
        if let Some(difference) = peers::describe_difference(&options.files, of_generation) {
            tracing::warn!(generation, "{difference}: only one of them can be served");
        }

        let expected = find_content(&record, generation, Some(&self.settings)).map(|content| content.digest.as_str());
        let identity = self.bindings.identity(options, expected, &record).await?;

        // The record knows files by the settings that name them, so it says nothing of a copy under another path.
        if expected.is_none()
            && let Some(damage) = peers::find_damage(&options.files, &identity.digest, generation, &peers)
        {
            return Err(ContentError::DamagedCopy(damage).into());
        }
        Ok(identity)
    }

    /// Returns the message of an error. If it refuses these files, the message names the odd one.
    pub(super) async fn explain(&self, error: &Error, options: &WorkerOptions) -> String {
        let record = self.latest.borrow().clone();
        if let Error::Content(ContentError::OtherFiles { expected, generation, .. }) = error
            && let Ok(peers) = peers::sample(&self.registry, &record, *generation, options).await
            && let Some(odd_file) = peers::name_odd_file(&options.files, expected, &peers)
        {
            return format!("{error}; {odd_file}");
        }
        error_with_causes(error)
    }

    /// Checks that the latest record has no other content.
    pub(super) fn check(&self, found: &WeightsContent) -> Result<(), Error> {
        Ok(check_content(&self.latest.borrow(), found)?)
    }

    /// Writes the content of a generation unless the record has one. Fails if that is another one, or if the
    /// generation is unloaded.
    pub(super) async fn pin(&self, found: &WeightsContent) -> Result<(), Error> {
        Ok(check_pinned(&self.write_content(found).await?, found)?)
    }

    /// Writes the content of a generation unless the record has one, and returns the record.
    async fn write_content(&self, found: &WeightsContent) -> Result<ModelRecord, Error> {
        let files = Arc::clone(&self.files);
        let encoding = spawn_blocking(move || files.encoding_to_record()).await.ok().flatten();

        let add = |record: &mut ModelRecord| {
            add_content(record, found);
            if let Some(encoding) = &encoding {
                set_encoding(record, encoding);
            }
        };
        self.update(add).await
    }

    /// Writes the content again whenever the record lacks it. Returns when the record has another one.
    pub(super) async fn keep_pinned(&self, found: &WeightsContent) -> Error {
        let mut latest = self.latest.subscribe();
        loop {
            match self.write_content(found).await.map(|record| check_content(&record, found)) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => return error.into(),
                Err(error) => tracing::warn!(%error, "cannot write the digest of the weights to the registry"),
            }

            // `self` holds the sender, so this waits
            while latest.changed().await.is_ok() {
                if !is_pinned(&latest.borrow_and_update(), found) {
                    break;
                }
            }
        }
    }

    /// Answers the questions of gateways for the digest of a source, until it is dropped.
    pub(super) async fn answer_inspections(self) {
        let mut latest = self.latest.subscribe();
        loop {
            let inspections = latest.borrow_and_update().inspections.clone();
            for inspection in inspections.into_iter().filter(|inspection| inspection.answer.is_none()) {
                if let Err(error) = self.answer(inspection).await {
                    tracing::warn!(%error, "cannot write the digest of a source to the registry");
                }
            }
            if latest.changed().await.is_err() {
                return;
            }
        }
    }

    async fn inspect(&self, inspection: &SourceInspection) -> Result<InspectWeightsResponse, Error> {
        let files = Arc::clone(&self.files);
        let source = inspection.source.clone();
        let empty = InspectWeightsResponse::default();
        if inspection.wants_base {
            let base = spawn_blocking(move || files.base_of(&source.adapter?)).await.unwrap_or_default();
            return Ok(InspectWeightsResponse { base, ..empty });
        }

        let digests = spawn_blocking(move || files.digests(&source)).await;
        Ok(match digests.unwrap_or_else(|_| Err("reading its files failed".to_owned())) {
            Ok(None) => empty,
            Ok(Some(digests)) => {
                let record = self.latest.borrow().clone();
                let digest = self.bindings.recorded_digest(&inspection.source, digests, &record).await?;
                InspectWeightsResponse { digest, ..empty }
            }
            Err(problem) => {
                InspectWeightsResponse { problem: problem.chars().take(MAX_PROBLEM_CHARS).collect(), ..empty }
            }
        })
    }

    async fn answer(&self, inspection: SourceInspection) -> Result<(), Error> {
        let answer = self.inspect(&inspection).await?;
        let add_answer = |record: &mut ModelRecord| {
            if let Some(open) = record.inspections.iter_mut().find(|open| open.id == inspection.id) {
                open.answer.get_or_insert_with(|| answer.clone());
            }
        };
        self.update(add_answer).await.map(drop)
    }

    /// Changes the record in the registry, and returns it. Waits while the registry is away.
    async fn update(&self, change: impl Fn(&mut ModelRecord)) -> Result<ModelRecord, Error> {
        loop {
            match self.try_update(&change).await {
                Ok(Some(record)) => return Ok(record),
                Ok(None) => {}
                Err(Error::Registry(discovery::Error::Unavailable(_))) => sleep(WRITE_RETRY_DELAY).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns None if another process has written the record meanwhile.
    async fn try_update(&self, change: &impl Fn(&mut ModelRecord)) -> Result<Option<ModelRecord>, Error> {
        let (revision, before) = read_with_revision(&self.registry, &self.model).await?;
        let mut record = before.clone();
        change(&mut record);

        // If the registry has lost the record, a new one would make all replicas unload their versions.
        let is_lost = revision == 0 && !self.latest.borrow().versions.is_empty();
        if record == before || is_lost {
            return Ok(Some(record));
        }

        record.model = Some(self.model.clone());
        let key = Key::new(protocol::registry::model(&self.model))?;
        let write = Change { key, expected_revision: revision, value: Some(record.encode()) };
        Ok(self.registry.change(&[write], Incarnation::random()).await?.then_some(record))
    }
}
