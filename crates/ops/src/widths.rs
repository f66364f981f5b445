//! Runs operations with vectors of any width, to test that it changes no bit. Widths that the processor does not have
//! are emulated with numbers one by one.

use std::cell::Cell;

use pulp::{Arch, Scalar128b, Scalar512b, WithSimd};
use rayon::ThreadPoolBuilder;

use super::dispatch_native;

/// The vectors that operations of a thread use.
#[derive(Debug, Clone, Copy)]
enum Width {
    /// Those of the processor.
    Native,
    /// Eight numbers, on processors that also have sixteen.
    #[cfg(target_arch = "x86_64")]
    Avx2(pulp::x86::V3),
    /// Vectors with this number of lanes, computed one lane at a time.
    Emulated(usize),
}

thread_local! {
    static WIDTH: Cell<Width> = const { Cell::new(Width::Native) };
}

/// Runs `work` with the width of the current thread.
pub(super) fn dispatch<W: WithSimd>(work: W) -> W::Output {
    match WIDTH.get() {
        Width::Native => dispatch_native(work),
        #[cfg(target_arch = "x86_64")]
        Width::Avx2(simd) => Arch::V3(simd).dispatch(work),
        Width::Emulated(4) => work.with_simd(Scalar128b),
        Width::Emulated(_) => work.with_simd(Scalar512b),
    }
}

/// Checks that `work` has the same result at every width.
#[track_caller]
#[allow(clippy::unwrap_used, reason = "only tests call it")]
pub fn check_widths<T: PartialEq + Send>(name: &str, work: impl Fn() -> T + Sync) {
    let run_at = |width| {
        let pool = ThreadPoolBuilder::new().num_threads(2).start_handler(move |_| WIDTH.set(width)).build().unwrap();
        pool.install(&work)
    };

    let native = run_at(Width::Native);
    #[cfg(target_arch = "x86_64")]
    if let Some(simd) = pulp::x86::V3::try_new() {
        assert!(run_at(Width::Avx2(simd)) == native, "{name}: other bits with AVX2");
    }
    for lanes in [4, 16] {
        assert!(run_at(Width::Emulated(lanes)) == native, "{name}: other bits with vectors of {lanes} numbers");
    }
}
