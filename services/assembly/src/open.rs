//! Opens the model of a [`ModelSpec`]. Everything that can be checked without the weights is checked before they are
//! downloaded.

use architecture::Output;
use checkpoint::{Checkpoint, Digest, FileHasher, HubOptions};
use model::{AdapterMode, NO_HEAD_ADVICE, WeightFiles};
use prompt::Baseline;

use crate::digests::DigestCache;
use crate::encoder_model::{check_decoder_choices, find_refused_choice, is_encoder_model};
use crate::error::{Error, Result};
use crate::facts::ModelFacts;
use crate::judges::Judges;
use crate::locate::{LocatedAdapter, LocatedBase};
use crate::resolve::resolve;
use crate::spec::{AdapterSpec, JudgeSpec, ModelSpec};
use crate::variant::Variant;

/// The use of a model, which decides the files that it needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Its weights are loaded. All files are needed.
    Compute,
    /// A gateway encodes conversations for it. A named adapter whose files are elsewhere is left out.
    Encode,
    /// It is only described. No weights are downloaded.
    Describe,
}

/// A model whose files are found and whose settings are checked. Its weights are not loaded.
pub struct OpenModel {
    /// The base, with the merged adapter if there is one.
    pub main: Variant,
    /// The base with each adapter that is computed beside it: the default one first, then the named ones by name.
    pub unmerged: Vec<Variant>,
    pub(crate) spec: ModelSpec,
    pub(crate) judges: Judges,
    /// The files of the base, without those of any adapter.
    pub(crate) base: Checkpoint,
    /// The rules that fingerprints do not name.
    pub(crate) baseline: Baseline,
    /// The digest of the template for tools with which gateways render the conversations that name no adapter.
    pub(crate) tool_template: Option<Digest>,
    pub(crate) hasher: FileHasher,
    pub(crate) digests: DigestCache,
    /// True if the names of the base's tensors are known.
    knows_tensors: bool,
}

/// Opens a model.
///
/// # Errors
/// Returns an [`Error`] whose message names the file and says what to do.
pub fn open(spec: &ModelSpec, hub: &HubOptions, purpose: Purpose) -> Result<OpenModel> {
    open_checked(spec, hub, purpose, |_| Ok(()))
}

/// Opens a model like [`open`]. If weights must be downloaded, `check` may refuse the model before that.
pub(crate) fn open_checked(
    spec: &ModelSpec,
    hub: &HubOptions,
    purpose: Purpose,
    check: impl FnOnce(&OpenModel) -> Result<()>,
) -> Result<OpenModel> {
    let mut model = OpenModel::read(spec, &HubOptions { fetch_weights: false, ..hub.clone() }, purpose)?;
    if purpose != Purpose::Describe && !model.is_downloaded() {
        model.check_before_download()?;
        check(&model)?;
        model = OpenModel::read(spec, hub, purpose)?;
    }

    for variant in model.variants() {
        if let Some(adapter) = &variant.adapter {
            model::check_lora_matrices(&variant.config, adapter)?;
        }
    }
    Ok(model)
}

// === impl OpenModel ===

impl OpenModel {
    fn read(spec: &ModelSpec, hub: &HubOptions, purpose: Purpose) -> Result<Self> {
        let readout = &spec.readout;
        if readout.output == Output::Labels && (readout.head.is_some() || readout.score_label.is_some()) {
            let problem =
                "a judge has no reward head: leave out reward_head (--reward-head) and score_label (--score-label)";
            return Err(Error::Settings(problem.to_owned()));
        }

        spec.judges.iter().try_for_each(JudgeSpec::check_for_replicas)?;
        // before the download, so that it takes the hashes of that on any file system
        let hasher = FileHasher::new(hub.hash_store.clone(), hub.progress);
        let (base, source_adapter) = LocatedBase::locate(spec, hub)?;
        if is_encoder_model(&base.checkpoint.config)? {
            let has_adapter = source_adapter.is_some() || !spec.adapters.is_empty();
            if let Some(problem) = find_refused_choice(spec, has_adapter, purpose == Purpose::Encode) {
                return Err(Error::Files { place: spec.source.clone(), problem: problem.to_owned() });
            }
        } else {
            check_decoder_choices(spec)?;
        }

        let merged = locate_merged_adapter(spec, source_adapter, hub)?;
        let facts = ModelFacts::read(&base, merged.as_ref(), spec)?;
        let main = resolve(&facts, spec)?.with_trained_template(spec)?;

        let mut unmerged = Vec::new();
        for adapter in spec.adapters.iter().filter(|adapter| adapter.mode != AdapterMode::Merged) {
            let located = locate_unmerged(adapter, hub, purpose).map_err(|cause| name_adapter(adapter, cause))?;
            if let Some(located) = located {
                let variant = open_unmerged(&base, &located, &main, spec);
                unmerged.push(variant.map_err(|cause| name_adapter(adapter, cause))?);
            }
        }
        unmerged.sort_by(|left, right| left.name().cmp(&right.name()));

        if readout.output == Output::Score && spec.chat_template.is_none() {
            for variant in std::iter::once(&main).chain(&unmerged) {
                if let Some(arguments) = variant.swift_arguments() {
                    arguments.check_template(&variant.build_encoder()?)?;
                }
            }
        }

        let Variant { config, checkpoint, .. } = &main;
        if readout.score_label.is_some() && config.output == Output::Score && config.labels.is_empty() {
            return Err(Error::in_file(&checkpoint.config, "score_label is set, but the reward head has one label"));
        }

        Ok(Self {
            baseline: Baseline::read(facts.text).unwrap_or_default(),
            tool_template: main.tool_template,
            main,
            unmerged,
            spec: spec.clone(),
            judges: Judges::read(&spec.judges, &(&base.checkpoint).into(), hub)?,
            hasher,
            digests: DigestCache::default(),
            knows_tensors: base.tensors.is_some(),
            base: base.checkpoint,
        })
    }

    /// Refuses a model that cannot be served whatever its weights are.
    fn check_before_download(&self) -> Result<()> {
        self.variants().try_for_each(|variant| self.judges.check(&variant.build_encoder()?))?;

        if self.cannot_score() {
            let problem = format!("the index of the weights names no reward head{NO_HEAD_ADVICE}");
            return Err(Error::Files { place: self.base.source.to_string(), problem });
        }
        Ok(())
    }

    /// Refuses a language model whose weights are on disk. Other weights without a known head fail when they are loaded,
    /// with a list of their tensors.
    pub(crate) fn refuse_language_model(&self) -> Result<()> {
        if self.cannot_score()
            && let Err(model::Error::MissingTensor { is_language_model: true, .. }) =
                model::describe_head(&self.main.config, &self.main.checkpoint.weights, None)
        {
            let problem = NO_HEAD_ADVICE.trim_start_matches("; ").to_owned();
            return Err(Error::Files { place: self.base.source.to_string(), problem });
        }
        Ok(())
    }

    /// Returns true if scores are wanted, and neither the model nor an adapter can have a reward head.
    fn cannot_score(&self) -> bool {
        let has_no_adapter = self.variants().all(|variant| variant.adapter.is_none());
        self.main.config.output == Output::Score && self.lacks_head() && has_no_adapter
    }

    /// Returns true if all weights are on disk.
    pub fn is_downloaded(&self) -> bool {
        self.variants().all(|variant| variant.checkpoint.is_complete())
    }

    /// Returns true if the variant for conversations that name no adapter is known to have no reward head.
    pub fn lacks_head(&self) -> bool {
        self.knows_tensors && self.default_variant().selected_head.is_none() && !self.main.config.backbone.is_encoder()
    }

    /// Returns the variant that scores the conversations that name no adapter.
    pub fn default_variant(&self) -> &Variant {
        self.unmerged.first().filter(|variant| variant.name().is_none()).unwrap_or(&self.main)
    }

    /// Iterates over the named adapters.
    pub fn named_variants(&self) -> impl Iterator<Item = (&str, &Variant)> {
        self.unmerged.iter().filter_map(|variant| Some((variant.name()?, variant)))
    }

    /// Returns the files that ranks load.
    pub fn weights(&self) -> WeightFiles {
        let adapters = self.variants().filter_map(|variant| variant.adapter.clone()).collect();
        WeightFiles { base: self.base.weights.clone(), adapters }
    }

    pub(crate) fn variants(&self) -> impl Iterator<Item = &Variant> {
        std::iter::once(&self.main).chain(&self.unmerged)
    }
}

/// Returns the adapter that is merged into the base. `source_adapter` is set if the model's source is an adapter.
fn locate_merged_adapter(
    spec: &ModelSpec,
    source_adapter: Option<LocatedAdapter>,
    hub: &HubOptions,
) -> Result<Option<LocatedAdapter>> {
    let merged = spec.adapters.iter().find(|adapter| adapter.mode == AdapterMode::Merged);
    let has_default = spec.adapters.iter().any(|adapter| adapter.mode == AdapterMode::Default);
    // The adapter of a version takes the place of that of the source.
    let source_adapter = if has_default { None } else { source_adapter };

    let adapter_count = usize::from(source_adapter.is_some()) + spec.adapters.len();
    let has_merged = source_adapter.is_some() || merged.is_some();
    if has_merged && adapter_count > 1 {
        return Err(Error::Settings("the model already has an adapter: pass its base as the model".to_owned()));
    }

    match merged {
        Some(adapter) => LocatedAdapter::locate(adapter, hub).map(Some),
        None => Ok(source_adapter),
    }
}

/// Finds an adapter that is computed beside the base. Returns None if a gateway does not have its files.
fn locate_unmerged(adapter: &AdapterSpec, hub: &HubOptions, purpose: Purpose) -> Result<Option<LocatedAdapter>> {
    let retries = if purpose == Purpose::Encode { 0 } else { hub.retries };
    match LocatedAdapter::locate(adapter, &HubOptions { retries, ..hub.clone() }) {
        Err(Error::Checkpoint(error)) if purpose == Purpose::Encode => {
            tracing::warn!("{error}; this gateway serves the adapter only if it is read by the rules of its base");
            Ok(None)
        }
        located => located.map(Some),
    }
}

/// Opens an adapter that is computed beside the base. It must have the outputs of `main`.
fn open_unmerged(base: &LocatedBase, adapter: &LocatedAdapter, main: &Variant, spec: &ModelSpec) -> Result<Variant> {
    let variant = resolve(&ModelFacts::read(base, Some(adapter), spec)?, spec)?.with_trained_template(spec)?;

    let config = &variant.config;
    if config.labels != main.config.labels
        || config.score_index != main.config.score_index
        || config.gate != main.config.gate
    {
        let problem = "its head has other outputs than that of the base: pass its folder as the model";
        return Err(Error::in_file(&adapter.files.folder, problem));
    }
    Ok(variant)
}

/// Adds the name of a named adapter to its error.
fn name_adapter(adapter: &AdapterSpec, cause: Error) -> Error {
    match &adapter.mode {
        AdapterMode::Named(name) => Error::Adapter { name: name.clone(), cause: cause.into() },
        AdapterMode::Merged | AdapterMode::Default => cause,
    }
}
