//! The findings that keep a replica from serving. Each message says what to try.

use std::time::Duration;

use protocol::Disagreement;

/// Evidence that a replica computes wrong scores, or none.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Fault {
    /// The first layers on the GPUs are too far from those on the CPU.
    #[error(
        "the GPUs failed the check at load: their first layers differ from the CPU's by {error:.4}, and {limit} is \
         allowed; {GPU_ADVICE}; if the check passes and the model is sensitive to rounding, raise --max-load-error"
    )]
    LoadError {
        /// The largest relative difference.
        error: f64,
        /// The largest one that is accepted.
        limit: f64,
    },
    /// Sequences have other results in a full step than alone.
    #[error(
        "the GPUs failed the check at load: {changed} of {sequences} sequences have other bits in a full step than in \
         smaller ones, and differ by {difference:.4}; {GPU_ADVICE}; {VARYING_ADVICE}"
    )]
    BitsDependOnStep {
        /// Number of sequences with other bits.
        changed: usize,
        /// Number of sequences in the full step.
        sequences: usize,
        /// The largest relative difference.
        difference: f64,
    },
    /// A conversation has other results after its cached prefix than without it.
    #[error(
        "the GPUs failed the check at load: a conversation has other bits with the prefix cache than without it; report \
         this with the output of `assay check --device cuda`, and try --prefix-cache 0; {VARYING_ADVICE}"
    )]
    BitsDependOnCache,
    /// The ranks' results of the check at load cannot be added up.
    #[error("the GPUs failed the check at load: {0}; {GPU_ADVICE}")]
    NoResult(Disagreement),
    /// The whole model gives the canary no finite result.
    #[error("the GPUs failed the check at load: the result of the whole model is not finite; {GPU_ADVICE}")]
    NotFinite,
    /// One of the first steps of an epoch did not end.
    #[error(
        "a first step on the GPUs did not end within {0:?} (patience.first_step); on a slow GPU, lower \
         --max-batch-tokens; with several ranks, a transfer may hang because of the machine's ACS or IOMMU settings: \
         {NCCL_ADVICE}"
    )]
    FirstStepHangs(Duration),
    /// The first steps of all epochs so far have failed.
    #[error("the first step has failed {attempts} times, last with: {reason}; for an error of NCCL, {NCCL_ADVICE}")]
    FirstStepFails {
        /// Number of epochs.
        attempts: usize,
        /// The error of the last one.
        reason: String,
    },
    /// Several epochs in a row have ended while the ranks connected over NCCL.
    #[error(
        "the ranks have failed to connect {attempts} times in a row, last with: {reason}; each attempt leaks GPU memory, \
         so restart the process; if that does not help, {NCCL_ADVICE}"
    )]
    CannotConnect {
        /// Number of epochs.
        attempts: usize,
        /// The error of the last one.
        reason: String,
        /// True if they have connected before these.
        has_connected: bool,
    },
    /// The scores differ from a file of known answers, as this text says.
    #[error(
        "the scores miss {0}; check the weights, the chat template and the device, or correct or remove the file if the \
         model has changed; if the cause is the rounding of bf16 or int8, add rows whose scores lie further apart, or \
         raise their tolerance"
    )]
    KnownAnswers(String),
    /// The scores differ from those of the model card, as this text says.
    #[error(
        "the scores miss {0}; check the weights and the device (docs/runbook.md#assaymodelmissesitscard); to replace the \
         card's scores by your own, run `assay score MODEL --input ROWS.jsonl --with-input --output \
         known_answers.jsonl`, and start with --known-answers known_answers.jsonl, also for a model from the hub; for \
         `assay models load`, download the weights into a folder, and put that file there"
    )]
    ModelCard(String),
    /// The canary does not have the bits that it had at the start.
    #[error(
        "the replica is faulty: its canary has other bits than at the start; unless its weights were overwritten \
         in a sleep, test the memory and the devices of its machines, and then restart the process \
         (docs/runbook.md#assayreplicaisfaulty)"
    )]
    Canary,
    /// The canary does not have the bits of a replica that already serves the same fingerprint.
    #[error(
        "its canary has other bits than that of the replica {replica}, which has the same fingerprint: test the disks, \
         the memory and the devices of both, stop the faulty one, and restart the other \
         (docs/runbook.md#assayreplicaisfaulty)"
    )]
    OtherCanary {
        /// The name of that replica.
        replica: String,
    },
}

const GPU_ADVICE: &str = "report this with the output of `assay check --device cuda`, and try --attention plain; \
    meanwhile, vLLM can compute the model (docs/runbook.md#gpu-errors)";
const VARYING_ADVICE: &str = "if only the last bits differ, --allow-varying-bits accepts that";
const NCCL_ADVICE: &str = "try NCCL_P2P_DISABLE=1, and set NCCL_DEBUG=INFO for details; or use replicas of one \
    rank if the model fits a GPU (--tensor-parallel 1), or else one `assay shard --ranks` for each GPU";

// === impl Fault ===

impl Fault {
    /// Returns true if a canary has shown it, so that the latest scores may be wrong.
    pub(crate) fn is_of_canary(&self) -> bool {
        matches!(self, Self::Canary | Self::OtherCanary { .. })
    }
}
