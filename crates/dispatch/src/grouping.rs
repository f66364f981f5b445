//! Finds the groups in a list of whole conversations, as trainers send it.
//!
//! A replica computes a shared prompt once. If the conversations stayed apart, the gateway would count that prompt once
//! for each, and overrate the replica's load. Joined into one item, they are divided like any group.

use std::mem;
use std::ops::Range;

use protocol::{PAGE_TOKENS, shared_prefix};

use crate::Item;

/// Items with one conversation each, which begin with the same tokens.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) prompt_tokens: usize,
    /// In the order of the request.
    pub(crate) members: Vec<Member>,
}

/// An item with one conversation.
#[derive(Debug, Default)]
pub(crate) struct Member {
    item: usize,
    pub(crate) ids: Vec<u32>,
}

/// A node of the prefix tree whose last conversation has not been seen.
struct OpenNode {
    prefix_tokens: usize,
    /// Index of its first conversation.
    start: usize,
    /// Tokens that the groups below it save.
    saved_tokens: usize,
}

/// Shorter prefixes are mostly those of the chat template.
const MIN_PROMPT_TOKENS: usize = PAGE_TOKENS;

/// Returns the groups among the last items, which have about `tokens` tokens.
pub(crate) fn find_groups(items: &[Item], tokens: u64) -> Vec<Group> {
    let mut members = Vec::new();
    let mut seen_tokens = 0;
    for (index, item) in items.iter().enumerate().rev() {
        if seen_tokens >= tokens {
            break;
        }
        seen_tokens += item.stored_tokens() as u64;
        if let [tail] = &item.tails[..] {
            members.push(Member { item: index, ids: [&item.prefix[..], &tail.ids].concat() });
        }
    }
    members.sort_by(|a, b| a.ids.cmp(&b.ids));

    let mut groups = Vec::new();
    for (range, prompt_tokens) in best_subtrees(&members) {
        let mut members: Vec<_> = members[range].iter_mut().map(mem::take).collect();
        members.sort_by_key(|member| member.item);
        groups.push(Group { prompt_tokens, members });
    }
    groups
}

/// Chooses the disjoint subtrees of sorted conversations that save the most tokens, each with the length of its prefix.
/// So a short system prompt does not join all groups, and two similar responses do not split theirs.
fn best_subtrees(sorted: &[Member]) -> Vec<(Range<usize>, usize)> {
    let mut chosen: Vec<(Range<usize>, usize)> = Vec::new();
    let mut path: Vec<OpenNode> = Vec::new();

    for end in 1..=sorted.len() {
        let prefix_tokens = sorted.get(end).map_or(0, |next| shared_prefix(&sorted[end - 1].ids, &next.ids));
        let mut start = end - 1;
        let mut saved_tokens = 0;

        // the nodes that the next conversation is not below
        while let Some(node) = path.pop_if(|node| node.prefix_tokens > prefix_tokens) {
            start = node.start;
            saved_tokens += node.saved_tokens;

            let saved_as_one = (end - start - 1) * node.prefix_tokens;
            if node.prefix_tokens >= MIN_PROMPT_TOKENS && saved_as_one >= saved_tokens {
                chosen.truncate(chosen.partition_point(|(range, _)| range.start < start));
                chosen.push((start..end, node.prefix_tokens));
                saved_tokens = saved_as_one;
            }
        }

        match path.last_mut() {
            Some(node) if node.prefix_tokens == prefix_tokens => node.saved_tokens += saved_tokens,
            _ => path.push(OpenNode { prefix_tokens, start, saved_tokens }),
        }
    }
    chosen
}

// === impl Group ===

impl Group {
    pub(crate) fn mean_tokens(&self) -> usize {
        self.members.iter().map(|member| member.ids.len()).sum::<usize>() / self.members.len()
    }

    /// Moves the conversations into the item of the first member. The others stay empty, so no index changes.
    pub(crate) fn join(&self, items: &mut [Item]) {
        let tails = self.members.iter().flat_map(|member| mem::take(&mut items[member.item].tails));
        let readouts = tails.map(|tail| tail.readout).collect();

        let conversations: Vec<_> = self.members.iter().map(|member| &member.ids).collect();
        let joined_items = Some(self.members.iter().map(|member| member.item).collect());
        items[self.members[0].item] = Item { joined_items, ..Item::new(&conversations, 0).with_readouts(readouts) };
    }
}

#[cfg(test)]
mod tests;
