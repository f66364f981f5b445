//! The fingerprints of a model's scores, and the digests by which gateways and shards check that they read text alike.

use std::collections::BTreeMap;

use checkpoint::{Checkpoint, Coverage, Digest, FileChecksum};
use model::{Compute, Config, Output, Projections};
use protocol::Fingerprints;
use shard::{ReplicaIdentity, SourceDigests};

use crate::error::{Error, Result};
use crate::open::OpenModel;
use crate::scoring_head::FormulaChoice;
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

/// Returns the text that stands for a template for tools in a hash; empty if there is none.
fn describe_tool_template(digest: Option<Digest>) -> String {
    digest.map(|digest| format!(" tool template={digest}")).unwrap_or_default()
}

/// Returns the text that stands for a choice in a hash.
fn describe_choice(choice: &FormulaChoice) -> String {
    match choice {
        FormulaChoice::Head(id) => format!(" reward_head={id}"),
        FormulaChoice::ScoreLabel(label) => format!(" score_label={label}"),
        FormulaChoice::Backbone(fields) => format!(" config={fields}"),
    }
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
        full.identity(|variant| {
            let mut earlier = vec![sampled.current(variant, "")?];
            earlier.extend(sampled.earlier(variant)?);
            earlier.extend(full.of_earlier_encoder(variant)?);
            Ok(earlier)
        })
    }

    /// Computes the fingerprints that the same replica has in releases that sample the weights.
    ///
    /// # Errors
    /// If the weights cannot be read, or a device is not available.
    pub fn sampled_identity(&self, computes: &[Compute], world_size: usize) -> Result<ReplicaIdentity> {
        let sampled = Fingerprinter::new(self, Coverage::Sampled, computes, world_size)?;
        sampled.identity(|variant| sampled.earlier(variant))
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
        let digest = self.base.digest(coverage)?;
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
            Some(compute) if compute.projections == Projections::Float => {
                shard::backend::earlier_encoder_numerics(config)?
            }
            _ => None,
        };
        Ok(Self {
            model,
            coverage,
            digest: checkpoint.digest(coverage)?,
            numerics,
            earlier_numerics,
            earlier_encoder_numerics,
        })
    }

    /// Computes the identity. `earlier` returns the fingerprints that earlier releases gave to a variant.
    fn identity(&self, earlier: impl Fn(&Variant) -> Result<Vec<String>>) -> Result<ReplicaIdentity> {
        let model = self.model;
        let is_only_a_base = model.main.config.output == Output::Score && model.lacks_head();
        let digest = model.content_digest(self.coverage)?;
        let mut fingerprints = Fingerprints { digest: Some(digest.clone()), is_only_a_base, ..Fingerprints::default() };

        let unnamed = model.default_variant();
        fingerprints.model = fingerprints.add(self.current(unnamed, "")?, earlier(unnamed)?);
        for (name, variant) in model.named_variants() {
            let fingerprint = fingerprints.add(self.current(variant, "")?, earlier(variant)?);
            fingerprints.adapters.insert(name.into(), fingerprint);
        }

        let adapters_suffix: String =
            fingerprints.adapters.iter().map(|(name, fingerprint)| format!(" {name}={fingerprint}")).collect();
        let replica = self.current(unnamed, &adapters_suffix)?;
        Ok(ReplicaIdentity { digest, replica, fingerprints })
    }

    /// Computes the fingerprint of a variant. `suffix` is further text that it covers.
    fn current(&self, variant: &Variant, suffix: &str) -> Result<String> {
        let tool_template = describe_tool_template(self.tool_template(variant));
        self.without_tool_template(variant, &self.numerics, &format!("{suffix}{tool_template}"))
    }

    /// Computes the fingerprints that earlier versions gave to the same scores.
    fn earlier(&self, variant: &Variant) -> Result<Vec<String>> {
        let mut fingerprints = self.of_earlier_kernels(variant)?;
        fingerprints.extend(self.of_earlier_encoder(variant)?);
        // Versions that refused tools did not read their template.
        if self.tool_template(variant).is_some() {
            fingerprints.push(self.without_tool_template(variant, &self.numerics, "")?);
        }
        Ok(fingerprints)
    }

    fn tool_template(&self, variant: &Variant) -> Option<Digest> {
        variant.tool_template.or(self.model.tool_template)
    }

    fn without_tool_template(&self, variant: &Variant, numerics: &str, suffix: &str) -> Result<String> {
        // The bits of an adapter beside its base differ from those of a merged one.
        let adapter = if variant.is_unmerged() {
            format!(" beside it: {}", variant.checkpoint.adapter_digest(self.coverage)?)
        } else {
            String::new()
        };

        let text = format!("{numerics}{}{adapter}{suffix}{}", self.model.baseline.named_rules, self.changes(variant));
        Ok(checkpoint::fingerprint(&self.digest, &text).to_string())
    }

    /// Computes the fingerprint that an encoder model had on this machine with the previous kernels.
    fn of_earlier_encoder(&self, variant: &Variant) -> Result<Option<String>> {
        let Some(numerics) = &self.earlier_encoder_numerics else { return Ok(None) };
        self.without_tool_template(variant, numerics, &describe_tool_template(self.tool_template(variant))).map(Some)
    }

    /// Computes the fingerprints that the previous kernels gave to the same scores.
    fn of_earlier_kernels(&self, variant: &Variant) -> Result<Vec<String>> {
        if self.earlier_numerics.is_empty() || !self.changes(variant).is_empty() {
            return Ok(Vec::new());
        }

        // These fingerprints have one digest over the files of the base and of the adapter.
        let main = &self.model.main.checkpoint;
        let digest = if variant.checkpoint.adapter == main.adapter {
            self.digest
        } else {
            Checkpoint { adapter: variant.checkpoint.adapter.clone(), ..main.clone() }.digest(self.coverage)?
        };

        let adapter = if variant.is_unmerged() { " adapter beside its base" } else { "" };
        let rules = &self.model.baseline.named_rules;
        let fingerprint =
            |numerics| checkpoint::fingerprint(&digest, &format!("{numerics}{adapter}{rules}")).to_string();
        Ok(self.earlier_numerics.iter().map(fingerprint).collect())
    }

    /// Returns everything in which a variant's scores differ from those of the baseline.
    fn changes(&self, variant: &Variant) -> String {
        let choices: String = variant.formula_choices.iter().map(describe_choice).collect();
        variant.rules.describe_differences(&self.model.baseline.rules) + &choices
    }
}
