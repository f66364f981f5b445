//! The gateway: accepts conversations from clients, has replicas score them, and returns the scores.
//!
//! The crate [`dispatch`] makes the decisions, as functions over values. The modules connect it to clients and
//! replicas:
//!
//! | module | job |
//! |---|---|
//! | `gateway` | starts everything, serves clients, shuts down |
//! | `scoring` | the part of request handling that all protocols share: conversations to tokens, outcomes to answers |
//! | `grpc`, `http` | the protocols for clients: gRPC services, one file per HTTP dialect, and the web page |
//! | `exchange` | the part of a request that the dialects of both protocols share |
//! | `tenants` | API keys, limits and accounting |
//! | `runs` | the statistics and the samples of each tenant's scores |
//! | `tokenizers` | threads that render and tokenize within a memory limit |
//! | `large_calls` | keeps large calls off the threads that serve clients |
//! | `runner` | one task per model that drives its core: clock, inbox and outbox; or that calls its engine |
//! | `replicas` | watches the registry and connects to the leaders of replicas |
//! | `registry_monitor` | reports a registry that is down or full, or has lost data |
//! | `versions` | loads, promotes, compares and unloads weights |
//! | `problem` | errors as values, and the one table that maps them to gRPC and HTTP |
//! | `headers` | the headers of gRPC that HTTP handlers and middleware read too |
//! | `options`, `error` | the options of a gateway, and the errors of its start |
//! | `served_engine` | the settings of an engine, and the checks that its URLs must pass |
//! | `rewards`, `row_rules` | the rewards of each model, and the way in which a reward reads rows |
//! | `observer` | the status service of the public protocol |
//! | `warnings` | the faults that do not stop the gateway, for the status, the log and the alerts |
//! | `waits`, `outages` | the reasons why calls wait, and the task that finds those of a model without replicas |
//! | `rebalance` | asks clients to reconnect after a gateway was added |
//! | `metrics` | the metrics of the gateway |

mod class_labels;
mod clocks;
mod error;
mod exchange;
mod gateway;
mod grpc;
mod headers;
mod http;
mod large_calls;
mod lengths;
mod metrics;
mod observer;
mod options;
mod outages;
mod problem;
mod rebalance;
mod registry_monitor;
mod replicas;
mod rewards;
mod row_rules;
mod runner;
mod runs;
mod scoring;
mod served_engine;
pub mod tenants;
mod tokenizers;
mod versions;
mod waits;
mod warnings;

pub use self::class_labels::ClassLabels;
pub use self::error::{ServeError, StartError};
pub use self::gateway::Gateway;
pub use self::grpc::SERVICES;
pub use self::http::{check_dialects, endpoints};
pub use self::lengths::LengthLimits;
pub use self::metrics::METRICS;
pub use self::observer::{Observer, Readiness};
pub use self::options::{
    Dialects, ServedAdapter, ServedModel, ServedReward, ServiceLimits, ServiceOptions, TENANT_KEY,
};
pub use self::row_rules::{ReadingModel, RowRules};
pub use self::runs::SampleOptions;
pub use self::served_engine::{EngineProof, EngineTask, ModelTraits, PassedCheck, ServedEngine};
pub use self::tenants::Tenants;
pub use self::versions::{ScoreDifferences, name_keys};
pub use self::warnings::registry_warnings;

#[cfg(test)]
mod tests;
