//! Opens the versions of a model for a shard: that of its settings, and those that the model's record names.

use std::path::Path;
use std::sync::Arc;

use checkpoint::{Checkpoint, CheckpointSource, Coverage, FileStamps, HUB_PREFIX, HubOptions};
use generations::{ModelRecord, WeightsContent, WeightsSource, find_content, is_edited};
use model::{AdapterMode, Compute, Output};
use proto::shard::v1::ServedEncoding;
use shard::{HostOptions, HostedModel, SourceDigests, VersionFiles, WorkerOptions};

use crate::encoding::ModelEncoding;
use crate::error::{Error, Result};
use crate::locate::LocatedAdapter;
use crate::open::{OpenModel, Purpose, open, open_checked};
use crate::replica::{ReplicaSpec, configured_options, open_for_replicas, worker_options};
use crate::spec::{AdapterSpec, ModelSpec};

/// Opens the versions of a served model.
struct VersionOpener {
    spec: ModelSpec,
    hub: HubOptions,
    replica: ReplicaSpec,
    /// The encoding of the gateways. If it is not known, gateways use only versions with the same files as theirs.
    encoding: Option<ModelEncoding>,
    /// True if the record keeps the encoding for the next start of the process.
    records_encoding: bool,
}

/// The numbers of outputs that the port allows for while the model is not known.
const MAX_UNKNOWN_SCORES: usize = 256;
const MAX_UNKNOWN_FEATURES: usize = 8192;

/// Returns what a shard of a cluster needs to hold the versions in a model's record. If the record has others, the files
/// of the settings may be gone.
///
/// # Errors
/// If the version of the settings is the only one, and cannot be opened.
pub fn host_in_cluster(
    spec: &ModelSpec,
    hub: &HubOptions,
    replica: &ReplicaSpec,
    record: &ModelRecord,
) -> Result<HostedModel> {
    let mut opener = VersionOpener::new(spec, hub, replica);
    let settings = settings_name(spec, hub);
    let content = find_content(record, replica.generation, Some(&settings));

    let is_wanted = !record.unloaded.contains(&replica.generation);
    let configured = match opener.open_settings(content, is_wanted) {
        Err(error) if !record.versions.is_empty() => {
            tracing::warn!(model = replica.model, %error, "cannot open the model of the settings");
            None
        }
        opened => opened?,
    };

    opener.records_encoding = opener.encoding.is_some();
    if opener.encoding.is_none() {
        let recorded = record.encodings.iter().find(|encoding| encoding.settings == settings);
        opener.encoding = recorded.cloned().map(ModelEncoding::recorded);
    }

    let mut hosted = opener.into_hosted(configured);
    // only the digest tells if edited settings name the served weights under another path
    if hosted.options.digest.is_none() && is_edited(record, &hosted.options.configured_content()) {
        let digests = hosted.files.digests(&WeightsSource::default()).unwrap_or_default();
        hosted.options.digest = digests.map(|digests| digests.full);
    }
    Ok(hosted)
}

/// Returns the sources that settings name, as the record stores them.
pub(crate) fn settings_name(spec: &ModelSpec, hub: &HubOptions) -> String {
    spec.own_sources().chain(hub.revision.as_deref()).collect::<Vec<_>>().join(" ")
}

/// Returns a model with the commit that its generation stands for, wherever its branch is now.
pub(crate) fn at_commit(spec: ModelSpec, content: Option<&WeightsContent>) -> ModelSpec {
    match content.and_then(|content| content.commit.as_ref()) {
        Some(commit) if !Path::new(&spec.source).exists() => {
            ModelSpec { source: format!("{}@{commit}", checkpoint::without_revision(&spec.source)), ..spec }
        }
        _ => spec,
    }
}

// === impl OpenModel ===

impl OpenModel {
    /// Returns what a shard in this process needs to hold this model and its later versions.
    ///
    /// # Errors
    /// If the model does not fit the ranks or the devices, or its weights cannot be read.
    pub fn host(&self, replica: &ReplicaSpec, hub: &HubOptions) -> Result<HostedModel> {
        self.refuse_language_model()?;
        let configured = configured_options(self, replica)?;

        let encoding = Some(ModelEncoding::read(self)?);
        Ok(VersionOpener { encoding, ..VersionOpener::new(&self.spec, hub, replica) }.into_hosted(Some(configured)))
    }
}

// === impl VersionOpener ===

impl VersionOpener {
    fn new(spec: &ModelSpec, hub: &HubOptions, replica: &ReplicaSpec) -> Self {
        // A later version must load although the file of a judge is gone.
        let spec = ModelSpec { judges: Vec::new(), ..spec.clone() };
        Self { spec, hub: hub.clone(), replica: replica.clone(), encoding: None, records_encoding: false }
    }

    fn into_hosted(self, configured: Option<WorkerOptions>) -> HostedModel {
        let replica = &self.replica;
        let max_outputs = match self.spec.readout.output {
            Output::Score => MAX_UNKNOWN_SCORES,
            Output::Features => MAX_UNKNOWN_FEATURES,
            Output::Labels => protocol::LABEL_OUTPUTS,
        };
        let options = HostOptions {
            model: replica.model.clone(),
            replica: replica.name.clone(),
            generation: replica.generation,
            settings: settings_name(&self.spec, &self.hub),
            digest: configured.as_ref().map(|options| options.files.digest.clone()),
            ranks: replica.ranks.clone(),
            world_size: replica.world_size,
            step_tokens: replica.step_tokens,
            outputs: configured.as_ref().map_or(max_outputs, |options| options.ranks.config.outputs()),
            advertise: replica.advertise.clone(),
            connections: replica.connections,
        };
        HostedModel { options, configured, files: Arc::new(self) }
    }

    /// Opens the model of the settings, and takes its encoding unless its files may have changed. Returns the options of
    /// its worker if it is wanted. Otherwise no weights are downloaded.
    fn open_settings(&mut self, content: Option<&WeightsContent>, is_wanted: bool) -> Result<Option<WorkerOptions>> {
        let spec = at_commit(self.spec.clone(), content);
        let model = if is_wanted {
            open_for_replicas(&spec, &self.hub, [&self.replica])?
        } else {
            open(&spec, &self.hub, Purpose::Describe)?
        };
        model.refuse_language_model()?;
        let options = if is_wanted { Some(configured_options(&model, &self.replica)?) } else { None };

        let is_unchanged = match content {
            None => true,
            Some(_) if !model.is_downloaded() => false,
            Some(content) => {
                let SourceDigests { full, sampled } = model.content_digests()?;
                content.digest == full || content.digest == sampled
            }
        };
        if is_unchanged {
            self.encoding = Some(ModelEncoding::read(&model)?);
        }
        Ok(options)
    }

    /// Finds the weights of a version. Checks that they are complete, and that gateways can use them.
    fn open_version(&self, weights: &WeightsSource, content: Option<&WeightsContent>) -> Result<WorkerOptions> {
        self.replica.computes.iter().try_for_each(Compute::check_available)?;
        let stamps = self.wait_for_files(weights)?;

        let mut version = self.open_model(weights, content)?;
        if content.is_none() && !weights.is_configured() {
            version.default_variant().checkpoint.check_no_matrix_is_zero()?;
            self.check_normalization(&version)?;
            if let Some(model) = &weights.model {
                checkpoint::check_one_set_of_weights(Path::new(model))?;
            }
        }
        let mut has_other_normalization = false;
        if let Some(encoding) = &self.encoding {
            apply_tool_template(encoding, &mut version)?;
            has_other_normalization = encoding.check_version(&ModelEncoding::read(&version)?)?;
        }

        let mut options = if weights.is_configured() {
            configured_options(&version, &self.replica)?
        } else {
            // later versions have other scores
            worker_options(&version, &ReplicaSpec { known_answers: None, ..self.replica.clone() })?
        };
        if let Some(encoding) = &self.encoding {
            encoding.text_digest().clone_into(&mut options.text_digest);
        }

        stamps.check_unchanged()?;
        Ok(WorkerOptions { has_other_normalization, ..options })
    }

    /// Refuses a version whose promotion would fail every call to a reward that normalizes.
    fn check_normalization(&self, version: &OpenModel) -> Result<()> {
        let mut rewards = self.replica.rewards.iter();
        match rewards.find(|reward| reward.options.normalize == Some(true) && reward.adapter.is_none()) {
            Some(reward) if version.default_variant().normalization().is_none() => Err(Error::Settings(format!(
                "it has no mean and std, with which {} normalizes its scores: add them to its config.json",
                reward.name
            ))),
            _ => Ok(()),
        }
    }

    /// Returns the digests of the files at a source; None if weights would have to be downloaded.
    fn inspect_source(&self, weights: &WeightsSource) -> Result<Option<SourceDigests>> {
        let stamps = self.wait_for_files(weights)?;
        let model = open(&self.spec.for_version(weights, false), &self.hub, Purpose::Describe)?;
        self.check_base(weights, &model)?;

        let digests = if model.is_downloaded() { Some(model.content_digests()?) } else { None };
        stamps.check_unchanged()?;
        Ok(digests)
    }

    /// Checks that the sources of a version are permitted, and waits until nobody writes to them.
    fn wait_for_files(&self, weights: &WeightsSource) -> Result<FileStamps> {
        weights.names().try_for_each(|source| self.replica.permitted_sources.check(source))?;

        let spec = self.spec.for_version(weights, false);
        Ok(FileStamps::wait_until_quiet(&spec.own_sources().map(Path::new).collect::<Vec<_>>())?)
    }

    /// Checks that the base of a version is permitted: the source may be an adapter that names any.
    fn check_base(&self, weights: &WeightsSource, version: &OpenModel) -> Result<()> {
        if weights.model.is_none() {
            return Ok(());
        }
        let base = match &version.base.source {
            CheckpointSource::Directory(path) => path.canonicalize().as_ref().unwrap_or(path).display().to_string(),
            CheckpointSource::Hub { repo, .. } => format!("{HUB_PREFIX}{repo}"),
        };
        if base == self.spec.source { Ok(()) } else { self.replica.permitted_sources.check(&base) }
    }

    /// Opens a version with its adapter beside the base, so that versions share the base's memory. An adapter is merged if
    /// it cannot be computed there, or if the served vocabulary has tokens that the base lacks, such as a pad token.
    fn open_model(&self, weights: &WeightsSource, content: Option<&WeightsContent>) -> Result<OpenModel> {
        let open_spec = |spec| {
            let version = open_checked(spec, &self.hub, Purpose::Compute, |version| self.check_base(weights, version))?;
            self.check_base(weights, &version).map(|()| version)
        };
        let unmerged = at_commit(self.spec.for_version(weights, false), content);
        let merged = at_commit(self.spec.for_version(weights, true), content);
        if merged == unmerged {
            return open_spec(&unmerged);
        }

        // first, so that a failed download is an error, and does not decide how this replica computes the version
        let merged = open_spec(&merged)?;
        let shares_base = |version: &OpenModel| {
            self.encoding.as_ref().is_none_or(|served| served.has_vocabulary(version.main.config.vocab))
                && model::check_unmerged(&version.main.config, &version.weights()).is_ok()
        };
        Ok(open_spec(&unmerged).ok().filter(shares_base).unwrap_or(merged))
    }
}

impl VersionFiles for VersionOpener {
    fn open(&self, source: &WeightsSource, content: Option<&WeightsContent>) -> Result<WorkerOptions, String> {
        self.open_version(source, content).map_err(|error| error.to_string())
    }

    fn place(&self, options: &mut WorkerOptions) -> Result<(), String> {
        // a plan from before a sleep may have raised the timeouts for weights on disk
        options.patience = self.replica.timeouts;
        self.replica.weights.place([options]).map_err(|error| error.to_string())
    }

    fn digests(&self, source: &WeightsSource) -> Result<Option<SourceDigests>, String> {
        self.inspect_source(source).map_err(|error| error.to_string())
    }

    fn base_of(&self, adapter: &str) -> Option<String> {
        self.replica.permitted_sources.check(adapter).ok()?;
        let hub = HubOptions { fetch_weights: false, ..self.hub.clone() };
        let located =
            LocatedAdapter::locate(&AdapterSpec { source: adapter.to_owned(), mode: AdapterMode::Default }, &hub)
                .ok()?;
        let configured = checkpoint::without_revision(&self.spec.source).trim_start_matches(HUB_PREFIX);
        if located.config.base.as_deref() == Some(configured) {
            return Some(String::new());
        }

        let hub = HubOptions { offline: true, ..hub };
        let base = located.locate_base(adapter, &hub).ok()?;
        // A trainer often names its own copy, which must not be loaded again. Training changes samples too.
        let sample = |checkpoint: &Checkpoint| checkpoint.digest(Coverage::Sampled).ok();
        let of_base = sample(&base)?;
        if checkpoint::locate(&self.spec.source, &hub).is_ok_and(|configured| sample(&configured) == Some(of_base)) {
            return Some(String::new());
        }

        let source = match &base.source {
            CheckpointSource::Directory(path) => path.display().to_string(),
            CheckpointSource::Hub { repo, commit, .. } => format!("{HUB_PREFIX}{repo}@{commit}"),
        };
        (base.is_complete() && self.replica.permitted_sources.check(&source).is_ok()).then_some(source)
    }

    fn encoding_to_record(&self) -> Option<ServedEncoding> {
        let encoding = self.encoding.as_ref().filter(|_| self.records_encoding)?.complete().ok()?;
        Some(ServedEncoding { settings: settings_name(&self.spec, &self.hub), ..encoding.clone() })
    }
}

/// Gives a version the template for tools of the served model, which gateways use. It must not have another one.
fn apply_tool_template(served: &ModelEncoding, version: &mut OpenModel) -> Result<()> {
    if version.default_variant().tool_template.is_some_and(|digest| Some(digest) != served.tool_template()) {
        return Err(Error::Settings(
            "its additional_chat_templates/tool_use.jinja is not that of the served model, so gateways cannot use it: \
             serve it under another name"
                .to_owned(),
        ));
    }
    version.tool_template = served.tool_template();
    Ok(())
}
