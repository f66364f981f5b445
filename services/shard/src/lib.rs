//! The worker process that serves the ranks of one replica.
//!
//! | module | job |
//! |---|---|
//! | `ranks` | threads that hold shares of the weights and compute steps |
//! | `backend` | the choice of the code that computes a model |
//! | `placement` | the weights that stay in memory, and their sum in the process |
//! | `plan` | planning of steps, gateway credits and the stall watchdog, as pure functions |
//! | `pool` | the memory of the prefix cache: its size, and its division within a process |
//! | `leader` | the state machine of a replica's leader for one epoch, as pure functions |
//! | `worker` | the owner of some ranks of a replica: claims, epochs, streams, drain |
//! | `host` | the process: holds the versions of its models, each with a worker |
//! | `readiness` | the rule for when the process is ready |
//! | `known_answers`, `fault` | scores that a replica must reproduce, and the findings that stop it |
//! | `metrics` | Prometheus metrics |
//! | `convert` | conversion between the inner protocol and the types of this crate |

pub mod backend;
mod convert;
mod error;
mod fault;
mod host;
mod known_answers;
pub mod leader;
mod metrics;
mod placement;
pub mod plan;
pub mod pool;
mod ranks;
mod readiness;
mod worker;

pub use self::error::Error;
pub use self::fault::Fault;
pub use self::host::{Host, HostOptions, HostedModel, SourceDigests, VersionFiles, read_record};
pub use self::known_answers::{AnswerFile, AnswerReading};
pub use self::metrics::METRICS;
pub use self::placement::{Placement, held_weights};
pub use self::ranks::{Ranks, RanksOptions, StepCallback};
pub use self::readiness::VersionStates;
pub use self::worker::{
    DEFAULT_PROBE_TOKENS, OpenedFiles, Patience, ReplicaIdentity, StepCounters, Worker, WorkerOptions,
};
