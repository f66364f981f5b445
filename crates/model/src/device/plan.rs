//! The plan of a step in the format of the kernels: one buffer of words, which is copied to the device at once.

use std::cmp::Reverse;
use std::ops::Range;

use batch::{AdapterRows, CacheAccess, CacheWrite, PackedBatch, QueryTile, RowBlock, Segment};

use super::DeviceAddress;
use super::kernels::{AdapterTiles, LORA_ROWS, QueryTiles, SHORT_TILE_ROWS};
use super::labels::RowLabels;
use super::pool::LayerPool;
use super::walks::Walks;
use crate::footprint::{CHECKSUM_BYTES, MATMUL_ROWS, RECORD_WORDS};
use crate::pass::Pass;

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
pub(crate) const MAX_PARTS: usize = 2;
/// Approximate minimum number of rows in a part. Matmuls with fewer rows would not fill a device.
const MIN_PART_ROWS: usize = 2048;

/// Size of a word of a plan.
const WORD_BYTES: usize = size_of::<u32>();
/// Size of a tile or a segment in a plan.
const RECORD_BYTES: usize = RECORD_WORDS * WORD_BYTES;

/// The parent of a root, as in kernels/cache.h.
const NO_PARENT: u32 = u32::MAX;

/// The plan of a step for a device.
#[derive(Debug)]
pub(crate) struct DevicePlan {
    /// The part of the model to compute.
    pub(crate) pass: Pass,
    words: Vec<u32>,
    /// Offsets of the lists in words.
    starts: PlanLists<usize>,
    /// Number of rows.
    pub(crate) rows: usize,
    /// Number of the last rows that are [second rows](PackedBatch::with_second_rows).
    pub(crate) second_rows: usize,
    /// Number of pooled rows.
    pub(crate) pooled_rows: usize,
    /// Number of tiles of the pooled rows.
    pub(crate) pooled_tiles: usize,
    /// The parts of the step, which cover all rows in order.
    pub(crate) parts: Vec<Part>,
    /// Maximum number of query rows in a tile.
    pub(crate) tile_rows: usize,
    /// Index of each sequence's pooled row.
    pub(crate) pooled_index: Vec<usize>,
    /// All pooled rows, in order, by the adapter that they are computed with.
    pub(crate) pooled_adapters: Vec<AdapterRows>,
    /// Number of tiles of the pooled rows that are computed with adapters.
    pub(crate) pooled_adapter_tiles: usize,
    /// Number of walks of a gated delta rule.
    pub(crate) walks: usize,
    /// The labels of the pooled rows, for a language model.
    pub(crate) labels: RowLabels,
    /// The tree along which checksums are folded, and the pages and states that the step reads and writes.
    pub(crate) batch: PackedBatch,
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
    /// The pages of all cached prefixes, one prefix after another.
    pub(crate) pages: T,
    pub(crate) page_writes: T,
    pub(crate) state_writes: T,
    /// The lists of [`RowLabels`], which not every plan has.
    pub(crate) label_starts: T,
    pub(crate) labels: T,
    /// This list and the next ones are those of [`Walks`], which not every plan has.
    pub(crate) previous: T,
    pub(crate) visits: T,
    pub(crate) walks: T,
}

/// Addresses of a plan's lists on the device.
pub(crate) type PlanAddresses = PlanLists<DeviceAddress>;

/// A step whose plan is in a device's memory.
pub(crate) struct DeviceStep<'a> {
    pub(crate) plan: &'a DevicePlan,
    pub(crate) lists: PlanAddresses,
    /// The buffer for the step's results.
    pub(crate) results: DeviceAddress,
    /// Each layer's part of the pool.
    pub(crate) pool: &'a [LayerPool],
}

/// Consecutive rows that are projected together.
#[derive(Debug, Clone)]
pub(crate) struct ProjectedRows {
    pub(crate) range: Range<usize>,
    /// Number of the last ones that are second rows.
    pub(crate) second_rows: usize,
    /// The tiles of those that are computed with adapters.
    pub(crate) adapter_tiles: AdapterTiles,
}

/// The rows of a step, split into parts and tiles.
#[derive(Default)]
struct SplitRows {
    parts: Vec<Part>,
    /// Position of each row in its conversation.
    positions: Vec<u32>,
    tiles: Vec<QueryTile>,
    /// Tiles of the rows that are computed with adapters.
    adapter_tiles: Vec<AdapterRows>,
}

// === impl DeviceStep ===

impl DeviceStep<'_> {
    /// Returns the tiles of a part's query rows.
    pub(crate) fn query_tiles(&self, part: &Part) -> QueryTiles {
        QueryTiles {
            address: self.lists.tiles + part.tiles.start * RECORD_BYTES,
            count: part.tiles.len(),
            max_rows: self.plan.tile_rows,
            segments: self.lists.segments,
        }
    }

    /// Returns the tiles of the pooled query rows.
    pub(crate) fn pooled_query_tiles(&self) -> QueryTiles {
        QueryTiles {
            address: self.lists.pooled_tiles,
            count: self.plan.pooled_tiles,
            max_rows: SHORT_TILE_ROWS,
            segments: self.lists.segments,
        }
    }

    /// Returns the rows of a part.
    pub(crate) fn part_rows(&self, part: &Part) -> ProjectedRows {
        self.rows(part.rows.clone(), &part.adapter_tiles)
    }

    /// Returns the rows of all parts.
    pub(crate) fn all_rows(&self) -> ProjectedRows {
        let adapter_tiles = self.plan.parts.last().map_or(0, |part| part.adapter_tiles.end);
        self.rows(0..self.plan.rows, &(0..adapter_tiles))
    }

    fn rows(&self, range: Range<usize>, adapter_tiles: &Range<usize>) -> ProjectedRows {
        let address = self.lists.adapter_tiles + adapter_tiles.start * RECORD_BYTES;
        let first_second_row = (self.plan.rows - self.plan.second_rows).clamp(range.start, range.end);
        let second_rows = range.end - first_second_row;
        ProjectedRows { range, second_rows, adapter_tiles: AdapterTiles { address, count: adapter_tiles.len() } }
    }

    /// Returns the pooled rows, after they have been gathered.
    pub(crate) fn pooled_rows(&self) -> ProjectedRows {
        let adapter_tiles =
            AdapterTiles { address: self.lists.pooled_adapter_tiles, count: self.plan.pooled_adapter_tiles };
        ProjectedRows { range: 0..self.plan.pooled_rows, second_rows: self.plan.second_rows, adapter_tiles }
    }
}

// === impl DevicePlan ===

impl DevicePlan {
    pub(crate) fn new(batch: &PackedBatch, limits: SplitLimits) -> Self {
        let segments = batch::join_segments(&batch.segments);
        let tile_rows = choose_tile_rows(&segments, limits.tile_rows);
        let split = split_rows(&segments, SplitLimits { tile_rows, ..limits });
        let rows = split.positions.len();

        // without a limit of rows, all pooled rows are in one block
        let (pooled_blocks, pooled_index) = batch::pooled_blocks(batch, &segments, usize::MAX, SHORT_TILE_ROWS);
        let pooled = pooled_blocks.into_iter().next().unwrap_or_default();
        let pooled_rows = pooled.positions.len();
        let pooled_tiles = tiles_without_gaps(&pooled);
        let pooled_adapter_tiles = adapter_tiles(&pooled.adapters, 0);

        let mut words = Vec::new();
        let cache = &batch.cache;
        let encode_write = |write| encode_write(write, &segments);
        let starts = PlanLists {
            tiles: append(&mut words, split.tiles.iter().flat_map(encode_tile)),
            pooled_tiles: append(&mut words, pooled_tiles.iter().flat_map(encode_tile)),
            segments: append(&mut words, encode_segments(&segments, cache).into_flattened()),
            tokens: append(&mut words, batch.tokens.iter().copied()),
            positions: append(&mut words, split.positions),
            pooled_rows: append(&mut words, pooled.sources),
            pooled_positions: append(&mut words, pooled.positions),
            adapter_tiles: append(&mut words, split.adapter_tiles.iter().flat_map(encode_adapter_tile)),
            pooled_adapter_tiles: append(&mut words, pooled_adapter_tiles.iter().flat_map(encode_adapter_tile)),
            pages: append(&mut words, cache.prefixes.iter().flat_map(|prefix| prefix.pages.iter().copied())),
            page_writes: append(&mut words, cache.page_writes.iter().flat_map(encode_write)),
            state_writes: append(&mut words, cache.state_writes.iter().flat_map(encode_write)),
            ..PlanLists::default()
        };

        Self {
            pass: Pass::Model,
            words,
            starts,
            rows,
            second_rows: 0,
            pooled_rows,
            pooled_tiles: pooled_tiles.len(),
            parts: split.parts,
            tile_rows,
            pooled_index,
            pooled_adapters: pooled.adapters,
            pooled_adapter_tiles: pooled_adapter_tiles.len(),
            walks: 0,
            labels: RowLabels::default(),
            batch: batch.clone(),
        }
    }

    /// Adds the walks of gated delta rules.
    pub(crate) fn with_walks(mut self) -> Self {
        let segments = batch::join_between_forks(&self.batch.segments);
        let Walks { previous, visits, starts } = Walks::new(&segments, &self.batch.cache);
        self.walks = starts.len() - 1;
        self.starts.previous = append(&mut self.words, previous);
        self.starts.visits = append(&mut self.words, visits.into_iter().flatten());
        self.starts.walks = append(&mut self.words, starts);
        self
    }

    /// Adds the labels of the pooled rows.
    pub(crate) fn with_labels(mut self) -> Self {
        self.labels = RowLabels::new(self.pooled_rows, &self.pooled_index, &self.batch.labels);
        self.starts.label_starts = append(&mut self.words, self.labels.starts.iter().copied());
        self.starts.labels = append(&mut self.words, self.labels.tokens.iter().copied());
        self
    }

    /// Returns the words as bytes.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.words.len() * WORD_BYTES];
        for (chunk, word) in bytes.as_chunks_mut::<WORD_BYTES>().0.iter_mut().zip(&self.words) {
            *chunk = word.to_ne_bytes();
        }
        bytes
    }

    /// Returns the addresses of the lists for a plan that is stored at `start`.
    pub(crate) fn addresses(&self, start: DeviceAddress) -> PlanAddresses {
        let starts = &self.starts;
        let address = |word: usize| start + word * WORD_BYTES;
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
            pages: address(starts.pages),
            page_writes: address(starts.page_writes),
            state_writes: address(starts.state_writes),
            label_starts: address(starts.label_starts),
            labels: address(starts.labels),
            previous: address(starts.previous),
            visits: address(starts.visits),
            walks: address(starts.walks),
        }
    }

    /// Returns the size of the embeddings' checksums.
    fn checksum_bytes(&self) -> usize {
        self.rows * CHECKSUM_BYTES
    }

    /// Returns the size of the pooled rows, which come first in the results. `row_bytes` is the size of a row.
    pub(crate) fn pooled_bytes(&self, row_bytes: usize) -> usize {
        self.pooled_rows * row_bytes
    }

    /// Returns the size of the pooled rows and of the embeddings' checksums after them. The results of a language
    /// model's head follow.
    pub(crate) fn result_bytes(&self, row_bytes: usize) -> usize {
        self.pooled_bytes(row_bytes) + self.checksum_bytes()
    }
}

/// Appends a list to a plan. Returns its offset in words.
fn append(words: &mut Vec<u32>, list: impl IntoIterator<Item = u32>) -> usize {
    let start = words.len();
    words.extend(list);
    start
}

/// Returns the tiles of a block, split so that each has consecutive positions, as the kernel requires.
fn tiles_without_gaps(block: &RowBlock) -> Vec<QueryTile> {
    let mut tiles = Vec::new();
    for tile in &block.tiles {
        let mut row = tile.rows.start;
        for positions in block.positions[tile.rows.clone()].chunk_by(|position, next| position + 1 == *next) {
            tiles.push(QueryTile {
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
fn choose_tile_rows(segments: &[Segment], max_rows: usize) -> usize {
    let tile_count = |rows: usize| segments.iter().map(|segment| segment.rows.len().div_ceil(rows)).sum::<usize>();
    let saves_a_third = 3 * tile_count(max_rows) <= 2 * tile_count(SHORT_TILE_ROWS);
    if saves_a_third { max_rows } else { SHORT_TILE_ROWS }
}

/// Splits all rows into parts and tiles.
fn split_rows(segments: &[Segment], limits: SplitLimits) -> SplitRows {
    let row_count = segments.last().map_or(0, |segment| segment.rows.end);
    let part_count = (row_count / MIN_PART_ROWS).clamp(1, limits.parts);
    // a part begins at a tile of a matmul, because a matmul writes whole tiles
    let part_rows = row_count.div_ceil(part_count).next_multiple_of(MATMUL_ROWS);

    let mut split = SplitRows::default();
    for start in (0..row_count).step_by(part_rows.max(1)) {
        let rows = start..row_count.min(start + part_rows);
        let mut block = batch::row_block(segments, rows.clone(), limits.tile_rows);
        // longest first, so that the blocks that start last finish soon
        block.tiles.sort_by_key(|tile| Reverse(tile.position + tile.rows.len()));

        let first_tile = split.tiles.len();
        let first_adapter_tile = split.adapter_tiles.len();
        let relative_to_step =
            |tile: QueryTile| QueryTile { rows: start + tile.rows.start..start + tile.rows.end, ..tile };
        split.tiles.extend(block.tiles.into_iter().map(relative_to_step));
        split.positions.extend(block.positions);
        split.adapter_tiles.extend(adapter_tiles(&block.adapters, start));

        split.parts.push(Part {
            rows,
            tiles: first_tile..split.tiles.len(),
            adapter_tiles: first_adapter_tile..split.adapter_tiles.len(),
        });
    }
    split
}

/// Returns the tiles of the rows that are computed with adapters. `runs` are relative to `first_row` of the step.
fn adapter_tiles(runs: &[AdapterRows], first_row: usize) -> Vec<AdapterRows> {
    let mut tiles = Vec::new();
    for run in runs.iter().filter(|run| run.adapter > 0) {
        let end = first_row + run.rows.end;
        for start in (first_row + run.rows.start..end).step_by(LORA_ROWS) {
            tiles.push(AdapterRows { rows: start..end.min(start + LORA_ROWS), adapter: run.adapter });
        }
    }
    tiles
}

/// Encodes segments as in kernels/args.h. A root after a cached prefix refers to its pages.
fn encode_segments(segments: &[Segment], cache: &CacheAccess) -> Vec<[u32; RECORD_WORDS]> {
    let mut first_pages = vec![0; segments.len()];
    let mut listed_pages = 0;
    for prefix in &cache.prefixes {
        first_pages[segment_of(segments, prefix.first_row)] = listed_pages;
        listed_pages += prefix.pages.len() as u32;
    }

    let encode = |(segment, first_page): (&Segment, u32)| {
        let parent = segment.parent.map_or(NO_PARENT, |parent| parent as u32);
        [segment.rows.start as u32, segment.position as u32, parent, first_page]
    };
    segments.iter().zip(first_pages).map(encode).collect()
}

/// Encodes the write of a page or a state as in kernels/args.h.
fn encode_write(write: &CacheWrite, segments: &[Segment]) -> [u32; RECORD_WORDS] {
    let index = segment_of(segments, write.last_row);
    let position = segments[index].position + write.last_row - segments[index].rows.start;
    [write.slot, position as u32, index as u32, 0]
}

/// Returns the index of the segment that has a row.
fn segment_of(segments: &[Segment], row: usize) -> usize {
    segments.partition_point(|segment| segment.rows.end <= row)
}

/// Encodes a tile as in kernels/args.h.
fn encode_tile(tile: &QueryTile) -> [u32; RECORD_WORDS] {
    [tile.rows.start, tile.rows.len(), tile.position, tile.segment].map(|word| word as u32)
}

/// Encodes a tile of an adapter's rows as in kernels/args.h.
fn encode_adapter_tile(AdapterRows { rows, adapter }: &AdapterRows) -> [u32; RECORD_WORDS] {
    [rows.start, rows.len(), adapter - 1, 0].map(|word| word as u32)
}

#[cfg(test)]
mod tests;
