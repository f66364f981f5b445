//! The CPU's side of the check at load, which the replicas of a process share.

use std::sync::{Arc, Weak};
use std::time::Instant;

use checkpoint::{FileChecksum, Phase};
use model::{Arithmetic, Compute, Config, Dtype, LoadCheck, WeightFiles};
use parking_lot::Mutex;
use rayon::ThreadPoolBuilder;

use super::WorkerOptions;
use crate::Error;

/// Everything that a check depends on.
#[derive(PartialEq)]
struct CheckKey {
    config: Config,
    weights: WeightFiles,
    checksums: Vec<FileChecksum>,
    dtype: Dtype,
    arithmetic: Arithmetic,
    step_tokens: usize,
}

/// The checks in use. The lock is held while one is computed, so the layers of only one are in memory.
static CHECKS: Mutex<Vec<(CheckKey, Weak<LoadCheck>)>> = Mutex::new(Vec::new());

/// Returns the check of a worker, and computes it on its threads if no other has it. Only a leader on GPUs has one.
pub(super) fn get_or_compute(options: &WorkerOptions) -> Result<Option<Arc<LoadCheck>>, Error> {
    let ranks = &options.ranks;
    let Some(compute) = ranks.computes.first() else { return Ok(None) };
    if ranks.is_on_cpus() || ranks.ranks.start > 0 {
        return Ok(None);
    }

    let key = CheckKey {
        config: ranks.config.clone(),
        weights: ranks.weights.clone(),
        checksums: options.files.checksums.clone(),
        dtype: compute.dtype,
        // int8 rounds differently for each number of ranks, and two roundings are further apart than one and f32
        arithmetic: if ranks.world_size == 1 { compute.arithmetic } else { Arithmetic::Float },
        step_tokens: options.step_tokens,
    };
    let mut checks = CHECKS.lock();
    checks.retain(|(_, check)| check.strong_count() > 0);
    if let Some(check) = checks.iter().find(|(other, _)| *other == key).and_then(|(_, check)| check.upgrade()) {
        return Ok(Some(check));
    }

    let pool = ThreadPoolBuilder::new().num_threads(ranks.threads.max(1)).build();
    let pool = pool.map_err(|error| Error::Threads { rank: 0, problem: error.to_string() })?;
    let _phase = Phase::start("computing the CPU's side of the check at load".to_owned(), false);
    let started = Instant::now();
    let compute = Compute { arithmetic: key.arithmetic, step_tokens: key.step_tokens, ..*compute };
    let check = Arc::new(pool.install(|| LoadCheck::new(&key.config, &key.weights, &compute))?);
    tracing::info!("the CPU has computed its side of the check at load in {:.1?}", started.elapsed());

    checks.push((key, Arc::downgrade(&check)));
    Ok(Some(check))
}
