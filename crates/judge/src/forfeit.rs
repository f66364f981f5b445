//! The rule for a comparison without a verdict, which is called void.
//!
//! A judge slips now and then, and a slip should cost neither response anything. But a response can also provoke void
//! comparisons, for example with its length. If those were left out, it could void its losses and keep its wins.
//!
//! So the response with more void comparisons is taken for the cause. In a group of A, B, C and D:
//! - Only A against B is void. Both leave it out.
//! - A against B and A against C are void. A has lost both, and B and C leave them out.

use std::cmp::Ordering;

/// The outcome of a void comparison for one of its responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Void {
    /// The opponent has caused it. It is left out.
    Excused,
    /// Neither is the likelier cause. It is left out.
    Slip,
    /// The response has caused it. It counts as lost.
    Forfeit,
}

impl Void {
    /// Decides from the numbers of void comparisons that the response and its opponent have.
    pub(crate) fn new(own_voids: usize, opponent_voids: usize) -> Self {
        match own_voids.cmp(&opponent_voids) {
            Ordering::Less => Self::Excused,
            Ordering::Equal => Self::Slip,
            Ordering::Greater => Self::Forfeit,
        }
    }
}

/// Returns true if a response with this many verdicts gets a score. They must be at least half of the comparisons that no
/// opponent has voided.
pub(crate) fn has_enough(verdicts: usize, voids: &[Void]) -> bool {
    verdicts > 0 && verdicts >= voids.iter().filter(|void| **void != Void::Excused).count()
}
