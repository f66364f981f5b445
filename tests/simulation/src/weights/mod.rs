//! Simulates changes of weights: commands, replacements, crashes, and folders that are overwritten or deleted. Gateways and
//! replicas run the real rules of the crate `generations`, each on a view that lags behind. The registry, the disks and
//! the workers are simulated, and no conversation is scored: a version that serves counts as answering with its files.
//!
//! | module | job |
//! |---|---|
//! | `registry` | the record of the model, with all of its revisions |
//! | `host` | a replica with its machine |
//! | `cluster` | gateways and replicas together, and the invariants |
//! | `faults` | random commands and accidents |

mod cluster;
mod faults;
mod host;
mod registry;
mod tests;
