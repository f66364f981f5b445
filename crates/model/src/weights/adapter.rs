//! Applies a LoRA adapter to the tensors of its base. An adapter has pairs of matrices that update a matrix, and whole
//! tensors that replace one: a reward head, or an embedding with more tokens.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use architecture::{AdapterConfig, LANGUAGE_HEAD, MERGE_ADVICE, ModelShard, SCORE_WEIGHT, heads};

use super::file::{Stored, WeightFile};
use super::low_rank::LowRank;
use super::names::{TensorNames, plain};
use super::{Weights, read_rows};
use crate::error::{Error, Result};
use crate::weight_files::{AdapterFiles, AdapterMode};

/// Prefix that PEFT adds to the names of tensors.
const PREFIX: &str = "base_model.model.";
/// Parts of names that PEFT adds to a module that it wraps. Adapters that it has not saved itself keep them.
const WRAPPERS: [&str; 3] = [".modules_to_save.default", ".modules_to_save", ".base_layer"];
/// Part of the name of a copy that PEFT keeps of a module that it has replaced.
const REPLACED: &str = ".original_module.";
/// Number of values of two tensors that are compared at a time.
const COMPARED_VALUES: usize = 1 << 20;

/// The tensors of an adapter, by the names of the base's tensors without the prefix of the backbone.
pub(super) struct AdapterTensors {
    files: Vec<WeightFile>,
    /// The tensors that replace those of the base.
    pub(super) whole: BTreeMap<String, AdapterTensor>,
    /// The matrices that update those of the base.
    pub(super) pairs: BTreeMap<String, Pair>,
}

/// A tensor in the files of an adapter.
pub(super) struct AdapterTensor {
    /// The name in the file.
    name: String,
    /// The index of the file.
    file: usize,
    pub(super) stored: Stored,
}

/// The matrices of one update.
pub(super) struct Pair {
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
    Whole,
}

// === impl AdapterTensors ===

impl AdapterTensors {
    /// Reads the headers of an adapter's files. Its names are mapped by the same rule as those of a whole model.
    pub(super) fn open(adapter: &AdapterFiles) -> Result<Self> {
        let mut files = Vec::new();
        let mut by_target = BTreeMap::<String, BTreeMap<Role, AdapterTensor>>::new();
        for path in &adapter.weights {
            let (file, tensors) = WeightFile::open(path)?;
            for (name, stored) in tensors.into_iter().filter(|(name, _)| !name.contains(REPLACED)) {
                let not_implemented =
                    || file.tensor_error(&name, format!("is not implemented for adapters: {MERGE_ADVICE}"));
                let (target, role) = target(&name).ok_or_else(not_implemented)?;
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

        let names = TensorNames::of(by_target.keys());
        let mut tensors = Self { files, whole: BTreeMap::new(), pairs: BTreeMap::new() };
        for (target, mut roles) in by_target {
            let name = names.plain_name(&target);
            tensors.whole.extend(roles.remove(&Role::Whole).map(|tensor| (name.clone(), tensor)));
            match (roles.remove(&Role::A), roles.remove(&Role::B)) {
                (None, None) => {}
                (Some(a), Some(b)) => {
                    let module = target.trim_end_matches(".weight").to_owned();
                    tensors.pairs.insert(name, Pair { module, a, b });
                }
                (Some(one), None) | (None, Some(one)) => {
                    return Err(tensors.error(&one, "has only one of lora_A and lora_B"));
                }
            }
        }
        Ok(tensors)
    }

    fn read(&self, tensor: &AdapterTensor) -> Result<Vec<f32>> {
        read_range(&self.files[tensor.file], &tensor.name, &tensor.stored, &(0..tensor.stored.shape.iter().product()))
    }

    fn error(&self, tensor: &AdapterTensor, problem: impl Into<String>) -> Error {
        self.files[tensor.file].tensor_error(&tensor.name, problem)
    }
}

/// Reads a range of a tensor's values.
fn read_range(file: &WeightFile, name: &str, stored: &Stored, range: &Range<usize>) -> Result<Vec<f32>> {
    let start = stored.start + (range.start * stored.dtype.bitsize() / 8) as u64;
    let mut values = vec![0.0; range.len()];
    read_rows(file, name, &Stored { start, ..stored.clone() }, &mut values)?;
    Ok(values)
}

/// Returns the name of the base's tensor that a tensor of an adapter belongs to, and its role. None if it is of a kind
/// that is not implemented.
fn target(name: &str) -> Option<(String, Role)> {
    let name = name.strip_prefix(PREFIX).unwrap_or(name).to_owned();
    let name = WRAPPERS.iter().fold(name, |name, wrapper| name.replace(wrapper, ""));
    let name = name.replace(".default.weight", ".weight");

    for (end, role) in [(".lora_A.weight", Role::A), (".lora_B.weight", Role::B)] {
        if let Some(module) = name.strip_suffix(end) {
            return Some((format!("{module}.weight"), role));
        }
    }
    (!name.contains("lora_")).then_some((name, Role::Whole))
}

// === impl Weights ===

impl Weights {
    /// Applies an adapter: replaces whole tensors, and records the updates of matrices.
    pub(super) fn adapt(&mut self, shard: &ModelShard, adapter: &AdapterFiles) -> Result<()> {
        let file_error =
            |problem: std::io::Error| Error::File { file: adapter.config.clone(), problem: problem.to_string() };
        let config =
            AdapterConfig::parse(&adapter.config, &std::fs::read_to_string(&adapter.config).map_err(file_error)?)?;
        let mut tensors = AdapterTensors::open(adapter)?;

        let reads_language_head = self.head.is_some_and(|head| head.first_tensor() == LANGUAGE_HEAD);
        let has_effect = |name: &str| {
            let is_ignored = shard.blueprint().ignored_tensors.iter().any(|prefix| name.starts_with(prefix));
            !is_ignored && (reads_language_head || name != LANGUAGE_HEAD)
        };
        tensors.whole.retain(|name, _| has_effect(name));
        tensors.pairs.retain(|name, _| has_effect(name));
        if let Some(head) = shard.config.other_head.as_ref().and_then(|name| tensors.whole.remove(name)) {
            tensors.whole.insert(SCORE_WEIGHT.to_owned(), head);
        }

        let head_tensors: BTreeSet<String> = heads::ALL.iter().flat_map(|head| head.tensors()).collect();
        if tensors.whole.keys().any(|name| head_tensors.contains(name)) {
            // a head of the base is no longer read, whatever its tensors are
            self.ignore_heads();
        }
        for (name, tensor) in &tensors.whole {
            match (head_tensors.contains(name), &adapter.mode) {
                (true, _) => self.replace(name, tensor),
                (false, _) if self.names.stored(name).is_empty() => {
                    return Err(
                        tensors.error(tensor, "is neither a tensor of the base nor a reward head that is implemented")
                    );
                }
                (false, AdapterMode::Merged) => self.replace(name, tensor),
                (false, AdapterMode::Default | AdapterMode::Named(_)) => {
                    self.check_unchanged(name, &tensors, tensor)?
                }
            }
        }

        for (name, pair) in &tensors.pairs {
            let update = self.update(name, &tensors, pair, &config)?;
            self.updates.insert(name.clone(), update);
        }
        self.files.append(&mut tensors.files);
        Ok(())
    }

    /// Uses a tensor of an adapter, whose files are appended next, in place of that of the base.
    fn replace(&mut self, name: &str, tensor: &AdapterTensor) {
        for old in self.names.replace(name, &tensor.name) {
            self.tensors.remove(&old);
        }
        self.used().remove(&tensor.name);
        self.tensors.insert(tensor.name.clone(), (self.files.len() + tensor.file, tensor.stored.clone()));
    }

    /// Refuses a whole tensor of an adapter beside its base, unless it begins with the tensor of the base. PEFT saves such
    /// an embedding if a token was added.
    fn check_unchanged(&self, name: &str, tensors: &AdapterTensors, tensor: &AdapterTensor) -> Result<()> {
        let (base_file, base) = self.find(name, self.shape(name).unwrap_or_default())?;
        let count = |stored: &Stored| stored.shape.iter().product::<usize>();
        let common = count(base).min(count(&tensor.stored));

        let mut is_same = base.shape.get(1..) == tensor.stored.shape.get(1..);
        for first in (0..common).step_by(COMPARED_VALUES) {
            let range = first..common.min(first + COMPARED_VALUES);
            let own = read_range(&tensors.files[tensor.file], &tensor.name, &tensor.stored, &range)?;
            is_same = is_same && own == read_range(base_file, name, base, &range)?;
        }
        let problem = "differs from that of the base, which other adapters share: serve it alone with --adapter";
        if is_same { Ok(()) } else { Err(tensors.error(tensor, problem)) }
    }

    /// Reads the update of the matrix `name`. Refuses one that does not fit the base.
    fn update(&self, name: &str, tensors: &AdapterTensors, pair: &Pair, config: &AdapterConfig) -> Result<LowRank> {
        let shape = self.shape(name).ok_or_else(|| self.missing(plain(name)))?;
        let (&[rank, inputs], &[outputs, other]) = (&pair.a.stored.shape[..], &pair.b.stored.shape[..]) else {
            return Err(tensors.error(&pair.a, "is not a matrix"));
        };
        if rank == 0 || rank != other || shape != [outputs, inputs] {
            let problem =
                format!("has a shape that does not fit {name}, which is {shape:?}: the adapter has another base");
            return Err(tensors.error(&pair.b, problem));
        }

        let scale = config.scale(&pair.module, rank);
        let b = tensors.read(&pair.b)?.into_iter().map(|value| f64::from(value) * scale).collect();
        Ok(LowRank { a: tensors.read(&pair.a)?, b, rank })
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
            ("model.layers.0.mlp.up_proj.base_layer.weight", Some((matrix, Role::Whole))),
            ("score.weight", Some(("score.weight", Role::Whole))),
            ("score.modules_to_save.default.weight", Some(("score.weight", Role::Whole))),
            ("model.embed_tokens.lora_embedding_A", None),
            ("model.layers.0.mlp.up_proj.lora_magnitude_vector", None),
        ] {
            assert_eq!(target(&format!("{PREFIX}{name}")), expected.map(|(name, role)| (name.to_owned(), role)));
        }
    }
}
