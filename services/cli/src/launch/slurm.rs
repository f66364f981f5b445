//! The variables by which Slurm tells a process its place in a job.

#![expect(clippy::disallowed_methods, reason = "the CLI reads Slurm's variables here")]

/// Returns true within a job, whose nodes are all allocated.
pub(super) fn is_in_job() -> bool {
    std::env::var_os("SLURM_JOB_ID").is_some()
}

/// Returns true on all nodes of a step but the first, which usually has the batch script.
pub(super) fn is_later_node() -> bool {
    std::env::var_os("SLURM_NODEID").is_some_and(|id| id != "0")
}
