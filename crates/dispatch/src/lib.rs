//! The decisions of a gateway as functions over values: admit, queue, route, and add up the partial results of ranks.
//!
//! [`Core`] is the entry point for one model. It takes an [`Event`] with the time at which it happens, and returns
//! [`CoreAction`]s. It reads no clock, opens no connection and starts no thread, so tests can replay any order of
//! events.
//!
//! | module | job |
//! |---|---|
//! | `event` | the inputs and outputs of the core |
//! | `request` | requests, and how they are split into pieces |
//! | `grouping` | find the groups in a list of whole conversations |
//! | `batch_end` | split and order the last pieces of a request for several replicas |
//! | `replica` | replicas, as the registry and their leaders describe them |
//! | `admission` | admit a request, or refuse it with a reason and a retry delay |
//! | `queue` | order the waiting pieces fairly |
//! | `membership`, `vanished` | track replicas, dial their leaders, and remember lost ones |
//! | `routing` | choose a replica for a piece |
//! | `load` | estimate when each replica will be idle |
//! | `speeds` | measure replicas, and find the slow ones |
//! | `holders`, `preferences` | remember which replica holds a prefix, and which pieces wait for it |
//! | `work_size`, `sent_work` | measure work, and sum up what is at replicas |
//! | `ledger` | track requests and pieces until they are answered |
//! | `election` | elect the version to serve |
//! | `loaded` | decide which generations calls may name, and which version each stands for |
//! | `replacement` | replace a version replica by replica |
//! | `gateway` | combine all of them |
//! | [`engine`] | the same for a model in vLLM or llama.cpp, with `admission`, `grouping` and `queue` |

mod admission;
mod batch_end;
mod election;
pub mod engine;
mod event;
mod gateway;
mod grouping;
mod holders;
mod ledger;
mod load;
mod loaded;
mod membership;
mod preferences;
mod queue;
mod replacement;
mod replica;
mod request;
mod routing;
mod sent_work;
mod speeds;
mod time;
mod vanished;
mod work_size;

pub use self::admission::{AdmissionError, QueueLimits, Scope};
pub use self::election::{HoldProposal, MAX_VACANCY};
pub use self::event::{ComputedScore, CoreAction, Critique, Event, ScoringFailure, ScoringOutcome};
pub use self::gateway::{Core, CoreStats, Settings, TenantBacklog};
pub use self::queue::{DeadlineKind, FairQueue, QueueKey};
pub use self::replacement::{FileCheck, ReplacementState, ReplacementStep};
pub use self::replica::{
    ExpectedGenerations, Hold, LinkError, LinkId, LoadedVersion, LoadedVersions, RankHolder, RankPhase, RankView,
    RegisteredRank, RegistryChange, ReplicaId, ReplicaRequirements, ReplicaRole, ReplicaView, Serving, Version,
    VersionDetails, Welcome, explain_unavailable,
};
pub use self::request::{Item, LaneId, RequestId, ScoringRequest, TenantId};
pub use self::routing::Routing;
pub use self::speeds::StepTime;
pub use self::time::Time;
