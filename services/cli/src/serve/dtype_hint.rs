//! The line that tells a server in f32 of a much faster dtype.

use model::{Arithmetic, Compute, Device};

/// Returns the hint for a process. `fastest` examines the processor, and is called only if the process computes on it.
pub(super) fn dtype_hint(compute: &Compute, fastest: impl FnOnce() -> Option<Arithmetic>) -> Option<String> {
    if compute.device != Device::Cpu || compute.arithmetic != Arithmetic::Float {
        return None;
    }

    let faster = compute.with_arithmetic(fastest()?).ok()?;
    Some(format!(
        "--dtype {} is much faster than f32 on this processor, and changes the scores slightly (docs/guide/cpu.md)",
        faster.dtype_name()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cpu_in_f32_learns_of_the_fastest_dtype() {
        let hint = |fastest| dtype_hint(&Compute::default(), || fastest);
        assert!(hint(Some(Arithmetic::Bf16)).unwrap().starts_with("--dtype bf16 is much faster"));
        assert!(hint(Some(Arithmetic::FullInt16)).unwrap().starts_with("--dtype int16-full is much faster"));
        assert_eq!(hint(None), None);
    }

    #[test]
    fn there_is_no_hint_for_a_gpu_or_a_chosen_dtype() {
        let cpu = Compute::default();
        for compute in [Compute { device: Device::Cuda(0), ..cpu }, Compute { arithmetic: Arithmetic::Int16, ..cpu }] {
            assert_eq!(dtype_hint(&compute, || panic!("the processor is examined")), None);
        }
    }
}
