//! The factors that give an input and its weights the same size. They need no data, because weights tell how large the
//! inputs will be.

use crate::math::sum_of;
use crate::vectorised;

/// Smallest size, as a share of the mean. It limits the factors of unused inputs.
const MIN_SHARE: f32 = 1e-3;
/// Smallest size in a matrix of zeros.
const MIN_SIZE: f32 = 1e-15;

/// The sizes of the numbers in some rows of stored matrices, `[outputs, inputs]`.
#[derive(Debug, Clone)]
pub struct MatrixSizes {
    /// The sum of the squared weights of each input.
    column_squares: Vec<f32>,
    /// The size of each output, for independent inputs.
    pub outputs: Vec<f32>,
}

impl MatrixSizes {
    /// Measures rows whose inputs have these sizes. Overwrites the rows.
    pub fn of(rows: &mut [f32], input_sizes: &[f32]) -> Self {
        let mut column_squares = vec![0.0; input_sizes.len()];
        let mut outputs = Vec::new();
        vectorised!(for row in rows.chunks_exact_mut(input_sizes.len()) {
            for ((weight, sum), size) in row.iter_mut().zip(&mut column_squares).zip(input_sizes) {
                *sum = weight.mul_add(*weight, *sum);
                *weight *= size;
            }
            outputs.push(sum_of(row, |product| product * product).sqrt());
        });
        Self { column_squares, outputs }
    }

    /// Appends the rows of another matrix with the same inputs.
    pub fn append(&mut self, other: &Self) {
        self.column_squares.iter_mut().zip(&other.column_squares).for_each(|(sum, other)| *sum += other);
        self.outputs.extend(&other.outputs);
    }
}

/// Returns the factor by which each input is divided, and with which its weights in `readers` are multiplied.
pub fn balance(input_sizes: &[f32], readers: &MatrixSizes) -> Vec<f32> {
    let inputs = with_floor(input_sizes.iter().map(|size| size.abs()).collect());
    let columns = with_floor(readers.column_squares.iter().map(|squares| squares.sqrt()).collect());
    inputs.iter().zip(columns).map(|(input, column)| (input / column).sqrt()).collect()
}

fn with_floor(sizes: Vec<f32>) -> Vec<f32> {
    let mean = sizes.iter().sum::<f32>() / sizes.len() as f32;
    let floor = MIN_SIZE.max(MIN_SHARE * mean);
    sizes.into_iter().map(|size| size.max(floor)).collect()
}
