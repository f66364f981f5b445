//! Trials of the matmuls alone: speed with the model's shapes, precision, algorithms, and whether the bits of a row
//! depend on the number of rows.

use std::sync::Arc;

use architecture::Config;
use architecture::ModelShard;
use collective::Solo;

use super::checks::{self, Check};
use super::timed::Timed;
use super::{AlgorithmTrial, Trial, open};
use crate::compute::Compute;
#[cfg(feature = "cuda")]
use crate::compute::Device as Place;
#[cfg(feature = "cuda")]
use crate::device::cuda::CudaDevice;
use crate::device::kernels::{Fill, Kernels};
use crate::device::layers::DeviceLayer;
use crate::device::{Device, Matrix, Memory, hash};
use crate::error::{Error, Result};
use crate::footprint::MATMUL_ROWS;
use crate::numbers::from_bytes;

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
const COMPARED: usize = 64;
/// Number of copies that are timed together.
const COPIES: usize = 10;
/// Number of elements of a product that are compared with float64.
const SAMPLED: u64 = 64;
/// Seeds of the random weights and rows.
const SEEDS: [usize; 2] = [3, 4];
/// Width of a uniform distribution with a standard deviation of one.
const WIDTH: f64 = 3.464_101_615_137_754_6;

impl Trial {
    /// Measures the speed of the layers' matmuls on random rows, with the layers' weights. First runs all four matmuls
    /// of each layer in turn for at least `seconds`, then each shape alone over all layers.
    ///
    /// # Errors
    /// If the memory is too small or the device fails.
    pub fn matmul_rate(&self, rows: usize, seconds: f64) -> Result<MatmulRate> {
        let (device, layers) = (&self.device, self.model.layers());
        let shapes = layers.first().map_or_else(Vec::new, |layer| matrices(layer).into());
        let widest = |width: fn(&Matrix) -> usize| shapes.iter().map(width).max().unwrap_or(0);
        let whole = rows.next_multiple_of(MATMUL_ROWS);
        let x = random(device, 2, whole * widest(|matrix| matrix.input))?;
        let out = device.allocate(whole * widest(|matrix| matrix.output) * device.dtype().size())?;
        let multiply = |matrix: Matrix| device.matmul(&matrix, x.address(), rows, out.address());
        let pass = || device.elapsed(|| layers.iter().flat_map(matrices).try_for_each(multiply));
        pass()?; // warmup
        let (mut taken, mut passes) = (pass()?, 1);
        while taken < seconds {
            taken += pass()?;
            passes += 1;
        }
        let work = |matrix: &Matrix| 2.0 * (rows * layers.len()) as f64 * matrix.output as f64 * matrix.input as f64;
        let mut each = Vec::new();
        for (i, matrix) in shapes.iter().enumerate() {
            let alone = device.elapsed(|| layers.iter().map(|layer| matrices(layer)[i]).try_for_each(multiply))?;
            each.push((matrix.output, matrix.input, work(matrix) / alone));
        }
        let all: f64 = shapes.iter().map(work).sum();
        let bytes = whole * widest(|matrix| matrix.input).min(widest(|matrix| matrix.output)) * device.dtype().size();
        let copy = || device.elapsed(|| (0..COPIES).try_for_each(|_| device.copy(x.address(), out.address(), bytes)));
        copy()?; // warmup
        let memory = (2 * COPIES * bytes) as f64 / copy()?;
        Ok(MatmulRate { rows, rate: f64::from(passes) * all / taken, shapes: each, memory })
    }
}

fn matrices(layer: &DeviceLayer) -> [Matrix; 4] {
    [layer.queries_keys_values, layer.output, layer.gate_up, layer.down]
}

/// Allocates random numbers with a standard deviation of one.
fn random(device: &Arc<Timed>, seed: usize, count: usize) -> Result<Memory> {
    let memory = device.allocate(count * device.dtype().size())?;
    let fill = Fill { out: memory.address(), count, seed, scale: WIDTH, offset: 0.0 };
    Kernels { device }.fill(&fill)?;
    Ok(memory)
}

/// Multiplies parts of a full step with each shape of the model's matrices. Compares their bits with the same rows of
/// the full step. The parts have the sizes `numbers` and are taken from the start, the middle and the end.
///
/// # Errors
/// If the memory is too small or the device fails.
pub fn rows(compute: Compute, config: &Config, numbers: &[usize]) -> Result<Vec<RowTrial>> {
    let device = Arc::new(open(&compute, Arc::new(Solo))?);
    let shapes = ModelShard::new(config, 0, 1).matrix_shapes();
    device.prepare(&shapes)?;
    shapes.iter().map(|&shape| Sweep::new(&device, shape, compute.step_tokens)?.run(numbers)).collect()
}

/// Multiplies a full step with each shape of the model's matrices, and compares a sample of the results with float64.
///
/// # Errors
/// If the memory is too small or the device fails.
pub fn products(compute: Compute, config: &Config) -> Result<Vec<Check>> {
    let device = Arc::new(open(&compute, Arc::new(Solo))?);
    let shapes = ModelShard::new(config, 0, 1).matrix_shapes();
    device.prepare(&shapes)?;
    shapes.iter().map(|&shape| Sweep::new(&device, shape, compute.step_tokens)?.product()).collect()
}

/// Tries every algorithm that the device's matmul library suggests for the model's matrices and these numbers of rows.
/// Passes each result to `tell` as soon as it is available.
///
/// # Errors
/// If the device has no such library, or fails.
pub fn algorithms(
    compute: Compute,
    config: &Config,
    rows: &[usize],
    tell: &mut dyn FnMut(AlgorithmTrial) -> Result<()>,
) -> Result<()> {
    match compute.device {
        #[cfg(feature = "cuda")]
        Place::Cuda(ordinal) => {
            let device = CudaDevice::open(ordinal, &compute, Arc::new(Solo))?;
            ModelShard::new(config, 0, 1)
                .matrix_shapes()
                .iter()
                .try_for_each(|&shape| device.algorithms(shape, rows, tell))
        }
        device => {
            let _ = (config, rows, tell);
            Err(Error::Device(format!("{device} has no matmul library with selectable algorithms")))
        }
    }
}

/// Random weights of one shape, random rows, and buffers for two products.
struct Sweep<'a> {
    device: &'a Arc<Timed>,
    matrix: Matrix,
    most: usize,
    _weight: Memory,
    x: Memory,
    whole: Memory,
    part: Memory,
}

impl<'a> Sweep<'a> {
    fn new(device: &'a Arc<Timed>, (output, input): (usize, usize), most: usize) -> Result<Self> {
        // the last part is padded to a whole tile
        let whole = most.next_multiple_of(MATMUL_ROWS) + MATMUL_ROWS;
        let (weight, x) = (random(device, SEEDS[0], output * input)?, random(device, SEEDS[1], whole * input)?);
        let room = || device.allocate(whole * output * device.dtype().size());
        let (whole, part) = (room()?, room()?);
        let matrix = Matrix { weight: weight.address(), output, input };
        device.matmul(&matrix, x.address(), most, whole.address())?;
        Ok(Self { device, matrix, most, _weight: weight, x, whole, part })
    }

    fn run(&self, numbers: &[usize]) -> Result<RowTrial> {
        let (most, mut tried, mut differing) = (self.most, 0, Vec::new());
        for &rows in numbers.iter().filter(|&&rows| 0 < rows && rows <= most) {
            for first in [0, (most - rows) / 2, most - rows] {
                tried += 1;
                if !self.agrees(first, rows)? {
                    differing.push((first, rows));
                }
            }
        }
        Ok(RowTrial { output: self.matrix.output, input: self.matrix.input, tried, differing })
    }

    fn agrees(&self, first: usize, rows: usize) -> Result<bool> {
        let x = self.x.address() + first * self.matrix.input * self.device.dtype().size();
        self.device.matmul(&self.matrix, x, rows, self.part.address())?;
        let compared = rows.min(COMPARED);
        for at in [0, (rows - compared) / 2, rows - compared] {
            if self.read(&self.whole, first + at, compared)? != self.read(&self.part, at, compared)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Compares a sample of the product's elements with float64.
    fn product(&self) -> Result<Check> {
        let (dtype, Matrix { output, input, .. }) = (self.device.dtype(), self.matrix);
        // the same numbers as in kernels/rows.h
        let number = |seed: usize, i: usize| -> f64 {
            dtype.round((hash::uniform(seed as u64, i as u64) - 0.5) * WIDTH as f32).into()
        };
        let (mut worst, mut largest) = (0.0f64, 0.0f64);
        for sample in 0..SAMPLED {
            let at = |of: u64, most: usize| (hash::mixed(of, sample) % most as u64) as usize;
            // the first sample is the last row and column
            let (row, column) =
                if sample == 0 { (self.most - 1, output - 1) } else { (at(5, self.most), at(6, output)) };
            let mut bytes = vec![0; dtype.size()];
            let place = self.whole.address() + (row * output + column) * dtype.size();
            self.device.download(place, &mut bytes)?;
            let found = from_bytes(dtype, &bytes).first().copied().map_or(f64::NAN, f64::from);
            let product = |i| number(SEEDS[1], row * input + i) * number(SEEDS[0], column * input + i);
            let wanted: f64 = (0..input).map(product).sum();
            let apart = (found - wanted).abs();
            worst = if apart.is_finite() { worst.max(apart) } else { f64::INFINITY };
            largest = largest.max(wanted.abs());
        }
        let name = format!("matmul of {} rows with [{output}, {input}], {dtype}", self.most);
        Ok(Check { name, worst, largest, tolerance: checks::tolerance(dtype) })
    }

    fn read(&self, memory: &Memory, first: usize, rows: usize) -> Result<Vec<u8>> {
        let row = self.matrix.output * self.device.dtype().size();
        let mut bytes = vec![0; rows * row];
        self.device.download(memory.address() + first * row, &mut bytes)?;
        Ok(bytes)
    }
}
