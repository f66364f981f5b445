//! The arguments of the kernels for int8, with the same fields as in kernels/int8_args.h, and functions that launch them.
//!
//! Each kernel reads rows in bf16 or the sums of a matmul, and writes rows in bf16 or the rounded input of a matmul.
//! Their bits do not depend on these formats, so a kernel that takes sums and rounds equals three separate ones.

use architecture::{Dtype, ModelShard};

use super::{Arguments, Gather, KernelWord, Kernels, Norm, ROW_BLOCK_THREADS, WARP_THREADS, count_present};
use crate::device::{DeviceAddress, Launch, Matrix, OperationCost};
use crate::error::{Error, Result};

/// The names of the kernels.
#[cfg(feature = "cuda")]
pub(crate) const INT8_KERNELS: [&str; 4] = ["convert_int8", "gated_int8", NORM_KERNEL, "gather_int8"];

const NORM_KERNEL: &str = "norm_int8";

/// Number of columns that a warp takes at a time.
const SPAN: usize = 512;
/// Number of spans for each warp. With fewer, a multiprocessor would lack the registers for several rows.
const WARP_SPANS: usize = 4;
const MAX_WARPS: usize = 16;

/// Rows in a device's memory, in one of the formats of these kernels.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Int8Operand {
    values: DeviceAddress,
    /// The scale of each term; [`DeviceAddress::NONE`] for bf16.
    row_scales: DeviceAddress,
    /// The scales of the columns of sums, or the factors of the columns of rounded rows.
    columns: DeviceAddress,
    width: usize,
}

/// The numbers of rows of a launch. The rows with two terms come last, and their second terms follow them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Terms {
    pub(crate) one_term_rows: usize,
    pub(crate) two_term_rows: usize,
}

/// Launches kernels and matmuls for some rows.
#[derive(Clone, Copy)]
pub(crate) struct Int8Kernels<'a> {
    pub(crate) kernels: Kernels<'a>,
    pub(crate) terms: Terms,
}

/// The buffers of a matmul. The next one uses them again.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Int8Buffers {
    /// [terms, input], int8.
    pub(crate) rounded: DeviceAddress,
    /// The scale of each term, f32.
    pub(crate) row_scales: DeviceAddress,
    /// [terms, output], int32.
    pub(crate) sums: DeviceAddress,
}

// === impl Int8Operand ===

impl Int8Operand {
    pub(crate) fn bf16(values: DeviceAddress, width: usize) -> Self {
        Self { values, row_scales: DeviceAddress::NONE, columns: DeviceAddress::NONE, width }
    }

    fn has_integers(self) -> bool {
        self.row_scales != DeviceAddress::NONE
    }

    /// Returns the size of the rows, if their integers have `integer_bytes`.
    fn bytes(self, terms: Terms, integer_bytes: usize) -> usize {
        self.width * if self.has_integers() { terms.count() * integer_bytes } else { terms.rows() * Dtype::Bf16.size() }
    }

    fn words(self) -> [u64; 4] {
        [self.values.0, self.row_scales.0, self.columns.0, self.width.to_word()]
    }
}

// === impl Terms ===

impl Terms {
    /// Describes rows that all have one term.
    pub(crate) fn single(rows: usize) -> Self {
        Self { one_term_rows: rows, two_term_rows: 0 }
    }

    pub(crate) fn rows(self) -> usize {
        self.one_term_rows + self.two_term_rows
    }

    /// Returns the number of rows of the matmul.
    pub(crate) fn count(self) -> usize {
        self.rows() + self.two_term_rows
    }
}

// === impl Int8Buffers ===

impl Int8Buffers {
    /// Returns the place of a matrix's rounded input.
    pub(crate) fn input_of(self, matrix: &Matrix) -> Int8Operand {
        self.rounded_rows(matrix.input_factors, matrix.input)
    }

    /// Returns the place of rows that are rounded after these factors.
    pub(crate) fn rounded_rows(self, factors: DeviceAddress, width: usize) -> Int8Operand {
        Int8Operand { values: self.rounded, row_scales: self.row_scales, columns: factors, width }
    }
}

// === impl Int8Kernels ===

impl Int8Kernels<'_> {
    /// Multiplies the rounded input with its matrix. Returns the sums.
    pub(crate) fn multiply(&self, matrix: &Matrix, buffers: Int8Buffers) -> Result<Int8Operand> {
        let Int8Buffers { rounded, row_scales, sums } = buffers;
        self.kernels.device.matmul(matrix, rounded, self.terms.count(), sums)?;
        Ok(Int8Operand { values: sums, row_scales, columns: matrix.scales, width: matrix.output })
    }

    /// Rounds rows, or scales sums.
    pub(crate) fn convert(&self, input: Int8Operand, out: Int8Operand) -> Result<()> {
        self.launch("convert_int8", [input, out], &[], 0)
    }

    /// Computes activation(gate) * up. The activation is GELU or SiLU.
    pub(crate) fn gated(&self, gate_up: Int8Operand, out: Int8Operand, gelu: bool) -> Result<()> {
        self.launch("gated_int8", [gate_up, out], &[gelu.to_word()], 0)
    }

    /// Computes a norm whose residual stream is in f32. `input` and `out` replace its own `x` and `out`.
    pub(crate) fn norm(&self, norm: &Norm, input: Int8Operand, out: Int8Operand) -> Result<()> {
        let Norm { parts, part_stride, residual, residual_out, branch_weight, weight, hidden, eps, .. } = *norm;
        let addresses = [residual, residual_out, branch_weight, weight].map(KernelWord::to_word);
        let words = [&[parts.to_word(), part_stride.to_word()], &addresses[..], &[eps.to_word()]].concat();

        let column_bytes =
            (parts - 1) * Dtype::Bf16.size() + count_present([residual, residual_out]) * size_of::<f32>();
        self.launch(NORM_KERNEL, [input, out], &words, self.terms.rows() * hidden * column_bytes)
    }

    /// Launches a kernel with a block for each row. `words` are its other arguments, and `other_bytes` their traffic.
    fn launch(&self, kernel: &str, [input, out]: [Int8Operand; 2], words: &[u64], other_bytes: usize) -> Result<()> {
        let terms = self.terms;
        let scratch_bytes = MAX_WARPS * size_of::<f32>();
        let with_row = scratch_bytes + out.width * size_of::<f32>();
        // the row of a norm fits on every GPU
        let keeps_row =
            kernel == NORM_KERNEL || out.has_integers() && with_row <= self.kernels.device.max_shared_bytes();

        // a row that is not kept is computed again for each of its terms
        let input_bytes = input.bytes(terms, size_of::<i32>());
        let mut bytes = input_bytes + out.bytes(terms, size_of::<i8>()) + other_bytes;
        if out.has_integers() && !keeps_row {
            bytes += input_bytes + input.bytes(Terms { one_term_rows: 0, ..terms }, size_of::<i32>());
        }

        let sizes = [terms.one_term_rows.to_word(), terms.two_term_rows.to_word(), keeps_row.to_word()];
        self.kernels.launch_unless_empty(&Launch {
            kernel,
            grid: [terms.rows(), 1],
            threads: out.width.div_ceil(WARP_SPANS * SPAN).min(MAX_WARPS) * WARP_THREADS,
            shared_bytes: if keeps_row { with_row } else { scratch_bytes },
            arguments: &[&input.words(), &out.words(), &sizes[..], words].concat(),
            cost: OperationCost::moving(bytes),
        })
    }
}

// === impl Kernels ===

impl Kernels<'_> {
    /// Does the work of [`Self::norm`] with a residual stream in f32.
    pub(crate) fn norm_with_f32_residual(&self, norm: &Norm, rows: usize) -> Result<()> {
        let kernels = Int8Kernels { kernels: *self, terms: Terms::single(rows) };
        kernels.norm(norm, Int8Operand::bf16(norm.x, norm.hidden), Int8Operand::bf16(norm.out, norm.hidden))
    }

    /// Does the work of [`Self::gather`] from f32 to bf16.
    pub(crate) fn gather_from_f32(&self, gather: &Gather, count: usize) -> Result<()> {
        self.launch_unless_empty(&Launch {
            kernel: "gather_int8",
            grid: [count, 1],
            threads: ROW_BLOCK_THREADS,
            shared_bytes: 0,
            arguments: &gather.words(),
            cost: OperationCost::moving(count * gather.width * (size_of::<f32>() + Dtype::Bf16.size())),
        })
    }
}

/// Refuses a model whose rows would not be aligned as cuBLASLt and the kernels need it.
///
/// # Errors
/// [`Error::Device`] naming the matrix.
pub(crate) fn check_widths(shard: &ModelShard) -> Result<()> {
    let fits = |&(output, input): &(usize, usize)| output.is_multiple_of(4) && input.is_multiple_of(16);
    let Some((output, input)) = shard.matrix_shapes().into_iter().find(|shape| !fits(shape)) else { return Ok(()) };
    Err(Error::Device(format!(
        "each rank has a matrix with {input} inputs and {output} outputs, but int8 on GPUs needs multiples of 16 and of \
         4: choose dtype bf16{}",
        if shard.world_size > 1 { ", or fewer ranks" } else { "" }
    )))
}
