//! Measures small steps with weights of 16 bits. They are limited by the memory that they read.

use std::path::{Path, PathBuf};

use half::{bf16, f16};
use safetensors::{Dtype, SafeTensors};
use tests::random_model::{RandomCheckpoint, TokenRng, write_file};

use crate::forward::{load, median, run};
use crate::workload::Workload;

/// Tokens of a step, and the steps of a run.
const STEPS: [(usize, usize); 5] = [(1, 8), (8, 8), (32, 4), (64, 2), (128, 1)];
const ROUNDS: usize = 9;

/// Compares steps with weights in bf16 and f16 with steps in f32, on one thread. The three run in turn.
pub(crate) fn bench(model: &RandomCheckpoint, folder: &Path) {
    std::fs::create_dir_all(folder).expect("a writable folder");
    let [bf16_file, f16_file] =
        [Dtype::BF16, Dtype::F16].map(|dtype| convert_weights(&model.weights[0], folder, dtype));
    let pool = rayon::ThreadPoolBuilder::new().num_threads(1).build().expect("a thread");
    let models =
        [&model.weights[0], &bf16_file, &f16_file].map(|file| load(&pool, &model.config, &vec![file.clone()].into()));

    println!("\n{:<44}{:>7}{:>7}", "speed with weights of 16 bits, f32 = 1", "bf16", "f16");
    for (tokens, steps) in STEPS {
        let mut random = TokenRng::new(1);
        let sequences = (0..steps).map(|_| random.conversation(&[], tokens..tokens + 1)).collect();
        let workload = Workload { name: "", sequences, step_tokens: tokens };
        let rounds: Vec<[f64; 3]> = (0..ROUNDS)
            .map(|_| models.each_ref().map(|model| pool.install(|| run(model, &workload)).seconds))
            .collect();
        let [bf16, f16] = [1, 2].map(|format| median(rounds.iter().map(|round| round[0] / round[format]).collect()));
        println!("{:<44}{bf16:>7.2}{f16:>7.2}", format!("{tokens} tokens in a step"));
    }
}

/// Writes the numbers of a safetensors file in another format.
pub(crate) fn convert_weights(file: &Path, folder: &Path, dtype: Dtype) -> PathBuf {
    let bytes = std::fs::read(file).expect("a file");
    let tensors = SafeTensors::deserialize(&bytes).expect("a safetensors file");

    let bits = |number: f32| {
        if dtype == Dtype::F16 { f16::from_f32(number).to_bits() } else { bf16::from_f32(number).to_bits() }
    };
    let tensors: Vec<_> = tensors
        .iter()
        .map(|(name, tensor)| {
            let numbers = tensor.data().as_chunks().0.iter().map(|&number| f32::from_le_bytes(number));
            let bytes = numbers.flat_map(|number| bits(number).to_le_bytes()).collect();
            (name.to_owned(), bytes, tensor.shape().to_vec())
        })
        .collect();

    let file = folder.join(format!("{dtype:?}.safetensors"));
    write_file(dtype, &tensors, &file).expect("a writable folder");
    file
}
