//! Stores the inputs of the lowest trained layer in a file. The file has no name, so the system removes it when the
//! process ends, also after a crash.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use super::error::RunError;
use super::tensor_file::{from_bytes, to_bytes};
use crate::pairs::TokenPair;
use crate::trainer::LayerInputs;

/// A file with a fixed slot for each pair.
pub(super) struct LayerInputFile {
    file: File,
    /// The slots, by the number of their pair.
    slots: Vec<PairSlot>,
}

/// The part of the file that belongs to a pair.
struct PairSlot {
    offset: u64,
    /// Number of bytes; 0 if the pair does not fit into the file.
    bytes: usize,
    is_written: AtomicBool,
}

// === impl LayerInputFile ===

impl LayerInputFile {
    /// Creates a file in `folder` for as many pairs as fit into `max_bytes`. The pairs are in the order of their
    /// numbers, and each of their rows has `width` numbers.
    pub(super) fn create(folder: &Path, pairs: &[&TokenPair], width: usize, max_bytes: u64) -> Result<Self, RunError> {
        let path = folder.join("layer-inputs");
        let file = create_unnamed(&path).map_err(|source| RunError::Open { path, source })?;

        let mut slots = Vec::with_capacity(pairs.len());
        let mut offset = 0;
        for pair in pairs {
            let needed = pair.rows() * width * size_of::<f32>();
            let bytes = if offset + needed as u64 <= max_bytes { needed } else { 0 };
            slots.push(PairSlot { offset, bytes, is_written: AtomicBool::new(false) });
            offset += bytes as u64;
        }

        Ok(Self { file, slots })
    }
}

fn create_unnamed(path: &Path) -> io::Result<File> {
    let file = File::options().read(true).write(true).create(true).truncate(true).open(path)?;
    fs::remove_file(path)?;
    Ok(file)
}

impl LayerInputs for LayerInputFile {
    fn read(&self, pair: usize) -> Option<Vec<f32>> {
        let slot = self.slots.get(pair).filter(|slot| slot.is_written.load(Ordering::Acquire))?;

        let mut bytes = vec![0; slot.bytes];
        self.file.read_exact_at(&mut bytes, slot.offset).ok()?;
        Some(from_bytes(&bytes))
    }

    fn write(&self, pair: usize, values: &[f32]) {
        let Some(slot) = self.slots.get(pair).filter(|slot| slot.bytes == size_of_val(values)) else { return };

        // if the disk is full, the pair is computed again
        if self.file.write_all_at(&to_bytes(values), slot.offset).is_ok() {
            slot.is_written.store(true, Ordering::Release);
        }
    }
}
