//! Checks that a conversation's score has the same bits in every batch: first rows of matmuls, then whole models.

use std::sync::Arc;

use anyhow::Result;
use collective::Solo;
use model::trial::{self, Trial};
use model::{Compute, Dtype};
use protocol::{Partial, Partials};
use serde_json::json;

use crate::args::Args;
use crate::{checkpoint, report, work};

/// Numbers of rows near which tiles, waves or algorithms might change.
const STEP_SIZES: [usize; 37] = [
    1, 2, 3, 5, 8, 15, 16, 17, 31, 33, 48, 63, 64, 65, 96, 127, 128, 129, 192, 255, 256, 257, 384, 511, 512, 513, 1000,
    1024, 2047, 2048, 4095, 4096, 4097, 6144, 8190, 8191, 8192,
];
/// Budgets of steps in tokens, in addition to the largest one.
const BUDGETS: [usize; 2] = [320, 1100];
const DTYPES: [Dtype; 2] = [Dtype::F32, Dtype::Bf16];

pub(crate) fn run(args: &Args) -> Result<()> {
    let device = args.device()?;
    let step_tokens = args.number("step-tokens")?;
    let config = checkpoint::config(&args.path("config")?)?;

    for dtype in DTYPES {
        // a sweep covers matmuls only, and may have fewer rows
        let compute =
            Compute { device, dtype, step_tokens: step_tokens.min(args.number("sweep")?), ..Compute::default() };
        for shape in trial::check_row_counts(compute, &config, &STEP_SIZES)? {
            report::line(
                &json!({ "rows_of": format!("{dtype} [{}, {}]", shape.output, shape.input), "tried": shape.tried,
                "differing": shape.differing }),
            )?;
        }
    }

    for (name, checkpoint) in checkpoint::golden(args)? {
        let sequences: Vec<_> =
            checkpoint.rows(args.number("rows")?.min(6))?.into_iter().map(|row| row.input_ids.into()).collect();
        for dtype in DTYPES {
            let compute = Compute { device, dtype, step_tokens, ..Compute::default() };
            let trial = Trial::prepare(compute, &checkpoint.config, Arc::new(Solo))?.load(&checkpoint.files)?;
            compare(&format!("{name} {dtype}"), &trial, &with_shared_prefixes(&sequences), step_tokens)?;
        }
    }

    let lengths = [512, 1, 64, 65, 300, 512, 127, 700, 2048, 1500].map(|len: usize| len.min(step_tokens / 4));
    let runs = lengths.iter().zip(1u64..).map(|(&len, seed)| [(seed, len)]);
    let sequences: Vec<_> = runs.map(|run| work::sequence(&run, config.vocab)).collect();
    let trial = Trial::random(Compute { device, dtype: Dtype::Bf16, step_tokens, ..Compute::default() }, &config, 0)?;
    compare("random weights bf16", &trial, &with_shared_prefixes(&sequences), step_tokens)
}

/// Adds sequences that share a prefix with the longest one.
fn with_shared_prefixes(sequences: &[Arc<[u32]>]) -> Vec<Arc<[u32]>> {
    let longest = sequences.iter().max_by_key(|sequence| sequence.len()).cloned().unwrap_or_default();
    let branch = |tail: u32| {
        let shared = longest.len() - (tail as usize * 7).min(longest.len() / 3);
        longest[..shared].iter().copied().chain((0..tail).map(|i| 5 + i)).collect()
    };
    sequences.iter().cloned().chain([1, 2, 9, 40].map(branch)).collect()
}

/// Compares scores of sequences alone with those in steps of several sizes, in both orders.
fn compare(name: &str, trial: &Trial, sequences: &[Arc<[u32]>], step_tokens: usize) -> Result<()> {
    let mut alone = Partials::empty(1);
    for sequence in sequences {
        score_in_steps(trial, std::slice::from_ref(sequence), step_tokens)?
            .iter()
            .for_each(|partial| alone.push(partial));
    }

    let mut tried = 0;
    let mut differing = Vec::new();
    for budget in BUDGETS.into_iter().filter(|&budget| budget < step_tokens).chain([step_tokens]) {
        let forward = score_in_steps(trial, sequences, budget)?;
        let reversed: Vec<_> = sequences.iter().rev().cloned().collect();
        let original_order: Vec<usize> = (0..sequences.len()).rev().collect();
        let backward = score_in_steps(trial, &reversed, budget)?.select(&original_order);

        for results in [forward, backward] {
            tried += results.len();
            let different = results.iter().zip(alone.iter()).enumerate().filter(|(_, (a, b))| !has_same_bits(a, b));
            differing.extend(different.map(|(i, _)| (budget, i)));
        }
    }
    report::line(&json!({ "company_of": name, "tried": tried, "differing": differing }))
}

fn has_same_bits(a: &Partial<'_>, b: &Partial<'_>) -> bool {
    let is_finite = a.values.iter().all(|x| x.is_finite());
    is_finite
        && a.values.iter().map(|x| x.to_bits()).eq(b.values.iter().map(|x| x.to_bits()))
        && a.checksum == b.checksum
}

fn score_in_steps(trial: &Trial, sequences: &[Arc<[u32]>], budget: usize) -> Result<Partials> {
    let mut partials = Partials::empty(1);
    for step in work::steps(sequences, budget) {
        trial.forward(&step)?.iter().for_each(|partial| partials.push(partial));
    }
    Ok(partials)
}
