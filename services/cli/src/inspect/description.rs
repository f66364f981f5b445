//! The description of a model that `assay inspect` shows, computed without its weights.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::Result;
use assembly::{OpenModel, Variant};
use indicatif::DecimalBytes;
use judge::Judge;
use model::{AdapterRanks, Compute, Device};
use prompt::Encoder;
use protocol::Fingerprints;
use serde::Serialize;
use shard::pool::PrefixCacheSize;

use super::prefix_cache::CacheDescription;
use super::readout::{NOT_DOWNLOADED, ReadoutDescription};
use super::rollouts::RolloutDescription;

/// The properties of a model.
#[derive(Debug, Serialize)]
pub(super) struct Description {
    /// Folder or hub name.
    model: String,
    /// Config of the LoRA adapter that is applied to the weights.
    #[serde(skip_serializing_if = "Option::is_none")]
    adapter: Option<String>,
    /// LoRA adapters that are computed beside the model, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    adapters: BTreeMap<String, AdapterDescription>,
    architecture: &'static str,
    #[serde(flatten)]
    readout: ReadoutDescription,
    /// Names of the outputs of a head with several, the score first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    outputs: Vec<String>,
    layers: usize,
    hidden: usize,
    intermediate: usize,
    heads: usize,
    kv_heads: usize,
    head_dim: usize,
    attention_scale: f64,
    soft_cap: Option<f64>,
    /// Attention window of each layer, in tokens; None is unlimited.
    windows: Vec<Option<usize>>,
    /// Base of the rotary embedding. An encoder model has none.
    rope_theta: Option<f64>,
    rope_scaling: Option<&'static str>,
    /// Base of the rotary embedding on layers with a window, if they have their own.
    #[serde(skip_serializing_if = "Option::is_none")]
    sliding_rope_theta: Option<f64>,
    parameters: usize,
    /// Bytes of weights on each rank.
    bytes_of_rank: usize,
    dtype: String,
    /// The number of ranks that `bytes_of_rank` and `fingerprint` are for.
    ranks: usize,
    vocabulary: usize,
    /// Maximum number of tokens in a conversation.
    limit: usize,
    #[serde(flatten)]
    cache: CacheDescription,
    /// The numbers of ranks that the model can be split over.
    tensor_parallel: Vec<usize>,
    /// The digest of the files, which `assay models load --digest` takes; None if the weights are not downloaded.
    digest: Option<String>,
    numerics: Option<String>,
    /// The digest of the judge.
    #[serde(skip_serializing_if = "Option::is_none")]
    judge: Option<String>,
    fingerprint: Option<String>,
    #[serde(skip)]
    fingerprints: Option<Fingerprints>,
    /// The rollouts of the policy, if one is named.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    rollouts: Vec<RolloutDescription>,
    /// The reason why `numerics` and `fingerprint` are not known on this machine.
    unknown: Option<String>,
}

/// The properties of an adapter that is computed beside the model.
#[derive(Debug, Serialize)]
struct AdapterDescription {
    /// Bytes of weights. On a CPU, a rank holds at most these.
    bytes: Option<usize>,
    fingerprint: Option<String>,
    #[serde(flatten)]
    readout: ReadoutDescription,
}

/// The numerics and the fingerprints of a model, as far as they are known here.
#[derive(Default)]
struct KnownIdentity {
    numerics: Option<String>,
    fingerprints: Option<Fingerprints>,
    /// The reason why one of them is not known.
    unknown: Option<String>,
}

// === impl KnownIdentity ===

impl KnownIdentity {
    fn compute(model: &OpenModel, computes: &[Compute]) -> Result<Self> {
        let numerics = match assembly::numerics(&model.main.config, computes, computes.len()) {
            Ok(numerics) => Some(numerics),
            Err(error) if computes.iter().any(|compute| compute.device != Device::Cpu) => {
                return Ok(Self { unknown: Some(error.to_string()), ..Self::default() });
            }
            Err(error) => return Err(error.into()),
        };

        if !model.is_downloaded() {
            return Ok(Self { numerics, fingerprints: None, unknown: Some(NOT_DOWNLOADED.to_owned()) });
        }

        Ok(Self { numerics, fingerprints: Some(model.identity(computes, computes.len())?.fingerprints), unknown: None })
    }
}

// === impl Description ===

impl Description {
    /// Returns the fingerprint of the weights with an adapter, or without one, if it is known here.
    pub(super) fn weights(&self, adapter: Option<&str>) -> Option<String> {
        Some(self.fingerprints.as_ref()?.get(adapter.unwrap_or_default())?.to_string())
    }

    /// Describes a model for these ranks. If their GPUs are not in this machine, only `numerics` and `fingerprint` are
    /// missing.
    pub(super) fn new(
        model: &OpenModel,
        encoder: &Encoder,
        computes: &[Compute],
        cache_size: PrefixCacheSize,
        judge: Option<&Judge>,
    ) -> Result<Self> {
        let Variant { checkpoint, config, .. } = &model.main;
        let ranks = computes.len();
        let KnownIdentity { numerics, fingerprints, unknown } = KnownIdentity::compute(model, computes)?;
        let fingerprint = |adapter: &str| {
            let weights = fingerprints.as_ref()?.get(adapter)?.to_string();
            Some(judge.map(|judge| judge.fingerprint(&weights)).unwrap_or(weights))
        };

        let mut adapters = BTreeMap::new();
        for (name, variant) in model.named_variants() {
            let readout = ReadoutDescription::new(model, variant, &variant.encoder()?)?;
            let bytes = model.is_downloaded().then(|| adapter_bytes(variant, computes)).transpose()?;
            adapters.insert(name.to_owned(), AdapterDescription { bytes, fingerprint: fingerprint(name), readout });
        }

        let rope = config.ropes.first();
        Ok(Self {
            model: checkpoint.source.to_string(),
            adapter: checkpoint.adapter.as_ref().map(|adapter| adapter.config.display().to_string()),
            adapters,
            architecture: config.backbone.name(),
            readout: ReadoutDescription::new(model, &model.main, encoder)?,
            outputs: config.output_names(),
            layers: config.layers.len(),
            hidden: config.hidden,
            intermediate: config.intermediate,
            heads: config.heads,
            kv_heads: config.kv_heads,
            head_dim: config.head_dim,
            attention_scale: config.attention_scale,
            soft_cap: config.soft_cap,
            windows: config.layers.iter().map(|layer| layer.window).collect(),
            rope_theta: rope.map(|rope| rope.theta),
            rope_scaling: rope.and_then(|rope| rope.scaling.name()),
            sliding_rope_theta: config.ropes.get(1).map(|rope| rope.theta),
            parameters: config.parameters(),
            bytes_of_rank: computes.first().map_or(0, |compute| weight_bytes(model, compute, ranks)),
            dtype: computes.first().map(Compute::dtype_name).unwrap_or_default(),
            ranks,
            vocabulary: config.vocab,
            limit: model.main.default_limit,
            cache: CacheDescription::new(model, computes, cache_size),
            tensor_parallel: (1..=config.kv_heads).filter(|&ranks| config.check_world_size(ranks).is_ok()).collect(),
            digest: model.content_digests().ok().map(|digests| digests.full),
            numerics,
            judge: judge.map(|judge| judge.digest().to_owned()),
            fingerprint: fingerprint(""),
            fingerprints,
            rollouts: Vec::new(),
            unknown,
        })
    }

    pub(super) fn with_rollouts(self, rollouts: Vec<RolloutDescription>) -> Self {
        Self { rollouts, ..self }
    }

    fn architecture(&self) -> String {
        let Self { architecture, layers, hidden, intermediate, .. } = self;
        format!("{architecture}, {layers} layers, hidden {hidden}, intermediate {intermediate}")
    }

    fn attention(&self) -> String {
        let Self { heads, kv_heads, head_dim, attention_scale, .. } = self;
        format!("{heads} heads, {kv_heads} key/value heads, head_dim {head_dim}, scale {attention_scale:.6}")
    }

    fn window(&self) -> String {
        let windows: Vec<_> = self.windows.iter().flatten().collect();
        match windows.first() {
            Some(window) => format!("{window} tokens, on {} of {} layers", windows.len(), self.layers),
            None => "none".to_owned(),
        }
    }

    fn rope(&self) -> String {
        let Some(theta) = self.rope_theta else { return "none".to_owned() };
        let scaling = self.rope_scaling.map(|name| format!(", {name} scaling")).unwrap_or_default();
        let sliding = self.sliding_rope_theta.map(|theta| format!("; theta {theta} on layers with a window"));
        format!("theta {theta}{scaling}{}", sliding.unwrap_or_default())
    }

    /// Formats the memory of the weights.
    fn memory(&self) -> String {
        let weights = format!("{} of weights, computed in {}", DecimalBytes(self.bytes_of_rank as u64), self.dtype);
        if self.ranks == 1 { weights } else { format!("{weights} on each of {} ranks", self.ranks) }
    }

    /// Formats a value, or the reason why it is not known.
    fn or_unknown(&self, value: Option<&String>) -> String {
        let unknown = || format!("unknown: {}", self.unknown.as_deref().unwrap_or_default());
        value.cloned().unwrap_or_else(unknown)
    }
}

impl fmt::Display for Description {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let none = || "none".to_owned();
        let rows = [
            ("model", self.model.clone()),
            ("adapter", self.adapter.clone().unwrap_or_else(none)),
            ("architecture", self.architecture()),
            ("head", self.readout.head.clone().unwrap_or_else(none)),
            ("outputs", self.outputs.join(", ")),
            ("attention", self.attention()),
            ("soft-cap", self.soft_cap.map_or_else(none, |cap| cap.to_string())),
            ("window", self.window()),
            ("rope", self.rope()),
            ("parameters", format_count(self.parameters as f64)),
            ("memory", self.memory()),
            ("prefix cache", self.cache.pool()),
            ("vocabulary", self.vocabulary.to_string()),
            ("limit", format!("{} tokens", self.limit)),
            ("longest", self.cache.longest()),
            ("tensor-parallel", self.tensor_parallel.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")),
        ];
        let identity = [
            ("numerics", self.or_unknown(self.numerics.as_ref())),
            ("digest", self.or_unknown(self.digest.as_ref())),
            ("judge", self.judge.clone().unwrap_or_default()),
            ("fingerprint", self.or_unknown(self.fingerprint.as_ref())),
        ];

        let rows = rows.into_iter().chain(self.readout.rows()).chain(identity);
        for (name, value) in rows.filter(|(_, value)| !value.is_empty()) {
            writeln!(f, "{name:<16} {value}")?;
        }

        for (name, AdapterDescription { bytes, fingerprint, readout }) in &self.adapters {
            let bytes = bytes.map(|bytes| format!("{} of weights, ", DecimalBytes(bytes as u64))).unwrap_or_default();
            writeln!(f, "beside it        {name}: {bytes}fingerprint {}", self.or_unknown(fingerprint.as_ref()))?;

            // An adapter shows its head, and only the rules that differ from the model's.
            let head = ("head", readout.head.clone().unwrap_or_else(none));
            let differing = readout.rows().into_iter().filter(|row| !self.readout.rows().contains(row));
            for (name, value) in std::iter::once(head).chain(differing) {
                writeln!(f, "  {name:<14} {value}")?;
            }
        }

        self.rollouts.iter().try_for_each(|rollout| write!(f, "{rollout}"))
    }
}

/// Returns the size of a rank's weights. If they cannot be read, it is estimated from the number of parameters.
fn weight_bytes(model: &OpenModel, compute: &Compute, ranks: usize) -> usize {
    let config = &model.main.config;
    let bytes = model::weight_bytes(config, &model.weights(), compute, ranks);
    bytes.unwrap_or_else(|_| config.parameters_of_rank(ranks) * compute.dtype.size())
}

/// Returns the size of an adapter's weights beside the model.
fn adapter_bytes(variant: &Variant, computes: &[Compute]) -> Result<usize> {
    let Some(adapter) = &variant.adapter else { return Ok(0) };
    match computes.first().filter(|compute| compute.device != Device::Cpu) {
        Some(gpu) => Ok(AdapterRanks::read(adapter)?.gpu_bytes(&variant.config, computes.len(), gpu.dtype)?),
        None => Ok(model::adapter_bytes(adapter)?),
    }
}

/// Formats a number in thousands, millions or billions.
fn format_count(number: f64) -> String {
    if number >= 1e9 {
        format!("{:.2} billion", number / 1e9)
    } else if number >= 1e6 {
        format!("{:.2} million", number / 1e6)
    } else {
        format!("{:.1} thousand", number / 1e3)
    }
}
