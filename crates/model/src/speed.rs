//! Estimates the speed of a model on this machine's cores, before it is loaded.

use std::time::Instant;

use architecture::{Config, Dtype};
use collective::Activations;
use ops::{PackedRows, PackedWeights, StripWeights};
use rayon::ThreadPoolBuilder;

/// The shape of the measured matmul. It takes a few milliseconds.
const ROWS: usize = 96;
const DEPTH: usize = 1024;
const COLUMNS_PER_THREAD: usize = 1024;
const REPETITIONS: usize = 5;
/// The part of a step's time that its matmuls take.
const MATMUL_SHARE: f64 = 0.85;

/// Returns the tokens per second that `threads` threads compute in large steps, in f32; None if they cannot start.
pub fn estimate_tokens_per_second(config: &Config, threads: usize) -> Option<f64> {
    let columns = COLUMNS_PER_THREAD * threads;
    let seconds = ThreadPoolBuilder::new().num_threads(threads).build().ok()?.install(|| time_matmul(columns));
    let flops_per_second = (2 * ROWS * DEPTH * columns) as f64 / seconds;
    Some(MATMUL_SHARE * flops_per_second / config.matmul_flops_per_token())
}

/// Returns the seconds of the fastest repetition.
fn time_matmul(columns: usize) -> f64 {
    let weights = PackedWeights::Strips(StripWeights::zeros(Dtype::Bf16, DEPTH, columns));
    let mut rows = PackedRows::default();
    rows.pack(&Activations::new(vec![1.0; ROWS * DEPTH], DEPTH));
    let mut product = Activations::default();

    let mut fastest = f64::INFINITY;
    for _ in 0..REPETITIONS {
        let start = Instant::now();
        weights.multiply(&rows, &mut product);
        fastest = fastest.min(start.elapsed().as_secs_f64());
    }
    fastest
}
