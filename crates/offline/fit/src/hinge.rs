//! Solver for the hinge loss, which has a kink and no second derivative. It uses stochastic dual coordinate ascent
//! (Shalev-Shwartz and Zhang 2013): the dual has a variable from 0 to 1 for each pair, and one of them is optimised at
//! a time. The duality gap bounds the distance from the optimum.

use crate::pairs::{ScaledPairs, add_scaled, dot};
use crate::{Error, Objective};

/// Maximum duality gap.
const MAX_GAP: f64 = 1e-9;
/// Maximum number of passes over all pairs.
const MAX_ROUNDS: usize = 10_000;
/// Number of passes between computations of the gap.
const ROUNDS_PER_CHECK: usize = 10;

/// Returns the best head and the remaining duality gap.
pub(crate) fn solve(pairs: &ScaledPairs<'_>, objective: &Objective) -> Result<(Vec<f64>, f64), Error> {
    let count = pairs.len() as f64;
    let l2 = objective.l2;
    let mut head = vec![0.0; pairs.width()];
    let mut dual = vec![0.0; pairs.len()];
    let mut order = (0..pairs.len()).collect::<Vec<_>>();
    let mut rng = fastrand::Rng::with_seed(0);

    let mut gap = f64::INFINITY;
    for round in 1..=MAX_ROUNDS {
        rng.shuffle(&mut order);
        for &index in &order {
            let difference = pairs.difference_at(index);
            // identical features have the difference 0 for every head
            let curvature = (dot(&difference, &difference) / (l2 * count)).max(f64::MIN_POSITIVE);
            let unclamped = dual[index] + (pairs.margin(index) - dot(&head, &difference)) / curvature;
            let step = unclamped.clamp(0.0, 1.0) - dual[index];
            dual[index] += step;
            add_scaled(&mut head, step / (l2 * count), &difference);
        }

        if round % ROUNDS_PER_CHECK == 0 {
            let margins: f64 = dual.iter().enumerate().map(|(index, dual)| dual * pairs.margin(index)).sum();
            let costs = pairs.rewards(&head).into_iter().enumerate();
            let costs: f64 =
                costs.map(|(index, rewards)| objective.loss.cost(rewards, pairs.margin(index)).value).sum();
            gap = (costs - margins) / count + l2 * dot(&head, &head);
            if gap <= MAX_GAP {
                return Ok((head, gap));
            }
        }
    }
    Err(Error::NotConverged { rest: gap })
}
