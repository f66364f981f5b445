//! Lets weights keep the digest and the fingerprints that records and pins of 0.3.0 have stored for them.
//!
//! Those names cover only a sample of each large tensor. They must stay, because pinned keys and running trainers
//! compare them. So the first replica that hashes every byte *binds* each sampled name to its full one, and from then on
//! no other files get that name in this cluster. A binding is written once, under a key of its own.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use discovery::{Change, Incarnation, Key, Registry};
use generations::{ModelRecord, WeightsSource};
use proto::Message as _;
use proto::shard::v1::SampleBinding;
use protocol::Fingerprints;

use super::model::SourceDigests;
use crate::Error;
use crate::worker::{ReplicaIdentity, WorkerOptions};

/// The bindings in the registry.
#[derive(Clone)]
pub(super) struct SampleBindings {
    registry: Registry,
    /// The digests in the first record that this process has read. A sampled one that comes later is from `--digest`.
    first_digests: Arc<OnceLock<Vec<String>>>,
}

/// The folder of the bindings. The key of each is its sampled name.
const BINDINGS_FOLDER: &str = "sampled";

// === impl SampleBindings ===

impl SampleBindings {
    pub(super) fn new(registry: Registry) -> Self {
        Self { registry, first_digests: Arc::default() }
    }

    /// Returns the identity that a version has in this cluster. `expected` is the record's digest for its generation.
    pub(super) async fn identity(
        &self,
        options: &WorkerOptions,
        expected: Option<&str>,
        record: &ModelRecord,
    ) -> Result<ReplicaIdentity, Error> {
        let mut full = options.identity();
        let Some(sampled) = &options.files.sampled else { return Ok(full) };

        let is_inherited = self.is_inherited(&sampled.digest, record);
        let needs_sampled_digest = match expected {
            Some(expected) => expected == sampled.digest,
            None => is_inherited,
        };
        let binding = if needs_sampled_digest {
            Some(self.bind(&sampled.digest, &full.digest, is_inherited).await?)
        } else {
            self.find(&sampled.digest).await?
        };
        let Some(binding) = binding else { return Ok(full) };

        if binding.full != full.digest {
            // These files only look like the bound ones, so pins of those do not hold for them.
            full.fingerprints.earlier.clear();
        } else if binding.keeps_fingerprints && expected.is_none_or(|expected| expected == sampled.digest) {
            return self.inherit(&full, sampled).await;
        } else if needs_sampled_digest {
            full.digest.clone_from(&sampled.digest);
        }
        Ok(full)
    }

    /// Returns the digest by which the latest generation from a source knows the files that are there.
    pub(super) async fn recorded_digest(
        &self,
        source: &WeightsSource,
        digests: SourceDigests,
        record: &ModelRecord,
    ) -> Result<String, Error> {
        let SourceDigests { full, sampled } = digests;
        let contents = record.contents.iter().filter(|content| content.digest == full || content.digest == sampled);
        let from_source = contents.filter(|content| match record.source_of(content.generation) {
            Some(loaded) => loaded.weights == *source,
            None => source.is_configured() && content.settings.is_some(),
        });
        let latest = from_source.max_by_key(|content| content.generation);

        if latest.is_some_and(|content| content.digest == sampled)
            && self.find(&sampled).await?.is_none_or(|binding| binding.full == full)
        {
            return Ok(sampled);
        }
        Ok(full)
    }

    /// Returns true if the model's record had this sampled digest before this process started.
    fn is_inherited(&self, sampled_digest: &String, record: &ModelRecord) -> bool {
        let digests = record.contents.iter().map(|content| content.digest.clone());
        self.first_digests.get_or_init(|| digests.collect()).contains(sampled_digest)
    }

    /// Returns the sampled identity, except for named adapters that have changed: the digest does not cover them.
    async fn inherit(&self, full: &ReplicaIdentity, sampled: &ReplicaIdentity) -> Result<ReplicaIdentity, Error> {
        let mut kept =
            Fingerprints { adapters: BTreeMap::new(), earlier: BTreeMap::new(), ..full.fingerprints.clone() };
        let old = &sampled.fingerprints;
        let new = &full.fingerprints;

        let (model, aliases) = self.choose(new, &old.model, &new.model).await?;
        kept.model = kept.add(model, aliases);
        for ((name, sampled), full) in old.adapters.iter().zip(new.adapters.values()) {
            let (adapter, aliases) = self.choose(new, sampled, full).await?;
            let adapter = kept.add(adapter, aliases);
            kept.adapters.insert(Arc::clone(name), adapter);
        }

        let (replica, _) = self.choose(new, &sampled.replica, &full.replica).await?;
        Ok(ReplicaIdentity { digest: sampled.digest.clone(), replica, fingerprints: kept })
    }

    /// Returns the sampled fingerprint unless it is bound to other files, and the further ones that pins may name.
    async fn choose(&self, new: &Fingerprints, sampled: &str, full: &str) -> Result<(String, Vec<String>), Error> {
        if self.bind(sampled, full, true).await?.full != full {
            return Ok((full.to_owned(), Vec::new()));
        }

        let mut aliases = new.earlier_fingerprints(full);
        aliases.retain(|alias| alias != sampled);
        aliases.push(full.to_owned());
        Ok((sampled.to_owned(), aliases))
    }

    /// Binds a sampled name unless it is bound, and returns the binding that holds.
    async fn bind(&self, sampled: &str, full: &str, keeps_fingerprints: bool) -> Result<SampleBinding, Error> {
        let value = Some(SampleBinding { full: full.to_owned(), keeps_fingerprints }.encode_to_vec());
        let create = [Change { key: binding_key(sampled)?, expected_revision: 0, value }];
        loop {
            if let Some(binding) = self.find(sampled).await? {
                return Ok(binding);
            }
            self.registry.change(&create, Incarnation::random()).await?;
        }
    }

    async fn find(&self, sampled: &str) -> Result<Option<SampleBinding>, Error> {
        let key = binding_key(sampled)?;
        let Some(member) = self.registry.member(&key).await? else { return Ok(None) };

        match SampleBinding::decode(&*member.value) {
            Ok(binding) => Ok(Some(binding)),
            Err(error) => Err(Error::Option(format!("the record {key} in the registry is invalid: {error}"))),
        }
    }
}

fn binding_key(sampled: &str) -> Result<Key, Error> {
    Ok(Key::new(format!("{BINDINGS_FOLDER}/{sampled}"))?)
}
