//! Newton's method for the smooth losses. Each step is computed with conjugate gradients, which need only products with
//! the pairs' features. No matrix of pairs or features is built. With fewer pairs than features, the number of products
//! is that of the pairs, as in the dual.

use crate::loss::Cost;
use crate::pairs::{ScaledPairs, add_scaled, dot};
use crate::preconditioner::Preconditioner;
use crate::{Error, FittedHead, Loss, Objective};

/// The minimisation problem, for scaled features.
pub(crate) struct SmoothProblem<'a> {
    pub(crate) pairs: &'a ScaledPairs<'a>,
    pub(crate) objective: &'a Objective,
}

/// A head, with the objective's value and derivatives there.
struct Point {
    head: Vec<f64>,
    value: f64,
    gradient: Vec<f64>,
    /// The second derivatives of each pair's loss.
    curvatures: Vec<[f64; 3]>,
}

/// A norm of the gradient that is within the rounding error, relative to the initial one if that is above 1.
const GRADIENT_TOLERANCE: f64 = 1e-11;
/// Maximum number of steps. Newton's method takes about ten.
const MAX_STEPS: usize = 200;
const MAX_HALVINGS: usize = 50;

// === impl SmoothProblem ===

impl SmoothProblem<'_> {
    /// Returns a head for scaled features whose distance from the best one is at most this share of its length.
    pub(crate) fn solve(&self, max_error: f64) -> Result<FittedHead, Error> {
        let mut point = self.evaluate(vec![0.0; self.pairs.width()]);
        let initial_norm = norm(&point.gradient);
        let mut preconditioner = Preconditioner::default();
        for _ in 0..MAX_STEPS {
            // the gradient grows at least as fast as that of the penalty
            let enough = max_error * self.objective.l2 * norm(&point.head);
            let gradient_norm = norm(&point.gradient);
            if gradient_norm <= enough.max(GRADIENT_TOLERANCE * initial_norm.max(1.0)) {
                return Ok(FittedHead { weight: point.head, residual: gradient_norm, is_optimal: true });
            }

            // few products far from the optimum, and near it as many as it takes to arrive
            let tolerance = (gradient_norm / initial_norm).sqrt().min(0.1).max(enough / gradient_norm / 2.0);
            let step = self.solve_hessian(&point, &point.gradient, tolerance, &mut preconditioner);
            let Some(next) = self.line_search(&point, &step) else { break };
            point = next;
        }
        Err(Error::NotConverged { rest: norm(&point.gradient) })
    }

    pub(crate) fn gradient(&self, head: Vec<f64>) -> Vec<f64> {
        self.evaluate(head).gradient
    }

    fn evaluate(&self, head: Vec<f64>) -> Point {
        let Objective { loss, l2, centring } = *self.objective;
        let (gradient, costs): (_, Vec<Cost>) = self.pass(&head, |index, rewards| {
            let cost = loss.cost(rewards, self.pairs.margin(index)).centred(rewards, centring);
            (cost.slope, cost)
        });

        let value = costs.iter().map(|cost| cost.value).sum::<f64>() / costs.len() as f64;
        Point {
            value: value + l2 / 2.0 * dot(&head, &head),
            gradient,
            curvatures: costs.into_iter().map(|cost| cost.curvature).collect(),
            head,
        }
    }

    /// Works like [`ScaledPairs::pass`], but returns the mean over the pairs, plus the gradient of the L2 penalty.
    fn pass<T: Send>(
        &self,
        head: &[f64],
        weigh: impl Fn(usize, [f64; 2]) -> ([f64; 2], T) + Sync,
    ) -> (Vec<f64>, Vec<T>) {
        let reads_sums = self.objective.loss == Loss::CrossEntropy || self.objective.centring > 0.0;
        let (mut mean, results) = self.pairs.pass(head, reads_sums, weigh);
        mean.iter_mut().for_each(|sum| *sum /= results.len() as f64);
        add_scaled(&mut mean, self.objective.l2, head);
        (mean, results)
    }

    /// Returns the product of the Hessian with a direction.
    fn hessian_product(&self, point: &Point, direction: &[f64]) -> Vec<f64> {
        let weigh = |index: usize, [chosen, rejected]: [f64; 2]| {
            let [first, both, second] = point.curvatures[index];
            ([first * chosen + both * rejected, both * chosen + second * rejected], ())
        };
        self.pass(direction, weigh).0
    }

    /// Solves for the inverse Hessian times a vector with conjugate gradients, up to this relative residual.
    fn solve_hessian(
        &self,
        point: &Point,
        vector: &[f64],
        tolerance: f64,
        preconditioner: &mut Preconditioner,
    ) -> Vec<f64> {
        let mut solution = vec![0.0; vector.len()];
        let mut residual = vector.to_vec();
        let mut last: Option<[Vec<f64>; 2]> = None;
        // it must not change within one system
        let inverse = preconditioner.clone();

        for _ in 0..2 * vector.len() {
            if norm(&residual) <= tolerance * norm(vector) {
                break;
            }

            let mut direction = inverse.apply(residual.clone());
            if let Some([last, last_product]) = &last {
                let overlap = dot(&direction, last_product) / dot(last, last_product);
                add_scaled(&mut direction, -overlap, last);
            }

            let product = self.hessian_product(point, &direction);
            let step = dot(&direction, &residual) / dot(&direction, &product);
            add_scaled(&mut solution, step, &direction);
            add_scaled(&mut residual, -step, &product);
            preconditioner.learn(direction.clone(), product.clone());
            last = Some([direction, product]);
        }
        solution
    }

    /// Line search: halves the step until the objective decreases enough.
    fn line_search(&self, point: &Point, step: &[f64]) -> Option<Point> {
        let slope = dot(&point.gradient, step);
        // near the optimum, the decrease is smaller than the rounding error
        let rounding_error = 1e-12 * point.value.abs();

        (0..MAX_HALVINGS).map(|halvings| 0.5f64.powi(halvings as i32)).find_map(|step_size| {
            let mut head = point.head.clone();
            add_scaled(&mut head, -step_size, step);
            // Armijo's condition
            Some(self.evaluate(head))
                .filter(|next| next.value <= point.value - 1e-4 * step_size * slope + rounding_error)
        })
    }
}

fn norm(vector: &[f64]) -> f64 {
    dot(vector, vector).sqrt()
}
