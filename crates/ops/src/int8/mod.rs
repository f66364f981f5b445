//! The operands of a matmul in 8-bit integers. A few large inputs would leave no bits for the others, so both operands
//! are first changed in ways that keep their product:
//!
//! 1. Each input is divided by a factor, and its weights are multiplied with it ([`balance`]).
//! 2. Both are rotated by Hadamard matrices, which spread a large number over its block ([`rotation`]).
//! 3. Both are rounded to the nearest integer, with one scale for each row and one for each column of the product.
//!
//! The sums over the whole depth are exact in 32 bits, so no kernel can change them. The last [`rows`] may have a second
//! term, their rounded remainder. A row with NaN or infinity gives a row of NaN.
//!
//! The idea of the first step is that of SmoothQuant (Xiao et al. 2023), and of the second that of QuaRot (Ashkboos et
//! al. 2024).

mod balance;
mod kernel;
mod product;
mod rotation;
mod row_major;
mod rows;
#[cfg(target_arch = "x86_64")]
mod vnni;
mod weights;
#[cfg(target_arch = "x86_64")]
mod winograd;

pub use self::balance::{MatrixSizes, balance};
pub use self::kernel::int8_instructions;
pub(super) use self::product::{Int8Product, WIDENED_PAIRS};
pub use self::rotation::{input_factors, weight_factors};
pub use self::row_major::Int8Matrix;
pub(super) use self::rows::{Int8Rows, Int8Strips};
pub(super) use self::weights::Int8Weights;
pub use self::weights::int8_bytes;

/// The raised bytes of each row of a strip, for one chunk of the depth. They have the order of the weights' bytes.
type ByteChunk = [i32; crate::tile::STRIP_ROWS];

/// The integer that the largest magnitude of a row or a column becomes.
const MAX_INTEGER: i16 = 127;
/// The number that is added to those of a row for a tile that needs unsigned bytes.
const ROW_OFFSET: i32 = 128;
/// Largest depth whose sums fit 32 bits.
pub const INT8_MAX_DEPTH: usize = i32::MAX as usize / MAX_INTEGER.pow(2) as usize;

#[cfg(test)]
mod tests;
