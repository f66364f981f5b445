//! Reads the preference pairs as token ids, and holds some of them out. The text becomes tokens as in a gateway, and
//! scores are read at the same token.

use std::collections::HashSet;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use engine::Variant;
use prompt::{Encoded, Encoder, Message, Options};
use records::{BadRow, BadRows, Comparison, Row};
use train::TokenPair;

use super::args::Train;
use crate::research::{check_pairs, prompt_hash, stream};

/// A pair with everything that the reports need.
pub(super) struct Example {
    pub(super) tokens: TokenPair,
    /// The bytes of the two responses.
    pub(super) lengths: [usize; 2],
    /// A hash of the prompt.
    pub(super) prompt: u64,
    /// The row, such as `pairs.jsonl:7`.
    pub(super) row: String,
    /// Number of conversations that were truncated.
    truncated: usize,
}

/// The pairs of a run.
pub(super) struct Examples {
    pub(super) training: Vec<Example>,
    pub(super) held_out: Vec<Example>,
    /// Number of conversations that were truncated.
    pub(super) truncated: usize,
    /// Rows that cannot be used.
    pub(super) bad: BadRows,
}

// === impl Examples ===

impl Examples {
    /// Reads the pairs of all files.
    pub(super) fn read(args: &Train, files: &[PathBuf], base: &Variant) -> Result<Self> {
        let encoder = base.encoder()?;
        let options = args.limits.options(&base.config)?;
        let (mut all, mut bad) = (Vec::<Example>::new(), BadRows::default());
        for file in files {
            let work = |(): &mut (), row: records::Unparsed| {
                row.parse().and_then(|row| Example::of(&row, &encoder, &options, args.objective.margin()))
            };
            stream::each(
                file,
                || (),
                work,
                |example| {
                    match example {
                        Ok(example) => all.push(example),
                        Err(row) => bad.add(row),
                    }
                    Ok(())
                },
            )?;
        }
        check_pairs(all.is_empty(), &bad)?;
        (0..).zip(&mut all).for_each(|(number, example)| example.tokens.number = number);
        let truncated = all.iter().map(|example| example.truncated).sum();
        let held_out = held_out(&all, args)?;
        let (held_out, training) = all.into_iter().partition(|example| held_out.contains(&example.prompt));
        Ok(Self { training, held_out, truncated, bad })
    }
}

/// Selects the prompts whose pairs are held out.
fn held_out(examples: &[Example], args: &Train) -> Result<HashSet<u64>> {
    let mut known = HashSet::new();
    let mut prompts: Vec<u64> = examples.iter().map(|it| it.prompt).filter(|prompt| known.insert(*prompt)).collect();
    ensure!(
        prompts.len() > 1,
        "all pairs have the same prompt: at least two prompts are needed, so that one can be held out"
    );
    fastrand::Rng::with_seed(args.seed).shuffle(&mut prompts);
    let count = (args.held_out * prompts.len() as f64).ceil() as usize;
    prompts.truncate(count.min(prompts.len() - 1));
    Ok(prompts.into_iter().collect())
}

// === impl Example ===

impl Example {
    fn of(row: &Row, encoder: &Encoder, options: &Options, margin: f64) -> Result<Self, BadRow> {
        let pair = Comparison::pair(row)?;
        let encoded = pair.inputs().into_iter().flat_map(|input| encoder.encode(&input, options).items);
        let encoded: Vec<Encoded> = encoded.collect::<Result<_, _>>().map_err(|error| row.bad(error.to_string()))?;
        let pooled = |encoded: &Encoded| encoder.pooling().read(&encoded.ids).to_vec();
        let ([chosen, rejected], [first, second]) = (&encoded[..], &pair.responses[..]) else {
            return Err(row.bad("it does not have exactly two responses"));
        };
        let margin: f64 = row.get("margin")?.unwrap_or(margin);
        if !margin.is_finite() {
            return Err(row.bad("margin must be a finite number"));
        }
        Ok(Self {
            tokens: TokenPair { chosen: pooled(chosen), rejected: pooled(rejected), margin, number: 0 },
            lengths: [first, second].map(|turns| turns.iter().map(Message::bytes).sum()),
            prompt: prompt_hash(&pair),
            row: row.place().to_string(),
            truncated: encoded.iter().filter(|encoded| encoded.truncated_from.is_some()).count(),
        })
    }
}
