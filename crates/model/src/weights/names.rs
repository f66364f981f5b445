//! Maps the names of transformers to those in a checkpoint. Trainers often save a wrapped model, with names like
//! `module.model.layers.0...` or `base_model.model.model.layers.0...`.

use std::collections::{BTreeMap, BTreeSet};

/// Parts of names that wrappers add anywhere in a name: torch.compile, FSDP, activation checkpointing, Fabric, DDP and
/// DeepSpeed.
const WRAPPERS: [&str; 5] =
    ["_orig_mod", "_fsdp_wrapped_module", "_checkpoint_wrapped_module", "_forward_module", "module"];
/// Prefix of all tensors except the head in transformers' classes. A tensor is found with and without it.
const BACKBONE: &str = "model.";
/// Modules beside the backbone that have layers of their own: a head that predicts several tokens, vision towers, and
/// the gate of ArmoRM.
const OTHER_STACKS: [&str; 4] = ["mtp", "visual", "vision_tower", "gating"];
/// The part of a layer's name that directly follows the prefix of the backbone.
const LAYERS: &str = "layers.";

/// The stored names of tensors by their plain names, which are those of transformers without the prefix of the
/// backbone. More than one stored name for a plain name is an error.
#[derive(Default)]
pub(super) struct TensorNames {
    /// The prefix of the backbone in the stored names.
    backbone: String,
    by_plain_name: BTreeMap<String, Vec<String>>,
}

// === impl TensorNames ===

impl TensorNames {
    /// Maps the names of all tensors of a checkpoint.
    pub(super) fn new<'a>(stored: impl Iterator<Item = &'a String> + Clone) -> Self {
        let is_of_backbone = |name: &&String| !name.split('.').any(|part| OTHER_STACKS.contains(&part));
        let backbones =
            stored.clone().filter(is_of_backbone).filter_map(|name| backbone_prefix(&without_wrappers(name)));
        let mut backbones: BTreeSet<String> = backbones.collect();
        // the layers tell the prefix only if they agree on it
        let backbone = backbones.pop_first().filter(|_| backbones.is_empty()).unwrap_or_else(|| BACKBONE.to_owned());

        let mut names = Self { backbone, by_plain_name: BTreeMap::new() };
        for name in stored {
            names.by_plain_name.entry(names.plain_name(name)).or_default().push(name.clone());
        }
        names
    }

    /// Returns the name in transformers of a stored tensor, without the prefix of the backbone.
    pub(super) fn plain_name(&self, stored: &str) -> String {
        strip_backbone(&self.backbone, &without_wrappers(stored))
    }

    /// Iterates over the plain names of all tensors.
    pub(super) fn plain_names(&self) -> impl Iterator<Item = &String> {
        self.by_plain_name.keys()
    }

    /// Returns the stored names that match a name of transformers.
    pub(super) fn stored(&self, name: &str) -> &[String] {
        self.by_plain_name.get(plain(name)).map_or(&[], Vec::as_slice)
    }

    /// Returns the stored names that begin with a prefix, without the prefix of the backbone.
    pub(super) fn stored_with_prefix(&self, prefix: &str) -> impl Iterator<Item = &String> {
        self.by_plain_name.iter().filter(move |(name, _)| name.starts_with(prefix)).flat_map(|(_, stored)| stored)
    }

    /// Uses the stored tensor `other` for `name`. Returns the stored names that it replaces.
    pub(super) fn replace(&mut self, name: &str, other: &str) -> Vec<String> {
        self.by_plain_name.insert(plain(name).to_owned(), vec![other.to_owned()]).unwrap_or_default()
    }

    /// Uses the tensor `other` in place of `name` if `name` is missing.
    pub(super) fn add_fallback(&mut self, name: &str, other: &str) {
        if self.stored(name).is_empty()
            && let Some(stored) = self.by_plain_name.remove(plain(other))
        {
            self.by_plain_name.insert(plain(name).to_owned(), stored);
        }
    }

    /// Returns true if `name` belongs to a reward head, and the checkpoint holds only a language model.
    pub(super) fn is_missing_head(&self, name: &str) -> bool {
        let is_of_language_model = |name: &str| {
            let modules = ["embed_tokens", "layers", "norm", "rotary_emb", "lm_head", "multi_modal_projector"];
            name.split_once('.').is_some_and(|(module, _)| modules.contains(&module) || OTHER_STACKS.contains(&module))
        };
        !is_of_language_model(plain(name))
            && !self.by_plain_name.is_empty()
            && self.by_plain_name.keys().all(|name| is_of_language_model(name))
    }
}

/// Removes the prefix of the backbone, which a stored name may lack.
pub(super) fn plain(name: &str) -> &str {
    name.strip_prefix(BACKBONE).unwrap_or(name)
}

fn without_wrappers(name: &str) -> String {
    name.split('.').filter(|part| !WRAPPERS.contains(part)).collect::<Vec<_>>().join(".")
}

/// Returns the prefix of the backbone, if `name` is a tensor of one of its layers.
fn backbone_prefix(name: &str) -> Option<String> {
    let mut prefixes = name.match_indices(LAYERS).map(|(index, _)| &name[..index]);
    prefixes.find(|prefix| prefix.is_empty() || prefix.ends_with('.')).map(str::to_owned)
}

/// Removes the prefix of the backbone, or the prefix that the backbone and the head share.
fn strip_backbone(backbone: &str, name: &str) -> String {
    let shared_prefix = backbone.trim_end_matches('.').rfind('.').map_or("", |dot| &backbone[..=dot]);
    let name = name.strip_prefix(backbone).or_else(|| name.strip_prefix(shared_prefix)).unwrap_or(name);
    plain(name).to_owned()
}
