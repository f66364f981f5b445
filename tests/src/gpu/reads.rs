//! Tests that the GPUs of a process read the weights once, and that a fault of one GPU does not spread to the others.

use std::sync::Arc;

use collective::Solo;
use model::{Compute, Device, Dtype, Model};
use protocol::Partials;
use tests::golden;

use super::fake::{Machine, has_fault_struck, inject_fault};
use super::{ILLEGAL_ADDRESS, load_rank, sequences};
use crate::support::folder::WEIGHTS;
use crate::support::process::read_bytes;
use crate::support::replica;

const MODEL: &str = "qwen3";
const STEP_TOKENS: usize = 64;

fn gpu(ordinal: usize) -> Compute {
    Compute::new(Device::Cuda(ordinal), Some(Dtype::Bf16), STEP_TOKENS).unwrap()
}

fn load(ordinal: usize) -> Model {
    load_rank(MODEL, Arc::new(Solo), &gpu(ordinal)).unwrap()
}

fn score(model: &Model) -> Partials {
    let tokens = sequences(MODEL, 1)[0].iter().copied().take(STEP_TOKENS).collect();
    model.forward(&replica::step(&[tokens])).unwrap()
}

/// Returns the result of `work`, and the bytes that it has read in sizes of the weights.
fn count_passes<T>(work: impl FnOnce() -> T) -> (T, f64) {
    let before = read_bytes(std::process::id());
    let result = work();
    let bytes = read_bytes(std::process::id()) - before;
    (result, bytes as f64 / golden(MODEL).join(WEIGHTS).metadata().unwrap().len() as f64)
}

#[test]
fn four_replicas_that_start_together_read_the_weights_once() {
    Machine::with_gpus(4).run(|| {
        let expected = score(&load(0));
        let (models, passes) = count_passes(|| {
            let threads = [0, 1, 2, 3].map(|ordinal| std::thread::spawn(move || load(ordinal)));
            threads.map(|thread| thread.join().unwrap())
        });

        assert!((1.0..1.1).contains(&passes), "{passes}");
        assert!(models.iter().all(|model| score(model) == expected));
    });
}

#[test]
fn a_later_replica_reads_no_matrix_and_keeps_no_memory_of_the_first() {
    Machine::with_gpus(2).run(|| {
        let free_bytes = gpu(0).free_memory().unwrap();
        let first = load(0);
        let expected = score(&first);
        let (second, passes) = count_passes(|| load(1));
        drop(first);

        assert!(passes < 0.05, "{passes}");
        assert_eq!(gpu(0).free_memory().unwrap(), free_bytes);
        assert_eq!(score(&second), expected);
    });
}

#[test]
fn damaged_copies_are_replaced_from_the_file() {
    Machine::with_gpus(2).set("FAKE_CUDA_READ_FLIPS", 1).run(|| {
        let first = load(0);
        let (second, passes) = count_passes(|| load(1));

        assert!(passes > 0.99, "{passes}");
        assert_eq!(score(&second), score(&first));
    });
}

#[test]
fn a_failure_of_the_first_gpu_does_not_fail_the_second() {
    Machine::with_gpus(2).run(|| {
        let first = load(0);
        let expected = score(&first);
        inject_fault(&format!("cuMemcpyDtoHAsync_v2 3 {ILLEGAL_ADDRESS} gpu0"));

        assert_eq!(score(&load(1)), expected);
        assert!(has_fault_struck());
    });
}
