//! The line that tells a server in f32 of a much faster dtype.

use model::{Arithmetic, Compute, Config, Device};

/// Returns the hint for the ranks of a process. `fastest` examines the processor, and is called only if they use it.
pub(super) fn dtype_hint(
    ranks: &[(&Config, &Compute)],
    fastest: impl FnOnce() -> Option<Arithmetic>,
) -> Option<String> {
    let &(_, &compute) = ranks.first()?;
    if compute.device != Device::Cpu || compute.arithmetic != Arithmetic::Float {
        return None;
    }

    // the dtype is a setting of the process, so all its models must support it
    let faster = compute.with_arithmetic(fastest()?).ok()?;
    if ranks.iter().any(|(config, _)| faster.check(config).is_err()) {
        return None;
    }
    Some(format!(
        "--dtype {} is much faster than f32 on this processor, and changes the scores slightly (docs/guide/cpu.md)",
        faster.dtype_name()
    ))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn config(folder: &str) -> Config {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests").join(folder).join("config.json");
        Config::parse(&file, &std::fs::read_to_string(&file).unwrap()).unwrap()
    }

    #[test]
    fn a_cpu_in_f32_learns_of_the_fastest_dtype() {
        let gemma = config("disk");
        let hint = |fastest| dtype_hint(&[(&gemma, &Compute::default())], || fastest);
        assert!(hint(Some(Arithmetic::Bf16)).unwrap().starts_with("--dtype bf16 is much faster"));
        assert!(hint(Some(Arithmetic::FullInt16)).unwrap().starts_with("--dtype int16-full is much faster"));
        assert_eq!(hint(None), None);
    }

    #[test]
    fn there_is_no_hint_for_a_gpu_a_chosen_dtype_or_a_model_that_needs_f32() {
        let gemma = config("disk");
        let cpu = Compute::default();
        for compute in [Compute { device: Device::Cuda(0), ..cpu }, Compute { arithmetic: Arithmetic::Int16, ..cpu }] {
            assert_eq!(dtype_hint(&[(&gemma, &compute)], || panic!("the processor is examined")), None);
        }

        let deberta = config("golden/encoders/deberta-v3");
        assert_eq!(dtype_hint(&[(&gemma, &cpu), (&deberta, &cpu)], || Some(Arithmetic::Bf16)), None);
    }
}
