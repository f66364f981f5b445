//! A rank's side of the prefix cache: pages of keys and values, and states of gated delta rules, which outlive a step.
//!
//! The leader of the replica decides what they hold, and each step names its slots (`batch/access.rs`). Both
//! forward passes visit keys in blocks at absolute positions, so a cached prefix changes no bit.
//!
//! | file | job |
//! |---|---|
//! | `contents` | the record of what each slot holds, against which every step is checked |
//! | `checksums` | the running checksums at the ends of pages |
//! | `sizes` | the memory of pages and states, and the cost of attention |

mod checksums;
mod contents;
mod sizes;

pub(crate) use self::checksums::PageChecksums;
pub(crate) use self::contents::PoolContents;
pub use self::sizes::{PageBytes, cost_model};
