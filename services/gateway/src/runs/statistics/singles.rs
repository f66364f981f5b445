//! Joins responses that arrive alone into groups, by their prompt. verl, OpenRLHF and slime send them so.
//!
//! No call says that a group is complete. But the groups of a run have one size, so a group is complete once it is as
//! large as the largest so far. Any other counts with the responses that it has when its time is over.
//! Either keeps the time of its last response, by which a warning dates a hack.

use std::collections::{HashMap, VecDeque};
use std::mem;
use std::sync::Arc;

use super::checks::{CheckedResponse, WHOLE_GROUP};
use crate::runs::id::RunId;

/// The waiting responses of all runs.
#[derive(Default)]
pub(super) struct SingleResponses {
    checks: HashMap<Arc<RunCheck>, OpenGroups>,
    /// The arrival time and the hash of each prompt, oldest first.
    arrivals: VecDeque<(f64, Arc<RunCheck>, u64)>,
}

/// One check of one run.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct RunCheck {
    pub(super) run: RunId,
    pub(super) name: Box<str>,
}

/// A response that was the only one to its prompt in a call.
#[derive(Clone, Copy)]
pub(crate) struct SingleResponse {
    pub(crate) prompt_hash: u64,
    pub(crate) scores: CheckedResponse,
    /// The generations of the reward and of the check.
    pub(crate) generations: [u64; 2],
}

/// Responses to one prompt that wait no longer.
pub(super) struct JoinedGroup {
    pub(super) check: Arc<RunCheck>,
    pub(super) generations: [u64; 2],
    pub(super) responses: Vec<CheckedResponse>,
    pub(super) arrived_at: f64,
}

/// The groups of one check of one run.
#[derive(Default)]
struct OpenGroups {
    /// Those of the latest response. Scores of other weights cannot be compared with it.
    generations: [u64; 2],
    largest_size: usize,
    by_prompt: HashMap<u64, OpenGroup>,
}

#[derive(Default)]
struct OpenGroup {
    generations: [u64; 2],
    /// Number of its responses, with those that have counted already.
    size: usize,
    waiting: Vec<CheckedResponse>,
    arrived_at: f64,
}

/// Time for which a group waits. The responses of an asynchronous rollout can end minutes apart.
const MAX_WAIT_SECONDS: f64 = 300.0;
/// Maximum number of prompts of all runs. Each takes about 250 bytes.
const MAX_PROMPTS: usize = 1 << 16;

impl SingleResponses {
    /// Adds a response. Returns the groups that count now, which can be of any run.
    pub(super) fn add(&mut self, check: RunCheck, response: SingleResponse, now: f64) -> Vec<JoinedGroup> {
        let mut joined = self.remove_oldest(now);
        let SingleResponse { prompt_hash, scores, generations } = response;
        let check = self.checks.get_key_value(&check).map_or_else(|| Arc::new(check), |(known, _)| Arc::clone(known));

        let groups = self.checks.entry(Arc::clone(&check)).or_default();
        groups.generations = generations;
        let group = groups.by_prompt.entry(prompt_hash).or_insert_with(|| {
            self.arrivals.push_back((now, Arc::clone(&check), prompt_hash));
            OpenGroup::default()
        });
        if group.size == WHOLE_GROUP || group.generations != generations {
            *group = OpenGroup { generations, ..OpenGroup::default() };
        }

        group.waiting.push(scores);
        group.size += 1;
        group.arrived_at = now;
        if group.size >= groups.largest_size {
            groups.largest_size = group.size;
            joined.push(JoinedGroup { check, generations, responses: mem::take(&mut group.waiting), arrived_at: now });
        }
        joined
    }

    /// Removes the groups whose time is over, and makes room for one more.
    fn remove_oldest(&mut self, now: f64) -> Vec<JoinedGroup> {
        let expired = self.arrivals.partition_point(|(time, ..)| now - time >= MAX_WAIT_SECONDS);
        let count = expired.max(usize::from(self.arrivals.len() >= MAX_PROMPTS));

        let mut joined = Vec::new();
        for (_, check, prompt_hash) in self.arrivals.drain(..count) {
            let Some(groups) = self.checks.get_mut(&check) else { continue };
            let OpenGroup { generations, waiting, arrived_at, .. } =
                groups.by_prompt.remove(&prompt_hash).unwrap_or_default();
            let is_comparable = generations == groups.generations;
            groups.by_prompt.shrink_to(2 * groups.by_prompt.len());
            if groups.by_prompt.is_empty() {
                self.checks.remove(&check);
            }

            if is_comparable && !waiting.is_empty() {
                joined.push(JoinedGroup { check, generations, responses: waiting, arrived_at });
            }
        }
        joined
    }
}

#[cfg(test)]
pub(super) mod tests;
