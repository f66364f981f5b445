//! Finds arithmetic in PTX whose bits may differ from the CPU's. Used by the build script and by the crate's tests.
//!
//! An assembler may fuse a multiplication and an addition unless they name their rounding, as they do with -fmad=false
//! (PTX ISA, "Floating Point Instructions"). The emulation never fuses, so no other test would notice.

/// Operations that must be rounded to the nearest number, and must keep subnormal numbers.
const EXACT_OPERATIONS: [&str; 6] = ["add", "sub", "mul", "fma", "mad", "div"];

/// Returns the first such instruction in f32 that is not exact.
pub(crate) fn inexact_instruction(ptx: &str) -> Option<&str> {
    ptx.split_whitespace().find(|word| {
        let Some((operation, modifiers)) = word.split_once('.') else { return false };
        EXACT_OPERATIONS.contains(&operation) && modifiers.ends_with("f32") && modifiers != "rn.f32"
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_instructions_that_name_the_nearest_rounding_are_exact() {
        let exact = "mul.rn.f32 %f1, %f2, %f3;\n@%p1 fma.rn.f32 %f4;\nadd.s32 %r1;\nex2.approx.ftz.f32 %f5;\n";
        assert_eq!(inexact_instruction(exact), None);

        for instruction in ["mul.f32", "add.f32", "sub.rn.ftz.f32", "div.approx.f32", "div.full.f32"] {
            assert_eq!(inexact_instruction(&format!("{exact}\t{instruction} \t%f6;")), Some(instruction));
        }
    }
}
