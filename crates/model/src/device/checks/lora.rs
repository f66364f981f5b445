//! Compares the kernels for LoRA adapters with float64: rows of three adapters with different ranks, and a projection
//! of two parts.

use std::ops::Range;

use super::{KernelComparison, Sample, TestDevice};
use crate::device::kernels::{Expand, LORA_ROWS, Shrink};
use crate::error::Result;
use crate::footprint::RECORD_WORDS;

const ROWS: usize = 45;
/// The rows of each adapter. Other rows keep their values.
const ADAPTER_ROWS: [Range<usize>; 3] = [3..4, 4..24, 27..43];
/// The ranks of each adapter for both parts. The last one changes one part only.
const RANKS: [[usize; 2]; 3] = [[16, 16], [48, 32], [0, 16]];
/// The numbers of columns of the parts.
const COLUMNS: [usize; 2] = [296, 40];
const STRIDE: usize = COLUMNS[0] + COLUMNS[1];
const PARTS: usize = COLUMNS.len();
const MAX_RANK: usize = 48;

/// The matrices of an adapter for a part.
struct LoraMatrices {
    a: Sample,
    b: Sample,
    rank: usize,
}

impl TestDevice<'_> {
    pub(super) fn check_lora(&self, inputs: usize) -> Result<Vec<KernelComparison>> {
        let x = self.random(30, ROWS * inputs, 2.0)?;
        let y = self.random(31, ROWS * STRIDE, 2.0)?;
        let inner = self.allocate(ROWS * PARTS * MAX_RANK)?;
        let mut updates = Vec::new();
        for (index, rank) in RANKS.into_iter().flatten().enumerate() {
            let seed = 32 + 2 * index as u64;
            let columns = COLUMNS[index % 2];
            let a = self.random(seed, rank.max(1) * inputs, 2.0 / (inputs as f64).sqrt())?;
            let b = self.random(seed + 1, rank.max(1) * columns, 2.0)?;
            updates.push(LoraMatrices { a, b, rank });
        }
        let tile_words = tiles();
        let tile_count = tile_words.len() / RECORD_WORDS;
        let tiles = self.upload_words(&tile_words)?;
        let table = self.upload(&table(&updates))?;

        let shrink = Shrink {
            x: x.address(),
            inner: inner.address(),
            tiles: tiles.address(),
            updates: table.address(),
            parts: PARTS,
            rank: MAX_RANK,
            inputs,
        };
        self.kernels().shrink(&shrink, tile_count)?;
        let expand = Expand {
            inner: inner.address(),
            out: y.address(),
            tiles: tiles.address(),
            updates: table.address(),
            parts: PARTS,
            rank: MAX_RANK,
            stride: STRIDE,
        };
        self.kernels().expand(&expand, tile_count, COLUMNS[0])?;

        let mut reference = y.values.clone();
        for (adapter, rows) in ADAPTER_ROWS.into_iter().enumerate() {
            for row in rows {
                let x = &x.values[row * inputs..][..inputs];
                let y = &mut reference[row * STRIDE..][..STRIDE];
                let (left, right) = y.split_at_mut(COLUMNS[0]);
                updates[2 * adapter].add(x, left);
                updates[2 * adapter + 1].add(x, right);
            }
        }
        self.compare(format!("of width {inputs}"), &y.memory, reference)
    }
}

impl LoraMatrices {
    /// Adds the update to a row.
    fn add(&self, x: &[f64], y: &mut [f64]) {
        let dot = |left: &[f64], right: &[f64]| left.iter().zip(right).map(|(x, y)| x * y).sum::<f64>();
        let rows = self.a.values.chunks_exact(x.len()).take(self.rank);
        let inner: Vec<f64> = rows.map(|a| dot(a, x)).collect();
        if self.rank > 0 {
            y.iter_mut().zip(self.b.values.chunks_exact(self.rank)).for_each(|(y, b)| *y += dot(b, &inner));
        }
    }
}

/// Returns the tiles of the adapters' rows, as in kernels/args.h.
fn tiles() -> Vec<u32> {
    let mut words = Vec::new();
    for (adapter, rows) in ADAPTER_ROWS.into_iter().enumerate() {
        for start in rows.clone().step_by(LORA_ROWS) {
            words.extend([start, LORA_ROWS.min(rows.end - start), adapter, 0].map(|word| word as u32));
        }
    }
    words
}

/// Returns a record for each update, as in kernels/args.h.
fn table(updates: &[LoraMatrices]) -> Vec<u8> {
    let mut words = Vec::new();
    for (index, update) in updates.iter().enumerate() {
        let part = index % PARTS;
        let first_column: usize = COLUMNS[..part].iter().sum();
        words.extend([
            update.a.address().0,
            update.b.address().0,
            update.rank as u64,
            first_column as u64,
            COLUMNS[part] as u64,
        ]);
    }
    words.into_iter().flat_map(u64::to_ne_bytes).collect()
}
