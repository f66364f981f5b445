//! Converts the little-endian numbers of a file, and checks that they are finite.

use half::f16;
use safetensors::Dtype;

/// A number in memory: an f32, or the bits of an f16 or bf16.
pub(super) trait WeightNumber: Copy + Default + Send + Sync {
    /// Reads little-endian numbers. Returns false if one of them is not finite.
    fn read(dtype: Dtype, bytes: &[u8], values: &mut [Self]) -> bool;
}

impl WeightNumber for f32 {
    fn read(dtype: Dtype, bytes: &[u8], values: &mut [Self]) -> bool {
        convert(dtype, bytes, values)
    }
}

impl WeightNumber for u16 {
    /// The numbers must have the same format in the file.
    fn read(dtype: Dtype, bytes: &[u8], values: &mut [Self]) -> bool {
        decode_all(bytes, values, Self::from_le_bytes, |_| true) && all_finite(dtype, bytes)
    }
}

/// Converts little-endian numbers to f32. Returns false if one of them is not finite.
pub(super) fn convert(dtype: Dtype, bytes: &[u8], values: &mut [f32]) -> bool {
    match dtype {
        // faster than `to_f32`, which has a branch for NaN
        Dtype::BF16 => {
            decode_all(bytes, values, |b| f32::from_bits(u32::from(u16::from_le_bytes(b)) << 16), |_| true);
            all_finite(dtype, bytes)
        }
        Dtype::F16 => decode_all(bytes, values, |b: [u8; 2]| f16::from_le_bytes(b).to_f32(), f32::is_finite),
        _ => decode_all(bytes, values, f32::from_le_bytes, f32::is_finite),
    }
}

/// Converts numbers. Returns false if `is_valid` is false for one of them.
fn decode_all<T: Copy, const SIZE: usize>(
    bytes: &[u8],
    values: &mut [T],
    decode: impl Fn([u8; SIZE]) -> T,
    is_valid: impl Fn(T) -> bool,
) -> bool {
    let mut valid = true;
    for (value, &bytes) in values.iter_mut().zip(bytes.as_chunks::<SIZE>().0) {
        *value = decode(bytes);
        valid &= is_valid(*value);
    }
    valid
}

/// Returns true if no number has an exponent of all ones.
pub(super) fn all_finite(dtype: Dtype, bytes: &[u8]) -> bool {
    match dtype {
        Dtype::BF16 => none_matches(bytes, |b| u16::from_le_bytes(b) & 0x7f80 == 0x7f80),
        Dtype::F16 => none_matches(bytes, |b| u16::from_le_bytes(b) & 0x7c00 == 0x7c00),
        _ => none_matches(bytes, |b| u32::from_le_bytes(b) & 0x7f80_0000 == 0x7f80_0000),
    }
}

/// Returns true if `predicate` is false for all numbers. Checks all of them without an early exit, because this is
/// faster.
fn none_matches<const SIZE: usize>(bytes: &[u8], predicate: impl Fn([u8; SIZE]) -> bool) -> bool {
    !bytes.as_chunks().0.iter().fold(false, |found, &bytes| found | predicate(bytes))
}
