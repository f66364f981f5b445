//! Trials of the matmuls alone: speed with the model's shapes, precision, algorithms, and whether the bits of a row
//! depend on the number of rows.

use std::sync::Arc;

use architecture::{Config, ModelShard};
use collective::Solo;

use super::timed_device::TimedDevice;
use super::{AlgorithmTrial, Trial, open};
use crate::compute::Compute;
#[cfg(feature = "cuda")]
use crate::compute::Device as DeviceKind;
use crate::device::checks::{self, Check};
#[cfg(feature = "cuda")]
use crate::device::cuda::CudaDevice;
use crate::device::kernels::{Fill, Kernels};
use crate::device::layers::DeviceLayer;
use crate::device::{Device, Matrix, Memory, WeightShape, hash};
use crate::error::{Error, Result};
use crate::footprint::MATMUL_ROWS;
use crate::numbers::from_bytes;
use crate::weights::MatrixFormat;

/// The speed of the four large matmuls of a layer when nothing else runs, and the memory bandwidth.
#[derive(Debug, Clone, serde::Serialize)]
pub struct MatmulRate {
    /// Number of rows of each matmul.
    pub rows: usize,
    /// Floating-point operations per second of the four matmuls together.
    pub rate: f64,
    /// Output size, input size and operations per second of each matmul.
    pub shapes: Vec<(usize, usize, f64)>,
    /// Memory bandwidth of a copy within the device in bytes per second. Reads and writes both count.
    pub memory: f64,
}

/// The result of comparing rows between products with different numbers of rows, for one shape of weights.
#[derive(Debug, Clone, serde::Serialize)]
pub struct RowTrial {
    /// Output size of the weights.
    pub output: usize,
    /// Input size of the weights.
    pub input: usize,
    /// Number of products that were compared.
    pub tried: usize,
    /// First row and number of rows of each product that had other bits.
    pub differing: Vec<(usize, usize)>,
}

/// Number of rows that are compared at the start, in the middle and at the end of a product.
const COMPARED_ROWS: usize = 64;
/// Number of copies that are timed together.
const TIMED_COPIES: usize = 10;
/// Number of elements of a product that are compared with float64.
const SAMPLED_ELEMENTS: u64 = 64;
const WEIGHT_SEED: usize = 3;
const ROW_SEED: usize = 4;
/// Width of a uniform distribution with a standard deviation of one.
const UNIT_VARIANCE_RANGE: f64 = 3.464_101_615_137_754_6;

impl Trial {
    /// Measures the speed of the layers' matmuls on random rows, with the layers' weights. First runs all four matmuls
    /// of each layer in turn for at least `seconds`, then each shape alone over all layers.
    ///
    /// # Errors
    /// If the memory is too small or the device fails.
    pub fn matmul_rate(&self, rows: usize, seconds: f64) -> Result<MatmulRate> {
        let device = &self.device;
        let layers = self.model.layers();
        let shapes = layers.first().map_or_else(Vec::new, |layer| matrices(layer).into());
        let widest = |width: fn(&Matrix) -> usize| shapes.iter().map(width).max().unwrap_or(0);

        let padded_rows = rows.next_multiple_of(MATMUL_ROWS);
        let x = random(device, 2, padded_rows * widest(|matrix| matrix.input))?;
        let out = device.allocate(padded_rows * widest(|matrix| matrix.output * matrix.format.product_bytes()))?;
        let multiply = |matrix: Matrix| device.matmul(&matrix, x.address(), rows, out.address());
        let pass = || device.elapsed(|| layers.iter().flat_map(matrices).try_for_each(multiply));

        pass()?; // warmup
        let mut total_seconds = pass()?;
        let mut passes = 1;
        while total_seconds < seconds {
            total_seconds += pass()?;
            passes += 1;
        }

        let flops = |matrix: &Matrix| 2.0 * (rows * layers.len()) as f64 * matrix.output as f64 * matrix.input as f64;
        let mut shape_rates = Vec::new();
        for (i, matrix) in shapes.iter().enumerate() {
            let alone = device.elapsed(|| layers.iter().map(|layer| matrices(layer)[i]).try_for_each(multiply))?;
            shape_rates.push((matrix.output, matrix.input, flops(matrix) / alone));
        }

        let total_flops: f64 = shapes.iter().map(flops).sum();
        let bytes =
            padded_rows * widest(|matrix| matrix.input).min(widest(|matrix| matrix.output)) * device.dtype().size();
        let copy =
            || device.elapsed(|| (0..TIMED_COPIES).try_for_each(|_| device.copy(x.address(), out.address(), bytes)));
        copy()?; // warmup
        let memory = (2 * TIMED_COPIES * bytes) as f64 / copy()?;
        Ok(MatmulRate { rows, rate: f64::from(passes) * total_flops / total_seconds, shapes: shape_rates, memory })
    }
}

fn matrices(layer: &DeviceLayer) -> [Matrix; 4] {
    [layer.queries_keys_values, layer.output, layer.gate_up, layer.down]
}

/// Allocates random numbers with a standard deviation of one.
fn random(device: &Arc<TimedDevice>, seed: usize, count: usize) -> Result<Memory> {
    let memory = device.allocate(count * device.dtype().size())?;
    let fill = Fill { out: memory.address(), count, seed, scale: UNIT_VARIANCE_RANGE, offset: 0.0 };
    Kernels { device }.fill(&fill)?;
    Ok(memory)
}

/// Multiplies parts of a full step with each shape of the model's matrices. Compares their bits with the same rows of
/// the full step. The parts have the sizes `step_sizes` and are taken from the start, the middle and the end.
///
/// # Errors
/// If the memory is too small or the device fails.
pub fn check_row_counts(compute: Compute, config: &Config, step_sizes: &[usize]) -> Result<Vec<RowTrial>> {
    let device = Arc::new(open(&compute, Arc::new(Solo))?);
    let shapes = WeightShape::all(&ModelShard::new(config, 0, 1)?);
    device.prepare_matmuls(&shapes)?;
    shapes.iter().map(|&shape| Sweep::new(&device, shape, compute.step_tokens)?.compare_steps(step_sizes)).collect()
}

/// Multiplies a full step with each shape of the model's matrices, and compares a sample of the results with float64.
///
/// # Errors
/// If the memory is too small or the device fails.
pub fn check_products(compute: Compute, config: &Config) -> Result<Vec<Check>> {
    let device = Arc::new(open(&compute, Arc::new(Solo))?);
    let shapes = WeightShape::all(&ModelShard::new(config, 0, 1)?);
    device.prepare_matmuls(&shapes)?;
    shapes.iter().map(|&shape| Sweep::new(&device, shape, compute.step_tokens)?.check_product()).collect()
}

/// Tries every algorithm that the device's matmul library suggests for the model's matrices and these numbers of rows.
/// Passes each result to `report` as soon as it is available.
///
/// # Errors
/// If the device has no such library, or fails.
pub fn try_algorithms(
    compute: Compute,
    config: &Config,
    rows: &[usize],
    report: &mut dyn FnMut(AlgorithmTrial) -> Result<()>,
) -> Result<()> {
    match compute.device {
        #[cfg(feature = "cuda")]
        DeviceKind::Cuda(ordinal) => {
            let device = CudaDevice::open(ordinal, &compute, Arc::new(Solo))?;
            let shapes = WeightShape::all(&ModelShard::new(config, 0, 1)?);
            shapes.into_iter().try_for_each(|shape| device.algorithms(shape, rows, report))
        }
        device => {
            let _ = (config, rows, report);
            Err(Error::Device(format!("{device} has no matmul library with selectable algorithms")))
        }
    }
}

/// Random weights of one shape, random rows, and buffers for two products.
struct Sweep<'a> {
    device: &'a Arc<TimedDevice>,
    matrix: Matrix,
    max_rows: usize,
    _weight: Memory,
    x: Memory,
    full_step: Memory,
    partial_step: Memory,
}

impl<'a> Sweep<'a> {
    /// Generates the inputs, and computes the product of a full step.
    fn new(device: &'a Arc<TimedDevice>, shape: WeightShape, max_rows: usize) -> Result<Self> {
        let WeightShape { output, input } = shape;
        // the last part is padded to a whole tile
        let padded_rows = max_rows.next_multiple_of(MATMUL_ROWS) + MATMUL_ROWS;
        let weight = random(device, WEIGHT_SEED, output * input)?;
        let x = random(device, ROW_SEED, padded_rows * input)?;
        let allocate_product = || device.allocate(padded_rows * output * device.dtype().size());
        let full_step = allocate_product()?;
        let partial_step = allocate_product()?;

        let matrix = Matrix::new(weight.address(), shape, MatrixFormat::Float(device.dtype()));
        device.matmul(&matrix, x.address(), max_rows, full_step.address())?;
        Ok(Self { device, matrix, max_rows, _weight: weight, x, full_step, partial_step })
    }

    fn compare_steps(&self, step_sizes: &[usize]) -> Result<RowTrial> {
        let max_rows = self.max_rows;
        let mut tried = 0;
        let mut differing = Vec::new();
        for &rows in step_sizes.iter().filter(|&&rows| 0 < rows && rows <= max_rows) {
            for first in [0, (max_rows - rows) / 2, max_rows - rows] {
                tried += 1;
                if !self.has_same_bits(first, rows)? {
                    differing.push((first, rows));
                }
            }
        }
        Ok(RowTrial { output: self.matrix.output, input: self.matrix.input, tried, differing })
    }

    fn has_same_bits(&self, first: usize, rows: usize) -> Result<bool> {
        let x = self.x.address() + first * self.matrix.input * self.device.dtype().size();
        self.device.matmul(&self.matrix, x, rows, self.partial_step.address())?;
        let compared = rows.min(COMPARED_ROWS);
        for offset in [0, (rows - compared) / 2, rows - compared] {
            let expected = self.read_rows(&self.full_step, first + offset, compared)?;
            if self.read_rows(&self.partial_step, offset, compared)? != expected {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Compares a sample of the product's elements with float64.
    fn check_product(&self) -> Result<Check> {
        let dtype = self.device.dtype();
        let Matrix { output, input, .. } = self.matrix;
        // the same numbers as in kernels/rows.h
        let element = |seed: usize, i: usize| -> f64 {
            dtype.round((hash::uniform(seed as u64, i as u64) - 0.5) * UNIT_VARIANCE_RANGE as f32).into()
        };
        let mut worst = 0.0f64;
        let mut largest = 0.0f64;

        for sample in 0..SAMPLED_ELEMENTS {
            let pick = |seed: u64, count: usize| (hash::random_bits(seed, sample) % count as u64) as usize;
            // the first sample is the last row and column
            let row = if sample == 0 { self.max_rows - 1 } else { pick(5, self.max_rows) };
            let column = if sample == 0 { output - 1 } else { pick(6, output) };

            let mut bytes = vec![0; dtype.size()];
            let address = self.full_step.address() + (row * output + column) * dtype.size();
            self.device.download(address, &mut bytes)?;
            let computed = from_bytes(dtype, &bytes).first().copied().map_or(f64::NAN, f64::from);

            let product = |i| element(ROW_SEED, row * input + i) * element(WEIGHT_SEED, column * input + i);
            let expected: f64 = (0..input).map(product).sum();
            let difference = (computed - expected).abs();
            worst = if difference.is_finite() { worst.max(difference) } else { f64::INFINITY };
            largest = largest.max(expected.abs());
        }
        let name = format!("matmul of {} rows with [{output}, {input}], {dtype}", self.max_rows);
        Ok(Check { name, worst, largest, tolerance: checks::tolerance(dtype) })
    }

    fn read_rows(&self, memory: &Memory, first: usize, rows: usize) -> Result<Vec<u8>> {
        let row_bytes = self.matrix.output * self.device.dtype().size();
        let mut bytes = vec![0; rows * row_bytes];
        self.device.download(memory.address() + first * row_bytes, &mut bytes)?;
        Ok(bytes)
    }
}
