//! Operations that compute their result and their derivatives in one pass each, as candle's custom operations.

use candle_core::{
    CpuStorage, CustomOp1, CustomOp2, CustomOp3, DType, Device, Layout, Result, Shape, Storage, Tensor, WithDType as _,
};
use pulp::{Arch, Simd, WithSimd};

use super::real::Real;

/// An operation on `N` contiguous tensors.
///
/// Both functions run with the vector instructions of this processor. They and all functions that they call must be
/// `#[inline(always)]`, otherwise they are compiled for the oldest processor. Closures with long loops are not inlined.
pub(super) trait FusedOperation<const N: usize> {
    const NAME: &'static str;

    /// Returns the shape of the result, for that of the first input.
    fn result_shape(&self, first: &Shape) -> Shape {
        first.clone()
    }

    /// Returns the result.
    fn forward<T: Real>(&self, inputs: [&[T]; N]) -> Result<Vec<T>>;

    /// Returns the gradient of each input. `gradient` is that of the result.
    fn backward<T: Real>(&self, inputs: [&[T]; N], gradient: &[T]) -> Result<[Vec<T>; N]>;
}

/// A call of [`FusedOperation::forward`].
struct Forward<'a, O, T, const N: usize> {
    operation: &'a O,
    inputs: [&'a [T]; N],
}

/// A call of [`FusedOperation::backward`].
struct Backward<'a, O, T, const N: usize> {
    operation: &'a O,
    inputs: [&'a [T]; N],
    gradient: &'a [T],
}

impl<O: FusedOperation<N>, T: Real, const N: usize> WithSimd for Forward<'_, O, T, N> {
    type Output = Result<Vec<T>>;

    #[inline(always)]
    fn with_simd<S: Simd>(self, _: S) -> Self::Output {
        self.operation.forward(self.inputs)
    }
}

impl<O: FusedOperation<N>, T: Real, const N: usize> WithSimd for Backward<'_, O, T, N> {
    type Output = Result<[Vec<T>; N]>;

    #[inline(always)]
    fn with_simd<S: Simd>(self, _: S) -> Self::Output {
        self.operation.backward(self.inputs, self.gradient)
    }
}

/// Runs `work` with the vector instructions of this processor, as the functions of a [`FusedOperation`] run.
pub(super) fn vectorised<R>(work: impl Fn() -> R) -> R {
    // pulp would call a closure as FnOnce, through a function that is not inlined
    struct Work<F>(F);
    impl<R, F: Fn() -> R> WithSimd for Work<F> {
        type Output = R;

        #[inline(always)]
        fn with_simd<S: Simd>(self, _: S) -> R {
            (self.0)()
        }
    }
    Arch::new().dispatch(Work(work))
}

/// An operation as candle calls it.
pub(super) struct Fused<O>(pub(super) O);

impl<O: FusedOperation<1>> CustomOp1 for Fused<O> {
    fn name(&self) -> &'static str {
        O::NAME
    }

    fn cpu_fwd(&self, a: &CpuStorage, layout: &Layout) -> Result<(CpuStorage, Shape)> {
        forward(&self.0, [(a, layout)])
    }

    fn bwd(&self, a: &Tensor, _: &Tensor, gradient: &Tensor) -> Result<Option<Tensor>> {
        let [a] = backward(&self.0, [a], gradient)?;
        Ok(a)
    }
}

impl<O: FusedOperation<2>> CustomOp2 for Fused<O> {
    fn name(&self) -> &'static str {
        O::NAME
    }

    fn cpu_fwd(
        &self,
        a: &CpuStorage,
        a_layout: &Layout,
        b: &CpuStorage,
        b_layout: &Layout,
    ) -> Result<(CpuStorage, Shape)> {
        forward(&self.0, [(a, a_layout), (b, b_layout)])
    }

    fn bwd(&self, a: &Tensor, b: &Tensor, _: &Tensor, gradient: &Tensor) -> Result<(Option<Tensor>, Option<Tensor>)> {
        let [a, b] = backward(&self.0, [a, b], gradient)?;
        Ok((a, b))
    }
}

impl<O: FusedOperation<3>> CustomOp3 for Fused<O> {
    fn name(&self) -> &'static str {
        O::NAME
    }

    fn cpu_fwd(
        &self,
        a: &CpuStorage,
        a_layout: &Layout,
        b: &CpuStorage,
        b_layout: &Layout,
        c: &CpuStorage,
        c_layout: &Layout,
    ) -> Result<(CpuStorage, Shape)> {
        forward(&self.0, [(a, a_layout), (b, b_layout), (c, c_layout)])
    }

    fn bwd(
        &self,
        a: &Tensor,
        b: &Tensor,
        c: &Tensor,
        _: &Tensor,
        gradient: &Tensor,
    ) -> Result<(Option<Tensor>, Option<Tensor>, Option<Tensor>)> {
        let [a, b, c] = backward(&self.0, [a, b, c], gradient)?;
        Ok((a, b, c))
    }
}

fn forward<const N: usize>(
    operation: &impl FusedOperation<N>,
    inputs: [(&CpuStorage, &Layout); N],
) -> Result<(CpuStorage, Shape)> {
    let arch = Arch::new();
    let result = match inputs[0].0 {
        CpuStorage::F64(_) => f64::to_cpu_storage_owned(arch.dispatch(Forward { operation, inputs: slices(inputs)? })?),
        _ => f32::to_cpu_storage_owned(arch.dispatch(Forward { operation, inputs: slices(inputs)? })?),
    };
    Ok((result, operation.result_shape(inputs[0].1.shape())))
}

fn backward<const N: usize>(
    operation: &impl FusedOperation<N>,
    inputs: [&Tensor; N],
    gradient: &Tensor,
) -> Result<[Option<Tensor>; N]> {
    match gradient.dtype() {
        DType::F64 => backward_typed::<f64, N>(operation, inputs, gradient),
        _ => backward_typed::<f32, N>(operation, inputs, gradient),
    }
}

fn backward_typed<T: Real, const N: usize>(
    operation: &impl FusedOperation<N>,
    inputs: [&Tensor; N],
    gradient: &Tensor,
) -> Result<[Option<Tensor>; N]> {
    let gradient = gradient.contiguous()?;
    let (gradient, layout) = gradient.storage_and_layout();
    let [gradient] = slices::<T, 1>([(on_cpu(&gradient)?, layout)])?;

    let stored = inputs.map(Tensor::storage_and_layout);
    let mut storages = Vec::with_capacity(N);
    for (storage, layout) in &stored {
        storages.push((on_cpu(storage)?, *layout));
    }

    let gradients = match storages.try_into() {
        Ok(storages) => Arch::new().dispatch(Backward { operation, inputs: slices::<T, N>(storages)?, gradient })?,
        Err(_) => candle_core::bail!("an operation has the wrong number of inputs"),
    };

    let mut shapes = inputs.iter().map(|input| input.shape());
    let mut failure = None;
    let gradients = gradients.map(|values| {
        let tensor = shapes.next().map(|shape| Tensor::from_vec(values, shape, &Device::Cpu));
        tensor.and_then(|tensor| tensor.map_err(|error| failure = Some(error)).ok())
    });
    failure.map_or(Ok(gradients), Err)
}

fn on_cpu(storage: &Storage) -> Result<&CpuStorage> {
    let Storage::Cpu(storage) = storage else { candle_core::bail!("a tensor is not on the CPU") };
    Ok(storage)
}

/// Returns the numbers of contiguous tensors.
pub(super) fn slices<'a, T: Real, const N: usize>(inputs: [(&'a CpuStorage, &Layout); N]) -> Result<[&'a [T]; N]> {
    let mut slices = [&[] as &[T]; N];
    for (slice, (storage, layout)) in slices.iter_mut().zip(inputs) {
        let Some((start, end)) = layout.contiguous_offsets() else {
            candle_core::bail!("a fused operation needs contiguous tensors")
        };
        *slice = &storage.as_slice()?[start..end];
    }
    Ok(slices)
}
