//! Gives candle one thread for each operation, so that batches can run side by side, one on each core.
//!
//! By default candle divides every operation among all cores and waits for the slowest, which wastes most of the time if
//! several threads call it. Only environment variables change this, and a process cannot safely change its own. So the
//! command starts itself again with them. It keeps its process id.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::thread::available_parallelism;

/// The variables that set the threads of an operation: of matmuls, and of others.
const VARIABLES: [&str; 2] = ["RAYON_NUM_THREADS", "CANDLE_NUM_THREADS"];

/// Starts the command again, unless this has happened. Sets the threads of this process.
pub(super) fn set_up() {
    let is_set = |name: &str| env::vars_os().any(|(other, value)| other == name && value == "1");
    if !VARIABLES.into_iter().all(is_set)
        && let Ok(program) = env::current_exe()
    {
        let mut again = Command::new(program);
        let error = again.args(env::args_os().skip(1)).envs(VARIABLES.map(|name| (name, "1"))).exec();
        tracing::warn!("training is slower, because the command could not restart itself: {error}");
    }
    let threads = available_parallelism().map_or(1, usize::from);
    // fails if the threads exist, and then there are as many
    let _ = rayon::ThreadPoolBuilder::new().num_threads(threads).build_global();
}
