//! Keeps the content of generations in the record of a model. The first replica that has a generation writes its digest,
//! by compare-and-swap, and all others must find the same. Replicas also answer questions for the digest of a source.

use std::sync::Arc;
use std::time::Duration;

use discovery::{Change, Incarnation, Key, Registry};
use proto::Message as _;
use proto::shard::v1::{ModelRecord, ServedEncoding, SourceInspection, WeightsContent};
use proto::v1::InspectWeightsResponse;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::model::VersionFiles;
use crate::Error;

/// The record of a model, as far as it is about content.
#[derive(Clone)]
pub(super) struct ContentRecord {
    registry: Registry,
    model: String,
    /// The sources that the settings of this process name.
    settings: String,
    files: Arc<dyn VersionFiles>,
    /// The record that the process follows.
    latest: watch::Sender<ModelRecord>,
}

/// Time to wait for the registry at the start. Without an answer the version of the settings is loaded.
pub(super) const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after the registry could not be reached.
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Number of earlier settings whose contents and encodings a record keeps, for a return to them.
const MAX_OTHER_SETTINGS: usize = 2;
/// Maximum number of characters of a problem in an answer. The size of a record is limited.
const MAX_PROBLEM_CHARS: usize = 500;

/// Reads the record of a model at the start of a process. It is empty if there is none, or if the registry is away.
pub async fn read_record(registry: &Registry, model: &str) -> ModelRecord {
    let read = timeout(REGISTRY_TIMEOUT, read_with_revision(registry, model)).await;
    read.ok().and_then(Result::ok).map(|(_, record)| record).unwrap_or_default()
}

/// Returns the content that a generation must have in a process whose settings name these sources.
pub fn find_content<'a>(record: &'a ModelRecord, generation: u64, settings: &str) -> Option<&'a WeightsContent> {
    let is_loaded = record.versions.iter().any(|version| version.generation == generation);
    let applies = |content: &WeightsContent| content.settings == settings || content.settings.is_empty() || is_loaded;
    record.contents.iter().find(|content| content.generation == generation && applies(content))
}

/// Returns the revision and the record; 0 and an empty record if there is none.
async fn read_with_revision(registry: &Registry, model: &str) -> Result<(u64, ModelRecord), Error> {
    let key = Key::new(protocol::registry::model(model))?;
    let members = registry.list(&key.folder()).await?;
    let Some(member) = members.into_iter().find(|member| member.key == key) else { return Ok(Default::default()) };

    let invalid = |error| Error::Option(format!("the record {key} in the registry is invalid: {error}"));
    Ok((member.revision, ModelRecord::decode(&*member.value).map_err(invalid)?))
}

/// Checks that the record has no other digest for a generation.
fn check_content(record: &ModelRecord, found: &WeightsContent) -> Result<(), Error> {
    match find_content(record, found.generation, &found.settings) {
        Some(expected) if expected.digest != found.digest => Err(Error::OtherFiles {
            generation: found.generation,
            expected: expected.digest.clone(),
            found: found.digest.clone(),
        }),
        _ => Ok(()),
    }
}

/// Adds the content of a generation unless it is known, and removes that of versions that are unloaded.
fn add_content(record: &mut ModelRecord, found: &WeightsContent) {
    let known = find_content(record, found.generation, &found.settings).cloned();
    if let Some(known) = record.contents.iter_mut().find(|content| Some(&**content) == known.as_ref()) {
        // an expected digest has no commit yet
        if known.digest == found.digest && known.commit.is_empty() && found.settings.is_empty() {
            known.commit.clone_from(&found.commit);
        }
        return;
    }

    let is_loaded = |generation| record.versions.iter().any(|version| version.generation == generation);
    if found.settings.is_empty() && !is_loaded(found.generation) {
        return;
    }

    let (mut configured, mut loaded): (Vec<_>, Vec<_>) =
        std::mem::take(&mut record.contents).into_iter().partition(|content| !content.settings.is_empty());
    configured.drain(..configured.len().saturating_sub(MAX_OTHER_SETTINGS + usize::from(found.settings.is_empty())));
    // a replacement that fails goes back to its fallback
    let fallback = record.fallback.as_ref().map(|fallback| fallback.generation);
    loaded.retain(|content| is_loaded(content.generation) || Some(content.generation) == fallback);
    record.contents = [configured, loaded, vec![found.clone()]].concat();
}

/// Sets the encoding for its settings.
fn set_encoding(record: &mut ModelRecord, encoding: &ServedEncoding) {
    let encodings = &mut record.encodings;
    if !encodings.contains(encoding) {
        encodings.retain(|other| other.settings != encoding.settings);
        encodings.drain(..encodings.len().saturating_sub(MAX_OTHER_SETTINGS));
        encodings.push(encoding.clone());
    }
}

// === impl ContentRecord ===

impl ContentRecord {
    pub(super) fn new(registry: Registry, model: String, settings: String, files: Arc<dyn VersionFiles>) -> Self {
        Self { registry, model, settings, files, latest: watch::Sender::default() }
    }

    /// Takes the record that the process follows from now on.
    pub(super) fn follow(&self, record: &ModelRecord) {
        self.latest.send_replace(record.clone());
    }

    /// Returns the content that a generation must have, if it is known.
    pub(super) fn expected(&self, generation: u64) -> Option<WeightsContent> {
        find_content(&self.latest.borrow(), generation, &self.settings).cloned()
    }

    /// Checks that the latest record has no other content.
    pub(super) fn check(&self, found: &WeightsContent) -> Result<(), Error> {
        check_content(&self.latest.borrow(), found)
    }

    /// Writes the content of a generation unless the record has one. Fails if that is another one.
    pub(super) async fn pin(&self, found: &WeightsContent) -> Result<(), Error> {
        let files = Arc::clone(&self.files);
        let encoding = spawn_blocking(move || files.encoding_to_record()).await.ok().flatten();

        let add = |record: &mut ModelRecord| {
            add_content(record, found);
            if let Some(encoding) = &encoding {
                set_encoding(record, encoding);
            }
        };
        check_content(&self.update(add).await?, found)
    }

    /// Writes the content again whenever the record lacks it. Returns when the record has another one.
    pub(super) async fn keep_pinned(&self, found: &WeightsContent) -> Error {
        let mut latest = self.latest.subscribe();
        loop {
            match self.pin(found).await {
                Err(error @ Error::OtherFiles { .. }) => return error,
                Err(error) => tracing::warn!(%error, "cannot write the digest of the weights to the registry"),
                Ok(()) => {}
            }

            // `self` holds the sender, so this waits
            while latest.changed().await.is_ok() {
                let record = latest.borrow_and_update();
                let known = find_content(&record, found.generation, &found.settings);
                if known.is_none_or(|known| known.digest != found.digest) {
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

    async fn answer(&self, inspection: SourceInspection) -> Result<(), Error> {
        let files = Arc::clone(&self.files);
        let source = inspection.source.unwrap_or_default();
        let digest = spawn_blocking(move || files.digest(&source)).await;
        let answer = match digest.unwrap_or_else(|_| Err("reading its files failed".to_owned())) {
            Ok(digest) => InspectWeightsResponse { digest, problem: String::new() },
            Err(problem) => InspectWeightsResponse {
                digest: String::new(),
                problem: problem.chars().take(MAX_PROBLEM_CHARS).collect(),
            },
        };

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

        record.model.clone_from(&self.model);
        let key = Key::new(protocol::registry::model(&self.model))?;
        let write = Change { key, expected_revision: revision, value: Some(record.encode_to_vec()) };
        Ok(self.registry.change(&[write], Incarnation::random()).await?.then_some(record))
    }
}

#[cfg(test)]
mod tests {
    use proto::shard::v1::WeightsSource;

    use super::*;

    fn content(generation: u64, digest: &str, settings: &str) -> WeightsContent {
        WeightsContent { generation, digest: digest.to_owned(), settings: settings.to_owned(), commit: String::new() }
    }

    fn record_with(generation: u64) -> ModelRecord {
        ModelRecord {
            versions: vec![WeightsSource { generation, ..WeightsSource::default() }],
            ..ModelRecord::default()
        }
    }

    #[test]
    fn the_first_digest_of_a_generation_holds_for_the_same_settings() {
        let mut record = record_with(2);
        for found in [content(1, "a", "/x"), content(1, "b", "/x"), content(2, "c", ""), content(2, "d", "")] {
            add_content(&mut record, &found);
        }
        assert_eq!(record.contents, [content(1, "a", "/x"), content(2, "c", "")]);

        assert!(check_content(&record, &content(1, "b", "/x")).is_err());
        assert!(check_content(&record, &content(1, "b", "/y")).is_ok());
        // the settings were updated to a version that was loaded before
        assert!(check_content(&record, &content(2, "c", "/y")).is_ok());
        assert!(check_content(&record, &content(2, "d", "/y")).is_err());
    }

    #[test]
    fn the_record_stays_small() {
        let mut record = ModelRecord::default();
        for generation in 1..50 {
            record.versions = record_with(2 * generation).versions;
            let settings = format!("/{generation}");
            add_content(&mut record, &content(2 * generation + 1, "a", &settings));
            add_content(&mut record, &content(2 * generation, "b", ""));
            set_encoding(&mut record, &ServedEncoding { settings, ..ServedEncoding::default() });
        }
        assert_eq!((record.contents.len(), record.encodings.len()), (4, 3));
    }
}
