//! The memory of the prefix cache. A pool is a rank's memory for pages and states. All ranks of a worker have pools of
//! one size, which is fixed during an epoch.
//!
//! | module | job |
//! |---|---|
//! | `size` | the size of a pool for a number of bytes, as pure functions |
//! | `demand` | the memory that the ranks of a worker need beside their pools |
//! | `ledger` | divides the memory of a process between its pools and the versions that are being loaded |

mod demand;
mod ledger;
mod size;

pub use self::demand::{MemoryDemand, MemoryPlace, cpu_step_bytes};
pub(crate) use self::ledger::PoolAccount;
pub use self::ledger::{FreeMemory, MemoryGauge, PoolLedger, PrefixCacheOptions};
pub use self::size::{PoolRoom, PoolSizer, PrefixCacheSize};
