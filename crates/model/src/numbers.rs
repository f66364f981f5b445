//! Conversion of numbers between f32 and the bytes of a device's dtype.

use architecture::Dtype;
use half::{bf16, f16};

/// Rounds numbers to `dtype` and returns their bytes.
pub(crate) fn to_bytes(dtype: Dtype, values: impl IntoIterator<Item = f32>) -> Vec<u8> {
    let values = values.into_iter();
    match dtype {
        Dtype::F32 => values.flat_map(f32::to_ne_bytes).collect(),
        Dtype::F16 => values.flat_map(|x| f16::from_f32(x).to_ne_bytes()).collect(),
        Dtype::Bf16 => values.flat_map(|x| bf16::from_f32(x).to_ne_bytes()).collect(),
    }
}

/// Converts the bytes of a device's numbers to f32.
pub(crate) fn from_bytes(dtype: Dtype, bytes: &[u8]) -> Vec<f32> {
    match dtype {
        Dtype::F32 => bytes.as_chunks().0.iter().map(|&b| f32::from_ne_bytes(b)).collect(),
        Dtype::F16 => bytes.as_chunks().0.iter().map(|&b| f16::from_ne_bytes(b).to_f32()).collect(),
        Dtype::Bf16 => bytes.as_chunks().0.iter().map(|&b| bf16::from_ne_bytes(b).to_f32()).collect(),
    }
}
