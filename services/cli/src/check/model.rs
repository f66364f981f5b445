//! Checks that the model's files are complete and readable, and estimates the time of a load.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Error, Result};
use assembly::{OpenModel, Variant};

use super::deployment::Deployment;
use super::finding::Finding;
use super::service::CheckedService;

/// Bytes of one read, the same as in a load.
const READ_SIZE: usize = 8 << 20;

/// Duration and number of bytes after which the measurement stops.
const MAX_MEASURED_TIME: Duration = Duration::from_secs(1);
const MAX_MEASURED_BYTES: u64 = 2 << 30;

/// Seconds of a load above which it gets a warning: a restart takes as long.
const SLOW_LOAD_SECONDS: f64 = 600.0;

/// The measured read speed of the model's files.
#[derive(Debug, Clone, Copy)]
struct ReadSpeed {
    /// Size of all files.
    bytes: u64,
    bytes_per_second: f64,
}

pub(super) async fn inspect(deployment: &Deployment) -> Vec<Finding> {
    let Some(service) = deployment.service() else { return Vec::new() };

    let mut findings = Vec::new();
    for (name, model) in service.open_models() {
        let checked = model.map_err(Error::from).and_then(|model| match service {
            CheckedService::Gateway(..) => check_text_files(&name, &model),
            CheckedService::Shard(settings, _) => {
                check_weights(&name, &model, settings.ranks().len(), settings.tensor_parallel.get())
            }
        });
        findings.extend(checked.unwrap_or_else(|error| vec![judge_unusable(&name, &error)]));
    }
    findings
}

/// Reads the files that a gateway needs of a model.
fn check_text_files(name: &str, model: &OpenModel) -> Result<Vec<Finding>> {
    model.main.encoder()?;
    Ok(vec![Finding::ok(format!("{name}: {}, with config and tokenizer", model.main.checkpoint.source))])
}

/// Checks the files that a worker needs, and samples the weights. The worker has `ranks` of the replica's `world_size`
/// ranks.
fn check_weights(name: &str, model: &OpenModel, ranks: usize, world_size: usize) -> Result<Vec<Finding>> {
    let Variant { checkpoint, config, .. } = &model.main;
    config.check_world_size(world_size)?;
    shard::backend::check_build(config)?;
    // This reads the header of each file, and samples each tensor up to its end.
    checkpoint.digest(checkpoint::Coverage::Sampled)?;

    let speed = ReadSpeed::measure(&checkpoint.weights)?;
    let complete = Finding::ok(format!("{name}: {} is complete", checkpoint.source));
    Ok(vec![complete, speed.judge(ranks as f64 / world_size as f64)])
}

pub(super) fn judge_unusable(name: &str, error: &Error) -> Finding {
    match error.downcast_ref() {
        Some(assembly::Error::Checkpoint(checkpoint::Error::Missing { place, file, hint })) => {
            Finding::error(format!("{name}: {place} has no {file}"), hint)
        }
        Some(error) if is_not_cached(error) => Finding::warning(
            format!("{name}: is not on this machine, and will be downloaded at startup"),
            "to download it once for all processes, see docs/guide/kubernetes.md#2-a-model",
        ),
        _ => Finding::error(format!("{name}: {error:#}"), "`assay inspect --model ...` shows how a model is read"),
    }
}

/// Returns true if the model, an adapter, or the base of an adapter is not in the cache.
fn is_not_cached(error: &assembly::Error) -> bool {
    match error {
        assembly::Error::Base { cause, .. } | assembly::Error::Adapter { cause, .. } => is_not_cached(cause),
        other => matches!(other, assembly::Error::Checkpoint(checkpoint::Error::NotCached { .. })),
    }
}

// === impl ReadSpeed ===

impl ReadSpeed {
    /// Measures the read speed with blocks at random places. Blocks in the page cache count too, as in a load.
    fn measure(files: &[PathBuf]) -> io::Result<Self> {
        let open = |path: &PathBuf| File::open(path).and_then(|file| Ok((file.metadata()?.len(), file)));
        let files = files.iter().map(open).collect::<io::Result<Vec<_>>>()?;
        let bytes = files.iter().map(|(size, _)| size).sum();

        let mut block = vec![0; READ_SIZE];
        let mut bytes_read = 0;
        let start = Instant::now();
        while bytes_read < MAX_MEASURED_BYTES.min(bytes) && start.elapsed() < MAX_MEASURED_TIME {
            let (size, file) = &files[fastrand::usize(..files.len())];
            let offset = fastrand::u64(..=size.saturating_sub(READ_SIZE as u64));
            bytes_read += file.read_at(&mut block, offset)? as u64;
        }

        Ok(Self { bytes, bytes_per_second: bytes_read as f64 / start.elapsed().as_secs_f64() })
    }

    /// Returns the finding for a worker that reads this share of the files.
    fn judge(self, share: f64) -> Finding {
        let bytes = self.bytes as f64 * share;
        let seconds = bytes / self.bytes_per_second;
        let text = format!(
            "reading {:.2} GB at {:.2} GB/s: loading takes at least {seconds:.0} s",
            bytes * 1e-9,
            self.bytes_per_second * 1e-9
        );

        if seconds < SLOW_LOAD_SECONDS {
            Finding::ok(text)
        } else {
            Finding::warning(text, "keep the model on a local disk (docs/guide/kubernetes.md#2-a-model)")
        }
    }
}

#[cfg(test)]
mod tests;
