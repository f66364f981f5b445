//! Generates the requests of a benchmark. A seed always gives the same calls in the same order, at any load.

use fastrand::Rng;
use proto::v1;
use proto::v1::group::Prompt;
use proto::v1::item::Input;

use crate::remote::args::{Bench, TokenRange};

/// A generator of calls.
pub(super) struct Workload {
    random: Rng,
    tokens: TokenRange,
    kind: InputKind,
    batch: usize,
}

#[derive(Debug, Clone, Copy)]
enum InputKind {
    /// Random token ids below `vocab`.
    TokenIds { vocab: u32 },
    /// A prompt with this many words, and the number of responses for a group.
    Text { prompt_words: usize, responses: Option<usize> },
}

/// Short and frequent words, which are one token each in nearly all tokenizers.
const WORDS: [&str; 40] = [
    "the", "of", "and", "to", "in", "is", "that", "it", "was", "for", "on", "are", "as", "with", "they", "be", "at",
    "one", "have", "this", "from", "by", "hot", "but", "some", "what", "there", "we", "can", "out", "other", "were",
    "all", "your", "when", "up", "use", "word", "how", "said",
];

// === impl Workload ===

impl Workload {
    pub(super) fn new(args: &Bench) -> Self {
        let responses = args.group.map(usize::from);
        let kind = if args.text || responses.is_some() {
            InputKind::Text { prompt_words: args.prompt_tokens.get(), responses }
        } else {
            InputKind::TokenIds { vocab: args.vocab }
        };
        let batch = if args.stream { 1 } else { args.batch.get() };
        Self { random: Rng::with_seed(args.seed), tokens: args.tokens, kind, batch }
    }

    /// Returns the number of conversations in each call.
    pub(super) fn conversations_per_call(&self) -> usize {
        match self.kind {
            InputKind::Text { responses: Some(responses), .. } => responses * self.batch,
            _ => self.batch,
        }
    }

    /// Returns the items of the next call.
    pub(super) fn next_call(&mut self) -> Vec<v1::Item> {
        (0..self.batch).map(|_| self.input().into()).collect()
    }

    /// Draws the seconds between two arrivals, at `rate` arrivals per second.
    pub(super) fn arrival_gap(random: &mut Rng, rate: f64) -> f64 {
        -(1.0 - random.f64()).ln() / rate
    }

    fn input(&mut self) -> Input {
        match self.kind {
            InputKind::TokenIds { vocab } => {
                let length = self.length();
                Input::TokenIds(v1::TokenIds { ids: (0..length).map(|_| self.random.u32(..vocab)).collect() })
            }
            InputKind::Text { prompt_words, responses: None } => {
                let messages = vec![self.message("user", prompt_words), self.response()];
                Input::Messages(v1::Messages { messages })
            }
            InputKind::Text { prompt_words, responses: Some(responses) } => {
                let messages = vec![self.message("user", prompt_words)];
                Input::Group(v1::Group {
                    prompt: Some(Prompt::Messages(v1::Messages { messages })),
                    responses: (0..responses).map(|_| self.response().content).collect(),
                })
            }
        }
    }

    fn response(&mut self) -> v1::Message {
        let length = self.length();
        self.message("assistant", length)
    }

    fn message(&mut self, role: &str, words: usize) -> v1::Message {
        let words = (0..words).map(|_| WORDS[self.random.usize(..WORDS.len())]);
        let content = words.collect::<Vec<_>>().join(" ");
        v1::Message { role: role.to_owned(), content, ..v1::Message::default() }
    }

    fn length(&mut self) -> usize {
        self.random.usize(self.tokens.min..=self.tokens.max)
    }
}

#[cfg(test)]
mod tests;
