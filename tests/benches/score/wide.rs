//! Measures two layers at the width of Gemma-2-27B, with weights in bf16. The conversations are short, so nearly all
//! operations are those of projections.

use std::path::Path;

use safetensors::Dtype;
use tests::random_model::{self, TokenRng};

use crate::formats::convert_weights;
use crate::forward::{load, measure_peak, median, run};
use crate::workload::Workload;
use crate::{MAX_STEP_TOKENS, THREADS};

const SIZES: [(&str, usize); 5] = [
    ("hidden_size", 4608),
    ("intermediate_size", 36864),
    ("num_attention_heads", 32),
    ("num_key_value_heads", 16),
    ("num_hidden_layers", 2),
];
const ROUNDS: usize = 5;

/// Prints the speed as a share of the processor's peak in f32.
pub(crate) fn bench(folder: &Path) {
    let checkpoint = random_model::write_with(folder, &SIZES).expect("a writable folder");
    let weights = convert_weights(&checkpoint.weights[0], folder, Dtype::BF16);
    let pool = rayon::ThreadPoolBuilder::new().num_threads(THREADS).build().expect("threads");
    let model = load(&pool, &checkpoint.config, &vec![weights].into());

    let mut random = TokenRng::new(1);
    let sequences = (0..4).map(|_| random.conversation(&[], 256..257)).collect();
    let workload = Workload { name: "", sequences, step_tokens: MAX_STEP_TOKENS };

    let mut shares = Vec::new();
    for _ in 0..ROUNDS {
        let peak_before = pool.install(measure_peak);
        let measured = pool.install(|| run(&model, &workload));
        shares.push(measured.flops / measured.seconds / peak_before.midpoint(pool.install(measure_peak)));
    }
    println!("\ntwo layers at the 27B's width reach {:.1}% of the peak", 100.0 * median(shares));
}
