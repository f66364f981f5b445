//! Reads the tensors of a checkpoint's safetensors files by position. A rank reads only its own slices, directly into
//! the layout of the computation.
//!
//! Matrices keep their format for the forward pass on the CPU. Other tensors are converted to f32. A tensor that is missing
//! or truncated, has the wrong shape, or holds a number that is not finite causes an error that names the tensor and the
//! file.

mod adapter;
mod bytes;
mod convert;
mod file;
mod head;
mod low_rank;
mod names;
mod ranks;
mod shapes;
mod shared;
#[cfg(any(feature = "cuda", feature = "host-kernels"))]
pub(crate) mod stored;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use architecture::{Head, LANGUAGE_HEAD, MatrixSlice, ModelShard, SCORE_WEIGHT, VectorSlice};
use rayon::prelude::*;
use safetensors::Dtype;

pub use self::bytes::{adapter_bytes, bytes_to_load, weight_bytes};
use self::convert::{WeightNumber, convert};
use self::file::{Stored, WeightFile};
use self::low_rank::LowRank;
use self::names::{TensorNames, plain};
pub use self::ranks::AdapterRanks;
pub use self::shapes::TensorShapes;
use crate::error::{Error, Result};
use crate::ops::{LowRankWeights, PackedWeights, Strip, Strips, WeightValues};
use crate::weight_files::AdapterFiles;

/// The tensors of one checkpoint, in one or several files.
#[derive(Default)]
pub(crate) struct Weights {
    files: Vec<WeightFile>,
    tensors: BTreeMap<String, (usize, Stored)>,
    names: TensorNames,
    /// Updates of matrices by an adapter.
    updates: BTreeMap<String, LowRank>,
    /// The reward head; None for a language model.
    head: Option<&'static Head>,
    /// True for a language model whose adapters bring the heads. Its own scores are zeros.
    pub(crate) is_only_a_base: bool,
    used: Mutex<BTreeSet<String>>,
}

/// Number of bytes that are read from a file before they are converted. Large enough to keep a disk busy, small
/// compared to a model.
const PANEL_BYTES: usize = 8 << 20;
/// Size of a positioned read. The reads of a panel run in parallel.
const READ_BYTES: usize = 1 << 20;
/// Maximum number of tensor names in the error for a missing tensor.
const MAX_LISTED_NAMES: usize = 6;
/// Parts of the names of an adapter's tensors. Other weights in such a checkpoint are those of the base model alone.
const ADAPTER_NAMES: [&str; 2] = ["lora_", "ia3_"];
/// The file that maps tensors to shards.
const INDEX: &str = "model.safetensors.index.json";
/// Advice for a checkpoint with an adapter.
const MERGE: &str =
    "; there are tensors of an adapter: merge it into its base with peft's merge_and_unload() and save that";
/// Advice for a language model where a reward model is needed.
pub const NO_HEAD: &str = "; this is a language model without a reward head: make one with `assay fit`, or choose a reward \
    model; if row 0 of lm_head is a reward head, as in Nemotron's reward models, pass --reward-head lm_head";
/// Side of the square that is transposed at a time: one cache line of f32.
const TILE: usize = 16;

impl Weights {
    /// Opens the files and reads their headers.
    pub(crate) fn open(paths: &[PathBuf]) -> Result<Self> {
        let mut weights = Self::default();
        for path in paths {
            let (file, tensors) = WeightFile::open(path)?;
            for (name, stored) in tensors {
                let earlier = weights.tensors.get(&name).and_then(|(earlier, _)| weights.files.get(*earlier));
                // if two shards hold a tensor, the index decides
                let is_its_own = match earlier {
                    None => true,
                    Some(earlier) => match owner(path, &name) {
                        Some(owner) if path.ends_with(&owner) => true,
                        Some(owner) if earlier.path().ends_with(&owner) => false,
                        _ => {
                            let earlier = earlier.path().display();
                            let problem = format!("is also in {earlier}, and {INDEX} does not say which one is meant");
                            return Err(file.tensor_error(&name, problem));
                        }
                    },
                };
                if is_its_own {
                    weights.tensors.insert(name, (weights.files.len(), stored));
                }
            }
            weights.files.push(file);
        }
        weights.names = TensorNames::of(weights.tensors.keys());
        Ok(weights)
    }

    /// Opens the files of a base, and applies an adapter.
    pub(crate) fn of_model(shard: &ModelShard, base: &[PathBuf], adapter: Option<&AdapterFiles>) -> Result<Self> {
        let mut weights = Self::open(base)?;
        weights.check_merged()?;
        if let Some(other) = &shard.config.other_head {
            weights.add_fallback(SCORE_WEIGHT, other);
        }
        if shard.config.tied {
            weights.add_fallback(&shard.embedding().name, LANGUAGE_HEAD);
        }
        weights.ignore(LANGUAGE_HEAD);
        for prefix in shard.blueprint().ignored_tensors {
            weights.used().extend(weights.names.starting(prefix).cloned());
        }

        weights.head = adapter.and_then(|adapter| adapter.head).or(shard.config.head);
        if let Some(adapter) = adapter {
            weights.adapt(shard, adapter)?;
        }
        weights.head = weights.head.or_else(|| weights.head_by_tensors());

        if shard.head().is_none() {
            weights.ignore_heads();
        }
        Ok(weights)
    }

    /// Uses the tensor `other` in place of `name` if `name` is missing.
    pub(crate) fn add_fallback(&mut self, name: &str, other: &str) {
        self.names.add_fallback(name, other);
    }

    /// Marks a tensor as used although no score depends on it, so that it is not reported.
    pub(crate) fn ignore(&self, name: &str) {
        self.used().extend(self.names.stored(name).iter().cloned());
    }

    /// Refuses a checkpoint with the tensors of an adapter that was not merged.
    pub(crate) fn check_merged(&self) -> Result<()> {
        let is_of_adapter = |name: &str| ADAPTER_NAMES.iter().any(|part| name.contains(part));
        match self.tensors.iter().find(|(name, _)| is_of_adapter(name)) {
            Some((name, (file, _))) => {
                Err(self.error(*file, name, format!("belongs to an adapter, which would be ignored{MERGE}")))
            }
            None => Ok(()),
        }
    }

    /// Returns the shape of a tensor, if there is one of this name.
    pub(crate) fn shape(&self, name: &str) -> Option<&[usize]> {
        let (_, stored) = self.tensors.get(self.names.stored(name).first()?)?;
        Some(&stored.shape)
    }

    /// Returns the number of rows of a stored matrix; 0 if there is none.
    pub(crate) fn rows(&self, name: &str) -> usize {
        self.shape(name).and_then(<[usize]>::first).copied().unwrap_or_default()
    }

    /// Returns the names of the tensors that have not been read.
    pub(crate) fn unused(&self) -> Vec<String> {
        let used = self.used();
        self.tensors.keys().filter(|name| !used.contains(*name)).cloned().collect()
    }

    fn used(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the error for a missing tensor.
    fn missing(&self, name: &str) -> Error {
        Error::MissingTensor {
            tensor: name.to_owned(),
            files: self.files.len(),
            first: self.files.first().map_or_else(String::new, |file| file.path().display().to_string()),
            hint: self.list_names(name) + self.advice(name),
        }
    }

    /// Lists the names of existing tensors, most similar to `name` first.
    fn list_names(&self, name: &str) -> String {
        let alike = |other: &str| name.bytes().zip(other.bytes()).take_while(|(a, b)| a == b).count();
        let mut names: Vec<&str> = self.tensors.keys().map(String::as_str).collect();
        names.sort_by_key(|other| (Reverse(alike(other)), other.matches('.').count()));
        match names.len().checked_sub(MAX_LISTED_NAMES) {
            _ if names.is_empty() => String::new(),
            None | Some(0) => format!("; there are {}", names.join(", ")),
            Some(more) => format!("; there are {} and {more} more", names[..MAX_LISTED_NAMES].join(", ")),
        }
    }

    /// Returns advice for a missing tensor, derived from the names of the existing ones.
    fn advice(&self, name: &str) -> &'static str {
        let has = |parts: &[&str]| self.tensors.keys().any(|name| parts.iter().any(|part| name.contains(part)));
        if has(&[".base_layer.", "modules_to_save", "original_module"]) {
            MERGE
        } else if has(&["v_head.", "value_head.", "summary."]) {
            "; there is a value head: save the model as ...ForSequenceClassification with its head as score.weight"
        } else if self.names.lack_any_head(name) {
            NO_HEAD
        } else {
            ""
        }
    }

    /// Reads a whole tensor in stored order, without the update of an adapter.
    pub(crate) fn tensor(&self, name: &str, shape: &[usize]) -> Result<Vec<f32>> {
        let (file, stored) = self.find(name, shape)?;
        let mut values = vec![0.0; shape.iter().product()];
        read_rows(file, name, stored, &mut values)?;
        Ok(values)
    }

    /// Reads a rank's part of a vector.
    pub(crate) fn vector(&self, part: &VectorSlice) -> Result<Vec<f32>> {
        Ok(self.tensor(&part.name, &[part.len])?[part.own.clone()].to_vec())
    }

    /// Reads the weights of a convolution for some columns, [columns, kernel]. They are stored as [columns, 1, kernel].
    pub(crate) fn filters(&self, slice: &MatrixSlice) -> Result<Vec<f32>> {
        let [columns, kernel] = slice.shape;
        let values = self.tensor(&slice.name, &[columns, 1, kernel])?;
        let own = slice.rows.pieces(usize::MAX).flat_map(|(rows, _)| &values[rows.start * kernel..rows.end * kernel]);
        Ok(own.copied().collect())
    }

    /// Reads a whole matrix in stored order, `[rows, columns]`.
    pub(crate) fn matrix(&self, name: &str, shape: [usize; 2]) -> Result<Vec<f32>> {
        self.first_rows(name, shape, shape[0])
    }

    /// Reads the first `rows` rows of a matrix.
    pub(crate) fn first_rows(&self, name: &str, shape: [usize; 2], rows: usize) -> Result<Vec<f32>> {
        let (file, stored) = self.find(name, &shape)?;
        let mut values = vec![0.0; rows * shape[1]];
        read_rows(file, name, stored, &mut values)?;
        if let Some(update) = self.updates.get(plain(name)) {
            update.add(&(0..rows), &(0..shape[1]), &mut values);
        }
        Ok(values)
    }

    /// Reads a whole matrix in stored order, `[rows, columns]`, for the CPU.
    pub(crate) fn matrix_as_stored(&self, name: &str, shape: [usize; 2]) -> Result<WeightValues> {
        let (file, stored) = self.find(name, &shape)?;
        let mut values = WeightValues::zeros(self.memory_dtype(name, stored), shape[0] * shape[1]);
        match &mut values {
            WeightValues::F32(values) => *values = self.matrix(name, shape)?,
            WeightValues::F16(bits) | WeightValues::Bf16(bits) => read_rows(file, name, stored, bits)?,
        }
        Ok(values)
    }

    /// Reads a slice of a stored matrix, and transposes and packs it for the matmul: `[in, out]`.
    pub(crate) fn packed(&self, slice: &MatrixSlice) -> Result<PackedWeights> {
        let (file, stored) = self.find(&slice.name, &slice.shape)?;
        let dtype = self.memory_dtype(&slice.name, stored);
        let mut packed = PackedWeights::zeros(dtype, slice.columns.len(), slice.rows.count());
        pack(file, stored, (slice, self.updates.get(plain(&slice.name))), &mut packed)?;
        Ok(packed)
    }

    /// Returns the format of a matrix in CPU memory. It is that of the file, but f32 for a matrix that an adapter updates,
    /// because most of the sums are not exact in 16 bits.
    fn memory_dtype(&self, name: &str, stored: &Stored) -> architecture::Dtype {
        match stored.dtype {
            _ if self.updates.contains_key(plain(name)) => architecture::Dtype::F32,
            Dtype::F16 => architecture::Dtype::F16,
            Dtype::BF16 => architecture::Dtype::Bf16,
            _ => architecture::Dtype::F32,
        }
    }

    /// Returns the adapter's update of a slice of a matrix, if there is one.
    pub(crate) fn update_of(&self, slice: &MatrixSlice) -> Option<LowRankWeights> {
        self.updates.get(plain(&slice.name)).map(|update| update.part(slice))
    }

    fn find(&self, name: &str, shape: &[usize]) -> Result<(&WeightFile, &Stored)> {
        let names = self.names.stored(name);
        let found = names.first().and_then(|name| Some((name, self.tensors.get(name)?)));
        let Some((name, (number, stored))) = found else { return Err(self.missing(name)) };
        let error = |problem| Err(self.error(*number, name, problem));
        if let Some(other) = names.get(1) {
            return error(format!("is also stored as {other}: remove one of them"));
        }
        if stored.shape != shape {
            return error(format!("shape is {:?}, expected {shape:?}", stored.shape));
        }
        if !matches!(stored.dtype, Dtype::F32 | Dtype::F16 | Dtype::BF16) {
            return error(format!("dtype is {}, expected F32, F16 or BF16", stored.dtype));
        }
        self.used().insert(name.clone());
        let file = self.files.get(*number).ok_or_else(|| self.missing(name))?;
        Ok((file, stored))
    }

    fn error(&self, file: usize, tensor: &str, problem: String) -> Error {
        self.files.get(file).map_or_else(|| self.missing(tensor), |file| file.tensor_error(tensor, problem))
    }
}

/// Returns the shard that holds a tensor, according to the index in the folder of `file`.
fn owner(file: &Path, tensor: &str) -> Option<String> {
    #[derive(serde::Deserialize)]
    struct Index {
        weight_map: HashMap<String, String>,
    }
    let text = std::fs::read(file.parent()?.join(INDEX)).ok()?;
    serde_json::from_slice::<Index>(&text).ok()?.weight_map.remove(tensor)
}

/// Reads a tensor from its start into `values`, in order.
fn read_rows<T: WeightNumber>(file: &WeightFile, name: &str, stored: &Stored, values: &mut [T]) -> Result<()> {
    let size = stored.dtype.bitsize() / 8;
    values.par_chunks_mut(READ_BYTES / size).enumerate().try_for_each(|(chunk, values)| {
        let mut bytes = vec![0; values.len() * size];
        file.read(name, stored.start + (chunk * READ_BYTES) as u64, &mut bytes)?;
        match T::read(stored.dtype, &bytes, values) {
            true => Ok(()),
            false => Err(not_finite(file, name)),
        }
    })
}

/// Reads a slice in panels of whole rows, adds the update of an adapter if there is one, and writes the rows as columns
/// of `packed`.
fn pack(
    file: &WeightFile,
    stored: &Stored,
    (slice, update): (&MatrixSlice, Option<&LowRank>),
    packed: &mut PackedWeights,
) -> Result<()> {
    let size = stored.dtype.bitsize() / 8;
    let depth = slice.columns.len();
    let panel_rows = (PANEL_BYTES / (depth * size).max(1)).next_multiple_of(TILE);
    let mut panel = Vec::new();
    for (rows, first) in slice.rows.pieces(panel_rows) {
        panel.resize(rows.len() * depth * size, 0);
        read_panel(file, stored, (slice, rows.start), &mut panel, |_| true)?;
        let columns = first..first + rows.len();
        let merged = update.map(|update| merge(update, (stored.dtype, &panel), &rows, &slice.columns));
        let panel = match &merged {
            Some(merged) => Panel { bytes: merged, dtype: Dtype::F32, depth, columns },
            None => Panel { bytes: &panel, dtype: stored.dtype, depth, columns },
        };
        let finite = match packed.strips() {
            Strips::F32(strips) => panel.write_all(strips),
            Strips::Half(strips) => panel.write_all(strips),
        };
        if !finite {
            return Err(not_finite(file, &slice.name));
        }
    }
    Ok(())
}

/// Adds an update to stored numbers, which are these rows and columns of a matrix. Returns the bytes of f32 numbers.
fn merge(update: &LowRank, (dtype, bytes): (Dtype, &[u8]), rows: &Range<usize>, columns: &Range<usize>) -> Vec<u8> {
    let mut values = vec![0.0; rows.len() * columns.len()];
    // numbers that are not finite stay so, and are found later
    convert(dtype, bytes, &mut values);
    update.add(rows, columns, &mut values);
    values.into_iter().flat_map(f32::to_le_bytes).collect()
}

/// Reads rows of a slice in parallel, starting at row `first`. Checks each chunk with `is_finite` directly after it is
/// read, while it is in the cache.
fn read_panel(
    file: &WeightFile,
    stored: &Stored,
    (slice, first): (&MatrixSlice, usize),
    panel: &mut [u8],
    is_finite: impl Fn(&[u8]) -> bool + Sync,
) -> Result<()> {
    let size = stored.dtype.bitsize() / 8;
    let [_, columns] = slice.shape;
    let position = |row: usize| stored.start + ((row * columns + slice.columns.start) * size) as u64;
    let row_bytes = slice.columns.len() * size;
    // whole rows are contiguous in the file
    let chunk_bytes = if slice.columns.len() == columns { READ_BYTES.next_multiple_of(row_bytes) } else { row_bytes };
    let rows = chunk_bytes / row_bytes;
    panel.par_chunks_mut(chunk_bytes).enumerate().try_for_each(|(chunk, bytes)| {
        file.read(&slice.name, position(first + chunk * rows), bytes)?;
        if is_finite(bytes) { Ok(()) } else { Err(not_finite(file, &slice.name)) }
    })
}

/// Rows of a stored matrix, `[rows, depth]`, and the range of columns that they become in the transposed matrix.
struct Panel<'a> {
    bytes: &'a [u8],
    dtype: Dtype,
    depth: usize,
    columns: Range<usize>,
}

impl Panel<'_> {
    /// Writes the panel to the strips that it overlaps. Returns false if a number is not finite.
    fn write_all<'a, T: WeightNumber + 'a>(&self, strips: impl ParallelIterator<Item = Strip<'a, T>>) -> bool {
        strips.map(|(columns, strip)| self.write(columns, strip)).reduce(|| true, |a, b| a && b)
    }

    /// Writes the overlap of the panel and a strip `[depth, columns]` to the strip. Returns false if a number is not
    /// finite.
    fn write<T: WeightNumber>(&self, columns: Range<usize>, strip: &mut [T]) -> bool {
        let size = self.dtype.bitsize() / 8;
        let (row_bytes, width) = (self.depth * size, strip.len() / self.depth);
        let own = columns.start.max(self.columns.start)..columns.end.min(self.columns.end);
        let mut finite = true;
        for start in own.clone().step_by(TILE) {
            let count = TILE.min(own.end - start);
            let rows = &self.bytes[(start - self.columns.start) * row_bytes..][..count * row_bytes];
            for (part, strip) in strip.chunks_mut(width * TILE).enumerate() {
                let height = strip.len() / width;
                let mut square = [[T::default(); TILE]; TILE];
                for (values, row) in square.iter_mut().zip(rows.chunks_exact(row_bytes)) {
                    let bytes = &row[part * TILE * size..][..height * size];
                    finite &= T::read(self.dtype, bytes, &mut values[..height]);
                }
                for (k, to) in strip.chunks_exact_mut(width).enumerate() {
                    let to = to[start - columns.start..].iter_mut();
                    to.zip(&square[..count]).for_each(|(to, values)| *to = values[k]);
                }
            }
        }
        finite
    }
}

fn not_finite(file: &WeightFile, name: &str) -> Error {
    file.tensor_error(name, "holds a number that is not finite (NaN or infinite)")
}

#[cfg(test)]
mod tests;
