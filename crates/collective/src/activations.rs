//! A matrix of activations, which layers pass on and ranks sum.

use crate::Error;

/// Rows of f32 numbers, stored contiguously. The memory is kept when the shape changes, because the operating system
/// has to clear new memory page by page. After [`reshape`](Self::reshape) has allocated it, it begins at a cache line,
/// because a vector that crosses one takes two loads.
#[derive(Debug, Clone, Default)]
pub struct Activations {
    /// Elements behind the last row belong to an earlier shape.
    values: Vec<f32>,
    /// Index of the first number in `values`.
    start: usize,
    rows: usize,
    columns: usize,
}

/// Number of elements that are added up at a time. Their partial sums stay in the cache.
const SUM_CHUNK_ELEMENTS: usize = 1024;
/// Size of a cache line in bytes.
pub const LINE_BYTES: usize = 64;
/// Number of elements in a cache line.
const LINE_ELEMENTS: usize = LINE_BYTES / size_of::<f32>();

// === impl Activations ===

impl Activations {
    /// Creates rows of `columns` numbers. Ignores numbers after the last whole row.
    pub fn new(values: Vec<f32>, columns: usize) -> Self {
        Self { rows: values.len() / columns.max(1), values, start: 0, columns }
    }

    /// Returns the number of rows.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Returns the number of columns.
    pub fn columns(&self) -> usize {
        self.columns
    }

    /// Returns all numbers, row after row.
    pub fn values(&self) -> &[f32] {
        &self.values[self.start..][..self.rows * self.columns]
    }

    /// Returns all numbers, row after row, for writing.
    pub fn values_mut(&mut self) -> &mut [f32] {
        &mut self.values[self.start..][..self.rows * self.columns]
    }

    /// Changes the shape and returns all numbers. Their values are undefined and must be overwritten.
    pub fn reshape(&mut self, rows: usize, columns: usize) -> &mut [f32] {
        self.rows = rows;
        self.columns = columns;

        if self.values.len() < self.start + rows * columns {
            // the old values need not be copied
            self.values = vec![0.0; rows * columns + LINE_ELEMENTS];
            self.start = self.values.as_ptr().align_offset(LINE_BYTES).min(LINE_ELEMENTS);
        }
        self.values_mut()
    }

    /// Replaces the shape and the numbers by the sum over all ranks, which are added pairwise: (0 + 1) + (2 + 3), and so
    /// on.
    pub(crate) fn set_sum(&mut self, ranks: &[&Self]) -> Result<(), Error> {
        let shape = |rank: &Self| (rank.rows, rank.columns);
        let (rows, columns) = ranks.first().map_or((0, 0), |first| shape(first));
        if let Some(other) = ranks.iter().find(|rank| shape(rank) != (rows, columns)) {
            return Err(Error::Shape { own: (rows, columns), others: shape(other) });
        }

        let sum = self.reshape(rows, columns);
        if let Some((first, others)) = ranks.split_first() {
            sum.copy_from_slice(first.values());
            add_ranks(sum, others);
        }
        Ok(())
    }
}

/// Adds the numbers of the other ranks to those of rank 0, in the order of [`Activations::set_sum`].
pub(crate) fn add_ranks(sum: &mut [f32], others: &[&Activations]) {
    for (index, sum) in sum.chunks_mut(SUM_CHUNK_ELEMENTS).enumerate() {
        add_pairwise(sum, others, index * SUM_CHUNK_ELEMENTS);
    }
}

/// Adds the numbers of the later ranks that begin at `start` to at most [`SUM_CHUNK_ELEMENTS`] numbers of one rank.
fn add_pairwise(sum: &mut [f32], later: &[&Activations], start: usize) {
    if later.is_empty() {
        return;
    }
    let half = (1 + later.len()).next_power_of_two() / 2;
    let (rest_of_first, second) = later.split_at(half - 1);
    add_pairwise(sum, rest_of_first, start);

    let values = &second[0].values()[start..][..sum.len()];
    if second.len() == 1 {
        return add(sum, values);
    }
    let second_sum = &mut [0.0; SUM_CHUNK_ELEMENTS][..sum.len()];
    second_sum.copy_from_slice(values);
    add_pairwise(second_sum, &second[1..], start);
    add(sum, second_sum);
}

fn add(sums: &mut [f32], values: &[f32]) {
    sums.iter_mut().zip(values).for_each(|(sum, value)| *sum += value);
}
