//! Reads a safetensors file by position, after checking its header against the length of the file.
//!
//! The format: 8 bytes with the length of the header, the header as JSON, the data. Source: the safetensors crate.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use rayon::iter::{IndexedParallelIterator, ParallelIterator};
use safetensors::Dtype;
use safetensors::tensor::{Metadata, TensorInfo};
use torch_file::SafetensorsView;

use super::checksums::{ReadChecksums, ReadExtent};
use super::page_cache::CacheHits;
use crate::error::{Error, Result};
use crate::progress::StepProgress;

/// An open file of weights. One of PyTorch reads as safetensors too.
pub(super) struct WeightFile {
    path: PathBuf,
    file: SafetensorsView,
    stamp: FileStamp,
    /// Set if each step reads from the file.
    checksums: OnceLock<ReadChecksums>,
    cache_hits: CacheHits,
    /// The receiver of the number of bytes that are read.
    pub(super) progress: Arc<StepProgress>,
}

/// Device, inode, length and time of change of a file. They differ if its content does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct FileStamp {
    device: u64,
    inode: u64,
    length: u64,
    changed_seconds: i64,
    changed_nanoseconds: i64,
}

/// The dtype, shape and position of a tensor in its file.
#[derive(Clone)]
pub(super) struct TensorHeader {
    pub(super) dtype: Dtype,
    pub(super) shape: Vec<usize>,
    /// Position of the first byte, from the start of the file.
    pub(super) start: u64,
}

/// Maximum length of a header, the same as in the safetensors crate.
const MAX_HEADER_BYTES: u64 = 100_000_000;
/// Size of the number at the start of a file that gives the length of the header.
const LENGTH_BYTES: u64 = 8;

// === impl FileStamp ===

impl FileStamp {
    fn new(status: &std::fs::Metadata) -> Self {
        Self {
            device: status.dev(),
            inode: status.ino(),
            length: status.len(),
            changed_seconds: status.ctime(),
            changed_nanoseconds: status.ctime_nsec(),
        }
    }
}

// === impl TensorHeader ===

impl TensorHeader {
    pub(super) fn elements(&self) -> usize {
        self.shape.iter().product()
    }

    pub(super) fn element_bytes(&self) -> usize {
        self.dtype.bitsize() / 8
    }

    /// Returns the reason why the numbers cannot be read, or None if they can.
    pub(super) fn dtype_problem(&self) -> Option<String> {
        let is_readable = matches!(self.dtype, Dtype::F32 | Dtype::F16 | Dtype::BF16);
        (!is_readable).then(|| format!("dtype is {}, expected F32, F16 or BF16", self.dtype))
    }
}

// === impl WeightFile ===

impl WeightFile {
    /// Opens a file and returns the tensors that its header lists.
    pub(super) fn open(path: &Path) -> Result<(Self, Vec<(String, TensorHeader)>)> {
        let file_error = |problem: String| Error::File { file: path.to_owned(), problem };
        let file = File::open(path).map_err(|error| file_error(format!("cannot be opened: {error}")))?;
        let status = file.metadata().map_err(|error| file_error(format!("cannot be examined: {error}")))?;
        let file = Self {
            path: path.to_owned(),
            file: SafetensorsView::new(file, path).map_err(|error| file_error(error.to_string()))?,
            stamp: FileStamp::new(&status),
            checksums: OnceLock::new(),
            cache_hits: CacheHits::default(),
            progress: Arc::default(),
        };

        let header = file.read_header().map_err(file_error)?;
        let metadata: Metadata =
            serde_json::from_slice(&header).map_err(|error| file_error(format!("malformed header: {error}")))?;
        let data_start = LENGTH_BYTES + header.len() as u64;

        // in the order of the file, so that the same file always gives the same error
        let mut listed: Vec<_> = metadata.tensors().into_iter().collect();
        listed.sort_unstable_by_key(|(_, info)| info.data_offsets);

        let mut tensors = Vec::new();
        for (name, info) in listed {
            let stored = file.locate(&name, info, data_start)?;
            tensors.push((name, stored));
        }
        Ok((file, tensors))
    }

    /// Reads the JSON of the header. The error is the problem of the file.
    fn read_header(&self) -> Result<Vec<u8>, String> {
        let mut length_bytes = [0; LENGTH_BYTES as usize];
        self.file.read_exact_at(&mut length_bytes, 0).map_err(|error| format!("no safetensors header: {error}"))?;

        let header_length = u64::from_le_bytes(length_bytes);
        let file_length = self.file.size();
        if header_length > MAX_HEADER_BYTES || header_length.saturating_add(LENGTH_BYTES) > file_length {
            return Err(format!("the header claims {header_length} bytes, but the file has {file_length}"));
        }

        let mut header = vec![0; header_length as usize];
        self.file
            .read_exact_at(&mut header, LENGTH_BYTES)
            .map_err(|error| format!("the header cannot be read: {error}"))?;
        Ok(header)
    }

    /// Checks that the bytes of a tensor match its shape and lie within the file, and returns its position.
    fn locate(&self, name: &str, info: &TensorInfo, data_start: u64) -> Result<TensorHeader> {
        let (from, to) = info.data_offsets;
        let bits = info.shape.iter().try_fold(info.dtype.bitsize(), |product, &size| product.checked_mul(size));
        if to.checked_sub(from).and_then(|bytes| bytes.checked_mul(8)) != bits {
            let problem = format!("bytes {from} to {to} do not match shape {:?} of {}", info.shape, info.dtype);
            return Err(self.tensor_error(name, problem));
        }

        let end = data_start.saturating_add(to as u64);
        let file_length = self.file.size();
        if end > file_length {
            let problem = format!("ends at byte {end}, but the file ends at {file_length}: the file is truncated");
            return Err(self.tensor_error(name, problem));
        }

        Ok(TensorHeader { dtype: info.dtype, shape: info.shape.clone(), start: data_start + from as u64 })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn stamp(&self) -> FileStamp {
        self.stamp
    }

    /// Checks that the path still leads to the file as it was opened.
    pub(super) fn check_unchanged(&self) -> Result<()> {
        match std::fs::metadata(&self.path) {
            Ok(status) if FileStamp::new(&status) == self.stamp => Ok(()),
            Ok(_) => Err(self.changed("has changed")),
            Err(error) => Err(self.changed(&format!("is gone ({error})"))),
        }
    }

    /// Starts to compare the bytes of each read with those of its first time.
    pub(super) fn compare_reads(&self) {
        self.checksums.get_or_init(ReadChecksums::default);
    }

    /// Returns true if several threads may read at once.
    ///
    /// A load reads in order unless the file is in the page cache, because a mounted bucket starts a new request when a
    /// descriptor jumps. Weights that each step reads need a local disk, which is faster with parallel reads.
    pub(super) fn allows_parallel_reads(&self) -> bool {
        self.checksums.get().is_some() || self.cache_hits.is_cached()
    }

    /// Runs the chunks of a read. Each yields the result of [`Self::read_chunk`].
    pub(super) fn read(
        &self,
        extent: ReadExtent,
        chunks: impl IndexedParallelIterator<Item = Result<u64>>,
    ) -> Result<()> {
        let chunks_per_thread = if self.allows_parallel_reads() { 1 } else { usize::MAX };
        let checksum =
            chunks.with_min_len(chunks_per_thread).try_reduce(|| 0, |left, right| Ok(left.wrapping_add(right)))?;
        self.progress.count_read(extent.bytes);

        match self.checksums.get() {
            Some(checksums) if !checksums.confirm(extent, checksum) => Err(self.changed("has changed")),
            _ => self.progress.check_cancelled(),
        }
    }

    /// Fills `bytes` from `position` in the file, and returns their share of the read's checksum. Errors name the tensor
    /// `name`.
    pub(super) fn read_chunk(&self, name: &str, index: usize, position: u64, bytes: &mut [u8]) -> Result<u64> {
        let error = |error| self.tensor_error(name, format!("cannot be read: {error}"));
        if self.checksums.get().is_some() {
            self.file.read_exact_at(bytes, position).map_err(error)?;
            return Ok(ReadChecksums::of_chunk(index, bytes));
        }

        self.cache_hits.count(bytes.len(), || self.file.read_exact_at(bytes, position)).map_err(error)?;
        Ok(0)
    }

    /// Counts bytes that a GPU has copied from another one in place of reading them, because that is progress too.
    #[cfg(any(feature = "cuda", feature = "host-kernels"))]
    pub(super) fn count_copied(&self, bytes: usize) -> Result<()> {
        self.progress.count_read(bytes);
        self.progress.check_cancelled()
    }

    fn changed(&self, finding: &str) -> Error {
        let problem = format!("{finding}, but each step reads weights from it: restore the file, and start again");
        Error::File { file: self.path.clone(), problem }
    }

    pub(super) fn tensor_error(&self, name: &str, problem: impl Into<String>) -> Error {
        Error::Tensor { file: self.path.clone(), tensor: name.to_owned(), problem: problem.into() }
    }
}
