//! Random conversations for the simulation's clients.

use std::sync::Arc;

use crate::random::SeededRandom;
use crate::score::VOCAB;

/// An episode between two turns.
pub(crate) struct Episode {
    pub(crate) source: usize,
    pub(crate) tokens: Arc<[u32]>,
    /// Number of tokens before the last response.
    pub(crate) prompt_tokens: usize,
    pub(crate) turns_left: u64,
}

/// The token ids of the conversations of one item. Several of them have a common prompt.
pub(crate) type Conversations = Vec<Arc<[u32]>>;

/// Lower ids are never generated, so that they can have a special meaning.
const MIN_TOKEN_ID: u32 = 1000;

/// Returns a single conversation. It shares no prefix with others.
pub(crate) fn random_conversation(random: &mut SeededRandom, tokens: u64) -> Conversations {
    vec![random_tokens(random, tokens).into()]
}

/// Returns conversations with a common prompt.
pub(crate) fn random_group(
    random: &mut SeededRandom,
    responses: u64,
    prompt_tokens: u64,
    max_response_tokens: u64,
) -> Conversations {
    let prompt = random_tokens(random, prompt_tokens);
    let with_response = |_| {
        let response_tokens = random.between(1, max_response_tokens);
        [&prompt[..], &random_tokens(random, response_tokens)].concat().into()
    };
    (0..responses).map(with_response).collect()
}

/// Returns a single conversation or a group, from small ones to those that fill a step of 1,024 tokens.
pub(crate) fn random_item(random: &mut SeededRandom) -> Conversations {
    match random.below(10) {
        0..5 => {
            let tokens = random.between(10, 150);
            random_conversation(random, tokens)
        }
        5 => {
            let tokens = random.between(200, 800);
            random_conversation(random, tokens)
        }
        6..9 => random_group(random, 8, 60, 60),
        _ => random_group(random, 16, 100, 100),
    }
}

/// Returns the number of tokens of an item, with the common prefix counted once.
pub(crate) fn distinct_tokens(item: &Conversations) -> usize {
    let shared_with_first = |other: &Arc<[u32]>| item[0].iter().zip(other.iter()).take_while(|(a, b)| a == b).count();
    let shared = item[1..].iter().map(shared_with_first).min().unwrap_or_default();

    shared + item.iter().map(|conversation| conversation.len() - shared).sum::<usize>()
}

pub(crate) fn random_tokens(random: &mut SeededRandom, count: u64) -> Vec<u32> {
    (0..count).map(|_| MIN_TOKEN_ID + random.below(u64::from(VOCAB - MIN_TOKEN_ID)) as u32).collect()
}
