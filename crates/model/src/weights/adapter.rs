//! Applies a LoRA adapter to the tensors of its base. An adapter has pairs of matrices that update a matrix, and whole
//! tensors that replace one: a reward head, or an embedding with more tokens.

use std::collections::{BTreeMap, BTreeSet};

use architecture::{AdapterConfig, Config, LANGUAGE_HEAD, MERGE_ADVICE, ModelShard, SCORE_WEIGHT, heads};

use super::file::{TensorHeader, WeightFile};
use super::low_rank::LowRank;
use super::names::{TensorNames, plain};
use super::reader::TensorReader;
use super::{TensorEntry, Weights};
use crate::error::{Error, Result};
use crate::weight_files::{AdapterFiles, AdapterMode, WeightFiles};

/// Prefix that PEFT adds to the names of tensors.
const PEFT_PREFIX: &str = "base_model.model.";
/// Parts of names that PEFT adds to a module that it wraps. Adapters that it has not saved itself keep them.
const WRAPPERS: [&str; 3] = [".modules_to_save.default", ".modules_to_save", ".base_layer"];
/// Part of the name of a copy that PEFT keeps of a module that it has replaced.
const ORIGINAL_MODULE: &str = ".original_module.";
/// Number of values of two tensors that are compared at a time.
const COMPARED_VALUES: usize = 1 << 20;

/// The tensors of an adapter, by the names of the base's tensors without the prefix of the backbone.
pub(super) struct AdapterTensors {
    files: Vec<WeightFile>,
    /// The tensors that replace those of the base.
    pub(super) replacements: BTreeMap<String, AdapterTensor>,
    /// The matrices that update those of the base.
    pub(super) pairs: BTreeMap<String, LoraPair>,
}

/// A tensor in the files of an adapter.
pub(super) struct AdapterTensor {
    /// The name in the file.
    name: String,
    /// The index of the file.
    file: usize,
    pub(super) stored: TensorHeader,
}

/// The matrices of one update.
pub(super) struct LoraPair {
    /// The module as the trainer has named it.
    module: String,
    /// A, [rank, in].
    pub(super) a: AdapterTensor,
    /// B, [out, rank].
    b: AdapterTensor,
}

/// The role of a tensor in an adapter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    A,
    B,
    Replacement,
}

/// Checks that the adapters which are to be computed beside their base can be. Reads their tensors.
///
/// # Errors
/// If one of them replaces a tensor of the base, does not fit the base, or cannot be read.
pub fn check_unmerged(config: &Config, files: &WeightFiles) -> Result<()> {
    let shard = ModelShard::new(config, 0, 1)?;
    files.unmerged().try_for_each(|adapter| Weights::open_model(&shard, &files.base, Some(adapter)).map(drop))
}

/// Checks that an adapter has the LoRA matrices that its configuration requires. Files that cannot be read pass, because
/// they may not be downloaded yet. Loading them reports any damage.
///
/// # Errors
/// If matrices are missing.
pub fn check_lora_matrices(config: &Config, adapter: &AdapterFiles) -> Result<()> {
    let Ok(tensors) = AdapterTensors::open(adapter) else { return Ok(()) };
    let targets = read_config(adapter)?.targets;
    let refuse = |missing: &str| Error::File {
        file: adapter.config.clone(),
        problem: format!(
            "the adapter has no LoRA matrices for {missing}: matrices get lost when a model is saved under DeepSpeed's \
             ZeRO-3 or torch.compile, so gather or unwrap it, and save it again; if they were left out on purpose, \
             remove their modules from target_modules"
        ),
    };
    if tensors.pairs.is_empty() && targets.requires_any() {
        return Err(refuse("any of its target_modules"));
    }

    let shard = ModelShard::new(config, 0, 1)?;
    for layer in 0..config.layers.len() {
        for matrix in shard.layer(layer).matrices() {
            let module = matrix.name.trim_end_matches(".weight");
            let name = plain(&matrix.name);
            // PEFT saves a module of modules_to_save as a whole, even if it is a target
            let is_saved = tensors.pairs.contains_key(name) || tensors.replacements.contains_key(name);
            if targets.requires(layer, module) && !is_saved {
                return Err(refuse(module));
            }
        }
    }
    Ok(())
}

fn read_config(adapter: &AdapterFiles) -> Result<AdapterConfig> {
    let text = std::fs::read_to_string(&adapter.config)
        .map_err(|error| Error::File { file: adapter.config.clone(), problem: error.to_string() })?;
    Ok(AdapterConfig::parse(&adapter.config, &text)?)
}

// === impl AdapterTensors ===

impl AdapterTensors {
    /// Reads the headers of an adapter's files. Its names are mapped by the same rule as those of a whole model.
    pub(super) fn open(adapter: &AdapterFiles) -> Result<Self> {
        let mut files = Vec::new();
        let mut by_target = BTreeMap::<String, BTreeMap<Role, AdapterTensor>>::new();
        for path in &adapter.weights {
            let (file, tensors) = WeightFile::open(path)?;
            for (name, stored) in tensors.into_iter().filter(|(name, _)| !name.contains(ORIGINAL_MODULE)) {
                let not_implemented =
                    || file.tensor_error(&name, format!("is not implemented for adapters: {MERGE_ADVICE}"));
                let (target, role) = parse_name(&name).ok_or_else(not_implemented)?;
                by_target.entry(target).or_default().insert(role, AdapterTensor { name, file: files.len(), stored });
            }
            files.push(file);
        }

        if by_target.is_empty() {
            return Err(Error::File {
                file: adapter.config.clone(),
                problem: "the adapter has no tensors: save it again".to_owned(),
            });
        }

        let names = TensorNames::new(by_target.keys());
        let mut tensors = Self { files, replacements: BTreeMap::new(), pairs: BTreeMap::new() };
        for (target, mut roles) in by_target {
            let name = names.plain_name(&target);
            tensors.replacements.extend(roles.remove(&Role::Replacement).map(|tensor| (name.clone(), tensor)));
            match (roles.remove(&Role::A), roles.remove(&Role::B)) {
                (None, None) => {}
                (Some(a), Some(b)) => {
                    let module = target.trim_end_matches(".weight").to_owned();
                    tensors.pairs.insert(name, LoraPair { module, a, b });
                }
                (Some(tensor), None) | (None, Some(tensor)) => {
                    return Err(tensors.error(&tensor, "has only one of lora_A and lora_B"));
                }
            }
        }
        Ok(tensors)
    }

    /// Returns the reader of a tensor. Refuses one whose dtype cannot be read.
    fn reader<'a>(&'a self, tensor: &'a AdapterTensor) -> Result<TensorReader<'a>> {
        if let Some(problem) = tensor.stored.dtype_problem() {
            return Err(self.error(tensor, problem));
        }
        Ok(TensorReader { file: &self.files[tensor.file], name: &tensor.name, stored: &tensor.stored })
    }

    fn read(&self, tensor: &AdapterTensor) -> Result<Vec<f32>> {
        self.reader(tensor)?.read_range(0..tensor.stored.elements())
    }

    fn error(&self, tensor: &AdapterTensor, problem: impl Into<String>) -> Error {
        self.files[tensor.file].tensor_error(&tensor.name, problem)
    }
}

/// Returns the name of the base's tensor that a tensor of an adapter belongs to, and its role. None if it is of a kind
/// that is not implemented.
fn parse_name(name: &str) -> Option<(String, Role)> {
    let name = name.strip_prefix(PEFT_PREFIX).unwrap_or(name).to_owned();
    let name = WRAPPERS.iter().fold(name, |name, wrapper| name.replace(wrapper, ""));
    let name = name.replace(".default.weight", ".weight");

    for (suffix, role) in [(".lora_A.weight", Role::A), (".lora_B.weight", Role::B)] {
        if let Some(module) = name.strip_suffix(suffix) {
            return Some((format!("{module}.weight"), role));
        }
    }
    (!name.contains("lora_")).then_some((name, Role::Replacement))
}

// === impl Weights ===

impl Weights {
    /// Applies an adapter: replaces whole tensors, and records the updates of matrices.
    pub(super) fn adapt(&mut self, shard: &ModelShard, adapter: &AdapterFiles) -> Result<()> {
        let config = read_config(adapter)?;
        let mut tensors = AdapterTensors::open(adapter)?;

        let language_head = shard.language_head();
        if let Some(head) = &language_head {
            self.keep_shared_head(shard, &head.name, adapter, &mut tensors)?;
        }

        let reads_language_head =
            language_head.is_some() || self.head.is_some_and(|head| head.first_tensor() == LANGUAGE_HEAD);
        let has_effect = |name: &str| {
            let is_ignored = shard.blueprint().ignored_tensors.iter().any(|prefix| name.starts_with(prefix));
            !is_ignored && (reads_language_head || name != LANGUAGE_HEAD)
        };
        tensors.replacements.retain(|name, _| has_effect(name));
        tensors.pairs.retain(|name, _| has_effect(name));
        if let Some(head) = shard.config.head_tensor.as_ref().and_then(|name| tensors.replacements.remove(name)) {
            tensors.replacements.insert(SCORE_WEIGHT.to_owned(), head);
        }

        let head_tensors: BTreeSet<String> = heads::ALL.iter().flat_map(|head| head.stored_tensors()).collect();
        if tensors.replacements.keys().any(|name| head_tensors.contains(name)) {
            // a head of the base is no longer read, whatever its tensors are
            self.ignore_heads();
        }
        for (name, tensor) in &tensors.replacements {
            if head_tensors.contains(name) {
                self.replace(name, tensor);
            } else if self.names.stored(name).is_empty() {
                return Err(
                    tensors.error(tensor, "is neither a tensor of the base nor a reward head that is implemented")
                );
            } else if adapter.mode == AdapterMode::Merged {
                self.replace(name, tensor);
            } else if !self.is_unchanged(name, &tensors, tensor)? {
                let problem =
                    "differs from that of the base, which other adapters share: serve it alone with --adapter";
                return Err(tensors.error(tensor, problem));
            }
        }

        for (name, pair) in &tensors.pairs {
            let update = self.read_update(name, &tensors, pair, &config)?;
            self.updates.insert(name.clone(), update);
        }
        self.files.append(&mut tensors.files);
        Ok(())
    }

    /// Refuses an adapter that changes a language head which others use too: other adapters, or the embedding. Removes
    /// its unchanged copies of that head.
    fn keep_shared_head(
        &self,
        shard: &ModelShard,
        head: &str,
        adapter: &AdapterFiles,
        tensors: &mut AdapterTensors,
    ) -> Result<()> {
        let embedding = shard.embedding().name;
        let (names, problem) = if self.names.stored(head) == self.names.stored(&embedding) {
            // PEFT's versions and settings differ in whether such a change reaches both
            let problem = "changes the matrix that is both embedding and language head: merge the adapter with PEFT's \
                           merge_and_unload(), and serve the result";
            (vec![head, plain(&embedding)], problem)
        } else if adapter.mode == AdapterMode::Merged {
            return Ok(());
        } else {
            (vec![head], "changes the language head, which other adapters share: serve it alone with --adapter")
        };

        for name in names {
            if let Some(pair) = tensors.pairs.get(name) {
                return Err(tensors.error(&pair.a, problem));
            }
            // more rows would be more tokens, which change the label mass
            if let Some(copy) = tensors.replacements.remove(name)
                && !(self.shape(name) == Some(&copy.stored.shape) && self.is_unchanged(name, tensors, &copy)?)
            {
                return Err(tensors.error(&copy, problem));
            }
        }
        Ok(())
    }

    /// Uses a tensor of an adapter, whose files are appended next, in place of that of the base.
    fn replace(&mut self, name: &str, tensor: &AdapterTensor) {
        for old in self.names.replace(name, &tensor.name) {
            self.tensors.remove(&old);
        }
        self.used.lock().remove(&tensor.name);
        let entry = TensorEntry { file: self.files.len() + tensor.file, stored: tensor.stored.clone() };
        self.tensors.insert(tensor.name.clone(), entry);
    }

    /// Returns true if a whole tensor of an adapter begins with the tensor of the base. PEFT saves such an embedding if
    /// a token was added.
    fn is_unchanged(&self, name: &str, tensors: &AdapterTensors, tensor: &AdapterTensor) -> Result<bool> {
        let base = self.find(name, self.shape(name).unwrap_or_default())?;
        let common = base.stored.elements().min(tensor.stored.elements());

        let mut is_same = base.stored.shape.get(1..) == tensor.stored.shape.get(1..);
        for first in (0..common).step_by(COMPARED_VALUES) {
            let range = first..common.min(first + COMPARED_VALUES);
            let values = tensors.reader(tensor)?.read_range(range.clone())?;
            is_same = is_same && values == base.read_range(range)?;
        }
        Ok(is_same)
    }

    /// Reads the update of the matrix `name`. Refuses one that does not fit the base.
    fn read_update(
        &self,
        name: &str,
        tensors: &AdapterTensors,
        pair: &LoraPair,
        config: &AdapterConfig,
    ) -> Result<LowRank> {
        let shape = self.shape(name).ok_or_else(|| self.missing_error(plain(name)))?;
        let not_a_matrix = || tensors.error(&pair.a, "is not a matrix");
        let &[rank, inputs] = &pair.a.stored.shape[..] else { return Err(not_a_matrix()) };
        let &[outputs, b_rank] = &pair.b.stored.shape[..] else { return Err(not_a_matrix()) };

        if rank == 0 || rank != b_rank || shape != [outputs, inputs] {
            let problem =
                format!("has a shape that does not fit {name}, which is {shape:?}: the adapter has another base");
            return Err(tensors.error(&pair.b, problem));
        }

        let scale = config.scale(&pair.module, rank);
        let b = tensors.read(&pair.b)?.into_iter().map(|value| f64::from(value) * scale).collect();
        Ok(LowRank::new(tensors.read(&pair.a)?, b, rank))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tensors_are_known_by_their_names() {
        let matrix = "model.layers.0.mlp.up_proj.weight";
        for (name, expected) in [
            ("model.layers.0.mlp.up_proj.lora_A.weight", Some((matrix, Role::A))),
            ("model.layers.0.mlp.up_proj.lora_B.default.weight", Some((matrix, Role::B))),
            ("model.layers.0.mlp.up_proj.base_layer.weight", Some((matrix, Role::Replacement))),
            ("score.weight", Some(("score.weight", Role::Replacement))),
            ("score.modules_to_save.default.weight", Some(("score.weight", Role::Replacement))),
            ("model.embed_tokens.lora_embedding_A", None),
            ("model.layers.0.mlp.up_proj.lora_magnitude_vector", None),
        ] {
            assert_eq!(
                parse_name(&format!("{PEFT_PREFIX}{name}")),
                expected.map(|(name, role)| (name.to_owned(), role))
            );
        }
    }
}
