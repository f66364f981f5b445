//! Opens a checkpoint without its weights: config, tokenizer and chat template.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use checkpoint::{Checkpoint, Digest, Fingerprint, HubOptions};
use model::{Compute, Config, Output};
use prompt::{Encoder, Options, Sources};
use protocol::Fingerprints;

use crate::args::LimitArgs;
use crate::settings::Adapters;

/// The model to open, and its origin.
#[derive(Clone)]
pub(crate) struct ModelChoice {
    /// Folder, or `owner/name` on the hub.
    pub(crate) model: String,
    pub(crate) hub: HubOptions,
    /// LoRA adapter for the model: folder, or `owner/name` on the hub.
    pub(crate) adapter: Option<String>,
    /// LoRA adapters to compute beside the model.
    pub(crate) adapters: Adapters,
    /// Chat template to use instead of the model's own.
    pub(crate) chat_template: Option<PathBuf>,
    /// Scores or features.
    pub(crate) output: Output,
}

/// A model with its files located and its config parsed.
pub(crate) struct Located {
    pub(crate) checkpoint: Checkpoint,
    /// The model with each adapter that is computed beside it, by the adapter's name.
    pub(crate) adapters: BTreeMap<String, Checkpoint>,
    pub(crate) config: Config,
}

/// A model without its weights.
pub(crate) struct Opened {
    pub(crate) checkpoint: Checkpoint,
    /// The model with each adapter that is computed beside it, by the adapter's name.
    pub(crate) adapters: BTreeMap<String, Checkpoint>,
    pub(crate) config: Config,
    pub(crate) encoder: Encoder,
}

/// The common part of the fingerprints of a model and of the adapters beside it.
pub(crate) struct ModelIdentity {
    digest: Digest,
    /// The numerics of this build.
    numerics: String,
    /// The encoding rules that are newer than the first fingerprints.
    rules: String,
}

// === impl Located ===

impl Located {
    /// Locates the model, downloading it from the hub if necessary, and parses its config.
    pub(crate) fn find(choice: &ModelChoice) -> Result<Self> {
        let mut checkpoint = match &choice.adapter {
            Some(adapter) => checkpoint::locate_adapted(&choice.model, adapter, &choice.hub)?,
            None => checkpoint::locate(&choice.model, &choice.hub)?,
        };
        checkpoint.chat_template = choice.chat_template.clone().or(checkpoint.chat_template);
        let adapted = |(name, origin): (&String, &String)| {
            let adapted = adapted(&checkpoint, origin, choice).with_context(|| format!("the adapter {name:?}"))?;
            Ok((name.clone(), adapted))
        };
        let adapters = choice.adapters.0.iter().map(adapted).collect::<Result<_>>()?;
        let config_json = read_to_string(&checkpoint.config)?;
        let config = Config::parse_for(choice.output, &checkpoint.config, &config_json)?;
        Ok(Self { checkpoint, adapters, config })
    }

    /// Returns the maximum number of tokens in a conversation, for steps of `budget` tokens.
    pub(crate) fn max_length(&self, args: &LimitArgs, budget: usize) -> Result<usize> {
        max_length(&self.config, args, budget)
    }

    /// Computes the fingerprint of all scores of a replica of `world_size` ranks together, and those of its model and
    /// adapters. `computes` are the ranks in this process.
    pub(crate) fn fingerprints(&self, computes: &[Compute], world_size: usize) -> Result<(String, Fingerprints)> {
        let identity = ModelIdentity::of(&self.checkpoint, &numerics(&self.config, computes, world_size)?)?;
        let earlier = computes.first().map(|compute| model::earlier_numerics(&self.config, compute));
        let earlier = earlier.unwrap_or_default();
        let mut all = Fingerprints::default();
        let of_model = identity.earlier(&self.checkpoint, &earlier, "")?;
        all.model = all.add(identity.fingerprint("").to_string(), of_model);
        for (name, adapted) in &self.adapters {
            let of_adapter = identity.earlier(adapted, &earlier, " adapter beside its base")?;
            let fingerprint = all.add(identity.beside(adapted)?.to_string(), of_adapter);
            all.adapters.insert(name.as_str().into(), fingerprint);
        }
        let named: String = all.adapters.iter().map(|(name, fingerprint)| format!(" {name}={fingerprint}")).collect();
        Ok((identity.fingerprint(&named).to_string(), all))
    }

    /// Replaces the adapters by one that is computed beside the model, without a name. An adapter that was merged into
    /// the model is left out, but its tokenizer and chat template stay.
    pub(crate) fn beside(self, adapter: &str, choice: &ModelChoice) -> Result<Self> {
        let checkpoint = self.checkpoint.without_adapter();
        let adapters = BTreeMap::from([(String::new(), adapted(&checkpoint, adapter, choice)?)]);
        Ok(Self { checkpoint, adapters, ..self })
    }

    /// Reads the tokenizer and the chat template.
    pub(crate) fn open(self) -> Result<Opened> {
        let Self { checkpoint, adapters, config } = self;
        let sources = Sources { vocab_size: u32::try_from(config.vocab).ok(), ..text_files(&checkpoint)? };
        let encoder = Encoder::new(&sources).with_context(|| checkpoint.source.to_string())?;
        for warning in config.warnings().iter().chain(encoder.warnings()) {
            tracing::warn!("{warning}");
        }
        if encoder.template_source().is_none() {
            tracing::warn!("the model has no chat template: only text and input_ids can be scored");
        }
        let encoder = if checkpoint.adapter.is_some() { encoder.without_normalization() } else { encoder };
        Ok(Opened { checkpoint, adapters, config, encoder })
    }
}

/// Finds an adapter to be computed beside the model `base`, whose tokenizer and chat template it uses.
fn adapted(base: &Checkpoint, adapter: &str, choice: &ModelChoice) -> Result<Checkpoint> {
    ensure!(
        base.adapter.is_none(),
        "the model already has an adapter: pass its base as the model, and list the adapter with the others"
    );
    let own = base.clone().adapted(adapter, &choice.hub)?;
    let is_same = choice.chat_template.is_some()
        || own.tokenizer == base.tokenizer
        || prompt::same_template(&template_files(base)?, &template_files(&own)?)?;
    ensure!(
        is_same,
        "its chat template differs from that of the model: serve it alone with --adapter, or choose one for all with \
         --chat-template"
    );
    Ok(Checkpoint { weights: own.weights, adapter: own.adapter, ..base.clone() })
}

/// Checks that this build and this machine support the devices, before anything is downloaded or loaded.
pub(crate) fn check_available(computes: &[Compute]) -> Result<()> {
    Ok(computes.iter().try_for_each(Compute::check_available)?)
}

/// Returns everything besides the checkpoint that determines the bits of the scores. Fails if ranks differ.
pub(crate) fn numerics(config: &Config, computes: &[Compute], world_size: usize) -> Result<String> {
    let mut lines = Vec::new();
    for compute in computes {
        compute.check(config)?;
        lines.push((compute.device, model::numerics(config, compute, world_size)?));
    }
    let Some((first, line)) = lines.first() else { bail!("a replica needs at least one rank") };
    if let Some((device, other)) = lines.iter().find(|(_, other)| other != line) {
        bail!("{first} and {device} would compute different bits, {line:?} and {other:?}: choose devices of one kind");
    }
    Ok(line.clone())
}

// === impl ModelIdentity ===

impl ModelIdentity {
    /// Reads the files of a model.
    pub(crate) fn of(checkpoint: &Checkpoint, numerics: &str) -> Result<Self> {
        let (digest, rules) = (checkpoint.digest()?, later_rules(checkpoint)?);
        Ok(Self { digest, numerics: numerics.to_owned(), rules })
    }

    /// Computes the fingerprint of the model, and of `more` that its replicas have.
    pub(crate) fn fingerprint(&self, more: &str) -> Fingerprint {
        checkpoint::fingerprint(&self.digest, &format!("{}{}{more}", self.numerics, self.rules))
    }

    /// Computes the fingerprint of an adapter that is computed beside the model. The bits differ from those of a merged
    /// one.
    pub(crate) fn beside(&self, adapted: &Checkpoint) -> Result<Fingerprint> {
        Ok(self.fingerprint(&format!(" beside it: {}", adapted.adapter_digest()?)))
    }

    /// Computes the fingerprints of the model, or of an adapter beside it, with each of the earlier numerics, followed by
    /// `more`.
    fn earlier(&self, checkpoint: &Checkpoint, numerics: &[String], more: &str) -> Result<Vec<String>> {
        if numerics.is_empty() {
            return Ok(Vec::new());
        }
        let digest = checkpoint.digest()?;
        let fingerprint = |line: &String| checkpoint::fingerprint(&digest, &format!("{line}{more}{}", self.rules));
        Ok(numerics.iter().map(|line| fingerprint(line).to_string()).collect())
    }
}

/// Returns the encoding rules that are newer than the first fingerprints, if this model's scores or features depend on
/// them.
pub(crate) fn later_rules(checkpoint: &Checkpoint) -> Result<String> {
    // unreadable files are ignored here: a gateway refuses them with an error
    Ok(prompt::later_rules(&text_files(checkpoint)?).unwrap_or_default())
}

/// Reads the files that determine how text is encoded.
pub(crate) fn text_files(checkpoint: &Checkpoint) -> Result<Sources> {
    Ok(Sources { tokenizer: read(&checkpoint.tokenizer)?, ..template_files(checkpoint)? })
}

/// Reads the same files without the tokenizer, which is large.
fn template_files(checkpoint: &Checkpoint) -> Result<Sources> {
    let optional = |path: &Option<_>| path.as_deref().map(read).transpose();
    Ok(Sources {
        tokenizer_config: optional(&checkpoint.tokenizer_config)?,
        chat_template: optional(&checkpoint.chat_template)?,
        special_tokens_map: optional(&checkpoint.special_tokens_map)?,
        added_tokens: optional(&checkpoint.added_tokens)?,
        model_config: Some(read(&checkpoint.config)?),
        ..Sources::default()
    })
}

// === impl Opened ===

impl Opened {
    /// Locates the model, downloading it from the hub if necessary, and reads its config, tokenizer and chat template.
    pub(crate) fn open(choice: &ModelChoice) -> Result<Self> {
        Located::find(choice)?.open()
    }

    /// Returns the encoding options, for steps of `budget` tokens.
    pub(crate) fn options(&self, args: &LimitArgs, budget: usize) -> Result<Options> {
        Ok(Options {
            max_length: Some(max_length(&self.config, args, budget)?),
            truncate: args.truncate(),
            strict_special_tokens: args.strict_special_tokens,
        })
    }
}

fn max_length(config: &Config, args: &LimitArgs, budget: usize) -> Result<usize> {
    let limit = config.max_positions;
    let max_length = args.max_length.map_or(limit.min(budget), usize::from);
    ensure!(max_length <= limit, "--max-length {max_length} exceeds the model's limit of {limit} tokens");
    ensure!(
        max_length <= budget,
        "--max-length {max_length} needs --max-batch-tokens {max_length} or more, but it is {budget}"
    );
    Ok(max_length)
}

fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).with_context(|| path.display().to_string())
}

fn read_to_string(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| path.display().to_string())
}
