//! Tests that a wrong token or a wrong embedding on one rank fails the conversations that contain it, and no others of
//! the step. This is tested on the CPU and with the GPU's kernels on the CPU.

use std::path::PathBuf;
use std::sync::Arc;

use collective::{Collective, threads};
use model::{Compute, Config, Device, Dtype, Model, PackedBatch};
use protocol::{Disagreement, Partials};
use tests::{add_up, golden};

use crate::support::broken_model::with_another_row;
use crate::support::golden::checkpoints_by_depth;
use crate::support::replica;

/// Length of the common prompt of all conversations but the last; long enough to be shared.
const PROMPT_TOKENS: usize = 24;

/// Returns three conversations of different lengths with a common prompt, and one without it.
fn sequences() -> Vec<Arc<[u32]>> {
    let prompt = 100..100 + PROMPT_TOKENS as u32;
    let tail = |first: u32, len: u32| prompt.clone().chain(first..first + len).collect();
    vec![tail(200, 9), tail(300, 40), tail(400, 3), (500..560).collect()]
}

/// Loads two ranks. The second one can have its own weights.
fn load_ranks(name: &str, compute: &Compute, second_weights: Option<PathBuf>) -> Vec<Model> {
    let folder = golden(name);
    let file = folder.join("config.json");
    let config = Config::parse(&file, &std::fs::read_to_string(&file).unwrap()).unwrap();
    let weights =
        [folder.join("model.safetensors"), second_weights.unwrap_or_else(|| folder.join("model.safetensors"))];

    let load = |(end, weights): (_, &PathBuf)| {
        Model::load(&config, &vec![weights.clone()].into(), Arc::new(end) as Arc<dyn Collective>, compute).unwrap().0
    };
    threads(2).into_iter().zip(&weights).map(load).collect()
}

/// Computes a step on two ranks, each with its own batch, and returns their contributions.
fn compute(ranks: &[Model], batches: [&PackedBatch; 2]) -> Vec<Partials> {
    std::thread::scope(|scope| {
        let run = |(rank, batch): (&'_ Model, &'_ PackedBatch)| rank.submit(batch).unwrap().wait().unwrap();
        let started: Vec<_> = ranks.iter().zip(batches).map(|job| scope.spawn(move || run(job))).collect();
        started.into_iter().map(|rank| rank.join().unwrap()).collect()
    })
}

/// Returns true for each conversation with a score. Checks that the others fail because of rank 1's checksum.
fn has_scores(partials: &[Partials]) -> Vec<bool> {
    let has_score = |conversation| match add_up(partials, conversation) {
        Ok(_) => true,
        Err(disagreement) => {
            assert_eq!(disagreement, Disagreement::Checksum { rank: 1 });
            false
        }
    };
    (0..partials[0].len()).map(has_score).collect()
}

fn devices() -> [Compute; 3] {
    let host = |dtype| Compute { device: Device::HostKernels, dtype, step_tokens: 1024, ..Compute::default() };
    [Compute::default(), host(Dtype::F32), host(Dtype::Bf16)]
}

/// Returns the golden checkpoints whose weights are in one file.
fn checkpoints() -> impl Iterator<Item = &'static str> {
    checkpoints_by_depth().iter().copied().filter(|name| golden(name).join("model.safetensors").exists())
}

#[test]
fn a_wrong_context_token_on_one_rank_fails_the_conversations_that_contain_it() {
    for (name, device) in checkpoints().flat_map(|name| devices().map(|device| (name, device))) {
        let ranks = load_ranks(name, &device, None);
        let good = replica::step(&sequences());
        let with_wrong_token = |token: u32| {
            let mut batch = good.clone();
            let position = batch.tokens.iter().position(|&id| id == token).unwrap();
            batch.tokens[position] += 50;
            batch
        };
        let run = |batch: &PackedBatch| has_scores(&compute(&ranks, [&good, batch]));

        assert_eq!(run(&good), [true; 4], "{name}, {device:?}");
        // in the prompt, in the middle of one conversation, and at the end of one
        assert_eq!(run(&with_wrong_token(105)), [false, false, false, true], "{name}, {device:?}");
        assert_eq!(run(&with_wrong_token(310)), [true, false, true, true], "{name}, {device:?}");
        assert_eq!(run(&with_wrong_token(402)), [true, true, false, true], "{name}, {device:?}");
    }
}

#[test]
fn a_wrong_embedding_row_on_one_rank_fails_the_conversations_that_use_it() {
    let folder = tempfile::tempdir().unwrap();
    for (name, device) in checkpoints().flat_map(|name| devices().map(|device| (name, device))) {
        let wrong_weights = with_another_row(name, 310, folder.path());
        let ranks = load_ranks(name, &device, Some(wrong_weights));
        let good = replica::step(&sequences());

        let found = has_scores(&compute(&ranks, [&good, &good]));
        assert_eq!(found, [true, false, true, true], "{name}, {device:?}");
    }
}
