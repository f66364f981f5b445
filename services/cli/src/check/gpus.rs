//! `assay check --device cuda`: checks the driver, NVIDIA's libraries and the kernels on each GPU, without a model.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use model::{CudaMachine, GpuReport};

use super::finding::{Finding, Section};
use super::machine::kernel_module_version;
use crate::settings::Devices;

const ERRORS_HINT: &str = "docs/runbook.md#gpu-errors";
const WRONG_KERNEL_HINT: &str =
    "do not serve on this GPU, and paste this report into an issue (docs/runbook.md#gpu-errors)";
const TRANSFER_HINT: &str = "NCCL_DEBUG=INFO shows the cause; try NCCL_P2P_DISABLE=1, or use --replicas instead of \
                             --tensor-parallel (docs/runbook.md#gpu-errors)";

/// Timeout of the checks of kernels. They take seconds, unless a kernel hangs.
const KERNELS_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout of the transfers, with the minute that NCCL may take to connect.
const TRANSFERS_TIMEOUT: Duration = Duration::from_secs(90);
/// Prefixes of the variables that change what NVIDIA's libraries do.
const VARIABLE_PREFIXES: [&str; 3] = ["CUDA_", "CUBLAS", "NCCL_"];

/// A check that runs on its own thread, because a call that hangs in the driver cannot be cancelled.
struct RunningCheck<T> {
    result: Receiver<model::Result<T>>,
    start: Instant,
}

/// Runs the checks, and passes each section to `report` as soon as it is known. Leaves out those that depend on a part
/// that has failed.
pub(super) fn inspect(devices: &Devices, report: &mut dyn FnMut(Section) -> Result<()>) -> Result<()> {
    if *devices == Devices::Cpu {
        bail!("--device cpu has nothing to check: expected cuda, cuda:N or cuda:N,M,...");
    }
    report(Section { title: "this machine", findings: describe_machine() })?;

    let machine = match model::open_cuda() {
        Ok(machine) => machine,
        Err(error) => {
            return report(Section { title: "driver", findings: vec![Finding::error(error.to_string(), ERRORS_HINT)] });
        }
    };
    let driver = machine.driver();
    let findings = vec![
        Finding::ok(format!("CUDA {}, GPUs: {}", driver.cuda_version, driver.gpus)),
        Finding::ok(format!("kernels: {}", driver.kernels)),
    ];
    report(Section { title: "driver", findings })?;

    let cublaslt = machine.cublaslt_version();
    let nccl = machine.nccl_version();
    report(Section { title: "libraries", findings: judge_libraries(&cublaslt, &nccl) })?;
    if cublaslt.is_err() {
        return Ok(());
    }

    let ordinals = select_gpus(devices, driver.gpus);
    let gpus = Section { title: "kernels", findings: check_gpus(&machine, &ordinals) };
    let can_transfer = nccl.is_ok() && !gpus.has_errors();
    report(gpus)?;
    if can_transfer {
        report(Section { title: "transfers", findings: vec![check_transfers(machine, ordinals)] })?;
    }
    Ok(())
}

/// Returns the facts that the reader of an issue needs.
fn describe_machine() -> Vec<Finding> {
    let version = env!("CARGO_PKG_VERSION");
    let mut facts = vec![format!("assay {version} on {} {}", std::env::consts::OS, std::env::consts::ARCH)];
    facts.extend(kernel_module_version().map(|version| format!("NVIDIA driver {version}")));

    let variables = std::env::vars_os().map(|(name, value)| format!("{}={}", name.display(), value.display()));
    let is_relevant = |variable: &String| VARIABLE_PREFIXES.iter().any(|prefix| variable.starts_with(prefix));
    let variables = Vec::from_iter(variables.filter(is_relevant).collect::<BTreeSet<_>>());
    facts.extend((!variables.is_empty()).then(|| variables.join(" ")));

    facts.into_iter().map(Finding::ok).collect()
}

fn judge_libraries(cublaslt: &model::Result<String>, nccl: &model::Result<String>) -> Vec<Finding> {
    let mut findings = vec![
        match cublaslt {
            Ok(version) => Finding::ok(format!("cuBLASLt {version}")),
            Err(error) => Finding::error(error.to_string(), ERRORS_HINT),
        },
        match nccl {
            Ok(version) => Finding::ok(format!("NCCL {version}")),
            Err(error) => Finding::warning(error.to_string(), "only --tensor-parallel needs it"),
        },
    ];
    findings.extend(model::loaded_libraries().into_iter().map(|path| Finding::ok(format!("loaded {path}"))));
    for skipped in model::skipped_libraries() {
        findings.push(Finding::warning(skipped, "another copy is loaded instead"));
    }
    findings
}

/// Returns the GPUs to check, each once. The first is included even if the machine lacks it, so that this is reported.
fn select_gpus(devices: &Devices, count: usize) -> Vec<usize> {
    match devices {
        Devices::Cpu => Vec::new(),
        Devices::CudaFrom(first) => (*first..count.max(first + 1)).collect(),
        Devices::Cuda(ordinals) => Vec::from_iter(ordinals.iter().copied().collect::<BTreeSet<_>>()),
    }
}

/// Checks all GPUs at the same time.
fn check_gpus(machine: &Arc<dyn CudaMachine>, ordinals: &[usize]) -> Vec<Finding> {
    let start = |&ordinal: &usize| {
        let machine = Arc::clone(machine);
        RunningCheck::start(move || machine.check_gpu(ordinal))
    };
    let running: Vec<_> = ordinals.iter().map(start).collect();

    let mut findings = Vec::new();
    for (ordinal, check) in ordinals.iter().zip(running) {
        match check.wait(KERNELS_TIMEOUT) {
            Ok(report) => findings.extend(judge_gpu(*ordinal, report)),
            Err(error) => findings.push(Finding::error(format!("cuda:{ordinal}: {error}"), ERRORS_HINT)),
        }
    }
    findings
}

fn judge_gpu(ordinal: usize, report: GpuReport) -> Vec<Finding> {
    let GpuReport { name, free_bytes, warning, int8, checks, largest_error, failures } = report;
    let gpu = format!("cuda:{ordinal}: {name}, {:.1} GiB free", free_bytes as f64 / f64::from(1 << 30));

    let mut findings = vec![if failures.is_empty() {
        let percent = 100.0 * largest_error;
        Finding::ok(format!("{gpu}: all {checks} checks hold, the largest error is {percent:.0} % of its limit"))
    } else {
        Finding::error(format!("{gpu}: {} of {checks} checks fail", failures.len()), WRONG_KERNEL_HINT)
    }];
    findings.extend(failures.iter().map(|failure| Finding::error(format!("cuda:{ordinal}: {failure}"), "")));
    findings.push(match int8 {
        Ok(state) => Finding::ok(format!("cuda:{ordinal}: {state}")),
        Err(fault) => Finding::warning(format!("cuda:{ordinal}: {fault}"), ERRORS_HINT),
    });
    findings.extend(warning.map(|warning| Finding::warning(format!("cuda:{ordinal}: {warning}"), ERRORS_HINT)));
    findings
}

fn check_transfers(machine: Arc<dyn CudaMachine>, ordinals: Vec<usize>) -> Finding {
    let devices = Devices::Cuda(ordinals.clone());
    match RunningCheck::start(move || machine.check_transfers(&ordinals)).wait(TRANSFERS_TIMEOUT) {
        Ok(()) => Finding::ok(format!("{devices}: rows arrive unchanged over NCCL")),
        Err(error) => Finding::error(format!("{devices}: {error}"), TRANSFER_HINT),
    }
}

// === impl RunningCheck ===

impl<T: Send + 'static> RunningCheck<T> {
    fn start(check: impl FnOnce() -> model::Result<T> + Send + 'static) -> Self {
        let (sender, result) = mpsc::channel();
        std::thread::spawn(move || sender.send(check()));
        Self { result, start: Instant::now() }
    }

    /// Returns the result, or an error if there is none `timeout` after the start.
    fn wait(self, timeout: Duration) -> Result<T> {
        match self.result.recv_timeout(timeout.saturating_sub(self.start.elapsed())) {
            Ok(result) => Ok(result?),
            Err(RecvTimeoutError::Timeout) => bail!("the check hangs: no result after {} s", timeout.as_secs()),
            Err(RecvTimeoutError::Disconnected) => bail!("the check has crashed"),
        }
    }
}

#[cfg(test)]
mod tests;
