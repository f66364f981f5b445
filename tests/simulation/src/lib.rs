//! Simulates a whole cluster in virtual time, reproducible from a seed. Gateways and leaders run their real core;
//! everything between them is simulated. There are no threads, clocks or sockets. Processes and links fail at random,
//! and every response to a client is checked.
//!
//! | module | job |
//! |---|---|
//! | `world` | the event queue and the links |
//! | `gateways`, `replicas` | the processes |
//! | `clients` | requests, and checks of the responses |
//! | `faults` | fault injection |
//! | `replacement` | replacement of a version, replica by replica |
//! | `score` | the function that ranks compute |
//! | `load` | load tests and their measurements |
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

mod clients;
mod faults;
mod gateways;
mod load;
mod replacement;
mod replicas;
mod score;
mod world;

pub use self::load::{LoadReport, SimulatedLoad, Tenants};

#[cfg(test)]
mod tests;
