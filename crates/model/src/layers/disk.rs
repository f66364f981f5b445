//! Layers that stay in their files. Each step loads them one after another, with the code that loads those in memory.
//!
//! The files are read and not mapped, so one that shrinks causes an error and no signal.

use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use rayon::{ThreadPool, ThreadPoolBuilder};

use super::{Block, RankFiles};
use crate::error::{Error, Result};

/// The last layers of a model, which are not in memory.
pub(crate) struct DiskLayers {
    files: Arc<RankFiles>,
    indices: Range<usize>,
    /// The threads that read ahead. They wait for the disk, so they are not those that compute.
    readers: Option<ThreadPool>,
}

/// Bounds of the number of readers. Two keep a disk busy while one of them converts.
const MIN_READERS: usize = 2;
const MAX_READERS: usize = 16;

// === impl DiskLayers ===

impl DiskLayers {
    /// Checks the headers of the layers from `first` on. Their numbers are checked whenever they are read.
    pub(crate) fn open(files: Arc<RankFiles>, first: usize, reads_ahead: bool) -> Result<Self> {
        let indices = first..files.shard.config.layers.len();
        for index in indices.clone() {
            files.weights.check_layer(&files.shard.layer(index))?;
        }

        let readers = if reads_ahead { Some(start_readers(files.shard.rank)?) } else { None };
        Ok(Self { files, indices, readers })
    }

    /// Passes the layers to `compute`, which must drop each one before it takes the next.
    pub(crate) fn stream<T>(&self, compute: impl FnOnce(&mut dyn Iterator<Item = Result<Block>>) -> T) -> T {
        let mut layers = self.indices.clone().map(|index| self.read(index));
        let Some(readers) = &self.readers else { return compute(&mut layers) };

        readers.in_place_scope(|scope| {
            // without a buffer, the readers are at most one layer ahead
            let (sender, receiver) = sync_channel(0);
            scope.spawn(move |_| {
                for layer in layers {
                    let has_failed = layer.is_err();
                    if sender.send(layer).is_err() || has_failed {
                        return;
                    }
                }
            });
            compute(&mut receiver.into_iter())
        })
    }

    fn read(&self, index: usize) -> Result<Block> {
        self.files.weights.read_unchanged(|| Block::load(&self.files.loader(), index))
    }
}

fn start_readers(rank: usize) -> Result<ThreadPool> {
    ThreadPoolBuilder::new()
        .num_threads(rayon::current_num_threads().clamp(MIN_READERS, MAX_READERS))
        .thread_name(move |thread| format!("read-{rank}-{thread}"))
        .build()
        .map_err(|error| Error::Device(format!("cannot start the threads that read weights: {error}")))
}
