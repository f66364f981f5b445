//! Checkpoints and data sets on the hub: resolves a revision to a commit, fetches the required files into the cache,
//! and opens the snapshot.
//!
//! The cache has the layout of Python's huggingface_hub, so both can use the same files. A revision is recorded last:
//! in offline mode, no incomplete snapshot of this crate is found. While the hub is unavailable, the recorded commit is
//! used.

mod address;
mod cache;
mod certificates;
mod download;
mod failure;
mod link;

use std::cell::RefCell;
use std::collections::HashSet;
use std::path::PathBuf;
use std::time::Duration;

use hf_hub::{Repo, RepoType};

use self::cache::Folder;
use self::download::CommitFiles;
use self::link::HubClient;
use crate::adapter::{ADAPTER_CONFIG, ADAPTER_WEIGHTS};
use crate::directory::{self, CONFIG, INDEX, OPTIONAL, TOKENIZER, VALUE_HEAD, WEIGHTS};
use crate::{Adapter, Checkpoint, CheckpointSource, Error};

/// Options for reaching the hub. There is no `Debug`, because they contain a token. Of the environment, only the proxy
/// and the certificate authorities (`SSL_CERT_FILE`, `SSL_CERT_DIR`) are read.
#[derive(Clone)]
pub struct HubOptions {
    /// The hub's address, for a mirror; the public hub by default.
    pub endpoint: Option<String>,
    /// The cache directory, the one called `hub`; `~/.cache/huggingface/hub` by default.
    pub cache_dir: Option<PathBuf>,
    /// The access token for private and gated repositories.
    pub token: Option<String>,
    /// Branch, tag or commit; `main` by default.
    pub revision: Option<String>,
    /// Never use the network.
    pub offline: bool,
    /// Download the weights too. If false, they are only listed, and the other files are downloaded.
    pub fetch_weights: bool,
    /// Show a progress bar on standard error, if that is a terminal.
    pub progress: bool,
    /// Read timeout: the time without data after which a connection counts as lost.
    pub timeout: Duration,
    /// Timeout for metadata of a revision or a file. By default `timeout`, but at most 10 seconds if the cached copy
    /// can be used instead.
    pub answer_timeout: Option<Duration>,
    /// Maximum number of consecutive retries without progress.
    pub retries: u32,
}

impl Default for HubOptions {
    fn default() -> Self {
        Self {
            endpoint: None,
            cache_dir: None,
            token: None,
            revision: None,
            offline: false,
            fetch_weights: true,
            progress: false,
            timeout: Duration::from_secs(30),
            answer_timeout: None,
            retries: 4,
        }
    }
}

/// Returns true for the name of a repository, `owner/name`.
pub(crate) fn is_repo_name(model: &str) -> bool {
    model.split_once('/').is_some_and(|(owner, name)| is_plain(owner) && is_plain(name))
}

/// Returns true if text is safe as one component of a path and of a URL: not hidden, without separators and escapes.
fn is_plain(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !name.is_empty() && !name.starts_with(['.', '-']) && name.bytes().all(allowed)
}

/// Returns true for a commit: 40 or 64 hexadecimal digits.
fn is_commit(revision: &str) -> bool {
    matches!(revision.len(), 40 | 64) && revision.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Finds the files of a model, in the cache or on the hub.
pub(crate) fn locate(name: &str, options: &HubOptions) -> Result<Checkpoint, Error> {
    let repository = Repository::new(name, RepoType::Model, options)?;
    let cached = repository.cached();
    if options.offline {
        return cached;
    }
    if let Ok(checkpoint) = &cached
        && repository.is_pinned_whole(checkpoint)
    {
        return cached;
    }
    match (repository.fetch(options, cached.is_ok()), cached) {
        // an adapter has a fallback of its own
        (Err(error), Err(adapter @ Error::IsAdapter(_))) if error.fallback_reason().is_some() => Err(adapter),
        (fetched, cached) => fetched.or_else(|error| repository.or_cached(error, cached)),
    }
}

/// Finds the files of an adapter, in the cache or on the hub.
pub(crate) fn adapter(name: &str, options: &HubOptions) -> Result<Adapter, Error> {
    let is_fetched = |file: &&String| {
        let file = file.as_str();
        let is_weights = [ADAPTER_WEIGHTS, VALUE_HEAD].contains(&file);
        [ADAPTER_CONFIG, CONFIG, TOKENIZER].contains(&file)
            || OPTIONAL.contains(&file)
            || is_weights && options.fetch_weights
    };
    let all_names = RefCell::default();
    let choose = |held: &[String]| {
        if !held.iter().any(|file| file == ADAPTER_CONFIG) {
            return Err(format!("it has no {ADAPTER_CONFIG}: it is not an adapter"));
        }
        all_names.replace(held.to_vec());
        Ok(held.iter().filter(is_fetched).cloned().collect())
    };

    let found = files(name, RepoType::Model, options, choose)?;
    let folder = found.first().and_then(|file| file.parent()).ok_or_else(|| Error::NoSuchModel(name.to_owned()))?;
    Adapter::open(folder, &all_names.into_inner())
}

/// Finds files of a data set, in the cache or on the hub. `choose` selects from the names of all files, or returns the
/// reason why it cannot.
pub(crate) fn data_set(
    name: &str,
    options: &HubOptions,
    choose: impl Fn(&[String]) -> Result<Vec<String>, String>,
) -> Result<Vec<PathBuf>, Error> {
    files(name, RepoType::Dataset, options, choose)
}

fn files(
    name: &str,
    kind: RepoType,
    options: &HubOptions,
    choose: impl Fn(&[String]) -> Result<Vec<String>, String>,
) -> Result<Vec<PathBuf>, Error> {
    let repository = Repository::new(name, kind, options)?;
    let choose = |held: &[String]| choose(held).map_err(|problem| Error::Choice { repo: name.to_owned(), problem });
    let cached = repository.cached_data(choose);
    // A commit never changes: if its files are cached, no request is needed.
    let is_known = is_commit(&repository.revision) && repository.folder.names(&repository.revision).is_some();
    if options.offline || (is_known && cached.is_ok()) {
        return cached;
    }
    repository.fetch_data(options, cached.is_ok(), choose).or_else(|error| repository.or_cached(error, cached))
}

/// A repository at a revision, with its folder in the cache.
pub(crate) struct Repository {
    /// The repository as hf-hub names it, for URLs and the cache.
    repo: Repo,
    /// Its kind, for messages.
    noun: &'static str,
    name: String,
    revision: String,
    cache: PathBuf,
    folder: Folder,
}

// === impl Repository ===

impl Repository {
    fn new(name: &str, kind: RepoType, options: &HubOptions) -> Result<Self, Error> {
        let revision = options.revision.clone().unwrap_or_else(|| "main".to_owned());
        if !revision.split('/').all(is_plain) {
            return Err(Error::Revision(revision));
        }
        let cache = options.cache_dir.clone().ok_or(Error::NoCacheDirectory)?;
        let noun = if matches!(kind, RepoType::Dataset) { "the data set" } else { "the model" };
        let repo = Repo::with_revision(name.to_owned(), kind, revision.clone());
        let folder = Folder::new(&cache, &repo);
        Ok(Self { repo, noun, name: name.to_owned(), revision, cache, folder })
    }

    /// Returns the commit that is recorded for the revision; the revision itself if there is none.
    fn recorded_commit(&self) -> String {
        self.folder.recorded(&self.revision).unwrap_or_else(|| self.revision.clone())
    }

    fn open(&self, commit: &str, has: impl Fn(&str) -> bool) -> Result<Checkpoint, Error> {
        let source = CheckpointSource::Hub {
            repo: self.name.clone(),
            revision: self.revision.clone(),
            commit: commit.to_owned(),
        };
        directory::open(&self.folder.snapshot(commit), source, has)
    }

    /// Opens the cached checkpoint without using the network.
    fn cached(&self) -> Result<Checkpoint, Error> {
        let commit = self.recorded_commit();
        let snapshot = self.folder.snapshot(&commit);
        if !snapshot.is_dir() {
            return Err(self.not_cached(self.noun.to_owned()));
        }
        self.open(&commit, |file| snapshot.join(file).is_file()).map_err(|error| match error {
            Error::Missing { file, .. } => self.not_cached(file),
            other => other,
        })
    }

    /// Returns true if a cached checkpoint is complete and cannot change: its revision is a commit, and it was fetched
    /// by Assay, or by Python together with a chat template. A cached copy of the weights alone has no template.
    fn is_pinned_whole(&self, checkpoint: &Checkpoint) -> bool {
        // Python records no commit for a commit
        if self.folder.recorded(&self.revision).as_ref() == Some(&self.revision) {
            return true;
        }
        let holds_template =
            |file: &PathBuf| std::fs::read_to_string(file).is_ok_and(|it| it.contains("\"chat_template\""));
        let config = checkpoint.tokenizer_config.as_ref();
        is_commit(&self.revision)
            && config.is_some_and(|config| checkpoint.chat_template.is_some() || holds_template(config))
    }

    /// Returns files of the data set from the cache alone. If the names of all its files are not recorded, those in the
    /// cache are used.
    fn cached_data(&self, choose: impl Fn(&[String]) -> Result<Vec<String>, Error>) -> Result<Vec<PathBuf>, Error> {
        let commit = self.recorded_commit();
        let snapshot = self.folder.snapshot(&commit);
        if !snapshot.is_dir() {
            return Err(self.not_cached(self.noun.to_owned()));
        }
        let names = self.folder.names(&commit).map_or_else(|| directory::names(&snapshot), Ok)?;
        let files = choose(&names)?;
        match files.iter().find(|file| !snapshot.join(file).exists()) {
            Some(missing) => Err(self.not_cached(missing.clone())),
            None => Ok(files.iter().map(|file| snapshot.join(file)).collect()),
        }
    }

    /// Returns the cached copy if there is one and the error allows that; otherwise the error.
    fn or_cached<T>(&self, error: Error, cached: Result<T, Error>) -> Result<T, Error> {
        let (Some(reason), Ok(copy)) = (error.fallback_reason(), cached) else {
            return Err(error);
        };
        let (repo, revision, commit) = (&self.name, &self.revision, self.recorded_commit());
        tracing::warn!("{repo} at {revision}: {reason}: using commit {commit} from the cache");
        Ok(copy)
    }

    /// Completes the snapshot of the revision's current commit, and opens it. `has_fallback` is true if there is
    /// a cached copy to fall back to.
    fn fetch(&self, options: &HubOptions, has_fallback: bool) -> Result<Checkpoint, Error> {
        let link = HubClient::new(self, options, has_fallback)?;
        let revision = link.revision()?;
        let names = revision.names();
        let held: HashSet<&str> = names.iter().map(String::as_str).collect();
        let place = format!("{} at {}", self.name, self.revision);
        directory::check(&place, |file| held.contains(file))?;

        let commit = CommitFiles::new(&link, &revision.sha)?;
        let sharded = !held.contains(WEIGHTS);
        let mut documents = vec![CONFIG, directory::tokenizer(|file| held.contains(file))];
        documents.extend(OPTIONAL.into_iter().filter(|file| held.contains(file)));
        documents.extend(sharded.then_some(INDEX));
        commit.fetch(&documents)?;

        let mut weights = match sharded {
            true => directory::shards(&self.folder.snapshot(&revision.sha).join(INDEX))?,
            false => vec![WEIGHTS.to_owned()],
        };
        weights.extend(held.contains(VALUE_HEAD).then(|| VALUE_HEAD.to_owned()));
        if let Some(shard) = weights.iter().find(|shard| !held.contains(shard.as_str())) {
            return Err(directory::missing_shard(&place, shard));
        }
        if options.fetch_weights {
            commit.fetch(&weights.iter().map(String::as_str).collect::<Vec<_>>())?;
        }

        let checkpoint = self.open(&revision.sha, |file| held.contains(file))?;
        if checkpoint.is_complete() {
            self.folder.record(&self.revision, &revision.sha);
        }
        Ok(checkpoint)
    }

    /// Fetches files of the data set at the revision's current commit.
    fn fetch_data(
        &self,
        options: &HubOptions,
        has_fallback: bool,
        choose: impl Fn(&[String]) -> Result<Vec<String>, Error>,
    ) -> Result<Vec<PathBuf>, Error> {
        let link = HubClient::new(self, options, has_fallback)?;
        let revision = link.revision()?;
        let names: Vec<String> = revision.names().into_iter().filter(|file| directory::is_inside(file)).collect();
        let files = choose(&names)?;
        CommitFiles::new(&link, &revision.sha)?.fetch(&files.iter().map(String::as_str).collect::<Vec<_>>())?;
        self.folder.record_names(&revision.sha, &names);
        self.folder.record(&self.revision, &revision.sha);
        let snapshot = self.folder.snapshot(&revision.sha);
        Ok(files.iter().map(|file| snapshot.join(file)).collect())
    }

    fn not_cached(&self, what: String) -> Error {
        Error::NotCached { what, repo: self.name.clone(), revision: self.revision.clone(), cache: self.cache.clone() }
    }
}

#[cfg(test)]
mod tests;
