//! The rule for a comparison without a verdict, which is called void.
//!
//! A judge slips now and then, and a slip should cost neither response anything. But a response can also provoke void
//! comparisons, for example with its length. If those were left out, it could void its losses and keep its wins.
//!
//! So a response is taken for the cause if it has clearly more void comparisons than the others have among themselves.
//! In a group of A, B, C and D:
//! - Only A against B is void. Both leave it out.
//! - A against B and A against C are void. A has lost both, and B and C leave them out.
//! - C against D is void too, so the judge slips often. All three are left out.

/// Number of standard deviations by which a response's void comparisons may exceed those that slips explain.
const MAX_DEVIATIONS: f64 = 3.0;

/// The comparisons of a group.
pub(crate) struct Voids {
    /// For each response, its opponents, and whether that comparison is void.
    comparisons: Vec<Vec<(usize, bool)>>,
}

impl Voids {
    pub(crate) fn new(mut comparisons: Vec<Vec<(usize, bool)>>) -> Self {
        // a response without any verdict gets no score, and says nothing about the judge or its opponents
        let has_verdict: Vec<_> = comparisons.iter().map(|own| own.iter().any(|(_, is_void)| !is_void)).collect();
        for (response, own) in comparisons.iter_mut().enumerate() {
            own.retain(|(opponent, _)| has_verdict[response] && has_verdict[*opponent]);
        }
        Self { comparisons }
    }

    /// True if a response has caused its void comparison with this opponent, which then counts as lost.
    pub(crate) fn is_forfeit(&self, response: usize, opponent: usize) -> bool {
        self.comparisons[response].contains(&(opponent, true))
            && self.count(response) > self.count(opponent)
            && self.exceeds_slips(response)
    }

    fn count(&self, response: usize) -> usize {
        self.comparisons[response].iter().filter(|(_, is_void)| *is_void).count()
    }

    /// Compares the void comparisons of a response with a binomial distribution at the rate of the others.
    fn exceeds_slips(&self, response: usize) -> bool {
        let own = self.comparisons[response].len();
        let own_voids = self.count(response);

        // both of its responses list a comparison
        let others = self.comparisons.iter().map(Vec::len).sum::<usize>() / 2 - own;
        let other_voids = (0..self.comparisons.len()).map(|each| self.count(each)).sum::<usize>() / 2 - own_voids;
        let rate = other_voids as f64 / others.max(1) as f64;

        let expected = own as f64 * rate;
        own_voids as f64 > expected + MAX_DEVIATIONS * (expected * (1.0 - rate)).sqrt()
    }
}
