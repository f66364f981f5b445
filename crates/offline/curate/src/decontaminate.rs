//! Finds training texts that share n-grams of words with evaluation prompts.
//!
//! Evaluation sets are small and training sets are large. So the prompts are indexed, and each training text is read
//! once.
//!
//! 1. A Bloom filter discards nearly all n-grams that are in no prompt.
//! 2. The remaining ones are looked up in a sorted list of the n-grams of all prompts. N-grams with the same first
//!    words are adjacent, so the longest common sequences are next to the position of the search.
//!
//! The result is exact: words are compared, not only hashes.

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use rayon::slice::ParallelSliceMut as _;

use crate::bloom::BloomFilter;
use crate::words::Words;

/// The rule that decides whether a text is contaminated. By default, it is if it shares seven consecutive words with
/// any evaluation prompt.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ContaminationRule {
    /// Number of words of an n-gram; at least one.
    pub ngram: usize,
    /// The shared n-grams must cover more than this share of the prompt's words.
    pub covered: f64,
}

/// An index of evaluation prompts, with which training texts are compared.
#[derive(Debug)]
pub struct Prompts {
    rule: ContaminationRule,
    vocabulary: HashMap<Box<[u8]>, u32>,
    /// The words of all prompts as numbers, with an [`END_OF_PROMPT`] after each prompt.
    words: Vec<u32>,
    /// Position of each prompt in `words`.
    starts: Vec<usize>,
    /// For each of `starts`, the index in [`Match::prompt`]. The forms of one prompt share it.
    indices: Vec<usize>,
    /// Positions of the n-grams in `words`, sorted by the words that start there.
    order: Vec<NgramStart>,
    filter: BloomFilter,
}

/// The position of an n-gram and its first words. These are enough for most comparisons.
#[derive(Debug, Clone, Copy)]
struct NgramStart {
    first_words: [u32; 2],
    position: usize,
}

/// The n-grams that a text shares with evaluation prompts.
#[derive(Debug, Clone, PartialEq)]
pub struct Contamination {
    /// The matching prompts, the best match first.
    pub matches: Vec<Match>,
    /// True if the search stopped at its limit, because the text has much in common with the prompts. The longest
    /// n-gram is still exact, but there may be more matches, and `covered` may be too low.
    pub more: bool,
}

/// The n-grams that a text shares with one prompt.
#[derive(Debug, Clone, PartialEq)]
pub struct Match {
    /// Index of the prompt.
    pub prompt: usize,
    /// Number of words in the longest shared n-gram. It is at most 13, unless the rule has longer n-grams.
    pub words: usize,
    /// The longest shared n-gram, lower-cased.
    pub ngram: String,
    /// Share of the prompt's words that shared n-grams cover.
    pub covered: f64,
}

/// Searches texts, one at a time. It reuses its memory.
#[derive(Debug)]
pub struct Searcher<'a> {
    prompts: &'a Prompts,
    words: Words,
    hashes: Vec<u64>,
    /// Positions in the text of n-grams that passed the filter.
    candidates: Vec<usize>,
}

/// A sequence of words that a prompt and the text share.
#[derive(Debug, Clone, Copy)]
struct SharedSequence {
    prompt: usize,
    /// Position in the words of all prompts.
    start: usize,
    /// Position in the text.
    position: usize,
    length: usize,
}

/// The sequences that a text shares with prompts.
#[derive(Debug)]
struct SharedSequences {
    shared: Vec<SharedSequence>,
    /// Number of further sequences that may be recorded, besides the longest for each position in the text.
    budget: usize,
    /// True if there were more.
    more: bool,
}

/// Maximum number of words that are compared, unless the rule has longer n-grams.
const MAX_COMPARED_WORDS: usize = 13;
/// Initial value of [`SharedSequences::budget`] if one match is enough. Half of a data set may share its instructions with
/// half of another.
const MAX_EXTRA_SEQUENCES: usize = 100;
/// The end of a prompt. No word has this number.
const END_OF_PROMPT: u32 = 0;
/// A word that is in no prompt.
const UNKNOWN_WORD: u32 = u32::MAX;
/// The base of the polynomial hash of an n-gram, whose coefficients are the hashes of its words.
const HASH_BASE: u64 = 0x5851_f42d_4c95_7f2d;

// === impl ContaminationRule ===

impl Default for ContaminationRule {
    fn default() -> Self {
        Self { ngram: 7, covered: 0.0 }
    }
}

impl ContaminationRule {
    /// Returns the maximum number of words that are compared at one position.
    fn max_compared_words(&self) -> usize {
        self.ngram.max(MAX_COMPARED_WORDS)
    }
}

// === impl Prompts ===

impl Prompts {
    /// Indexes prompts in their order.
    pub fn new<T: AsRef<str>>(rule: ContaminationRule, prompts: impl IntoIterator<Item = T>) -> Self {
        Self::with_forms(rule, prompts.into_iter().enumerate())
    }

    /// Indexes texts, each with the ascending index of its prompt. The rule applies to each form of a prompt alone.
    pub fn with_forms<T: AsRef<str>>(rule: ContaminationRule, forms: impl IntoIterator<Item = (usize, T)>) -> Self {
        let (indices, prompts): (Vec<usize>, Vec<T>) = forms.into_iter().unzip();
        let rule = ContaminationRule { ngram: rule.ngram.max(1), ..rule };

        let mut vocabulary = HashMap::<Box<[u8]>, u32>::new();
        let mut words = Vec::new();
        let mut starts = Vec::new();
        let mut ngram_starts = Vec::new();
        let mut ngram_hashes = Vec::new();

        // reused for each prompt
        let mut text = Words::default();
        let mut hashes = Vec::new();
        for prompt in prompts {
            text.read(prompt.as_ref());
            hashes.clear();
            starts.push(words.len());
            for word in text.iter() {
                let next = u32::try_from(vocabulary.len() + 1).unwrap_or(UNKNOWN_WORD);
                hashes.push(word.hash);
                words.push(*vocabulary.entry(text.text(&word.range).into()).or_insert(next));
            }

            let ngram_count = (hashes.len() + 1).saturating_sub(rule.ngram);
            ngram_hashes.extend(hashes_of_ngrams(&hashes, rule.ngram));
            ngram_starts.extend((words.len() - hashes.len()..words.len()).take(ngram_count));
            words.push(END_OF_PROMPT);
        }

        let filter = BloomFilter::new(&ngram_hashes);
        drop(ngram_hashes);

        let with_first_words = |position| NgramStart { first_words: first_words(&words[position..]), position };
        let mut order: Vec<NgramStart> = ngram_starts.into_iter().map(with_first_words).collect();
        let window =
            |start: &NgramStart| &words[start.position..words.len().min(start.position + rule.max_compared_words())];
        order.par_sort_unstable_by_key(|start| (start.first_words, window(start), start.position));

        Self { rule, vocabulary, words, starts, indices, order, filter }
    }

    /// Creates a searcher, which can be used by one thread at a time.
    pub fn searcher(&self) -> Searcher<'_> {
        Searcher { prompts: self, words: Words::default(), hashes: Vec::new(), candidates: Vec::new() }
    }

    /// Finds the prompts' sequences that start like `words`, which are at position `position` of the text.
    fn find_shared(&self, position: usize, words: &[u32], found: &mut SharedSequences) {
        let window = |start: usize| &self.words[start..self.words.len().min(start + words.len())];
        let head = first_words(words);
        let split = self.order.partition_point(|start| (start.first_words, window(start.position)) < (head, words));
        let (before, after) = self.order.split_at(split);

        let sides: [&mut dyn Iterator<Item = &NgramStart>; 2] = [&mut before.iter().rev(), &mut after.iter()];
        for side in sides {
            for (distance, &NgramStart { position: start, .. }) in side.enumerate() {
                let length = window(start).iter().zip(words).take_while(|(a, b)| a == b).count();
                if length < self.rule.ngram {
                    break;
                }

                // the neighbour of the position has the longest sequence in common
                if distance > 0 && found.budget == 0 {
                    found.more = true;
                    break;
                }

                found.budget -= usize::from(distance > 0);
                let prompt = self.starts.partition_point(|prompt_start| *prompt_start <= start) - 1;
                found.shared.push(SharedSequence { prompt, start, position, length });
            }
        }
    }

    /// Returns the number of prompts with fewer words than an n-gram. No text can match them, not even an identical
    /// one.
    pub fn too_short(&self) -> usize {
        let forms = Vec::from_iter(0..self.starts.len());
        let prompts = forms.chunk_by(|a, b| self.indices[*a] == self.indices[*b]);
        prompts.filter(|forms| forms.iter().all(|form| self.word_count(*form) < self.rule.ngram)).count()
    }

    /// Returns the number of words in a prompt.
    fn word_count(&self, prompt: usize) -> usize {
        self.starts.get(prompt + 1).unwrap_or(&self.words.len()) - self.starts[prompt] - 1
    }
}

/// Returns the first two words.
fn first_words(words: &[u32]) -> [u32; 2] {
    [0, 1].map(|position| words.get(position).copied().unwrap_or(END_OF_PROMPT))
}

/// Returns the hash of each n-gram, rolled over the hashes of the words.
fn hashes_of_ngrams(words: &[u64], ngram: usize) -> impl Iterator<Item = u64> {
    let power = (0..ngram).fold(1, |power: u64, _| power.wrapping_mul(HASH_BASE));
    let leaving = std::iter::repeat_n(&0, ngram).chain(words);
    let mut hash = 0_u64;
    let next = move |(word, left): (&u64, &u64)| {
        hash = hash.wrapping_mul(HASH_BASE).wrapping_add(*word).wrapping_sub(left.wrapping_mul(power));
        hash
    };
    words.iter().zip(leaving).map(next).skip(ngram - 1)
}

// === impl Searcher ===

impl Searcher<'_> {
    /// Returns the n-grams that a text shares with the prompts, if it is contaminated according to the rule.
    pub fn search(&mut self, text: &str) -> Option<Contamination> {
        let Prompts { rule, filter, .. } = self.prompts;
        self.words.read(text);
        self.hashes.clear();
        self.hashes.extend(self.words.iter().map(|word| word.hash));

        self.candidates.clear();
        filter.find(hashes_of_ngrams(&self.hashes, rule.ngram), &mut self.candidates);
        if self.candidates.is_empty() { None } else { self.compare_words() }
    }

    /// Compares the words at the positions that passed the filter.
    fn compare_words(&self) -> Option<Contamination> {
        let Prompts { rule, vocabulary, .. } = self.prompts;
        let word_ranges: Vec<Range<usize>> = self.words.iter().map(|word| word.range).collect();
        let mut words = vec![UNKNOWN_WORD; word_ranges.len()];

        // look up only the words that a candidate covers
        let end = |position: usize| word_ranges.len().min(position + rule.max_compared_words());
        let mut looked_up = 0;
        for &position in &self.candidates {
            for index in looked_up.max(position)..end(position) {
                let number = vocabulary.get(self.words.text(&word_ranges[index]));
                words[index] = number.copied().unwrap_or(UNKNOWN_WORD);
            }
            looked_up = end(position);
        }

        let budget = if rule.covered > 0.0 { usize::MAX } else { MAX_EXTRA_SEQUENCES };
        let mut found = SharedSequences { shared: Vec::new(), budget, more: false };
        let mut seen = HashSet::new();
        for &position in &self.candidates {
            let window = &words[position..end(position)];
            if seen.insert(window) {
                self.prompts.find_shared(position, window, &mut found);
            }
        }
        self.apply_rule(found, &word_ranges)
    }

    /// Groups the shared sequences by prompt and applies the rule.
    fn apply_rule(&self, found: SharedSequences, word_ranges: &[Range<usize>]) -> Option<Contamination> {
        let SharedSequences { mut shared, more, .. } = found;
        let min_covered = self.prompts.rule.covered;

        shared.sort_unstable_by_key(|sequence| (sequence.start, sequence.position));
        let by_prompt = shared.chunk_by(|a, b| a.prompt == b.prompt);
        let matches = by_prompt.map(|shared| self.summarize(shared, word_ranges));
        let mut matches: Vec<Match> = matches.filter(|found| found.covered > min_covered).collect();

        // sort first by the value that the rule limits
        matches.sort_by(|a, b| {
            let by_words = b.words.cmp(&a.words);
            let by_covered = b.covered.total_cmp(&a.covered);
            if min_covered > 0.0 { by_covered.then(by_words) } else { by_words.then(by_covered) }
        });
        let mut listed = HashSet::new();
        matches.retain(|found| listed.insert(found.prompt));
        (!matches.is_empty()).then_some(Contamination { matches, more })
    }

    /// Summarises the sequences shared with one prompt. They are sorted by their position in the prompt.
    fn summarize(&self, shared: &[SharedSequence], word_ranges: &[Range<usize>]) -> Match {
        let mut covered = 0;
        let mut end = 0;
        let mut longest = shared[0];
        for sequence in shared {
            covered += (sequence.start + sequence.length).saturating_sub(end.max(sequence.start));
            end = end.max(sequence.start + sequence.length);
            if sequence.length > longest.length {
                longest = *sequence;
            }
        }

        let words =
            word_ranges[longest.position..longest.position + longest.length].iter().map(|range| self.words.text(range));
        Match {
            prompt: self.prompts.indices[longest.prompt],
            words: longest.length,
            ngram: String::from_utf8_lossy(&words.collect::<Vec<_>>().join(&b' ')).into_owned(),
            covered: covered as f64 / self.prompts.word_count(longest.prompt) as f64,
        }
    }
}

#[cfg(test)]
mod tests;
