//! The matmul and the softmax of attention.

use candle_core::{Device, Result, Storage, Tensor};
use candle_nn::ops::softmax_last_dim;
use ops::{Matrix, PackedRows, StripWeights, softmax_rows};

/// The source of both. Each computes in f32.
#[derive(Clone, Copy)]
pub(crate) enum Kernels {
    /// Those whose bits the fingerprint of the dtype f32 stands for.
    Candle,
    /// The faster ones.
    Ops,
}

impl Kernels {
    /// Returns the product of two matrices, row after row.
    pub(crate) fn product(self, a: &Tensor, b: &Tensor) -> Result<Vec<f32>> {
        match self {
            Self::Candle => a.matmul(b)?.flatten_all()?.to_vec1(),
            Self::Ops => {
                let weights = with_matrix(b, StripWeights::from_matrix)?;
                with_matrix(a, |a| weights.product(PackedRows::default().pack_matrix(a)))
            }
        }
    }

    /// Returns the softmax of each row of the scaled scores.
    pub(crate) fn softmax(self, mut scores: Vec<f32>, columns: usize, scale: f32) -> Result<Tensor> {
        let shape = (scores.len() / columns, columns);
        match self {
            Self::Candle => {
                scores.iter_mut().for_each(|score| *score *= scale);
                softmax_last_dim(&Tensor::from_vec(scores, shape, &Device::Cpu)?)
            }
            Self::Ops => {
                softmax_rows(&mut scores, columns, scale);
                Tensor::from_vec(scores, shape, &Device::Cpu)
            }
        }
    }
}

fn with_matrix<T>(tensor: &Tensor, read: impl FnOnce(Matrix<'_>) -> T) -> Result<T> {
    let (storage, layout) = tensor.storage_and_layout();
    let (Storage::Cpu(storage), &[row_stride, column_stride]) = (&*storage, layout.stride()) else {
        candle_core::bail!("a tensor is no matrix on the CPU")
    };
    let values = &storage.as_slice()?[layout.start_offset()..];
    Ok(read(Matrix { values, shape: tensor.dims2()?.into(), strides: [row_stride, column_stride] }))
}
