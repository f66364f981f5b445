//! Simulates a whole cluster in virtual time, reproducible from a seed. Gateways and leaders run their real core;
//! everything between them is simulated. There are no threads, clocks or sockets. Processes and links fail at random,
//! and every response to a client is checked.
//!
//! | module | job |
//! |---|---|
//! | `world` | the cluster, its clients, and its faults |
//! | `time`, `random` | virtual time with a queue of events, and random numbers |
//! | `pod` | the kinds of hardware in that cluster |
//! | `workload` | random conversations |
//! | `score`, `pool` | the function that ranks compute, and the pages that they keep |
//! | `weights` | a simulation of its own for commands that change weights, and for their folders |
//! | `fleet` | a simulation of its own for two kinds of GPU under drains, restarts and rollouts |
//! | `load`, `reuse`, `meter` | load tests and their measurements |
//!
//! The tests of this crate run small clusters, and the bench `cluster-sim` large ones.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a simulation panics on the first failure and prints it"
)]
#![cfg_attr(not(test), allow(dead_code, reason = "only tests replace versions and make scoring fail"))]

mod load;
mod meter;
mod pod;
mod pool;
mod random;
mod reuse;
mod score;
mod time;
mod workload;
mod world;

pub use self::load::{LoadReport, SimulatedLoad, TenantLayout};
pub use self::reuse::{EpisodeCluster, EpisodeLoad};

#[cfg(test)]
mod fleet;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod weights;
