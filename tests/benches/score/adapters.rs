//! Measures the cost of adapters that are computed beside their base.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::{ADAPTER_ID_BASE, AdapterMode, WeightFiles};
use tests::random_model::{self, RandomCheckpoint};

use crate::THREADS;
use crate::forward::{ROUNDS, load, median, run};
use crate::workload::Workload;

const ADAPTERS: u32 = 16;
const RANK: usize = 16;

/// Compares the speed of the base with that of a workload whose conversations are evenly mixed over all adapters. Both
/// run in turn.
pub(crate) fn bench(model: &RandomCheckpoint, workload: &Workload, folder: &Path) {
    let write_adapter =
        |number: u32| random_model::write_adapter(&model.config, &folder.join(number.to_string()), number.into(), RANK);
    let adapters: Vec<PathBuf> =
        (1..=ADAPTERS).map(write_adapter).collect::<Result<_, _>>().expect("a writable folder");

    let pool = rayon::ThreadPoolBuilder::new().num_threads(THREADS).build().expect("threads");
    let add_adapter = |files: WeightFiles, folder: &PathBuf| {
        files.with_adapter(folder, AdapterMode::Named(folder.display().to_string()))
    };
    let forward = load(&pool, &model.config, &adapters.iter().fold(model.weights.clone().into(), add_adapter));

    let with_adapter_token = |(number, sequence): (usize, &Arc<[u32]>)| {
        let adapter = ADAPTER_ID_BASE + 1 + number as u32 % ADAPTERS;
        [adapter].into_iter().chain(sequence.iter().copied()).collect()
    };
    let mixed =
        Workload { sequences: workload.sequences.iter().enumerate().map(with_adapter_token).collect(), ..*workload };

    let rounds = (0..ROUNDS).map(|_| [workload, &mixed].map(|work| pool.install(|| run(&forward, work)).seconds));
    let ratios: Vec<f64> = rounds.map(|[base, mixed]| base / mixed).collect();
    println!(
        "\n{ADAPTERS} adapters of rank {RANK}, evenly mixed: {:.0}% of the base's tokens/s",
        100.0 * median(ratios)
    );
}
