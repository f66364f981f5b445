//! Preference pairs as token ids, and the choice of those that are held out. The text becomes tokens as in a gateway,
//! and rewards are read at the same token.

use std::collections::HashSet;

use conversation::{GuessLog, Message};
use prompt::{Encoded, Encoder, Options};
use records::{BadRow, Columns, Comparison, Row};

use super::error::RunError;
use crate::pairs::TokenPair;

/// A preference pair, with everything that reports need to know about it.
pub struct TrainingExample {
    /// The token ids of both conversations.
    pub tokens: TokenPair,
    /// The bytes of the chosen and of the rejected response.
    pub lengths: [usize; 2],
    /// A hash of the prompt.
    pub prompt_hash: u64,
    /// The place of the row, such as `pairs.jsonl:7`.
    pub place: String,
    truncated_conversations: usize,
}

/// The pairs of a run. All pairs of a prompt are on the same side.
pub struct ExampleSplit {
    /// The pairs to train with.
    pub training: Vec<TrainingExample>,
    /// The pairs to evaluate with.
    pub held_out: Vec<TrainingExample>,
}

/// Turns rows into examples.
pub struct ExampleEncoder<'a> {
    /// The encoder of the model.
    pub encoder: &'a Encoder,
    /// Its options.
    pub options: Options,
    /// The columns of a pair.
    pub columns: Columns,
    /// The margin of rows that have none.
    pub default_margin: f64,
    /// The guesses that have been logged.
    pub guess_log: GuessLog,
}

// === impl ExampleEncoder ===

impl ExampleEncoder<'_> {
    /// Encodes the pair of a row.
    ///
    /// # Errors
    /// If the row is not a pair, or a conversation cannot be encoded.
    pub fn encode(&self, row: &Row) -> Result<TrainingExample, BadRow> {
        let Self { encoder, options, columns, default_margin, guess_log } = self;
        let pair = Comparison::pair_from_row(row, columns)?;
        let unread = options.messages.check_unread(pair.unread).map_err(|error| row.error(error.to_string()))?;
        let encoded = pair.inputs().into_iter().flat_map(|input| encoder.encode(&input, options).items);
        let encoded: Vec<Encoded> = encoded.collect::<Result<_, _>>().map_err(|error| row.error(error.to_string()))?;
        let ([chosen, rejected], [chosen_turns, rejected_turns]) = (&encoded[..], &pair.responses[..]) else {
            return Err(row.error("it does not have exactly two responses"));
        };
        (unread | chosen.unread | rejected.unread).warn_once();
        guess_log.warn(chosen.guesses | rejected.guesses);

        let margin: f64 = row.get("margin")?.unwrap_or(*default_margin);
        if !margin.is_finite() {
            return Err(row.error("margin must be a finite number"));
        }

        let ids_up_to_reward = |conversation: &Encoded| encoder.pooling().ids_to_read(&conversation.ids).to_vec();
        Ok(TrainingExample {
            tokens: TokenPair {
                chosen: ids_up_to_reward(chosen),
                rejected: ids_up_to_reward(rejected),
                margin,
                number: 0,
            },
            lengths: [chosen_turns, rejected_turns].map(|turns| turns.iter().map(Message::bytes).sum()),
            prompt_hash: pair.prompt_hash(),
            place: row.place().to_string(),
            truncated_conversations: encoded.iter().filter(|encoded| encoded.truncated_from.is_some()).count(),
        })
    }
}

pub(super) fn token_pairs(examples: &[TrainingExample]) -> Vec<&TokenPair> {
    examples.iter().map(|example| &example.tokens).collect()
}

// === impl ExampleSplit ===

impl ExampleSplit {
    /// Numbers the examples in their order, and holds out a random share of their prompts.
    ///
    /// # Errors
    /// If there are fewer than two prompts.
    pub fn new(mut examples: Vec<TrainingExample>, held_out_share: f64, seed: u64) -> Result<Self, RunError> {
        for (number, example) in examples.iter_mut().enumerate() {
            example.tokens.number = number;
        }

        let held_out_prompts = choose_prompts(&examples, held_out_share, seed)?;
        let (held_out, training) =
            examples.into_iter().partition(|example| held_out_prompts.contains(&example.prompt_hash));
        Ok(Self { training, held_out })
    }

    /// Returns the number of conversations that were truncated.
    pub fn truncated_conversations(&self) -> usize {
        self.training.iter().chain(&self.held_out).map(|example| example.truncated_conversations).sum()
    }

    /// Returns the pairs of both sides, in the order of their numbers.
    pub(super) fn by_number(&self) -> Vec<&TokenPair> {
        let mut pairs = token_pairs(&self.training);
        pairs.extend(token_pairs(&self.held_out));
        pairs.sort_unstable_by_key(|pair| pair.number);
        pairs
    }
}

/// Chooses a random share of the prompts, but never all of them. Returns their hashes.
fn choose_prompts(examples: &[TrainingExample], share: f64, seed: u64) -> Result<HashSet<u64>, RunError> {
    // in the order of their first appearance, so that the choice does not depend on the hash function
    let mut seen = HashSet::new();
    let mut prompts: Vec<u64> =
        examples.iter().map(|example| example.prompt_hash).filter(|hash| seen.insert(*hash)).collect();
    if prompts.len() < 2 {
        return Err(RunError::SinglePrompt);
    }

    fastrand::Rng::with_seed(seed).shuffle(&mut prompts);
    let count = (share * prompts.len() as f64).ceil() as usize;
    prompts.truncate(count.min(prompts.len() - 1));
    Ok(prompts.into_iter().collect())
}
