//! The rules by which gateways enforce the limits of a key together. This crate has no I/O and reads no clock.
//!
//! A key has [`KeyLimits`]: two rates, a limit of tokens in flight, and a budget. Each gateway holds a part of them in
//! a [`Limiter`], so that it can decide most requests alone. The division is recorded in [`Shares`], which gateways
//! keep in the registry.
//!
//! For each request, a gateway calls [`Limiter::reserve`] before the work and [`Limiter::settle`] after it. About once
//! a second it calls [`Limiter::plan`], writes the result to the registry, and calls [`Limiter::finish_write`]. It
//! passes every change in the registry to [`Limiter::apply_update`].
//!
//! | term | meaning |
//! |---|---|
//! | part | a fraction of the rates and of the tokens in flight, in millionths |
//! | credit | the unused amount of a rate. It refills within a minute |
//! | pool | the part that no gateway holds, with its credit |
//! | lease | the tokens of the budget that a gateway may spend |
//! | reserve | the tokens of a lease that are not used yet |
//! | slot | the place of a rejected request in a queue. Credit is set aside for its retry |
//!
//! | module | job |
//! |---|---|
//! | `limit`, `budget` | the limits of a key, and the cost of a request |
//! | `balance` | the spent and the remaining tokens of a budget |
//! | `moment` | time as values |
//! | `credit` | credit, and its conversion to parts |
//! | `meter` | measure usage at one gateway |
//! | `demand` | measure the recent demand at one gateway |
//! | `recent_use` | count the recently scored tokens at one gateway |
//! | `retry_queue` | keep slots for rejected requests |
//! | `leases` | the division of a budget in one period |
//! | `shares` | the registry's entry for a key |
//! | `limiter` | combine all of them |
//!
//! The budget of a tenant is enforced like a key that has only a budget.
//!
//! Apart from keys, [`shortfall`] is the rule by which tenants share the queues and the memory of one process.

mod balance;
mod budget;
mod credit;
mod demand;
mod fairness;
mod leases;
mod limit;
mod limiter;
mod meter;
mod moment;
mod recent_use;
mod retry_queue;
mod shares;

pub use self::balance::Balance;
pub use self::budget::{Budget, BudgetLimit, BudgetPeriod};
pub use self::fairness::shortfall;
pub use self::limit::{Cost, KeyLimits, Limit, LimitStatus};
pub use self::limiter::{CapacityRequest, KeyStatus, LimitExceeded, Limiter, Retry};
pub use self::moment::{Moment, Month, Now};
pub use self::shares::{Planner, Shares};
