//! Plans the weights of models on CPUs before they are downloaded or read: in memory, partly on disk, or refused.

mod budget;

use model::{Arithmetic, Compute, Config, Dtype, LoadCheck, Residency, WeightSizes};
use serde_json::Value;
use shard::pool::{MemoryPlace, cpu_step_bytes};
use shard::{Placement, RanksOptions, WorkerOptions};

pub use self::budget::WeightsMemory;
use self::budget::{Budget, Size};
use crate::error::{Error, Result};
use crate::memory;
use crate::open::OpenModel;

/// The memory for the weights of a process.
#[derive(Debug, Clone, Copy)]
pub struct WeightsOptions {
    /// The setting.
    pub memory: WeightsMemory,
    /// Number of replicas that the process has of each model.
    pub replicas: usize,
}

/// Memory of a process beside weights and steps: tokenizers, messages, and the buffers of reads.
const PROCESS_BYTES: usize = 256 << 20;
/// Maximum number of tokens of a step for which memory is left free. A higher limit is rarely reached.
const MAX_PLANNED_STEP_TOKENS: usize = 32_768;

// === impl WeightsOptions ===

impl WeightsOptions {
    /// Decides where the weights of these workers are, and logs those that stay on disk.
    ///
    /// # Errors
    /// If the models cannot run together, with the numbers and the remedy.
    pub fn place<'a>(self, workers: impl IntoIterator<Item = &'a mut WorkerOptions>) -> Result<()> {
        let mut workers: Vec<_> = workers.into_iter().filter(|worker| worker.ranks.is_on_cpus()).collect();
        let mut names = Vec::new();
        let mut models = Vec::new();
        let mut step_bytes = 0;
        for worker in &workers {
            if !names.contains(&worker.model)
                && let Some(sizes) = read_sizes(&worker.ranks)
            {
                names.push(worker.model.clone());
                models.push(sizes);
                step_bytes = step_bytes.max(planned_step_bytes(&worker.ranks.config, &worker.ranks.computes));
            }
        }

        let budget = self.budget(step_bytes);
        let residencies = budget.divide(&models).map_err(|problem| refusal(&names.join(", "), &problem))?;
        for ((name, sizes), residency) in names.iter().zip(&models).zip(residencies) {
            let placement = Placement {
                residency,
                usage: budget.usage(sizes, residency),
                step_bytes: sizes.step_bytes(residency),
                max_bytes: budget.max_bytes(),
            };
            for (replica, worker) in workers.iter_mut().filter(|worker| worker.model == *name).enumerate() {
                worker.place_weights(placement.clone());
                if replica == 0 {
                    announce(worker, sizes);
                }
            }
        }
        Ok(())
    }

    /// Refuses a model that cannot run even alone. Needs only its config, or the headers of its weights.
    pub(crate) fn check(self, model: &OpenModel, ranks: &RanksOptions) -> Result<()> {
        if !ranks.is_on_cpus() {
            return check_host_of_gpus(model, ranks);
        }
        ranks.config.check_world_size(ranks.world_size)?;

        let sizes = if model.is_downloaded() {
            let Some(sizes) = read_sizes(ranks) else { return Ok(()) };
            sizes
        } else {
            WeightSizes::estimate(
                &ranks.config,
                stored_dtype(model),
                arithmetic(ranks),
                ranks.ranks.clone(),
                ranks.world_size,
            )?
        };
        let budget = Self { replicas: 1, ..self }.budget(planned_step_bytes(&ranks.config, &ranks.computes));
        budget.divide(&[sizes]).map(drop).map_err(|problem| refusal(&model.spec.source, &problem))
    }

    fn budget(self, step_bytes: usize) -> Budget {
        Budget {
            setting: self.memory,
            replicas: self.replicas,
            held: shard::held_weights(),
            free_bytes: memory::free_without_prefix_caches(MemoryPlace::Machine).unwrap_or(usize::MAX),
            headroom_bytes: PROCESS_BYTES + self.replicas * step_bytes,
        }
    }
}

/// Refuses a model on GPUs if the host lacks the memory for the check at load, which only a leader computes.
fn check_host_of_gpus(model: &OpenModel, ranks: &RanksOptions) -> Result<()> {
    let Some(free_bytes) = memory::free_bytes(MemoryPlace::Machine) else { return Ok(()) };
    let needed_bytes = PROCESS_BYTES + LoadCheck::weight_bytes(&ranks.config, stored_dtype(model))?;
    if ranks.ranks.start > 0 || needed_bytes <= free_bytes {
        return Ok(());
    }

    let problem = format!(
        "comparing the GPUs with the CPU needs {} of the host's memory, but {} are free: raise the limit of the job \
         (Slurm's --mem) or of the container",
        Size(needed_bytes),
        Size(free_bytes)
    );
    Err(refusal(&model.spec.source, &problem))
}

/// Returns None if the files are damaged. Loading them reports the damage.
fn read_sizes(options: &RanksOptions) -> Option<WeightSizes> {
    let RanksOptions { config, weights, ranks, world_size, computes, .. } = options;
    WeightSizes::read(config, weights, computes.first()?, ranks.clone(), *world_size).ok()
}

fn arithmetic(options: &RanksOptions) -> Arithmetic {
    options.computes.first().map(|compute| compute.arithmetic).unwrap_or_default()
}

fn planned_step_bytes(config: &Config, computes: &[Compute]) -> usize {
    computes.iter().map(|compute| cpu_step_bytes(config, compute.step_tokens.min(MAX_PLANNED_STEP_TOKENS))).sum()
}

/// Returns a format of the size that config.json names for the weights.
fn stored_dtype(model: &OpenModel) -> Dtype {
    let text = std::fs::read(&model.base.config).unwrap_or_default();
    let config: Value = serde_json::from_slice(&text).unwrap_or_default();
    if config["dtype"] == "float32" || config["torch_dtype"] == "float32" { Dtype::F32 } else { Dtype::Bf16 }
}

fn refusal(models: &str, problem: &str) -> Error {
    Error::Settings(format!("{models}: {problem}"))
}

/// Logs the plan of a worker that reads from disk, with the expected speed of its replica.
fn announce(worker: &WorkerOptions, sizes: &WeightSizes) {
    let RanksOptions { config, placement, ranks, world_size, threads, .. } = &worker.ranks;
    let Residency::Partial { layers, reads_ahead } = placement.residency else { return };

    let of_process = model::estimate_tokens_per_second(config, arithmetic(&worker.ranks), ranks.len().max(*threads))
        .unwrap_or_default();
    let tokens_per_second = of_process * *world_size as f64 / ranks.len() as f64;
    let digits = if tokens_per_second < 10.0 { 2 } else { 0 };
    let condition = if reads_ahead {
        let bytes_per_second = placement.step_bytes as f64 * tokens_per_second / worker.step_tokens as f64;
        format!("if the disk reads {}/s", Size(bytes_per_second as usize))
    } else {
        "plus the time for reading, which memory for two layers would hide".to_owned()
    };

    let read = match config.layers.len() - layers {
        0 => "the weights of the vocabulary".to_owned(),
        on_disk => format!("{on_disk} of {} layers", config.layers.len()),
    };

    tracing::warn!(
        "{}: {} of weights run in {} of memory (--weights-memory): each step reads {read} from disk; expect \
         about {tokens_per_second:.digits$} tokens/s in full steps, {condition}",
        worker.model,
        Size(sizes.usage(Residency::Whole).peak_bytes()),
        Size(placement.usage.peak_bytes()),
    );
}

#[cfg(test)]
mod tests;
