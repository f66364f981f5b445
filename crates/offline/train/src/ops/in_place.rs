//! Changes a whole f32 tensor in its own memory. For tensors of the size of a model, new memory costs more time than the
//! arithmetic.

use candle_core::{CpuStorage, InplaceOp2, InplaceOp3, Layout, Result, Tensor};

use super::fused::slices;

/// A formula for one element, as candle calls it.
struct Formula<F>(F);

/// Replaces each number x of `target` by `formula(x, a)`.
pub(crate) fn combine(target: &Tensor, a: &Tensor, formula: impl Fn(f32, f32) -> f32) -> Result<()> {
    target.inplace_op2(a, &Formula(formula))
}

/// Replaces each number x of `target` by `formula(x, a, b)`.
pub(crate) fn combine_two(
    target: &Tensor,
    a: &Tensor,
    b: &Tensor,
    formula: impl Fn(f32, f32, f32) -> f32,
) -> Result<()> {
    target.inplace_op3(a, b, &Formula(formula))
}

impl<F: Fn(f32, f32) -> f32> InplaceOp2 for Formula<F> {
    fn name(&self) -> &'static str {
        "combine"
    }

    fn cpu_fwd(&self, target: &mut CpuStorage, _: &Layout, a: &CpuStorage, a_layout: &Layout) -> Result<()> {
        let [a] = slices([(a, a_layout)])?;
        for (x, a) in whole(target, a.len())?.iter_mut().zip(a) {
            *x = (self.0)(*x, *a);
        }
        Ok(())
    }
}

impl<F: Fn(f32, f32, f32) -> f32> InplaceOp3 for Formula<F> {
    fn name(&self) -> &'static str {
        "combine-two"
    }

    fn cpu_fwd(
        &self,
        target: &mut CpuStorage,
        _: &Layout,
        a: &CpuStorage,
        a_layout: &Layout,
        b: &CpuStorage,
        b_layout: &Layout,
    ) -> Result<()> {
        let [a, b] = slices([(a, a_layout), (b, b_layout)])?;
        for (x, (a, b)) in whole(target, a.len())?.iter_mut().zip(a.iter().zip(b)) {
            *x = (self.0)(*x, *a, *b);
        }
        Ok(())
    }
}

fn whole(storage: &mut CpuStorage, len: usize) -> Result<&mut [f32]> {
    match storage {
        CpuStorage::F32(values) if values.len() == len => Ok(values),
        _ => candle_core::bail!("only a whole tensor of {len} numbers in f32 can be changed in place"),
    }
}
