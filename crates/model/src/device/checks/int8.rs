//! Proves the arithmetic of int8 for a shape of weights, on made-up rows. Integer sums are exact and the rotation has a
//! fixed order, so a device must give the CPU's bits:
//! - for the rounded rows and their scales,
//! - for a sample of the sums, and for all scaled sums,
//! - for the rounded rows of the fused kernel that reads these sums. Its numbers before the rounding are those of the
//!   separate kernel, which is compared with float64.
//!
//! The rows repeat, so the CPU computes only a few, and yet each row of the step is compared.

use std::ops::Range;

use architecture::{Dtype, ModelShard};
use ops::Int8Matrix;
use pulp::bytemuck::{cast_slice, pod_read_unaligned};

use super::rows::gated_reference;
use super::{Check, KernelComparison, Sample, TestDevice, rms_norm, uniform};
use crate::device::kernels::int8::{Int8Buffers, Int8Kernels, Int8Operand, Terms};
use crate::device::kernels::{Fill, Norm, has_gelu};
use crate::device::{Device, DeviceAddress, Matrix, Memory, WeightShape};
use crate::error::Result;
use crate::footprint::MATMUL_ROWS;
use crate::numbers::{from_bytes, to_bytes};
use crate::weights::MatrixFormat;

/// Number of rows after which they repeat. It is a prime, so that a row differs from those at any power of two.
const PERIOD: usize = 67;
/// Number of columns whose sums the CPU computes.
const SAMPLED_COLUMNS: usize = 17;

/// The kernel that reads the sums of a matmul on the fused route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SumReader {
    Convert,
    Norm,
    Gated { gelu: bool },
}

/// The check of one shape.
struct Int8Check<'a> {
    device: TestDevice<'a>,
    kernels: Int8Kernels<'a>,
    /// The rows that differ from each other. They have the layout of a small step.
    distinct: Terms,
    buffers: Int8Buffers,
    comparisons: Vec<KernelComparison>,
}

/// Checks the matrices of a rank's layers, for the largest step.
///
/// # Errors
/// If the device fails.
pub(crate) fn check_shard(device: &dyn Device, shard: &ModelShard, terms: Terms) -> Result<Vec<Check>> {
    let hidden = shard.config.hidden;
    let gelu = has_gelu(shard);
    let gate_up = WeightShape { output: 2 * shard.intermediate, input: hidden };

    let mut checks = check_shape(device, gate_up, SumReader::Gated { gelu }, terms)?;
    for shape in WeightShape::all(shard).into_iter().filter(|&shape| shape != gate_up) {
        let reader = if shape.output == hidden { SumReader::Norm } else { SumReader::Convert };
        checks.extend(check_shape(device, shape, reader, terms)?);
    }
    Ok(checks)
}

/// Checks each kernel without a model: with all lengths of rotated blocks, and with a row that no shared memory holds.
///
/// # Errors
/// If the device fails.
pub(crate) fn check_kernels(device: &dyn Device) -> Result<Vec<Check>> {
    let terms = Terms { one_term_rows: 5, two_term_rows: 3 };
    let mut checks = Vec::new();
    for (output, input, reader) in [
        (16, 61_424, SumReader::Convert),
        (4_592, 64, SumReader::Norm),
        (2 * 1_008, 64, SumReader::Gated { gelu: false }),
        (2 * 61_424, 16, SumReader::Gated { gelu: true }),
    ] {
        checks.extend(check_shape(device, WeightShape { output, input }, reader, terms)?);
    }
    Ok(checks)
}

fn check_shape(device: &dyn Device, shape: WeightShape, reader: SumReader, terms: Terms) -> Result<Vec<Check>> {
    let WeightShape { output, input } = shape;
    let next_input = match reader {
        SumReader::Convert => 0,
        SumReader::Norm => output,
        SumReader::Gated { .. } => output / 2,
    };

    let padded = terms.count().next_multiple_of(MATMUL_ROWS);
    let rounded = device.allocate(padded * input.max(next_input))?;
    let row_scales = device.allocate(padded * size_of::<f32>())?;
    let sums = device.allocate(padded * output * size_of::<i32>())?;
    let device = TestDevice { device };
    let mut check = Int8Check {
        device,
        kernels: Int8Kernels { kernels: device.kernels(), terms },
        distinct: Terms {
            one_term_rows: terms.one_term_rows.min(PERIOD),
            two_term_rows: terms.two_term_rows.min(PERIOD),
        },
        buffers: Int8Buffers { rounded: rounded.address(), row_scales: row_scales.address(), sums: sums.address() },
        comparisons: Vec::new(),
    };

    check.run(shape, reader, next_input)?;
    let kernel = format!("int8 with weights [{output}, {input}]:");
    Ok(check.comparisons.iter().map(|comparison| comparison.evaluate(&kernel, Dtype::Bf16)).collect())
}

// === impl Int8Check ===

impl Int8Check<'_> {
    fn run(&mut self, shape: WeightShape, reader: SumReader, next_input: usize) -> Result<()> {
        let WeightShape { output, input } = shape;
        // the bytes of random numbers in bf16 serve as integers
        let count = output * input / Dtype::Bf16.size();
        let weight = self.device.allocate(count)?;
        self.device.kernels().fill(&Fill { out: weight.address(), count, seed: 1, scale: 1.0, offset: 0.0 })?;

        // these give products near 1, where activations bend
        let scale = |column| (1.0 + uniform(2, column)) as f32 / (2000.0 * (input as f32).sqrt());
        let scales: Vec<f32> = (0..output as u64).map(scale).collect();
        let scale_memory = self.device.upload_f32(&scales)?;
        let factors = self.device.random_f32(3, input)?;
        let matrix = Matrix {
            scales: scale_memory.address(),
            input_factors: factors.address(),
            ..Matrix::new(weight.address(), shape, MatrixFormat::Int8)
        };

        let rounded = self.check_rounding(&matrix, &factors)?;
        let sums = self.kernels.multiply(&matrix, self.buffers)?;
        let products = self.check_sums(&matrix, &rounded, &scales)?;

        let scaled = self.device.allocate(self.kernels.terms.rows() * output)?;
        let scaled_rows = Int8Operand::bf16(scaled.address(), output);
        self.kernels.convert(sums, scaled_rows)?;
        self.compare("scaled rows", scaled.address(), &products, self.distinct.rows())?;

        if reader == SumReader::Convert {
            return Ok(());
        }
        self.check_reader(reader, [scaled_rows, sums], &from_bytes(Dtype::Bf16, &products), next_input)
    }

    /// Rounds made-up rows for a matrix, and returns the CPU's result.
    fn check_rounding(&mut self, matrix: &Matrix, factors: &Sample) -> Result<Int8Matrix> {
        let width = matrix.input;
        let value = |index: usize| {
            // the rows have different sizes, and a few large numbers
            let size = (1 + index / width % 5) as f64 * if index.is_multiple_of(301) { 20.0 } else { 1.0 };
            (uniform(4, index as u64) * size) as f32
        };
        let x = to_bytes(Dtype::Bf16, (0..self.distinct.rows() * width).map(value));

        let memory = self.upload_rows(&x)?;
        self.kernels.convert(Int8Operand::bf16(memory.address(), width), self.buffers.input_of(matrix))?;
        self.compare_rounded("rounded", &from_bytes(Dtype::Bf16, &x), factors)
    }

    /// Compares a sample of the sums. Returns the distinct rows that the CPU computes from the device's sums, in bf16.
    fn check_sums(&mut self, matrix: &Matrix, x: &Int8Matrix, scales: &[f32]) -> Result<Vec<u8>> {
        let Matrix { output, input, .. } = *matrix;
        let sums = self.download_distinct(self.buffers.sums, output * size_of::<i32>(), self.distinct.count())?;
        let sum = |term: usize, column: usize| pod_read_unaligned::<i32>(&sums[4 * (term * output + column)..][..4]);

        let mut wrong_sums = 0;
        let mut weights = vec![0; input];
        for column in (0..SAMPLED_COLUMNS).map(|sample| sample * (output - 1) / (SAMPLED_COLUMNS - 1)) {
            self.device.device.download(matrix.weight + column * input, &mut weights)?;
            for (term, integers) in x.integers.chunks_exact(input).enumerate() {
                let products = integers.iter().zip(&weights).map(|(&x, &w)| i32::from(x) * i32::from(w as i8));
                wrong_sums += usize::from(products.sum::<i32>() != sum(term, column));
            }
        }
        self.comparisons.push(KernelComparison::none_of("sums that differ from the CPU's", wrong_sums));

        let Terms { one_term_rows, two_term_rows } = self.distinct;
        let term = |term: usize, column: usize| sum(term, column) as f32 * (x.scales[term] * scales[column]);
        let product = |index: usize| {
            let row = index / output;
            let first = term(row, index % output);
            if row < one_term_rows { first } else { first + term(row + two_term_rows, index % output) }
        };
        Ok(to_bytes(Dtype::Bf16, (0..self.distinct.rows() * output).map(product)))
    }

    /// Runs a kernel on the scaled rows, whose distinct numbers are `products`, and then fused on their sums.
    fn check_reader(
        &mut self,
        reader: SumReader,
        [scaled, sums]: [Int8Operand; 2],
        products: &[f32],
        width: usize,
    ) -> Result<()> {
        // these are the weights of both norms too
        let factors = self.device.random_f32(5, width)?;
        let residual: Vec<f32> = (0..products.len() as u64).map(|index| uniform(6, index) as f32).collect();
        let residual_memory =
            (reader == SumReader::Norm).then(|| self.upload_rows(cast_slice(&residual))).transpose()?;
        let norm = Norm {
            residual: residual_memory.as_ref().map_or(DeviceAddress::NONE, Memory::address),
            branch_weight: factors.address(),
            weight: factors.address(),
            ..Norm::new(DeviceAddress::NONE, width, 1e-6)
        };
        let kernels = self.kernels;
        let launch = |input, out| match reader {
            SumReader::Gated { gelu } => kernels.gated(input, out, gelu),
            _ => kernels.norm(&norm, input, out),
        };

        let out = self.device.allocate(kernels.terms.rows() * width)?;
        launch(scaled, Int8Operand::bf16(out.address(), width))?;
        let found = self.download_distinct(out.address(), width * Dtype::Bf16.size(), self.distinct.rows())?;
        self.compare("rows of the next kernel", out.address(), &found, self.distinct.rows())?;

        let products: Vec<f64> = products.iter().copied().map(f64::from).collect();
        let reference = match reader {
            SumReader::Gated { gelu } => gated_reference(&products, width, gelu),
            _ => norm_reference(&products, &residual, &factors.values),
        };
        let found = from_bytes(Dtype::Bf16, &found);
        let computed = found.iter().copied().map(f64::from).collect();
        self.comparisons.push(KernelComparison::new("the next kernel", computed, reference));

        launch(sums, self.buffers.rounded_rows(factors.address(), width))?;
        self.compare_rounded("fused", &found, &factors).map(drop)
    }

    /// Compares the rounded rows on the device with the CPU's rounding of the distinct rows `x`, and returns that.
    fn compare_rounded(&mut self, kind: &str, x: &[f32], factors: &Sample) -> Result<Int8Matrix> {
        let factors: Vec<f32> = factors.values.iter().map(|&factor| factor as f32).collect();
        let expected = Int8Matrix::round(x, &factors, self.distinct.two_term_rows);

        let terms = self.distinct.count();
        self.compare(&format!("{kind} rows"), self.buffers.rounded, cast_slice(&expected.integers), terms)?;
        self.compare(&format!("{kind} rows' scales"), self.buffers.row_scales, cast_slice(&expected.scales), terms)?;
        Ok(expected)
    }

    /// Counts the rows that do not have the bytes of the `count` distinct rows or terms in `expected`.
    fn compare(&mut self, name: &str, from: DeviceAddress, expected: &[u8], count: usize) -> Result<()> {
        let row_bytes = expected.len() / count;
        let mut found = Vec::new();
        let mut wrong_rows = 0;
        for (first, distinct) in self.runs(count) {
            found.resize(distinct.len() * row_bytes, 0);
            self.device.device.download(from + first * row_bytes, &mut found)?;
            let expected = expected[distinct.start * row_bytes..].chunks(row_bytes);
            wrong_rows += found.chunks(row_bytes).zip(expected).filter(|(found, expected)| found != expected).count();
        }
        self.comparisons.push(KernelComparison::none_of(&format!("{name} with wrong bits"), wrong_rows));
        Ok(())
    }

    /// Fills a step with repetitions of the distinct rows.
    fn upload_rows(&self, distinct_rows: &[u8]) -> Result<Memory> {
        let row_bytes = distinct_rows.len() / self.distinct.rows();
        let memory = self.device.device.allocate(self.kernels.terms.rows() * row_bytes)?;
        for (first, distinct) in self.runs(self.distinct.rows()) {
            let bytes = &distinct_rows[distinct.start * row_bytes..distinct.end * row_bytes];
            self.device.device.upload(memory.address() + first * row_bytes, bytes)?;
        }
        Ok(memory)
    }

    /// Downloads the first occurrence of each of `count` distinct rows or terms.
    fn download_distinct(&self, from: DeviceAddress, row_bytes: usize, count: usize) -> Result<Vec<u8>> {
        let mut runs = self.runs(count);
        runs.dedup_by_key(|(_, distinct)| distinct.start);

        let mut bytes = vec![0; count * row_bytes];
        for (first, distinct) in runs {
            let to = &mut bytes[distinct.start * row_bytes..distinct.end * row_bytes];
            self.device.device.download(from + first * row_bytes, to)?;
        }
        Ok(bytes)
    }

    /// Splits the step into repetitions of the first `count` distinct terms. Returns the first term of each in the step,
    /// and the distinct terms that it repeats.
    fn runs(&self, count: usize) -> Vec<(usize, Range<usize>)> {
        let Terms { one_term_rows, two_term_rows } = self.kernels.terms;
        let mut runs = Vec::new();
        let mut first = 0;
        let mut first_distinct = 0;
        for len in [one_term_rows, two_term_rows, two_term_rows] {
            for offset in (0..len).step_by(PERIOD) {
                runs.push((first + offset, first_distinct..first_distinct + PERIOD.min(len - offset)));
            }
            first += len;
            first_distinct += len.min(PERIOD);
        }
        runs.retain(|(_, distinct)| distinct.start < count);
        runs
    }
}

/// Returns norm(residual + norm(x)) for each row, with the same weights in both norms.
fn norm_reference(x: &[f64], residual: &[f32], weight: &[f64]) -> Vec<f64> {
    let mut reference = Vec::new();
    for (x, residual) in x.chunks_exact(weight.len()).zip(residual.chunks_exact(weight.len())) {
        let sum: Vec<f64> =
            rms_norm(x, weight).iter().zip(residual).map(|(x, &residual)| x + f64::from(residual)).collect();
        reference.extend(rms_norm(&sum, weight));
    }
    reference
}
