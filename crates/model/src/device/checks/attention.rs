//! Compares the attention kernels with float64: over a prefix tree, and over the longest supported conversation. With
//! pages of the prefix cache, they must have the same bits as without.

use batch::PackedBatch;
use protocol::PAGE_TOKENS;

use super::cache::{self, RESUMED_ROWS, SLOTS, UploadedPlan};
use super::{KernelComparison, Sample, TestDevice, batch_of_segments, sample_tree};
#[cfg(feature = "cuda")]
use crate::compute::AttentionKernel;
use crate::device::DeviceAddress;
use crate::device::kernels::{Attention, CacheRows, SHORT_TILE_ROWS};
use crate::error::Result;

/// Length of the longest supported conversation.
const LONG_ROWS: usize = 8192;
/// Head size of the largest model.
const LONG_HEAD_DIM: usize = 128;
/// Number of query heads that share a key/value head.
const HEADS_PER_GROUP: usize = 2;

/// The parameters of a check of attention.
#[derive(Clone, Copy)]
pub(super) struct AttentionCase {
    pub(super) head_dim: usize,
    /// 0 for no sliding window.
    pub(super) window: usize,
    /// 0 for no soft cap.
    pub(super) soft_cap: f64,
    pub(super) biased: bool,
}

/// Random queries, keys and values for the rows of a batch.
struct AttentionInputs {
    case: AttentionCase,
    batch: PackedBatch,
    heads: usize,
    queries: Sample,
    keys: Sample,
    values: Sample,
}

// === impl TestDevice ===

impl TestDevice<'_> {
    /// Checks all rows of a prefix tree, and that short and long tiles give the same results.
    pub(super) fn check_attention(&self, case: AttentionCase) -> Result<Vec<KernelComparison>> {
        let AttentionCase { head_dim, window, soft_cap, biased } = case;
        let mut inputs = self.attention_inputs(case, sample_tree(), 4, 15)?;
        let bias = self.random_f32(19, inputs.key_width())?;
        let value_bias = if biased { bias.address() } else { DeviceAddress::NONE };
        let output_len = inputs.batch.tokens.len() * inputs.query_width();

        let compute_in_tiles = |tile_rows: usize| {
            let UploadedPlan { plan, lists, .. } = &self.upload_plan(&inputs.batch, tile_rows)?;
            debug_assert_eq!(plan.tile_rows, tile_rows, "the tree has too many short segments for long tiles");
            let out = self.allocate(output_len)?;

            let arguments = Attention { value_bias, ..inputs.arguments(out.address(), lists.tiles, lists.segments) };
            self.kernels().attention(&arguments, plan.parts[0].tiles.len(), plan.tile_rows, inputs.heads)?;
            self.download(&out, output_len)
        };
        let in_short_tiles = compute_in_tiles(SHORT_TILE_ROWS)?;
        let in_long_tiles = compute_in_tiles(self.kernels().max_tile_rows(head_dim))?;

        if biased {
            inputs.values.values.iter_mut().zip(bias.values.iter().cycle()).for_each(|(value, bias)| *value += bias);
        }
        let name = format!("of {head_dim}, window {window}, cap {soft_cap}, bias {biased}");
        Ok(vec![
            KernelComparison::condition("the same in tiles of any size", in_short_tiles == in_long_tiles),
            KernelComparison::new(name, in_long_tiles, inputs.expected_rows()),
        ])
    }

    /// Checks a small tree with a window so short that each of its keys counts. It crosses segments and blocks of keys.
    #[cfg(feature = "cuda")]
    pub(super) fn check_short_window(&self, head_dim: usize, kernel: AttentionKernel) -> Result<KernelComparison> {
        let case = AttentionCase { head_dim, window: 24, soft_cap: 2.0, biased: false };
        let tree = batch_of_segments(&[(50, None), (3, Some(0)), (45, Some(0))]);
        let inputs = self.attention_inputs(case, tree, HEADS_PER_GROUP, 15)?;
        let expected = inputs.expected_rows();

        let UploadedPlan { plan, lists, .. } = &self.upload_plan(&inputs.batch, SHORT_TILE_ROWS)?;
        let out = self.allocate(expected.len())?;
        let arguments = inputs.arguments(out.address(), lists.tiles, lists.segments);
        let tiles = plan.parts[0].tiles.len();
        match kernel {
            AttentionKernel::Fast => self.kernels().attention(&arguments, tiles, plan.tile_rows, inputs.heads)?,
            AttentionKernel::Plain => self.kernels().attention_plain(&arguments, tiles, inputs.heads)?,
        }

        let name = format!("of {head_dim}, window {}, cap {}", case.window, case.soft_cap);
        Ok(KernelComparison::new(name, self.download(&out, expected.len())?, expected))
    }

    /// Checks some tiles of the longest supported conversation, and some of their rows. Each tile is independent of the
    /// others, so a sample is enough.
    pub(super) fn check_long_attention(&self, window: usize) -> Result<Vec<KernelComparison>> {
        let rows = LONG_ROWS;
        let head_dim = LONG_HEAD_DIM;
        let case = AttentionCase { head_dim, window, soft_cap: 50.0, biased: false };
        let inputs = self.attention_inputs(case, batch_of_segments(&[(rows, None)]), 2, 18)?;
        let query_width = inputs.query_width();
        let out = self.allocate(rows * query_width)?;

        let tile_rows = self.kernels().max_tile_rows(head_dim);
        let step = self.upload_plan(&inputs.batch, tile_rows)?;
        let tile_starts = [rows / 2 + tile_rows, rows - tile_rows];
        let tiles = tile_starts.map(|row| [row as u32, tile_rows as u32, row as u32, 0]);
        let tiles = self.upload_words(tiles.as_flattened())?;

        let arguments = inputs.arguments(out.address(), tiles.address(), step.lists.segments);
        self.kernels().attention(&arguments, tile_starts.len(), tile_rows, inputs.heads)?;
        let output = self.download(&out, rows * query_width)?;

        let path: Vec<usize> = (0..rows).collect();
        let mut computed = Vec::new();
        let mut reference = Vec::new();
        for start in tile_starts {
            for (row, head) in [(start, 0), (start + 17, 1), (start + tile_rows - 1, 0)] {
                reference.extend(inputs.expected_head(&path[..=row], head));
                computed.extend_from_slice(&output[row * query_width + head * head_dim..][..head_dim]);
            }
        }
        let name = format!("of {head_dim} over {rows} rows, window {window}, cap 50");
        Ok(vec![KernelComparison::new(name, computed, reference)])
    }

    /// Writes pages in one step, and checks that rows after them have the same bits in another step.
    pub(super) fn check_cached_pages(&self, case: AttentionCase) -> Result<Vec<KernelComparison>> {
        let inputs = self.attention_inputs(case, cache::writing_step(), 4, 21)?;
        let query_width = inputs.query_width();
        let key_width = inputs.key_width();
        let writing = self.upload_plan(&inputs.batch, SHORT_TILE_ROWS)?;
        let reading = self.upload_plan(&cache::reading_step(), SHORT_TILE_ROWS)?;

        let write_pages = |matrix: &Sample| {
            let pool = self.allocate(SLOTS * PAGE_TOKENS * key_width)?;
            let arguments = CacheRows {
                x: matrix.address(),
                stride: key_width,
                out: pool.address(),
                rows: PAGE_TOKENS,
                width: key_width,
                writes: writing.lists.page_writes,
                segments: writing.lists.segments,
            };
            self.kernels().cache_rows(&arguments, inputs.batch.cache.page_writes.len()).map(|()| pool)
        };
        let cached_keys = write_pages(&inputs.keys)?;
        let cached_values = write_pages(&inputs.values)?;

        let compute = |UploadedPlan { plan, lists, .. }: &UploadedPlan, first_row: usize| {
            let skipped_bytes = |width: usize| first_row * width * self.device.dtype().size();
            let out = self.allocate(plan.rows * query_width)?;
            let arguments = Attention {
                queries: inputs.queries.address() + skipped_bytes(query_width),
                keys: inputs.keys.address() + skipped_bytes(key_width),
                values: inputs.values.address() + skipped_bytes(key_width),
                pages: lists.pages,
                cached_keys: cached_keys.address(),
                cached_values: cached_values.address(),
                ..inputs.arguments(out.address(), lists.tiles, lists.segments)
            };
            self.kernels().attention(&arguments, plan.parts[0].tiles.len(), plan.tile_rows, inputs.heads)?;
            self.download(&out, plan.rows * query_width)
        };
        let whole = compute(&writing, 0)?;
        let resumed = compute(&reading, RESUMED_ROWS.start)?;

        let name = format!("of {}, window {}, the same after cached pages", case.head_dim, case.window);
        Ok(vec![KernelComparison::condition(&name, resumed == whole[RESUMED_ROWS.start * query_width..])])
    }

    /// Generates queries, keys and values from three consecutive seeds.
    fn attention_inputs(
        &self,
        case: AttentionCase,
        batch: PackedBatch,
        heads: usize,
        seed: u64,
    ) -> Result<AttentionInputs> {
        let query_len = batch.tokens.len() * heads * case.head_dim;
        let queries = self.random(seed, query_len, 4.0)?;
        let keys = self.random(seed + 1, query_len / HEADS_PER_GROUP, 4.0)?;
        let values = self.random(seed + 2, query_len / HEADS_PER_GROUP, 2.0)?;
        Ok(AttentionInputs { case, batch, heads, queries, keys, values })
    }
}

// === impl AttentionInputs ===

impl AttentionInputs {
    fn query_width(&self) -> usize {
        self.heads * self.case.head_dim
    }

    fn key_width(&self) -> usize {
        self.query_width() / HEADS_PER_GROUP
    }

    fn scale(&self) -> f64 {
        (self.case.head_dim as f64).powf(-0.5)
    }

    /// Returns the arguments of the kernel, without a bias of the values and without pages.
    fn arguments(&self, out: DeviceAddress, tiles: DeviceAddress, segments: DeviceAddress) -> Attention {
        Attention {
            queries: self.queries.address(),
            query_stride: self.query_width(),
            keys: self.keys.address(),
            values: self.values.address(),
            value_bias: DeviceAddress::NONE,
            key_stride: self.key_width(),
            out,
            out_stride: self.query_width(),
            tiles,
            segments,
            head_dim: self.case.head_dim,
            group: HEADS_PER_GROUP,
            scale: self.scale(),
            soft_cap: self.case.soft_cap,
            window: self.case.window,
            pages: DeviceAddress::NONE,
            cached_keys: DeviceAddress::NONE,
            cached_values: DeviceAddress::NONE,
            cached_stride: self.key_width(),
        }
    }

    /// Computes attention for all rows in float64, [rows, query width].
    fn expected_rows(&self) -> Vec<f64> {
        let mut output = Vec::new();
        for (index, segment) in self.batch.segments.iter().enumerate() {
            let path = self.path(index);
            for position in segment.position..path.len() {
                output.extend((0..self.heads).flat_map(|head| self.expected_head(&path[..=position], head)));
            }
        }
        output
    }

    /// Returns the rows of a segment's ancestors and its own, in order.
    fn path(&self, segment: usize) -> Vec<usize> {
        let segment = &self.batch.segments[segment];
        let mut path = segment.parent.map_or_else(Vec::new, |parent| self.path(parent));
        path.extend(segment.rows.clone());
        path
    }

    /// Computes one head for the last row of `path`, directly from the definition.
    fn expected_head(&self, path: &[usize], head: usize) -> Vec<f64> {
        let AttentionCase { head_dim, window, soft_cap, .. } = self.case;
        let visible = if window == 0 { path } else { &path[path.len().saturating_sub(window)..] };
        let query = &self.queries.values[path[path.len() - 1] * self.query_width() + head * head_dim..][..head_dim];
        let key_start = |row: usize| row * self.key_width() + head / HEADS_PER_GROUP * head_dim;

        let score = |&row: &usize| {
            let key = &self.keys.values[key_start(row)..][..head_dim];
            let score = query.iter().zip(key).map(|(q, k)| q * k).sum::<f64>() * self.scale();
            if soft_cap > 0.0 { soft_cap * (score / soft_cap).tanh() } else { score }
        };
        let scores: Vec<f64> = visible.iter().map(score).collect();
        let max_score = scores.iter().copied().fold(f64::NEG_INFINITY, f64::max);
        let weights: Vec<f64> = scores.iter().map(|score| (score - max_score).exp()).collect();
        let total: f64 = weights.iter().sum();

        let mut output = vec![0.0; head_dim];
        for (&row, weight) in visible.iter().zip(&weights) {
            let value = &self.values.values[key_start(row)..][..head_dim];
            output.iter_mut().zip(value).for_each(|(output, value)| *output += weight / total * value);
        }
        output
    }
}
