//! Newton's method for the smooth losses. Each step is computed with conjugate gradients, which need only products with
//! the pairs' features. No matrix of pairs or features is built. With fewer pairs than features, the number of products
//! is that of the pairs, as in the dual.

use crate::loss::Cost;
use crate::pairs::{ScaledPairs, add_scaled, dot};
use crate::{Error, Objective};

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

/// Maximum norm of the remaining gradient, relative to the initial one if that is above 1.
const GRADIENT_TOLERANCE: f64 = 1e-11;
/// Maximum number of steps. Newton's method takes about ten.
const MAX_STEPS: usize = 200;
const MAX_HALVINGS: usize = 50;

// === impl SmoothProblem ===

impl SmoothProblem<'_> {
    /// Returns the head at which the gradient vanishes, and the norm of the remaining gradient.
    pub(crate) fn solve(&self) -> Result<(Vec<f64>, f64), Error> {
        let mut point = self.evaluate(vec![0.0; self.pairs.width()]);
        let initial_norm = norm(&point.gradient);
        for _ in 0..MAX_STEPS {
            let gradient_norm = norm(&point.gradient);
            if gradient_norm <= GRADIENT_TOLERANCE * initial_norm.max(1.0) {
                return Ok((point.head, gradient_norm));
            }

            // few products far from the optimum, many near it
            let step = self.solve_hessian(&point, &point.gradient, (gradient_norm / initial_norm).sqrt().min(0.1));
            let Some(next) = self.line_search(&point, &step) else { break };
            point = next;
        }
        Err(Error::NotConverged { rest: norm(&point.gradient) })
    }

    /// Returns the variance of the reward difference for each of these feature differences, by Laplace's approximation
    /// around the best head.
    pub(crate) fn variances(&self, head: Vec<f64>, differences: &[Vec<f64>]) -> Vec<f64> {
        let point = self.evaluate(head);
        let variance = |difference: &Vec<f64>| {
            dot(difference, &self.solve_hessian(&point, difference, 1e-3)) / self.pairs.len() as f64
        };
        differences.iter().map(variance).collect()
    }

    pub(crate) fn gradient(&self, head: Vec<f64>) -> Vec<f64> {
        self.evaluate(head).gradient
    }

    fn evaluate(&self, head: Vec<f64>) -> Point {
        let Objective { loss, l2, centring } = *self.objective;
        let rewards = self.pairs.rewards(&head);
        let cost = |(index, rewards)| loss.cost(rewards, self.pairs.margin(index)).centred(rewards, centring);
        let costs: Vec<Cost> = rewards.into_iter().enumerate().map(cost).collect();

        let slopes: Vec<_> = costs.iter().map(|cost| cost.slope).collect();
        let value = costs.iter().map(|cost| cost.value).sum::<f64>() / costs.len() as f64;
        Point {
            value: value + l2 / 2.0 * dot(&head, &head),
            gradient: self.mean(&slopes, &head),
            curvatures: costs.into_iter().map(|cost| cost.curvature).collect(),
            head,
        }
    }

    /// Returns the weighted mean of the pairs' features, plus the gradient of the L2 penalty.
    fn mean(&self, weights: &[[f64; 2]], head: &[f64]) -> Vec<f64> {
        let mut mean = self.pairs.weighted(weights);
        mean.iter_mut().for_each(|sum| *sum /= weights.len() as f64);
        add_scaled(&mut mean, self.objective.l2, head);
        mean
    }

    /// Returns the product of the Hessian with a direction.
    fn hessian_product(&self, point: &Point, direction: &[f64]) -> Vec<f64> {
        let products = self.pairs.rewards(direction);
        let product = products.iter().zip(&point.curvatures).map(|([chosen, rejected], [first, both, second])| {
            [first * chosen + both * rejected, both * chosen + second * rejected]
        });
        self.mean(&product.collect::<Vec<_>>(), direction)
    }

    /// Solves for the inverse Hessian times a vector with conjugate gradients, up to this relative residual.
    fn solve_hessian(&self, point: &Point, vector: &[f64], tolerance: f64) -> Vec<f64> {
        let mut solution = vec![0.0; vector.len()];
        let mut residual = vector.to_vec();
        let mut direction = vector.to_vec();
        let mut square = dot(&residual, &residual);
        let target_square = square * tolerance * tolerance;

        for _ in 0..2 * vector.len() {
            if square <= target_square {
                break;
            }

            let product = self.hessian_product(point, &direction);
            let step = square / dot(&direction, &product);
            add_scaled(&mut solution, step, &direction);
            add_scaled(&mut residual, -step, &product);
            let previous_square = std::mem::replace(&mut square, dot(&residual, &residual));
            direction
                .iter_mut()
                .zip(&residual)
                .for_each(|(value, residual)| *value = residual + square / previous_square * *value);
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
