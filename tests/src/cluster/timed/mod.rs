//! Measures clusters in real time, which needs an idle machine. `tests/simulation` checks the same promises in virtual
//! time, and the unit tests of the gateway's tokenizers check their fairness.

mod deadlines;
mod fairness;
mod promotion_latency;
