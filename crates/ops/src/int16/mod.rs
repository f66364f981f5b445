//! The operands of a matmul in 16-bit integers, of which a processor multiplies twice as many as in f32.
//!
//! The depth is divided into blocks. Each block of a row, and of a column of the weights, has its own scale
//! ([`rounding`]). The dot product of two blocks is exact in 32 bits, so it is the same in any order and with any
//! instructions ([`tile`]). It is then scaled to f32, and takes the place of a chain in the matmul's fixed order of sums.
//!
//! Blocks never cross the part of a rank. A block with NaN or infinity makes
//! its row NaN.

mod blocks;
#[cfg(target_arch = "aarch64")]
mod i8mm;
mod instructions;
mod rounding;
mod rows;
mod selection;
mod terms;
mod tile;
mod weights;
#[cfg_attr(not(target_arch = "x86_64"), allow(dead_code, reason = "only Zen 5 selects it"))]
mod winograd;

pub use self::blocks::int16_bytes;
pub(super) use self::blocks::{Blocks, MAX_BLOCK_LEN};
pub(super) use self::rounding::{Limit, Scaling, round_vector};
pub(super) use self::rows::{CHUNK_LEN, Int16Rows, RoundedStrip, RowStrips, padded};
pub(super) use self::selection::{add_product, prefers_winograd};
pub use self::selection::{int16_instructions, int16_outruns_f32};
pub(super) use self::tile::{BlockProduct, Target, to_f32s};
pub(super) use self::weights::{Int16Weights, WeightBlock, pair};

#[cfg(test)]
mod tests;
