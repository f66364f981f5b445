//! The plan of a step: derives blocks of rows, positions and the keys of each query from the prefix tree of a batch. A
//! CPU computes a step in several blocks, a device in one.
//!
//! Each read position ends a segment of the batch. Both forward passes join these segments again, so the size of a plan
//! and the cost of attention do not grow with the square of their number.

use std::ops::Range;

use crate::{PackedBatch, Segment};

/// Consecutive keys of a conversation that are consecutive in the key/value pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRun {
    /// Position of the first key in the conversation.
    pub position: usize,
    /// Index of the first key in the pool.
    pub row: usize,
    /// Number of keys.
    pub len: usize,
}

/// Query rows of one joined segment, ordered by position. They attend to mostly the same keys. Only pooled rows have
/// gaps between their positions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryTile {
    /// Range of rows in the block.
    pub rows: Range<usize>,
    /// Position of the first row.
    pub position: usize,
    /// Index among the joined segments.
    pub segment: usize,
}

/// A block of rows that passes through a layer together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RowBlock {
    /// Indices of the rows in the step's flat list of tokens.
    pub sources: Vec<u32>,
    /// Position of each row in its conversation.
    pub positions: Vec<u32>,
    /// All rows, in order, as the queries of attention.
    pub tiles: Vec<QueryTile>,
    /// All rows, in order, by the adapter that they are computed with.
    pub adapters: Vec<AdapterRows>,
}

/// Consecutive rows of a block that are computed with the same adapter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdapterRows {
    /// Range of rows in the block.
    pub rows: Range<usize>,
    /// Number of the adapter, from 1; 0 for the base model.
    pub adapter: usize,
}

impl RowBlock {
    /// Returns the index of the first row in the step's flat list of tokens. Not for pooled rows.
    pub fn first_row(&self) -> usize {
        self.sources.first().map_or(0, |&row| row as usize)
    }

    /// Adds the next tile.
    fn push(&mut self, tile: QueryTile, segments: &[Segment]) {
        let adapter = segments[tile.segment].adapter;
        match self.adapters.last_mut().filter(|last| last.adapter == adapter) {
            Some(last) => last.rows.end = tile.rows.end,
            None => self.adapters.push(AdapterRows { rows: tile.rows.clone(), adapter }),
        }
        self.tiles.push(tile);
    }
}

/// The plan of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepPlan {
    /// The segments of the batch after [`join_segments`].
    pub segments: Vec<Segment>,
    /// All tokens, in order.
    pub blocks: Vec<RowBlock>,
    /// The pooled rows: the last token of each segment in which a sequence ends. The last layer computes only these.
    pub pooled: Vec<RowBlock>,
    /// Index of each sequence's pooled row, counted over all pooled blocks.
    pub pooled_index: Vec<usize>,
    /// Number of positions: one more than the highest position.
    pub positions: usize,
}

/// The number of rows in the blocks of a step.
#[derive(Debug, Clone, Copy)]
pub struct BlockSize {
    /// Maximum number of rows. It is a multiple of `unit`.
    pub max_rows: usize,
    /// Number of rows that the matmul computes together. Only the last block may end within such a unit.
    pub unit: usize,
}

impl BlockSize {
    /// Returns the size of blocks that may end after any row.
    pub const fn up_to(max_rows: usize) -> Self {
        Self { max_rows, unit: 1 }
    }

    /// Splits rows into as few blocks as possible, of about the same size.
    pub fn split(self, rows: usize) -> impl Iterator<Item = Range<usize>> {
        let Self { max_rows, unit } = self;
        let blocks = split_evenly(0..rows.div_ceil(unit), max_rows / unit);
        blocks.map(move |units| units.start * unit..rows.min(units.end * unit))
    }
}

impl StepPlan {
    /// Plans a batch with at most `tile_rows` rows in a tile.
    pub fn new(batch: &PackedBatch, block_size: BlockSize, tile_rows: usize) -> Self {
        let segments = join_segments(&batch.segments);
        let (pooled, pooled_index) = pooled_blocks(batch, &segments, block_size.max_rows, tile_rows);

        Self {
            blocks: row_blocks(&segments, block_size, tile_rows),
            pooled,
            pooled_index,
            positions: segments.iter().map(|segment| segment.position + segment.rows.len()).max().unwrap_or(0),
            segments,
        }
    }

    /// Returns, for each position, whether a row has it. Those of cached prefixes may have none.
    pub fn used_positions(&self) -> Vec<bool> {
        let mut is_used = vec![false; self.positions];
        self.segments.iter().for_each(|segment| is_used[segment.position..][..segment.rows.len()].fill(true));
        is_used
    }
}

/// Joins each segment with its parent if their tokens are contiguous. The other children of that parent then branch off
/// inside the joined segment, at their own position.
pub fn join_segments(segments: &[Segment]) -> Vec<Segment> {
    join_where(segments, |_| true)
}

/// Like [`join_segments`], but keeps the forks: every child follows the end of its parent. A gated delta rule needs
/// this, because it has a state only there.
pub fn join_between_forks(segments: &[Segment]) -> Vec<Segment> {
    let mut children = vec![0usize; segments.len()];
    segments.iter().filter_map(|segment| segment.parent).for_each(|parent| children[parent] += 1);
    join_where(segments, |parent| children[parent] == 1)
}

/// Joins each segment with its parent if their tokens are contiguous and `may_extend` is true for the parent.
fn join_where(segments: &[Segment], may_extend: impl Fn(usize) -> bool) -> Vec<Segment> {
    let mut joined: Vec<Segment> = Vec::new();
    let mut joined_index: Vec<usize> = Vec::with_capacity(segments.len());

    for segment in segments {
        match segment.parent {
            Some(parent) if segments[parent].rows.end == segment.rows.start && may_extend(parent) => {
                joined[joined_index[parent]].rows.end = segment.rows.end;
            }
            parent => joined.push(Segment { parent: parent.map(|parent| joined_index[parent]), ..segment.clone() }),
        }
        joined_index.push(joined.len() - 1);
    }
    joined
}

/// Splits all tokens of the segments into blocks, in order.
fn row_blocks(segments: &[Segment], block_size: BlockSize, tile_rows: usize) -> Vec<RowBlock> {
    let rows = segments.last().map_or(0, |segment| segment.rows.end);
    block_size.split(rows).map(|rows| row_block(segments, rows, tile_rows)).collect()
}

/// Returns the blocks of pooled rows, and the index of each sequence's pooled row. `segments` are the joined ones.
pub fn pooled_blocks(
    batch: &PackedBatch,
    segments: &[Segment],
    block_rows: usize,
    tile_rows: usize,
) -> (Vec<RowBlock>, Vec<usize>) {
    let rows = batch.pooled_rows();
    let parts = split_evenly(0..rows.len(), block_rows);
    let blocks = parts.map(|part| pooled_block(segments, &rows[part], tile_rows)).collect();

    let index = |&end: &usize| rows.binary_search(&(batch.segments[end].rows.end - 1)).unwrap_or_default();
    (blocks, batch.ends.iter().map(index).collect())
}

/// Splits a range into as few parts of at most `max_len` items as possible. Their lengths differ by at most one.
fn split_evenly(range: Range<usize>, max_len: usize) -> impl Iterator<Item = Range<usize>> {
    let parts = range.len().div_ceil(max_len.max(1));
    let len = range.len();
    (0..parts).map(move |part| range.start + len * part / parts..range.start + len * (part + 1) / parts)
}

/// Creates a block from a range of rows, in tiles of at most `tile_rows`.
pub fn row_block(segments: &[Segment], rows: Range<usize>, tile_rows: usize) -> RowBlock {
    let mut block = RowBlock { sources: rows.clone().map(|row| row as u32).collect(), ..RowBlock::default() };
    let first = segments.partition_point(|segment| segment.rows.end <= rows.start);

    for (index, segment) in segments.iter().enumerate().skip(first) {
        let overlap = segment.rows.start.max(rows.start)..segment.rows.end.min(rows.end);
        if overlap.is_empty() {
            break;
        }

        let position = |row: usize| segment.position + row - segment.rows.start;
        block.positions.extend(overlap.clone().map(|row| position(row) as u32));
        for start in overlap.clone().step_by(tile_rows) {
            let end = overlap.end.min(start + tile_rows);
            let tile = start - rows.start..end - rows.start;
            block.push(QueryTile { rows: tile, position: position(start), segment: index }, segments);
        }
    }
    block
}

/// Creates a block from sorted rows, in tiles of at most `tile_rows`.
fn pooled_block(segments: &[Segment], rows: &[usize], tile_rows: usize) -> RowBlock {
    let segment_of = |row: &usize| segments.partition_point(|segment| segment.rows.end <= *row);
    let by_segment = rows.chunk_by(|row, next| segment_of(row) == segment_of(next));

    let mut block = RowBlock::default();
    for sources in by_segment.flat_map(|rows| rows.chunks(tile_rows)) {
        let segment = segment_of(&sources[0]);
        let position = |row: usize| segments[segment].position + row - segments[segment].rows.start;
        let rows = block.sources.len()..block.sources.len() + sources.len();

        block.sources.extend(sources.iter().map(|&row| row as u32));
        block.positions.extend(sources.iter().map(|&row| position(row) as u32));
        block.push(QueryTile { rows, position: position(sources[0]), segment }, segments);
    }
    block
}

/// Returns the runs of keys of a segment: those of its ancestors and its own, ordered by position.
pub fn key_runs(segments: &[Segment], segment: usize) -> Vec<KeyRun> {
    let mut runs: Vec<KeyRun> = Vec::new();
    for index in std::iter::successors(Some(segment), |&index| segments[index].parent) {
        let Segment { rows, position, .. } = &segments[index];
        // a child may branch off inside a joined segment, and does not see the keys after that point
        let len = runs.last().map_or(rows.len(), |child| child.position - position);
        runs.push(KeyRun { position: *position, row: rows.start, len });
    }
    runs.reverse();
    runs
}

#[cfg(test)]
mod tests;
