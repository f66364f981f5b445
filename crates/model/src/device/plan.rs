//! The plan of a step in the format of the kernels: one buffer of words, which is copied to the device at once.

use std::cmp::Reverse;
use std::ops::Range;

use protocol::Checksum;

use super::adapters::AdapterTiles;
use super::kernels::{LORA_ROWS, SHORT_TILE};
use super::walks::Walks;
use super::{DeviceAddress, SlotSizes};
use crate::batch::{PackedBatch, Segment};
use crate::footprint::{CHECKSUM_BYTES, MATMUL_ROWS, RECORD, slot_bytes};
use crate::plan::{self, AdapterRows, RowBlock, Tile};

/// Limits for splitting a step into parts and tiles. They do not affect the bits of scores, because each row is
/// computed independently.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SplitLimits {
    /// Maximum number of parts.
    pub(crate) parts: usize,
    /// Maximum number of query rows in a tile.
    pub(crate) tile_rows: usize,
}

/// A range of rows that passes through a layer together, and its tiles.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) rows: Range<usize>,
    pub(crate) tiles: Range<usize>,
    /// Tiles of the rows that are computed with adapters.
    pub(crate) adapter_tiles: Range<usize>,
}

/// Maximum number of parts of a step. With two, the ranks reduce one part while they compute the other.
pub(crate) const PARTS: usize = 2;
/// Approximate minimum number of rows in a part. Matmuls with fewer rows would not fill a device.
const PART_ROWS: usize = 2048;

/// The plan of a step for a device.
#[derive(Debug)]
pub(crate) struct DevicePlan {
    words: Vec<u32>,
    /// Offsets of the lists in words.
    starts: PlanLists<usize>,
    pub(crate) rows: usize,
    pub(crate) pooled: usize,
    /// Number of tiles of the pooled rows.
    pub(crate) pooled_tiles: usize,
    /// The parts of the step, which cover all rows in order.
    pub(crate) parts: Vec<Part>,
    /// Maximum number of query rows in a tile.
    pub(crate) tile_rows: usize,
    /// Index of each sequence's pooled row.
    pub(crate) pooled_row: Vec<usize>,
    /// All pooled rows, in order, by the adapter that they are computed with.
    pub(crate) pooled_adapters: Vec<AdapterRows>,
    /// Number of tiles of the pooled rows that are computed with adapters.
    pub(crate) pooled_adapter_tiles: usize,
    /// Number of walks of a gated delta rule.
    pub(crate) walks: usize,
    /// The data that the checksums cover, and the tree along which they are folded.
    pub(crate) checksum: Checksum,
    pub(crate) segments: Vec<Segment>,
    pub(crate) ends: Vec<usize>,
}

/// A value for each list of a plan: its offset, or its address.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PlanLists<T> {
    pub(crate) tiles: T,
    pub(crate) pooled_tiles: T,
    pub(crate) segments: T,
    pub(crate) tokens: T,
    pub(crate) positions: T,
    pub(crate) pooled_rows: T,
    pub(crate) pooled_positions: T,
    pub(crate) adapter_tiles: T,
    pub(crate) pooled_adapter_tiles: T,
    /// This list and the next ones are those of [`Walks`], which not every plan has.
    pub(crate) previous: T,
    pub(crate) visits: T,
    pub(crate) walks: T,
}

/// Addresses of a plan's lists on the device.
pub(crate) type PlanAddresses = PlanLists<DeviceAddress>;

// === impl PlanAddresses ===

impl PlanAddresses {
    /// Returns the tiles of a part's rows that are computed with adapters.
    pub(crate) fn adapter_tiles(&self, part: &Part) -> AdapterTiles {
        (self.adapter_tiles + part.adapter_tiles.start * RECORD * 4, part.adapter_tiles.len())
    }
}

// === impl DevicePlan ===

impl DevicePlan {
    pub(crate) fn new(batch: &PackedBatch, checksum: Checksum, cut: SplitLimits) -> Self {
        let runs = plan::joined(&batch.segments);
        let tile_rows = tile_rows(&runs, cut.tile_rows);
        let (all, adapted, parts) = parts(&runs, SplitLimits { tile_rows, ..cut });
        let (pooled, pooled_row) = plan::pooled(batch, &runs, usize::MAX, SHORT_TILE);
        let last = pooled.into_iter().next().unwrap_or_default();
        let pooled_tiles = tiles_without_gaps(&last);
        let (rows, pooled) = (all.positions.len(), last.positions.len());
        let record = |(number, segment): (usize, &Segment)| -> [u32; RECORD] {
            let parent = segment.parent.unwrap_or(number);
            [segment.rows.start as u32, segment.position as u32, parent as u32, 0]
        };
        let pooled_adapted = adapter_tiles(&last.adapters, 0);
        let mut words = Vec::new();
        let starts = PlanLists {
            tiles: append(&mut words, all.tiles.iter().flat_map(tile)),
            pooled_tiles: append(&mut words, pooled_tiles.iter().flat_map(tile)),
            segments: append(&mut words, runs.iter().enumerate().flat_map(record)),
            tokens: append(&mut words, batch.tokens.iter().copied()),
            positions: append(&mut words, all.positions),
            pooled_rows: append(&mut words, last.sources),
            pooled_positions: append(&mut words, last.positions),
            adapter_tiles: append(&mut words, adapted.iter().flat_map(adapter_tile)),
            pooled_adapter_tiles: append(&mut words, pooled_adapted.iter().flat_map(adapter_tile)),
            ..PlanLists::default()
        };
        Self {
            words,
            starts,
            rows,
            pooled,
            pooled_tiles: pooled_tiles.len(),
            parts,
            tile_rows,
            pooled_row,
            pooled_adapters: last.adapters,
            pooled_adapter_tiles: pooled_adapted.len(),
            walks: 0,
            checksum,
            segments: batch.segments.clone(),
            ends: batch.ends.clone(),
        }
    }

    /// Adds the walks of gated delta rules.
    pub(crate) fn with_walks(mut self) -> Self {
        let Walks { previous, visits, starts } = Walks::new(&plan::joined_between_forks(&self.segments));
        self.walks = starts.len() - 1;
        self.starts.previous = append(&mut self.words, previous);
        self.starts.visits = append(&mut self.words, visits.into_iter().flatten());
        self.starts.walks = append(&mut self.words, starts);
        self
    }

    /// Returns the words as bytes.
    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.words.len() * 4];
        let places = bytes.as_chunks_mut::<4>().0;
        places.iter_mut().zip(&self.words).for_each(|(place, word)| *place = word.to_ne_bytes());
        bytes
    }

    /// Returns the addresses of the lists for a plan that is stored at `start`.
    pub(crate) fn at(&self, start: DeviceAddress) -> PlanAddresses {
        let starts = &self.starts;
        let address = |word: usize| start + word * 4;
        PlanLists {
            tiles: address(starts.tiles),
            pooled_tiles: address(starts.pooled_tiles),
            segments: address(starts.segments),
            tokens: address(starts.tokens),
            positions: address(starts.positions),
            pooled_rows: address(starts.pooled_rows),
            pooled_positions: address(starts.pooled_positions),
            adapter_tiles: address(starts.adapter_tiles),
            pooled_adapter_tiles: address(starts.pooled_adapter_tiles),
            previous: address(starts.previous),
            visits: address(starts.visits),
            walks: address(starts.walks),
        }
    }

    /// Returns the size of the embeddings' checksums.
    fn embedded_bytes(&self) -> usize {
        match self.checksum {
            Checksum::Row => 0,
            Checksum::Path => self.rows * CHECKSUM_BYTES,
        }
    }

    /// Returns the size of the pooled rows, which come first in the results. `row_bytes` is the size of a row.
    pub(crate) fn pooled_bytes(&self, row_bytes: usize) -> usize {
        self.pooled * row_bytes
    }

    /// Returns the size of all results: the pooled rows, then checksums of the embeddings if requested.
    pub(crate) fn result_bytes(&self, row_bytes: usize) -> usize {
        self.pooled_bytes(row_bytes) + self.embedded_bytes()
    }

    /// Returns the maximum sizes of a plan for `tokens` tokens and of its results. Every row may be pooled.
    pub(crate) fn most_bytes(tokens: usize, row_bytes: usize) -> SlotSizes {
        let [upload, download] = slot_bytes(tokens, row_bytes);
        SlotSizes { upload, download }
    }
}

/// Appends a list to a plan. Returns its offset in words.
fn append(words: &mut Vec<u32>, list: impl IntoIterator<Item = u32>) -> usize {
    let start = words.len();
    words.extend(list);
    start
}

/// Returns the tiles of a block, split so that each has consecutive positions, as the kernel requires.
fn tiles_without_gaps(block: &RowBlock) -> Vec<Tile> {
    let mut tiles = Vec::new();
    for tile in &block.tiles {
        let mut row = tile.rows.start;
        for positions in block.positions[tile.rows.clone()].chunk_by(|one, next| one + 1 == *next) {
            tiles.push(Tile {
                rows: row..row + positions.len(),
                position: positions[0] as usize,
                segment: tile.segment,
            });
            row += positions.len();
        }
    }
    tiles
}

/// Selects the length of tiles. Long tiles reuse loaded keys, but would be half empty where most conversations are
/// short.
fn tile_rows(runs: &[Segment], most: usize) -> usize {
    let tiles = |rows: usize| runs.iter().map(|run| run.rows.len().div_ceil(rows)).sum::<usize>();
    if 3 * tiles(most) <= 2 * tiles(SHORT_TILE) { most } else { SHORT_TILE }
}

/// Splits all rows into parts and tiles. Also returns the tiles of the rows that are computed with adapters. Parts begin
/// at a tile of a matmul, because a matmul writes whole tiles.
fn parts(runs: &[Segment], cut: SplitLimits) -> (RowBlock, Vec<AdapterRows>, Vec<Part>) {
    let rows = runs.last().map_or(0, |run| run.rows.end);
    let len = rows.div_ceil((rows / PART_ROWS).clamp(1, cut.parts)).next_multiple_of(MATMUL_ROWS);
    let (mut all, mut adapted, mut parts) = (RowBlock::default(), Vec::new(), Vec::new());
    for start in (0..rows).step_by(len.max(1)) {
        let rows = start..rows.min(start + len);
        let mut part = plan::block(runs, rows.clone(), cut.tile_rows);
        // longest first, so that the blocks that start last finish soon
        part.tiles.sort_by_key(|tile| Reverse(tile.position + tile.rows.len()));
        let tiles = all.tiles.len()..all.tiles.len() + part.tiles.len();
        let of_step = |tile: Tile| Tile { rows: start + tile.rows.start..start + tile.rows.end, ..tile };
        all.tiles.extend(part.tiles.into_iter().map(of_step));
        all.positions.extend(part.positions);
        let before = adapted.len();
        adapted.extend(adapter_tiles(&part.adapters, start));
        parts.push(Part { rows, tiles, adapter_tiles: before..adapted.len() });
    }
    (all, adapted, parts)
}

/// Returns the tiles of the rows that are computed with adapters. `rows` are relative to the row `first` of the step.
fn adapter_tiles(rows: &[AdapterRows], first: usize) -> Vec<AdapterRows> {
    let tiles = |&AdapterRows { ref rows, adapter }: &AdapterRows| {
        let (start, end) = (first + rows.start, first + rows.end);
        let tile = move |start: usize| AdapterRows { rows: start..end.min(start + LORA_ROWS), adapter };
        (start..end).step_by(LORA_ROWS).map(tile)
    };
    rows.iter().filter(|rows| rows.adapter > 0).flat_map(tiles).collect()
}

/// Encodes a tile as in kernels/args.h.
fn tile(tile: &Tile) -> [u32; RECORD] {
    [tile.rows.start, tile.rows.len(), tile.position, tile.segment].map(|word| word as u32)
}

/// Encodes a tile of an adapter's rows as in kernels/args.h.
fn adapter_tile(AdapterRows { rows, adapter }: &AdapterRows) -> [u32; RECORD] {
    [rows.start, rows.len(), adapter - 1, 0].map(|word| word as u32)
}

#[cfg(test)]
mod tests;
