//! The questions of a request. Equal ones are asked once, because an engine's numbers vary from call to call.

use std::collections::HashMap;
use std::sync::Arc;

use protocol::{Readout, ReadoutKind};
use sha2::{Digest as _, Sha256};

use crate::Item;
use crate::grouping::find_groups;

/// The number of a question. Later ones have higher numbers, and those of a group are neighbours.
pub(super) type QuestionId = u64;
/// The hash of a question's token ids.
pub(super) type QuestionDigest = [u8; 32];

/// A token sequence with the values that are read of it. Clones share the ids.
#[derive(Debug, Clone)]
pub struct Question {
    /// The ids that all questions of its group start with.
    pub prefix: Arc<[u32]>,
    /// The other ids.
    pub tail: Arc<[u32]>,
    /// The values to read.
    pub readout: Readout,
    pub(super) critique_tokens: Option<u64>,
    pub(super) digest: QuestionDigest,
}

/// The place of a question in its request.
pub(super) struct Place {
    pub(super) item: usize,
    pub(super) conversation: usize,
}

impl Question {
    /// Returns the number of its tokens.
    pub fn tokens(&self) -> u64 {
        (self.prefix.len() + self.tail.len()) as u64
    }

    /// Returns its tokens together with the most that the model may write.
    pub(super) fn max_tokens(&self) -> u64 {
        self.tokens() + self.critique_tokens.unwrap_or_default()
    }

    pub(super) fn is_in_group_of(&self, other: &Self) -> bool {
        !self.prefix.is_empty() && Arc::ptr_eq(&self.prefix, &other.prefix)
    }
}

/// Lists the questions of a request, each with all its places.
pub(super) fn distinct_questions(mut items: Vec<Item>, critique_tokens: Option<u64>) -> Vec<(Question, Vec<Place>)> {
    if items.iter().flat_map(|item| &item.tails).all(|tail| tail.readout.kind == ReadoutKind::Score) {
        find_groups(&items, u64::MAX).iter().for_each(|group| group.join(&mut items));
    }

    let mut questions = Vec::new();
    let mut indices = HashMap::new();
    for (index, item) in items.iter().enumerate() {
        let prefix_digest = Sha256::new_with_prefix(to_bytes(&item.prefix));
        for (conversation, tail) in item.tails.iter().enumerate() {
            let digest: QuestionDigest = prefix_digest.clone().chain_update(to_bytes(&tail.ids)).finalize().into();
            let number = *indices.entry((digest, &tail.readout.labels)).or_insert(questions.len());
            if number == questions.len() {
                let prefix = Arc::clone(&item.prefix);
                let readout = tail.readout.clone();
                questions.push((
                    Question { prefix, tail: Arc::clone(&tail.ids), readout, critique_tokens, digest },
                    Vec::new(),
                ));
            }
            questions[number].1.push(match &item.joined_items {
                Some(joined) => Place { item: joined[conversation], conversation: 0 },
                None => Place { item: index, conversation },
            });
        }
    }
    questions
}

fn to_bytes(ids: &[u32]) -> Vec<u8> {
    ids.iter().flat_map(|id| id.to_le_bytes()).collect()
}
