//! Tests clusters as users run them: processes of the real binary on loopback addresses, real etcd nodes and real
//! faults.

mod bad_input;
#[cfg(target_os = "linux")]
mod bursts;
#[cfg(target_os = "linux")]
mod check;
mod commands;
mod content;
#[cfg(target_os = "linux")]
mod documented;
mod etcd_faults;
mod faults;
mod features;
mod fleet;
mod flood;
mod identity;
mod jobs;
mod judges;
#[cfg(target_os = "linux")]
mod limits;
mod load;
mod parts;
mod prefix_faults;
mod processes;
mod promotion;
mod rebalance;
mod replacement;
#[cfg(target_os = "linux")]
mod run;
mod same_bits;
#[cfg(target_os = "linux")]
mod secured;
mod several_models;
mod tenants;
mod timed;
mod traces;
mod upgrade;
mod usage;
mod versions;
mod whole_run;
