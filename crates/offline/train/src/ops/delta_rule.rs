//! The gated delta rule. Each head has a state S [key_dim, value_dim], which is 0 before the first token:
//!
//! ```text
//! S = decay * S;   error = value - S^T key;   S = S + key (strength * error)^T;   output = S^T query
//! ```
//!
//! The backward pass needs the state before each token. The states at the ends of short segments are stored, and those
//! between them are computed again.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;

use architecture::DeltaRuleSizes;
use candle_core::{Result, Tensor};

use super::attention::AttentionRows;
use super::fused::{Fused, FusedOperation};
use super::real::{Real, add_scaled, dot};
use crate::pairs::RowSpan;

/// The largest number of rows of a segment.
const MAX_SEGMENT_ROWS: usize = 32;

struct DeltaRule {
    sizes: DeltaRuleSizes,
    segments: Vec<Segment>,
}

/// Consecutive rows of one conversation.
struct Segment {
    rows: Range<usize>,
    /// The number of the segment that ends with the token before the first row.
    previous: Option<usize>,
}

/// The inputs of one head for a token.
struct HeadToken<'a, T> {
    query: &'a [T],
    key: &'a [T],
    value: &'a [T],
    decay: T,
    strength: T,
}

/// The places of a head's inputs for a token.
struct HeadPlaces {
    /// In the queries and in the keys.
    key: Range<usize>,
    value: Range<usize>,
    /// In the decays and in the strengths.
    gate: usize,
}

/// The inputs: values [rows, value_heads, value_dim], queries and keys [2, rows, key_heads, key_dim], and the logarithms
/// of the decays and the strengths [2, rows, value_heads].
type TokenInputs<'a, T> = [&'a [T]; 3];

/// Returns the outputs, [rows, value_heads, value_dim]. The inputs are those of [`TokenInputs`].
pub(crate) fn delta_rule(sizes: DeltaRuleSizes, rows: &Arc<AttentionRows>, inputs: [&Tensor; 3]) -> Result<Tensor> {
    let [values, keys, gates] = inputs;
    values.contiguous()?.apply_op3(keys, gates, Fused(DeltaRule { sizes, segments: segments(&rows.spans) }))
}

/// Divides the rows into segments. One ends wherever another conversation branches off.
fn segments(spans: &[RowSpan]) -> Vec<Segment> {
    let branches: BTreeSet<_> = spans.iter().map(|span| span.prefix.end).collect();
    let mut segments = Vec::<Segment>::new();
    let mut by_end = HashMap::new();

    for RowSpan { rows, prefix } in spans {
        let mut start = rows.start;
        let mut previous = by_end.get(&prefix.end).copied().filter(|_| !prefix.is_empty());
        while start < rows.end {
            let end = rows.end.min(start + MAX_SEGMENT_ROWS);
            let end = branches.range(start + 1..end).next().copied().unwrap_or(end);
            by_end.insert(end, segments.len());
            segments.push(Segment { rows: start..end, previous: previous.replace(segments.len()) });
            start = end;
        }
    }
    segments
}

// === impl DeltaRule ===

impl DeltaRule {
    #[inline(always)]
    fn places(&self, row: usize, head: usize) -> HeadPlaces {
        let DeltaRuleSizes { key_heads, value_heads, key_dim, value_dim, .. } = self.sizes;
        let key_head = head / (value_heads / key_heads);
        HeadPlaces {
            key: head_range(row, key_head, key_heads, key_dim),
            value: head_range(row, head, value_heads, value_dim),
            gate: row * value_heads + head,
        }
    }

    #[inline(always)]
    fn token<'a, T: Real>(
        &self,
        [values, keys, gates]: TokenInputs<'a, T>,
        row: usize,
        head: usize,
    ) -> HeadToken<'a, T> {
        let HeadPlaces { key, value, gate } = self.places(row, head);
        let (queries, keys) = keys.split_at(keys.len() / 2);
        let (decays, strengths) = gates.split_at(gates.len() / 2);
        HeadToken {
            query: &queries[key.clone()],
            key: &keys[key],
            value: &values[value],
            decay: decays[gate].exp(),
            strength: strengths[gate],
        }
    }

    /// Computes the outputs of a head. Returns the states at the ends of the segments.
    #[inline(always)]
    fn run<T: Real>(&self, inputs: TokenInputs<'_, T>, head: usize, mut output: Option<&mut [T]>) -> Vec<Vec<T>> {
        let mut ends: Vec<Vec<T>> = Vec::with_capacity(self.segments.len());
        let mut error = vec![T::zero(); self.sizes.value_dim];
        for Segment { rows, previous } in &self.segments {
            let mut state = self.state_at(&ends, *previous);
            for row in rows.clone() {
                let token = self.token(inputs, row, head);
                token.advance(&mut state, &mut error);
                if let Some(output) = &mut output {
                    let output = &mut output[self.places(row, head).value];
                    for (state, query) in state.chunks_exact(output.len()).zip(token.query) {
                        add_scaled(output, *query, state);
                    }
                }
            }
            ends.push(state);
        }
        ends
    }

    /// Returns the state at the end of a segment, or zeros.
    fn state_at<T: Real>(&self, ends: &[Vec<T>], segment: Option<usize>) -> Vec<T> {
        let zeros = || vec![T::zero(); self.sizes.key_dim * self.sizes.value_dim];
        segment.map_or_else(zeros, |segment| ends[segment].clone())
    }

    /// Adds the gradients of a head's inputs. `gradient` is that of the outputs.
    #[inline(always)]
    fn run_backward<T: Real>(
        &self,
        inputs: TokenInputs<'_, T>,
        head: usize,
        gradient: &[T],
        gradients: &mut [Vec<T>; 3],
    ) {
        let [value_gradients, key_gradients, gate_gradients] = gradients;
        let (query_gradients, key_gradients) = key_gradients.split_at_mut(inputs[1].len() / 2);
        let (decay_gradients, strength_gradients) = gate_gradients.split_at_mut(inputs[2].len() / 2);

        let ends = self.run(inputs, head, None);
        let mut end_gradients: Vec<Vec<T>> = ends.iter().map(|_| self.state_at(&[], None)).collect();
        for (index, Segment { rows, previous }) in self.segments.iter().enumerate().rev() {
            // the states before each token, the last one, and the errors
            let mut states = vec![self.state_at(&ends, *previous)];
            let mut errors = Vec::new();
            for row in rows.clone() {
                let mut state = states[states.len() - 1].clone();
                let mut error = vec![T::zero(); self.sizes.value_dim];
                self.token(inputs, row, head).advance(&mut state, &mut error);
                states.push(state);
                errors.push(error);
            }

            let mut state_gradient = std::mem::take(&mut end_gradients[index]);
            for (row, (states, error)) in rows.clone().zip(states.windows(2).zip(&errors)).rev() {
                let HeadPlaces { key, value, gate } = self.places(row, head);
                let [decay_gradient, strength_gradient] = self.token(inputs, row, head).backward_step(
                    [&states[0], &states[1], error],
                    &gradient[value.clone()],
                    &mut state_gradient,
                    [&mut query_gradients[key.clone()], &mut key_gradients[key], &mut value_gradients[value]],
                );
                decay_gradients[gate] += decay_gradient;
                strength_gradients[gate] += strength_gradient;
            }

            if let Some(previous) = *previous {
                add_scaled(&mut end_gradients[previous], T::one(), &state_gradient);
            }
        }
    }
}

// === impl HeadToken ===

impl<T: Real> HeadToken<'_, T> {
    /// Changes the state by this token, and writes the error of the state for its key.
    #[inline(always)]
    fn advance(&self, state: &mut [T], error: &mut [T]) {
        error.copy_from_slice(self.value);
        for (state, key) in state.chunks_exact_mut(error.len()).zip(self.key) {
            state.iter_mut().for_each(|value| *value *= self.decay);
            add_scaled(error, T::zero() - *key, state);
        }

        for (state, key) in state.chunks_exact_mut(error.len()).zip(self.key) {
            add_scaled(state, self.strength * *key, error);
        }
    }

    /// Replaces `state_gradient`, the gradient of the state after this token, by that of the state before it. Adds the gradients
    /// of query, key and value, and returns those of the decay's logarithm and the strength.
    #[inline(always)]
    fn backward_step(
        &self,
        [before, after, error]: [&[T]; 3],
        gradient: &[T],
        state_gradient: &mut [T],
        [query_gradient, key_gradient, value_gradient]: [&mut [T]; 3],
    ) -> [T; 2] {
        let width = error.len();
        let mut update_gradient = vec![T::zero(); error.len()];
        for (index, (query, key)) in self.query.iter().zip(self.key).enumerate() {
            let row = index * width..(index + 1) * width;
            let state_gradient = &mut state_gradient[row.clone()];
            add_scaled(state_gradient, *query, gradient);
            query_gradient[index] += dot(&after[row], gradient);
            key_gradient[index] += self.strength * dot(state_gradient, error);
            add_scaled(&mut update_gradient, *key, state_gradient);
        }

        let strength_gradient = dot(&update_gradient, error);
        update_gradient.iter_mut().for_each(|value| *value *= self.strength);
        add_scaled(value_gradient, T::one(), &update_gradient);

        let mut decay_gradient = T::zero();
        for (index, key) in self.key.iter().enumerate() {
            let row = index * width..(index + 1) * width;
            let before = &before[row.clone()];
            let state_gradient = &mut state_gradient[row];
            key_gradient[index] -= self.decay * dot(before, &update_gradient);
            add_scaled(state_gradient, T::zero() - *key, &update_gradient);
            state_gradient.iter_mut().for_each(|value| *value *= self.decay);
            decay_gradient += dot(state_gradient, before);
        }
        [decay_gradient, strength_gradient]
    }
}

impl FusedOperation<3> for DeltaRule {
    const NAME: &'static str = "delta-rule";

    #[inline(always)]
    fn forward<T: Real>(&self, inputs: [&[T]; 3]) -> Result<Vec<T>> {
        let mut output = vec![T::zero(); inputs[0].len()];
        for head in 0..self.sizes.value_heads {
            self.run(inputs, head, Some(&mut output));
        }
        Ok(output)
    }

    #[inline(always)]
    fn backward<T: Real>(&self, inputs: [&[T]; 3], gradient: &[T]) -> Result<[Vec<T>; 3]> {
        let mut gradients = inputs.map(|input| vec![T::zero(); input.len()]);
        for head in 0..self.sizes.value_heads {
            self.run_backward(inputs, head, gradient, &mut gradients);
        }
        Ok(gradients)
    }
}

/// Returns the place of a head's vector in [rows, heads, size].
#[inline(always)]
fn head_range(row: usize, head: usize, heads: usize, size: usize) -> Range<usize> {
    let start = (row * heads + head) * size;
    start..start + size
}
