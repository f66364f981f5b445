//! Trials of algorithms on random numbers, for one shape of weights.

use std::ops::{Range, RangeInclusive};

use super::{Algorithm, MIN_TRIAL_ROWS, Matmuls, Operands, fnv1a_32};
use crate::device::cuda::CudaDevice;
use crate::device::kernels::{Fill, Kernels};
use crate::device::{Device, Matrix, Memory, WeightShape, checks};
use crate::error::{Error, Result};
use crate::footprint::MATMUL_ROWS;
use crate::numbers::from_bytes;

/// Numbers of rows that must give the same bits as a full step: close to multiples of tiles, and large odd ones.
const TRIED_ROWS: [usize; 15] = [1, 5, 17, 65, 130, 129, 200, 1, 256, 333, 1000, 2048, 4097, 6144, 8191];
/// Number of rows that are compared at the start, in the middle and at the end of a product.
const COMPARED_ROWS: usize = 64;
/// The same in a sweep over all sizes, whose downloads would otherwise take longer than its matmuls.
const SWEEP_COMPARED_ROWS: usize = 4;
/// Number of measurements, of which the median is used.
const TIMED_RUNS: usize = 5;

/// Random weights and rows, and buffers for two products.
pub(super) struct AlgorithmTester<'a> {
    matmuls: &'a Matmuls,
    device: &'a CudaDevice,
    matrix: Matrix,
    _weight: Memory,
    x: Memory,
    /// The product of a full step.
    full_step: Memory,
    /// The product of some rows of the full step.
    partial_step: Memory,
    /// True if products leave multiprocessors to NCCL.
    is_beside_nccl: bool,
}

impl<'a> AlgorithmTester<'a> {
    pub(super) fn new(matmuls: &'a Matmuls, device: &'a CudaDevice, shape: WeightShape) -> Result<Self> {
        device.gpu().bind()?;

        let WeightShape { output, input } = shape;
        let element_bytes = matmuls.dtype.size();
        // the last part is padded to a whole tile
        let rows = matmuls.max_rows + MATMUL_ROWS;
        let random = |seed: usize, count: usize| -> Result<Memory> {
            let memory = device.allocate(count * element_bytes)?;
            let fill = Fill { out: memory.address(), count, seed, scale: 1.0, offset: 0.0 };
            Kernels { device }.fill(&fill)?;
            Ok(memory)
        };

        let weight = random(1, output * input)?;
        let x = random(2, rows * input)?;
        let allocate_product = || device.allocate(rows * output * element_bytes);
        let matrix = Matrix::new(weight.address(), shape, matmuls.format);
        Ok(Self {
            matmuls,
            device,
            matrix,
            _weight: weight,
            x,
            full_step: allocate_product()?,
            partial_step: allocate_product()?,
            is_beside_nccl: false,
        })
    }

    /// Makes all further products leave multiprocessors to NCCL. Keeps the product of the last full step.
    pub(super) fn beside_nccl(self) -> Self {
        Self { is_beside_nccl: true, ..self }
    }

    /// Returns true if an algorithm gives the bits of the last full step, in a full step and in smaller ones.
    pub(super) fn has_same_bits(&self, algorithm: &Algorithm) -> Result<bool> {
        let step_sizes = [&TRIED_ROWS[..], &[self.matmuls.max_rows]].concat();
        Ok(self.find_difference(algorithm, &step_sizes)?.is_none()
            && self.sweep(algorithm, 1..=MIN_TRIAL_ROWS)?.is_none())
    }

    /// Returns the reason why an algorithm cannot be used, or None. It must accept all numbers of rows and give a row
    /// the same bits in each of them. Afterwards `full_step` holds the product of a full step with this algorithm.
    pub(super) fn rejection(&self, algorithm: &Algorithm) -> Result<Option<String>> {
        if let Some(rejection) = self.try_multiply(algorithm, 0..self.matmuls.max_rows, &self.full_step)? {
            return Ok(Some(rejection));
        }
        match self.find_difference(algorithm, &TRIED_ROWS)? {
            Some(difference) => Ok(Some(difference)),
            None => self.sweep(algorithm, 1..=MIN_TRIAL_ROWS),
        }
    }

    /// Does the work of [`Self::find_difference`] for every padded size in a range.
    pub(super) fn sweep(&self, algorithm: &Algorithm, rows: RangeInclusive<usize>) -> Result<Option<String>> {
        let step_sizes: Vec<_> = rows.filter(|rows| rows.is_multiple_of(MATMUL_ROWS)).collect();
        self.compare_parts(algorithm, &step_sizes, SWEEP_COMPARED_ROWS)
    }

    /// Computes parts of the full step with an algorithm and compares them with the full step. Returns the first
    /// failure or difference, or None. `step_sizes` are the sizes of the parts, which are taken from the start, the
    /// middle and the end in turn.
    pub(super) fn find_difference(&self, algorithm: &Algorithm, step_sizes: &[usize]) -> Result<Option<String>> {
        self.compare_parts(algorithm, step_sizes, COMPARED_ROWS)
    }

    fn compare_parts(
        &self,
        algorithm: &Algorithm,
        step_sizes: &[usize],
        max_compared: usize,
    ) -> Result<Option<String>> {
        let full_rows = self.matmuls.max_rows;
        for (index, &rows) in step_sizes.iter().enumerate() {
            let first = [0, (full_rows - rows) / 2, full_rows - rows][index % 3];
            if let Some(rejection) = self.try_multiply(algorithm, first..first + rows, &self.partial_step)? {
                return Ok(Some(rejection));
            }

            let compared = rows.min(max_compared);
            for offset in [0, (rows - compared) / 2, rows - compared] {
                let row = first + offset;
                let expected = self.read_rows(&self.full_step, row, compared)?;
                if !self.agree(&self.read_rows(&self.partial_step, offset, compared)?, &expected) {
                    return Ok(Some(format!("differs between {full_rows} and {rows} rows, near row {row}")));
                }
            }
        }
        Ok(None)
    }

    /// Returns true if two products have the same bits, or are close and may vary.
    fn agree(&self, found: &[u8], expected: &[u8]) -> bool {
        if !self.matmuls.allow_varying_bits {
            return found == expected;
        }

        let dtype = self.matmuls.dtype;
        let expected = from_bytes(dtype, expected);
        let largest = expected.iter().copied().map(f32::abs).fold(0.0, f32::max);
        let limit = checks::tolerance(dtype) as f32 * largest;
        from_bytes(dtype, found).iter().zip(&expected).all(|(found, expected)| (found - expected).abs() <= limit)
    }

    /// Computes a full step. Returns false if the algorithm does not support it.
    #[cfg(feature = "trial")]
    pub(super) fn compute_full_step(&self, algorithm: &Algorithm) -> Result<bool> {
        Ok(self.try_multiply(algorithm, 0..self.matmuls.max_rows, &self.full_step)?.is_none())
    }

    /// Multiplies a range of rows. Returns the error of the library, or None.
    fn try_multiply(&self, algorithm: &Algorithm, rows: Range<usize>, product: &Memory) -> Result<Option<String>> {
        let x = self.x.address() + rows.start * self.matrix.input * self.matmuls.dtype.size();
        let operands = Operands {
            matrix: self.matrix,
            x,
            rows: rows.len(),
            out: product.address(),
            is_beside_nccl: self.is_beside_nccl,
        };
        match self.matmuls.run(self.device, operands, algorithm) {
            Ok(()) => Ok(None),
            Err(Error::Device(problem)) => Ok(Some(problem)),
            Err(error) => Err(error),
        }
    }

    /// Returns a hash of the first rows of the last full step.
    pub(super) fn bits(&self) -> Result<u32> {
        Ok(fnv1a_32(&self.read_rows(&self.full_step, 0, COMPARED_ROWS)?))
    }

    /// Returns the median time for a number of rows.
    pub(super) fn milliseconds(&self, algorithm: &Algorithm, rows: usize) -> Result<f32> {
        let multiply = || self.try_multiply(algorithm, 0..rows, &self.partial_step).map(drop);
        let mut times = [0.0; TIMED_RUNS];
        for time in &mut times {
            *time = self.device.gpu().milliseconds(multiply)?;
        }
        times.sort_by(f32::total_cmp);
        Ok(times[TIMED_RUNS / 2])
    }

    fn read_rows(&self, memory: &Memory, first: usize, rows: usize) -> Result<Vec<u8>> {
        let row_bytes = self.matrix.output * self.matmuls.dtype.size();
        let mut bytes = vec![0; rows * row_bytes];
        self.device.download(memory.address() + first * row_bytes, &mut bytes)?;
        Ok(bytes)
    }
}
