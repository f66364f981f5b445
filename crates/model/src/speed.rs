//! Estimates the speed of a model on this machine's cores, before it is loaded.

use std::time::Instant;

use architecture::{Config, Dtype};
use collective::Activations;
use ops::{Arithmetic, Bf16Weights, PackedRows, PackedWeights, StripWeights};
use rayon::ThreadPoolBuilder;

/// The shape of the measured matmul. It takes a few milliseconds.
const ROWS: usize = 96;
const DEPTH: usize = 1024;
const COLUMNS_PER_THREAD: usize = 1024;
const REPETITIONS: usize = 5;
/// The part of a step's time that its matmuls take.
const MATMUL_SHARE: f64 = 0.85;

/// Returns the arithmetic that is known to be much faster than f32 on this processor, if there is one.
pub fn fastest_arithmetic() -> Option<Arithmetic> {
    if ops::check_amx().is_ok() {
        return Some(Arithmetic::Bf16);
    }
    ops::int16_outruns_f32().then_some(Arithmetic::FullInt16)
}

/// Returns the tokens per second that `threads` threads compute in large steps; None if they cannot start.
pub fn estimate_tokens_per_second(config: &Config, arithmetic: Arithmetic, threads: usize) -> Option<f64> {
    let columns = COLUMNS_PER_THREAD * threads;
    let seconds = ThreadPoolBuilder::new()
        .num_threads(threads)
        .build()
        .ok()?
        .install(|| time_matmul(&test_weights(arithmetic, columns)));
    let flops_per_second = (2 * ROWS * DEPTH * columns) as f64 / seconds;
    Some(MATMUL_SHARE * flops_per_second / config.matmul_flops_per_token())
}

/// Returns weights for the matmul of an arithmetic. Their numbers do not matter.
fn test_weights(arithmetic: Arithmetic, columns: usize) -> PackedWeights {
    let strips = || StripWeights::zeros(Dtype::Bf16, DEPTH, columns);
    match arithmetic {
        Arithmetic::Float => PackedWeights::Strips(strips()),
        Arithmetic::Int16 | Arithmetic::FullInt16 => PackedWeights::Strips(strips().into_int16()),
        Arithmetic::Int8 => PackedWeights::Strips(strips().into_int8(&[1.0; DEPTH])),
        Arithmetic::Bf16 => {
            // Memory limits the speed of AMX, and pages that were never written would all share one place in the cache.
            let bytes = vec![0x3c; COLUMNS_PER_THREAD * DEPTH * Dtype::Bf16.size()];
            let mut weights = Bf16Weights::zeros(DEPTH, columns, 1);
            for first in (0..columns).step_by(COLUMNS_PER_THREAD) {
                weights.set_columns(first, Dtype::Bf16, &bytes);
            }
            PackedWeights::Bf16(weights)
        }
    }
}

/// Returns the seconds of the fastest repetition.
fn time_matmul(weights: &PackedWeights) -> f64 {
    let mut rows = PackedRows::default();
    rows.in_layout(weights.row_layout()).pack(&Activations::new(vec![1.0; ROWS * DEPTH], DEPTH));
    let mut product = Activations::default();

    let mut fastest = f64::INFINITY;
    for _ in 0..REPETITIONS {
        let start = Instant::now();
        weights.multiply(&rows, &mut product);
        fastest = fastest.min(start.elapsed().as_secs_f64());
    }
    fastest
}
