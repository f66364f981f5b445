//! Compares the kernels that compute each row on its own with float64: embedding, gather, activation, matmul, norm and
//! rotary embedding.

use super::{KernelComparison, TestDevice, rms_norm};
use crate::device::kernels::{Embed, Gated, Gather, Norm, Rope, RopeTable};
use crate::device::{DeviceAddress, Matrix, WeightShape, hash};
use crate::error::Result;
use crate::footprint::{CHECKSUM_BYTES, MATMUL_ROWS};
use crate::weights::MatrixFormat;

/// The parameters of a check of the norm.
#[derive(Clone, Copy)]
pub(super) struct NormCase {
    pub(super) name: &'static str,
    pub(super) hidden: usize,
    /// Number of partial results that are added up first.
    pub(super) parts: usize,
    pub(super) with_residual: bool,
    pub(super) with_branch_norm: bool,
}

/// The parameters of a check of the rotary embedding.
#[derive(Clone, Copy)]
pub(super) struct RopeCase {
    pub(super) head_dim: usize,
    /// Number of elements of a head that are rotated.
    pub(super) rotated: usize,
    pub(super) biased: bool,
    pub(super) normed: bool,
}

impl TestDevice<'_> {
    pub(super) fn check_embed(&self) -> Result<Vec<KernelComparison>> {
        let vocab = 50;
        let hidden = 192;
        let scale = 13.5;
        let tokens: Vec<u32> = (0..37).map(|i| i * 7 % 50).collect();
        let weight = self.random(1, vocab * hidden, 2.0)?;
        let token_memory = self.upload_words(&tokens)?;
        let out = self.allocate(tokens.len() * hidden)?;
        let mut checksum_bytes = vec![0; tokens.len() * CHECKSUM_BYTES];
        let checksums = self.upload(&checksum_bytes)?;

        let embed = Embed {
            tokens: token_memory.address(),
            weight: weight.address(),
            out: out.address(),
            hidden,
            scale,
            checksums: checksums.address(),
        };
        self.kernels().embed(&embed, tokens.len())?;
        let computed = self.download(&out, tokens.len() * hidden)?;
        self.device.download(checksums.address(), &mut checksum_bytes)?;

        let embedding = |&token: &u32| &weight.values[token as usize * hidden..][..hidden];
        let reference = tokens.iter().flat_map(embedding).map(|x| x * scale).collect();
        let expected_checksums =
            computed.chunks_exact(hidden).zip(&tokens).map(|(row, &token)| row_checksum(row, token));
        let checksums_match =
            checksum_bytes.as_chunks().0.iter().map(|bytes| u64::from_ne_bytes(*bytes)).eq(expected_checksums);
        Ok(vec![
            KernelComparison::condition("checksums", checksums_match),
            KernelComparison::new("of rows", computed, reference),
        ])
    }

    pub(super) fn check_gather(&self) -> Result<Vec<KernelComparison>> {
        let width = 64;
        let rows = [3u32, 11, 4, 19, 0];
        let x = self.random(2, 20 * width, 1.0)?;
        let row_memory = self.upload_words(&rows)?;
        let out = self.allocate(rows.len() * width)?;

        // the first call fills the rows outside of its range with zeros, the second one keeps them
        for (first, end, leave) in [(2, 5, false), (10, 12, true)] {
            let gather = Gather {
                x: x.address(),
                rows: row_memory.address(),
                out: out.address(),
                width,
                stride: width,
                first,
                end,
                leave,
            };
            self.kernels().gather(&gather, rows.len())?;
        }

        let expected = |row: u32, column: usize| match row {
            2..5 | 10..12 => x.values[row as usize * width + column],
            _ => 0.0,
        };
        let reference = rows.iter().flat_map(|&row| (0..width).map(move |column| expected(row, column))).collect();
        self.compare("of rows", &out, reference)
    }

    pub(super) fn check_gated(&self, name: &str, gelu: bool) -> Result<Vec<KernelComparison>> {
        let rows = 3;
        let width = 2064;
        let gate_up = self.random(3, rows * 2 * width, 12.0)?;
        let out = self.allocate(rows * width)?;

        self.kernels().gated(&Gated { gate_up: gate_up.address(), out: out.address(), width, gelu }, rows)?;

        self.compare(name, &out, gated_reference(&gate_up.values, width, gelu))
    }

    pub(super) fn check_matmul(&self, rows: usize, output: usize, input: usize) -> Result<Vec<KernelComparison>> {
        let padded_rows = rows.next_multiple_of(MATMUL_ROWS);
        let weight = self.random(4, output * input, 1.0)?;
        let x = self.random(5, padded_rows * input, 1.0)?;
        let out = self.allocate(padded_rows * output)?;

        let matrix =
            Matrix::new(weight.address(), WeightShape { output, input }, MatrixFormat::Float(self.device.dtype()));
        self.device.matmul(&matrix, x.address(), rows, out.address())?;

        let mut reference = Vec::new();
        for row in x.values.chunks_exact(input).take(rows) {
            for weights in weight.values.chunks_exact(input) {
                reference.push(row.iter().zip(weights).map(|(x, w)| x * w).sum());
            }
        }
        self.compare(format!("of {rows} rows"), &out, reference)
    }

    pub(super) fn check_norm(&self, case: NormCase) -> Result<Vec<KernelComparison>> {
        let NormCase { name, hidden, parts, with_residual, with_branch_norm } = case;
        let rows = 5;
        let x = self.random(6, parts * rows * hidden, 3.0)?;
        let residual = self.random(7, rows * hidden, 5.0)?;
        let branch_weight = self.random_f32(8, hidden)?;
        let weight = self.random_f32(9, hidden)?;
        let out = self.allocate(rows * hidden)?;

        let residual_address = if with_residual { residual.address() } else { DeviceAddress::NONE };
        let norm = Norm {
            x: x.address(),
            parts,
            part_stride: rows * hidden,
            residual: residual_address,
            residual_out: residual_address,
            branch_weight: if with_branch_norm { branch_weight.address() } else { DeviceAddress::NONE },
            weight: weight.address(),
            out: out.address(),
            hidden,
            eps: 1e-6,
        };
        self.kernels().norm(&norm, rows)?;

        let mut reference = Vec::new();
        for row in 0..rows {
            let sum_of_parts =
                |column: usize| (0..parts).map(|part| x.values[(part * rows + row) * hidden + column]).sum();
            let mut values: Vec<f64> = (0..hidden).map(sum_of_parts).collect();
            if with_branch_norm {
                values = rms_norm(&values, &branch_weight.values);
            }
            if with_residual {
                values
                    .iter_mut()
                    .zip(&residual.values[row * hidden..])
                    .for_each(|(value, residual)| *value += residual);
            }
            reference.extend(rms_norm(&values, &weight.values));
        }
        self.compare(name, &out, reference)
    }

    pub(super) fn check_rope(&self, case: RopeCase) -> Result<Vec<KernelComparison>> {
        let RopeCase { head_dim, rotated, biased, normed } = case;
        let positions = [0u32, 1, 77, 4095, 8191];
        let rows = positions.len();
        let heads = 3;
        let stride = 4 * head_dim;
        let frequencies: Vec<f32> =
            (0..rotated / 2).map(|pair| 1e4f32.powf(-2.0 * pair as f32 / rotated as f32)).collect();

        let x = self.random(13, rows * stride, 2.0)?;
        let weight = self.random_f32(14, head_dim)?;
        let bias = self.random_f32(18, heads * head_dim)?;
        let frequency_memory = self.upload_f32(&frequencies)?;
        let position_memory = self.upload_words(&positions)?;
        let table = self.upload_f32(&vec![0.0; rows * head_dim])?;

        let rope_table = RopeTable {
            positions: position_memory.address(),
            inverse_frequencies: frequency_memory.address(),
            table: table.address(),
            pairs: rotated / 2,
        };
        self.kernels().rope_table(&rope_table, rows)?;
        let rope = Rope {
            x: x.address(),
            stride,
            table: table.address(),
            heads,
            head_dim,
            rotated,
            bias: if biased { bias.address() } else { DeviceAddress::NONE },
            weight: if normed { weight.address() } else { DeviceAddress::NONE },
            eps: 1e-6,
        };
        self.kernels().rope(&rope, rows)?;

        let mut reference = x.values.clone();
        for (row, &position) in positions.iter().enumerate() {
            for index in 0..heads {
                let head = &mut reference[row * stride + index * head_dim..][..head_dim];
                if biased {
                    head.iter_mut().zip(&bias.values[index * head_dim..]).for_each(|(x, bias)| *x += bias);
                }
                if normed {
                    head.copy_from_slice(&rms_norm(head, &weight.values));
                }
                rotate(&mut head[..rotated], position, &frequencies);
            }
        }

        let bias_label = if biased { ", biased" } else { "" };
        let norm_label = if normed { ", normed" } else { "" };
        self.compare(format!("of {rotated} in {head_dim}{bias_label}{norm_label}"), &x.memory, reference)
    }
}

/// Returns the checksum of a token's embedding. The token's id is hashed like one more element of its row.
fn row_checksum(row: &[f64], token: u32) -> u64 {
    let elements = row.iter().map(|x| (*x as f32).to_bits()).chain([token]);
    let hashes = elements.enumerate().map(|(index, bits)| hash::random_bits((index as u64) << 32 | u64::from(bits), 0));
    hashes.fold(0, u64::wrapping_add)
}

/// Rotates the pairs (i, i + half) of a head. The angle is a product of f32 numbers, as in transformers.
fn rotate(head: &mut [f64], position: u32, frequencies: &[f32]) {
    let half = head.len() / 2;
    for (i, frequency) in frequencies.iter().enumerate() {
        let (sine, cosine) = f64::from(position as f32 * frequency).sin_cos();
        let first = head[i];
        let second = head[half + i];
        head[i] = first * cosine - second * sine;
        head[half + i] = second * cosine + first * sine;
    }
}

/// Returns activation(gate) * up for rows of gate and up side by side.
pub(super) fn gated_reference(gate_up: &[f64], width: usize, gelu: bool) -> Vec<f64> {
    let activation = |x: f64| {
        if gelu {
            0.5 * x * (1.0 + ((2.0 / std::f64::consts::PI).sqrt() * (x + 0.044715 * x.powi(3))).tanh())
        } else {
            x / (1.0 + (-x).exp())
        }
    };
    let mut reference = Vec::new();
    for row in gate_up.chunks_exact(2 * width) {
        let (gates, ups) = row.split_at(width);
        reference.extend(gates.iter().zip(ups).map(|(&gate, up)| activation(gate) * up));
    }
    reference
}
