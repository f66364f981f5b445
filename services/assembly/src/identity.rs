//! The fingerprints of a model's scores, and the digests by which gateways and shards check that they read text alike.
//!
//! This module reads their inputs from files and devices. `format` and `legacy` have the formulas.

mod format;
mod legacy;

use std::collections::BTreeMap;

use checkpoint::{Checkpoint, Coverage, Digest, FileChecksum, Phase};
use model::{Arithmetic, Compute, Config, Output};
use protocol::Fingerprints;
use shard::{ReplicaIdentity, SourceDigests};

use self::format::{FingerprintInputs, describe_tool_template, replica_fingerprint, variant_fingerprint};
use crate::error::{Error, Result};
use crate::open::OpenModel;
use crate::text::read_to_string;
use crate::variant::Variant;

/// The common part of the fingerprints of a replica's variants.
struct Fingerprinter<'a> {
    model: &'a OpenModel,
    coverage: Coverage<'a>,
    digest: Digest,
    numerics: String,
    /// The numerics that the previous kernels had for the same weights.
    earlier_numerics: Vec<String>,
    /// The same for an encoder model. Its kernels changed later, so its fingerprints had the present form.
    earlier_encoder_numerics: Option<String>,
}

/// Returns everything besides the checkpoint that determines the bits of the scores.
///
/// # Errors
/// If a device is not available, or the ranks differ.
pub fn numerics(config: &Config, computes: &[Compute], world_size: usize) -> Result<String> {
    let mut ranks = Vec::new();
    for compute in computes {
        compute.check(config)?;
        let _phase =
            compute.device.gpu().map(|gpu| Phase::start(format!("trying matmul algorithms on GPU {gpu}"), true));
        ranks.push((compute.device, shard::backend::numerics(config, compute, world_size)?));
    }

    let Some((first_device, first)) = ranks.first() else {
        return Err(Error::Settings("a replica needs at least one rank".to_owned()));
    };
    if let Some((device, other)) = ranks.iter().find(|(_, numerics)| numerics != first) {
        return Err(Error::Settings(format!(
            "{first_device} and {device} would compute different bits, {first:?} and {other:?}: choose devices of one \
             kind"
        )));
    }
    Ok(first.clone())
}

// === impl OpenModel ===

impl OpenModel {
    /// Computes the fingerprints of a replica of `world_size` ranks. `computes` are the ranks in this process.
    ///
    /// # Errors
    /// If the weights cannot be read, or a device is not available.
    pub fn identity(&self, computes: &[Compute], world_size: usize) -> Result<ReplicaIdentity> {
        let sampled = Fingerprinter::new(self, Coverage::Sampled, computes, world_size)?;
        let full = Fingerprinter::new(self, Coverage::Full(&self.hasher), computes, world_size)?;
        full.identity(|variant, inputs| {
            let sampled_inputs = sampled.inputs(variant)?;
            let mut earlier = vec![variant_fingerprint(&sampled_inputs)];
            earlier.extend(sampled.legacy_fingerprints(variant, &sampled_inputs)?);
            earlier.extend(legacy::with_first_encoder_kernels(inputs, full.earlier_encoder_numerics.as_deref()));
            Ok(earlier)
        })
    }

    /// Computes the fingerprints that the same replica has in releases that sample the weights.
    ///
    /// # Errors
    /// If the weights cannot be read, or a device is not available.
    pub fn sampled_identity(&self, computes: &[Compute], world_size: usize) -> Result<ReplicaIdentity> {
        let sampled = Fingerprinter::new(self, Coverage::Sampled, computes, world_size)?;
        sampled.identity(|variant, inputs| sampled.legacy_fingerprints(variant, inputs))
    }

    /// Returns the digests of the files that a generation stands for: those of the base and of the adapter without a name.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn content_digests(&self) -> Result<SourceDigests> {
        let sampled = self.content_digest(Coverage::Sampled)?;
        Ok(SourceDigests { full: self.content_digest(Coverage::Full(&self.hasher))?, sampled })
    }

    /// Returns the digests by which a run of training knows its backbone.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn backbone_digests(&self) -> Result<SourceDigests> {
        let checkpoint = &self.main.checkpoint;
        let sampled = checkpoint.digest(Coverage::Sampled)?.to_string();
        Ok(SourceDigests { full: checkpoint.digest(Coverage::Full(&self.hasher))?.to_string(), sampled })
    }

    fn content_digest(&self, coverage: Coverage<'_>) -> Result<String> {
        let digest = self.digests.get(&self.base, coverage)?;
        let checkpoint = &self.default_variant().checkpoint;
        let Some(adapter) = &checkpoint.adapter else { return Ok(digest.to_string()) };

        // An adapter's config.json can change the formula.
        let adapter_config = adapter.model_config.as_deref().map(read_to_string).transpose()?.unwrap_or_default();
        let adapter_digest = checkpoint.adapter_digest(coverage)?;
        Ok(digest.with_text(&format!("{adapter_digest}{adapter_config}")).to_string())
    }

    /// Returns the checksum of each file of the model and of its adapters.
    pub(crate) fn checksums(&self) -> Result<Vec<FileChecksum>> {
        let mut checksums = Vec::new();
        for variant in self.variants() {
            for file in variant.checkpoint.checksums(&self.hasher)? {
                if !checksums.contains(&file) {
                    checksums.push(file);
                }
            }
        }
        Ok(checksums)
    }

    /// Returns the rules that decide the model's tokens and that the digest of its files does not cover.
    pub fn rules(&self) -> String {
        self.baseline.named_rules.clone() + &self.main.rules.describe_differences(&self.baseline.rules)
    }

    /// Returns the digest of everything that turns a conversation without an adapter's name into tokens.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn text_digest(&self) -> Result<String> {
        let rules = self.default_variant().rules.describe_differences(&self.baseline.rules);
        Ok(self.main.checkpoint.text_digest()?.with_text(&rules).to_string())
    }

    /// Returns the digest of the template for tools; empty if that is no file of its own.
    pub fn tool_template_digest(&self) -> String {
        self.tool_template.map(|digest| digest.to_string()).unwrap_or_default()
    }

    /// Returns a digest of the rules of each named adapter whose conversations become other tokens than those of the base.
    pub fn adapter_rules(&self) -> BTreeMap<String, String> {
        let mut digests = BTreeMap::new();
        for (name, variant) in self.named_variants() {
            let own_tool_template = variant.tool_template.filter(|digest| Some(*digest) != self.tool_template);
            let changed_rules =
                variant.rules.describe_differences(&self.main.rules) + &describe_tool_template(own_tool_template);
            if !changed_rules.is_empty() {
                digests.insert(name.to_owned(), Digest::default().with_text(&changed_rules).to_string());
            }
        }
        digests
    }
}

// === impl Fingerprinter ===

impl<'a> Fingerprinter<'a> {
    fn new(model: &'a OpenModel, coverage: Coverage<'a>, computes: &[Compute], world_size: usize) -> Result<Self> {
        let Variant { config, checkpoint, .. } = &model.main;
        let numerics = numerics(config, computes, world_size)?;
        let earlier_numerics = match computes.first() {
            Some(compute) if !config.backbone.is_encoder() => model::earlier_numerics(config, compute),
            _ => Vec::new(),
        };
        let earlier_encoder_numerics = match computes.first() {
            Some(compute) if compute.arithmetic == Arithmetic::Float => {
                shard::backend::earlier_encoder_numerics(config)?
            }
            _ => None,
        };
        Ok(Self {
            model,
            coverage,
            digest: model.digests.get(checkpoint, coverage)?,
            numerics,
            earlier_numerics,
            earlier_encoder_numerics,
        })
    }

    /// Computes the identity. `earlier` returns the fingerprints that earlier releases gave to a variant.
    fn identity(
        &self,
        earlier: impl Fn(&Variant, &FingerprintInputs<'_>) -> Result<Vec<String>>,
    ) -> Result<ReplicaIdentity> {
        let model = self.model;
        let is_only_a_base = model.main.config.output == Output::Score && model.lacks_head();
        let digest = model.content_digest(self.coverage)?;
        let mut fingerprints = Fingerprints { digest: Some(digest.clone()), is_only_a_base, ..Fingerprints::default() };

        let unnamed = model.default_variant();
        fingerprints.normalization = unnamed.normalization().unwrap_or_default().to_string();
        let unnamed_inputs = self.inputs(unnamed)?;
        fingerprints.model = fingerprints.add(variant_fingerprint(&unnamed_inputs), earlier(unnamed, &unnamed_inputs)?);
        for (name, variant) in model.named_variants() {
            let inputs = self.inputs(variant)?;
            let fingerprint = fingerprints.add(variant_fingerprint(&inputs), earlier(variant, &inputs)?);
            fingerprints.adapters.insert(name.into(), fingerprint);
        }

        let replica = replica_fingerprint(&unnamed_inputs, &fingerprints);
        Ok(ReplicaIdentity { digest, replica, fingerprints })
    }

    fn inputs<'v>(&'v self, variant: &'v Variant) -> Result<FingerprintInputs<'v>> {
        let baseline = &self.model.baseline;
        let unmerged_adapter =
            if variant.is_unmerged() { Some(variant.checkpoint.adapter_digest(self.coverage)?) } else { None };
        Ok(FingerprintInputs {
            checkpoint: self.digest,
            numerics: &self.numerics,
            named_rules: &baseline.named_rules,
            changed_rules: variant.rules.describe_differences(&baseline.rules),
            formula_choices: &variant.formula_choices,
            unmerged_adapter,
            tool_template: variant.tool_template.or(self.model.tool_template),
        })
    }

    /// Applies the formulas of all earlier releases to a variant.
    fn legacy_fingerprints(&self, variant: &Variant, inputs: &FingerprintInputs<'_>) -> Result<Vec<String>> {
        let mut fingerprints = Vec::new();
        if !self.earlier_numerics.is_empty() {
            let files = self.digest_with_adapter(variant)?;
            for numerics in &self.earlier_numerics {
                fingerprints.extend(legacy::with_second_kernels(inputs, &files, numerics));
            }
        }
        fingerprints.extend(legacy::with_first_encoder_kernels(inputs, self.earlier_encoder_numerics.as_deref()));
        fingerprints.extend(legacy::before_tools(inputs));
        Ok(fingerprints)
    }

    fn digest_with_adapter(&self, variant: &Variant) -> Result<Digest> {
        let main = &self.model.main.checkpoint;
        if variant.checkpoint.adapter == main.adapter {
            return Ok(self.digest);
        }
        self.model
            .digests
            .get(&Checkpoint { adapter: variant.checkpoint.adapter.clone(), ..main.clone() }, self.coverage)
    }
}
