//! Measures the forward pass as a share of the processor's peak, in one process.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Instant;

use architecture::Config;
use collective::Solo;
use model::{Compute, Model, PackedBatch, Packer, WeightFiles};
use pulp::{Simd, WithSimd};
use rayon::{ThreadPool, ThreadPoolBuilder};
use tests::random_model::{RandomCheckpoint, WINDOW};

use crate::THREADS;
use crate::workload::{EVEN, GROUPS, RAGGED, SHORT, Workload};

/// Number of rounds over all workloads. The peak is measured before and after each run, and medians are reported.
pub(crate) const ROUNDS: usize = 3;

/// The measurements of a workload's run.
pub(crate) struct Measurement {
    pub(crate) seconds: f64,
    computed: usize,
    pub(crate) flops: f64,
    /// The processor's peak around the run. It varies with the machine's other load.
    peak: f64,
}

/// Measures all workloads and prints the results.
pub(crate) fn bench(model: &RandomCheckpoint, workloads: &[Workload]) {
    let pool = ThreadPoolBuilder::new().num_threads(THREADS).build().expect("threads");
    let forward = load(&pool, &model.config, &model.weights.clone().into());

    let mut peak_before = pool.install(measure_peak);
    let mut runs: Vec<Vec<Measurement>> = workloads.iter().map(|_| Vec::new()).collect();
    for round in 1..=ROUNDS {
        println!("round {round} of {ROUNDS}");
        for (workload, runs) in workloads.iter().zip(&mut runs) {
            let run = pool.install(|| run(&forward, workload));
            let peak_after = pool.install(measure_peak);
            runs.push(Measurement { peak: f64::midpoint(peak_before, peak_after), ..run });
            peak_before = peak_after;
        }
    }

    report(workloads, &runs);
}

/// Loads the files of weights and of adapters, to be computed by the pool.
pub(crate) fn load(pool: &ThreadPool, config: &Config, files: &WeightFiles) -> Model {
    pool.install(|| Model::load(config, files, Arc::new(Solo), &Compute::default())).expect("the checkpoint loads").0
}

fn report(workloads: &[Workload], runs: &[Vec<Measurement>]) {
    let peak = median(runs.iter().flatten().map(|run| run.peak).collect());
    println!("fused multiply-adds of {THREADS} threads at their peak: {:.0} GFLOP/s\n", peak / 1e9);
    println!("{:<42} {:>9} {:>9} {:>9} {:>7}", "", "tokens/s", "computed", "GFLOP/s", "of peak");

    let mut input_rates = Vec::new();
    let mut shares = Vec::new();
    for (workload, runs) in workloads.iter().zip(runs) {
        let input: usize = workload.sequences.iter().map(|sequence| sequence.len()).sum();
        let computed = runs[0].computed;
        let flops = runs[0].flops;
        let seconds = median(runs.iter().map(|run| run.seconds).collect());
        let share = median(runs.iter().map(|run| run.flops / run.seconds / run.peak).collect());
        println!(
            "{:<42} {:>9.0} {:>8.0}% {:>9.0} {:>6.1}%",
            workload.name,
            input as f64 / seconds,
            100.0 * computed as f64 / input as f64,
            flops / seconds / 1e9,
            100.0 * share,
        );
        input_rates.push(input as f64 / seconds);
        shares.push(share);
    }

    println!("\ngroups / ragged, input tokens/s: {:.2}", input_rates[GROUPS] / input_rates[RAGGED]);
    println!("groups reach {:.0}% of what the arithmetic allows", 100.0 * shares[GROUPS] / shares[RAGGED]);
    println!("32 tokens alone take {:.1} times their share of a full step", shares[EVEN] / shares[SHORT]);
}

/// Computes all sequences, and counts the floating-point operations that they need.
pub(crate) fn run(model: &Model, workload: &Workload) -> Measurement {
    let mut run = Measurement { seconds: 0.0, computed: 0, flops: 0.0, peak: 0.0 };
    let mut pending = workload.sequences.iter().cloned().peekable();

    let start = Instant::now();
    while pending.peek().is_some() {
        let mut step = Packer::default();
        while let Some(sequence) = pending.next_if(|sequence| step.fits(sequence, workload.step_tokens)) {
            step.push(sequence);
        }
        let batch = step.pack();
        run.computed += batch.tokens.len();
        run.flops += flops(model.config(), &batch);
        model.forward(&batch).expect("a step");
    }
    run.seconds = start.elapsed().as_secs_f64();
    run
}

/// Returns the floating-point operations that a batch needs. The last layer computes keys and values for every token,
/// and the rest only for the last token of each sequence.
fn flops(config: &Config, batch: &PackedBatch) -> f64 {
    let [queries, keys] = [config.heads * config.head_dim, config.kv_heads * config.head_dim];
    let key_values = 2.0 * (config.hidden * 2 * keys) as f64;
    let rest = 2.0 * (config.hidden * 2 * queries + 3 * config.hidden * config.intermediate) as f64;
    let attention = |keys: usize| 4.0 * (keys * queries) as f64;
    let inner_layers = (config.layers.len() - 1) as f64;
    // every second layer has a sliding window, and the last one has none
    let sliding_layers = (config.layers.len() / 2) as f64;
    let inner_attention =
        |keys: usize| sliding_layers * attention(keys.min(WINDOW)) + (inner_layers - sliding_layers) * attention(keys);
    let tokens = batch.tokens.len() as f64;

    let every_token = batch.segments.iter().map(|segment| {
        let positions = segment.position..segment.position + segment.rows.len();
        positions.map(|position| inner_attention(position + 1)).sum::<f64>()
    });
    let last_tokens = batch.pooled_segments().into_iter().map(|end| {
        let segment = &batch.segments[end];
        rest + attention(segment.position + segment.rows.len())
    });

    let inner = inner_layers * tokens * (key_values + rest) + every_token.sum::<f64>();
    inner + tokens * key_values + last_tokens.sum::<f64>()
}

/// Measures the peak of floating-point operations per second on all threads, with operands in registers.
pub(crate) fn measure_peak() -> f64 {
    struct Chains;
    impl WithSimd for Chains {
        type Output = f64;

        #[inline(always)]
        fn with_simd<S: Simd>(self, simd: S) -> f64 {
            const REPEAT: usize = 150_000_000; // a third of a second
            /// Number of independent chains, sufficient to hide the latency of an operation.
            const CHAINS: usize = 12;
            let factor = simd.splat_f32s(black_box(0.999));
            let term = simd.splat_f32s(black_box(0.001));
            let mut sums = [simd.splat_f32s(0.5); CHAINS];

            let start = Instant::now();
            for _ in 0..REPEAT {
                sums.iter_mut().for_each(|sum| *sum = simd.mul_add_f32s(*sum, factor, term));
            }
            let seconds = start.elapsed().as_secs_f64();
            black_box(sums);
            (2 * REPEAT * CHAINS * S::F32_LANES) as f64 / seconds
        }
    }
    rayon::broadcast(|_| pulp::Arch::new().dispatch(Chains)).into_iter().sum()
}

pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
