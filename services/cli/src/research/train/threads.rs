//! Gives candle one thread for each operation, so that batches can run side by side, one on each core.
//!
//! By default candle divides every operation among all cores and waits for the slowest, which wastes most of the time if
//! several threads call it. Only environment variables change this, and a process cannot safely change its own. So the
//! command starts itself again with them. It keeps its process id.

use std::env;
use std::num::NonZeroUsize;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use crate::settings::threads_or_cores;

/// The variables that set the threads of an operation: of matmuls, and of others.
const THREAD_VARIABLES: [&str; 2] = ["RAYON_NUM_THREADS", "CANDLE_NUM_THREADS"];

/// Restarts the command with one thread for each operation, unless it already has that. Then starts the threads for
/// the batches.
pub(super) fn set_up(threads: Option<NonZeroUsize>) {
    if !THREAD_VARIABLES.into_iter().all(is_set_to_one) {
        restart();
    }

    let threads = threads_or_cores(threads);
    // fails only if the pool exists already
    let _ = rayon::ThreadPoolBuilder::new().num_threads(threads).build_global();
}

fn is_set_to_one(variable: &str) -> bool {
    env::vars_os().any(|(name, value)| name == variable && value == "1")
}

/// Replaces this process with the same command and the variables set. Returns only if that fails.
fn restart() {
    let Ok(program) = env::current_exe() else { return };

    let variables = THREAD_VARIABLES.map(|name| (name, "1"));
    let error = Command::new(program).args(env::args_os().skip(1)).envs(variables).exec();
    tracing::warn!("training is slower, because the command could not restart itself: {error}");
}
