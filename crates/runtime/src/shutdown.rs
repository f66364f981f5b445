//! Graceful shutdown of a process, started by a signal or by the program.

use std::future::Future;
use std::io;
use std::process;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use rustix::process::{Signal as ProcessSignal, getpid, kill_process};
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// The shutdown of a process. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Shutdown {
    token: CancellationToken,
    ignores_repeated_sigterm: Arc<AtomicBool>,
}

/// The outcome of a graceful shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// All accepted work is finished.
    Finished,
    /// Some accepted work was not finished in time.
    GaveUp,
}

/// The exit status after a second signal.
const INTERRUPTED_STATUS: i32 = 130;

/// Time limit for exiting after a second signal.
const FORCED_EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The signal handlers, with their own runtime.
struct Signals {
    runtime: Runtime,
    terminate: Signal,
    interrupt: Signal,
}

/// Keeps SIGUSR1 and SIGUSR2 from ending the process. Schedulers send them to a whole job, to warn of its time limit.
///
/// # Errors
/// If the signal handlers cannot be installed.
pub fn ignore_user_signals() -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_io().build()?;
    let _guard = runtime.enter();
    for kind in [SignalKind::user_defined1(), SignalKind::user_defined2()] {
        // tokio never removes a handler
        drop(signal(kind)?);
    }
    Ok(())
}

// === impl Ended ===

impl Ended {
    /// Combines the outcomes of two services.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        if self == Self::Finished { other } else { self }
    }
}

// === impl Shutdown ===

impl Shutdown {
    /// Creates a shutdown that only [`begin`](Self::begin) starts.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a shutdown that starts with the first SIGTERM or SIGINT. A second signal ends the process at once with
    /// status 130.
    ///
    /// The signal handlers are installed when this returns, also for process 1 of a container. They run on their own
    /// thread, so that the second signal works even if the rest of the process hangs.
    ///
    /// # Errors
    /// If the thread or the signal handlers cannot be created.
    pub fn on_signals() -> io::Result<Self> {
        let shutdown = Self::new();
        let (sender, receiver) = mpsc::channel();
        let thread_shutdown = shutdown.clone();

        thread::Builder::new().name("signals".to_owned()).spawn(move || match Signals::install() {
            Ok(signals) => {
                // The receiver is `on_signals` itself, which waits for this.
                let _ = sender.send(Ok(()));
                signals.run(&thread_shutdown);
            }
            Err(error) => {
                let _ = sender.send(Err(error));
            }
        })?;

        receiver.recv().map_err(io::Error::other)??;
        Ok(shutdown)
    }

    /// Lets only SIGINT end the process at once. Slurm sends SIGTERM twice at a time limit and for a pre-emption.
    pub fn ignore_repeated_sigterm(&self) {
        self.ignores_repeated_sigterm.store(true, Ordering::Relaxed);
    }

    /// Starts the shutdown. Does nothing if it has already started.
    pub fn begin(&self) {
        self.token.cancel();
    }

    /// Returns true if the shutdown has started.
    pub fn has_begun(&self) -> bool {
        self.token.is_cancelled()
    }

    /// Returns a token that is cancelled when the shutdown starts.
    pub fn token(&self) -> CancellationToken {
        self.token.clone()
    }

    /// Waits until the shutdown has started. The future borrows nothing, so it can be passed to a server.
    pub fn begun(&self) -> impl Future<Output = ()> + Send + use<> {
        self.token.clone().cancelled_owned()
    }
}

// === impl Signals ===

impl Signals {
    fn install() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_io().build()?;
        let guard = runtime.enter();
        let terminate = signal(SignalKind::terminate())?;
        let interrupt = signal(SignalKind::interrupt())?;
        drop(guard);

        Ok(Self { runtime, terminate, interrupt })
    }

    fn run(mut self, shutdown: &Shutdown) {
        let name = self.next_signal();
        let needs_sigint = shutdown.ignores_repeated_sigterm.load(Ordering::Relaxed);
        let second = if needs_sigint { "SIGINT" } else { "a second signal" };
        tracing::info!(signal = name, "shutting down; {second} ends the process at once");
        shutdown.begin();

        let name = if needs_sigint { self.next_sigint() } else { self.next_signal() };
        tracing::warn!(signal = name, "exiting immediately");

        // exit handlers of libraries may hang
        let watchdog = thread::Builder::new().spawn(|| {
            thread::sleep(FORCED_EXIT_TIMEOUT);
            let _ = kill_process(getpid(), ProcessSignal::KILL);
        });

        // leave the log some time to write its last lines
        if watchdog.is_ok() {
            thread::sleep(FORCED_EXIT_TIMEOUT / 20);
        }
        process::exit(INTERRUPTED_STATUS);
    }

    fn next_sigint(&mut self) -> &'static str {
        self.runtime.block_on(self.interrupt.recv());
        "SIGINT"
    }

    fn next_signal(&mut self) -> &'static str {
        let Self { runtime, terminate, interrupt } = self;
        runtime.block_on(async {
            tokio::select! {
                _ = terminate.recv() => "SIGTERM",
                _ = interrupt.recv() => "SIGINT",
            }
        })
    }
}

#[cfg(test)]
mod tests;
