//! The runtime that all processes of a cluster share. It knows nothing about what a process is for.
//!
//! | module | job |
//! |---|---|
//! | [`config`] | reads settings |
//! | [`telemetry`] | writes the log and exports spans |
//! | [`terminal`] | escapes the control characters in text |
//! | [`tls`], [`net`] | connect and listen; [`Backoff`] delays retries |
//! | [`server`] | serves requests within limits |
//! | [`metrics`], [`health`], [`http`] | report the state of the process |
//! | [`trace`] | propagates traces between processes |
//! | [`shutdown`] | ends the process |

mod backoff;
pub mod descriptors;
pub mod health;
pub mod http;
pub mod metrics;
pub mod net;
pub mod server;
pub mod shutdown;
pub mod telemetry;
pub mod terminal;
#[cfg(test)]
mod tests;
pub mod tls;
pub mod trace;

pub use axum;
pub use backoff::Backoff;
pub use config;
pub use health::Health;
pub use metrics::Metrics;
pub use net::Network;
pub use shutdown::{Ended, Shutdown};
