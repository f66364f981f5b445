//! Compares the chunks with the plain recurrence in f64, and bits across all ways to split a conversation.

use std::sync::Arc;

use batch::Packer;
use collective::Activations;
use proptest::prelude::*;

use super::*;
use crate::{LayerCache, Slots};

/// Sizes that no vector width divides, and those of published models.
const SIZES: [DeltaRuleSizes; 3] = [
    DeltaRuleSizes { key_heads: 2, value_heads: 4, key_dim: 12, value_dim: 20, kernel: 4 },
    DeltaRuleSizes { key_heads: 1, value_heads: 1, key_dim: 33, value_dim: 7, kernel: 1 },
    DeltaRuleSizes { key_heads: 2, value_heads: 4, key_dim: 128, value_dim: 128, kernel: 4 },
];
const PARTS: [RecordPart; 5] =
    [RecordPart::Query, RecordPart::Key, RecordPart::Values, RecordPart::Strengths, RecordPart::Decays];

/// Returns a number in [-1, 1) for a seed.
fn unit(seed: usize) -> f32 {
    let mixed = (seed as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ (mixed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    ((mixed ^ (mixed >> 32)) >> 40) as f32 / (1 << 23) as f32 - 1.0
}

/// Returns the columns of a part for the token at a position.
fn input(sizes: &DeltaRuleSizes, part: RecordPart, token: u32, position: usize) -> Vec<f32> {
    let width = part.range(sizes).len() * sizes.key_heads;
    let noise = |column: usize| unit(((token as usize * 1000 + position) * 8 + part as usize) * 4096 + column);
    let to_range = |x: f32| match part {
        RecordPart::Query | RecordPart::Key | RecordPart::Values => 2.0 * x,
        RecordPart::Strengths => 0.5 + 0.5 * x,
        // from states that last for a token to states that last for several chunks
        RecordPart::Decays => -(6.0 * x - 1.0).exp(),
    };
    (0..width).map(|column| to_range(noise(column))).collect()
}

fn convolutions(sizes: &DeltaRuleSizes) -> [Vec<f32>; 3] {
    [sizes.key_width(), sizes.key_width(), sizes.value_width()]
        .map(|width| (0..width * sizes.kernel).map(|index| unit(index * 3 + width)).collect())
}

/// Returns the output of each row of the sequences, in the order of a batch's tokens.
fn outputs(sizes: DeltaRuleSizes, batch: &PackedBatch, selection: OutputRows) -> Vec<Vec<f32>> {
    let heads = DeltaHeads::new(sizes, &convolutions(&sizes));
    let mut pool = DeltaRulePool::new(sizes, batch);

    for part in PARTS {
        let rows = batch.segments.iter().flat_map(|segment| {
            let position = move |row: usize| segment.position + row - segment.rows.start;
            segment.rows.clone().map(move |row| (batch.tokens[row], position(row)))
        });
        let width = part.range(&sizes).len() * sizes.key_heads;
        let values = rows.flat_map(|(token, position)| input(&sizes, part, token, position)).collect();
        pool.write(0, part, &Activations::new(values, width));
    }

    heads.run(&mut pool, selection, &mut LayerCache { slots: &mut Slots::default(), access: &batch.cache });
    let mut to = Activations::default();
    pool.read(&(0..batch.tokens.len() as u32).collect::<Vec<_>>(), &mut to);
    to.values().chunks_exact(to.columns()).map(<[f32]>::to_vec).collect()
}

/// Returns the outputs along a sequence that ends with a segment.
fn outputs_along(batch: &PackedBatch, rows: &[Vec<f32>], end: usize) -> Vec<Vec<f32>> {
    let path: Vec<usize> = std::iter::successors(Some(end), |&segment| batch.segments[segment].parent).collect();
    path.iter().rev().flat_map(|&segment| rows[batch.segments[segment].rows.clone()].to_vec()).collect()
}

/// Computes the recurrence token by token, in f64: the outputs of all value heads for each token.
fn recurrence(sizes: &DeltaRuleSizes, tokens: &[u32]) -> Vec<Vec<f64>> {
    let convolutions = convolutions(sizes);
    let input_f64 = |part, position: usize| -> Vec<f64> {
        input(sizes, part, tokens[position], position).into_iter().map(f64::from).collect()
    };
    let convolved = |part: RecordPart, position: usize| -> Vec<f64> {
        let mut sums = vec![0.0; part.range(sizes).len() * sizes.key_heads];
        for before in 0..sizes.kernel.min(position + 1) {
            for (column, (sum, x)) in sums.iter_mut().zip(input_f64(part, position - before)).enumerate() {
                *sum += x * f64::from(convolutions[part as usize][(column + 1) * sizes.kernel - 1 - before]);
            }
        }
        sums.into_iter().map(|x| x / (1.0 + (-x).exp())).collect()
    };
    let normalized = |x: &[f64]| -> Vec<f64> {
        let length = (x.iter().map(|x| x * x).sum::<f64>() + 1e-6).sqrt();
        x.iter().map(|x| x / length).collect()
    };

    let mut states = vec![vec![vec![0.0; sizes.value_dim]; sizes.key_dim]; sizes.value_heads];
    let mut step = |position: usize| {
        let [queries, keys, values] = [0, 1, 2].map(|part| convolved(PARTS[part], position));
        let [strengths, decays] = [3, 4].map(|part| input_f64(PARTS[part], position));
        let mut outputs = Vec::new();

        for (head, state) in states.iter_mut().enumerate() {
            let key_head = head / (sizes.value_heads / sizes.key_heads) * sizes.key_dim;
            let query = normalized(&queries[key_head..][..sizes.key_dim]);
            let key = normalized(&keys[key_head..][..sizes.key_dim]);
            let value = &values[head * sizes.value_dim..][..sizes.value_dim];
            state.iter_mut().flatten().for_each(|x| *x *= decays[head].exp());
            let product = |state: &[Vec<f64>], x: &[f64], column: usize| -> f64 {
                state.iter().zip(x).map(|(row, x)| row[column] * x).sum()
            };

            let update: Vec<f64> =
                (0..sizes.value_dim).map(|i| strengths[head] * (value[i] - product(state, &key, i))).collect();
            for (row, key) in state.iter_mut().zip(&key) {
                row.iter_mut().zip(&update).for_each(|(x, update)| *x += key * update);
            }

            let root = (sizes.key_dim as f64).sqrt();
            outputs.extend((0..sizes.value_dim).map(|i| product(state, &query, i) / root));
        }
        outputs
    };
    (0..tokens.len()).map(&mut step).collect()
}

fn packed(sequences: &[Vec<u32>]) -> PackedBatch {
    let mut packer = Packer::default();
    sequences.iter().for_each(|sequence| packer.push(Arc::from(&sequence[..])));
    packer.pack()
}

fn bits(rows: &[Vec<f32>]) -> Vec<u32> {
    rows.iter().flatten().map(|x| x.to_bits()).collect()
}

fn conversation(tokens: usize) -> Vec<u32> {
    (0..tokens as u32).map(|i| i * i % 97).collect()
}

#[test]
fn chunks_are_as_exact_as_the_recurrence() {
    for sizes in SIZES {
        let tokens = conversation(if sizes.key_dim == 128 { 140 } else { 400 });
        let actual = outputs(sizes, &packed(std::slice::from_ref(&tokens)), OutputRows::All);
        let expected = recurrence(&sizes, &tokens);

        let size = expected.iter().flatten().fold(0.0f64, |size, x| size.max(x.abs()));
        for (position, (actual, expected)) in actual.iter().zip(&expected).enumerate() {
            for (actual, expected) in actual.iter().zip(expected) {
                let error = (f64::from(*actual) - expected).abs() / size;
                assert!(error < 3e-6, "{sizes:?}, position {position}: {actual}, expected {expected}");
            }
        }
    }
}

#[test]
fn a_conversation_has_the_same_bits_wherever_it_is_split() {
    let sizes = SIZES[0];
    let tokens = conversation(200);
    let unsplit = packed(std::slice::from_ref(&tokens));
    let expected = bits(&outputs(sizes, &unsplit, OutputRows::All));

    // at every place of a chunk
    for tokens_before in 60..=130 {
        let batch = unsplit.clone().with_reads(&[(0, tokens_before), (0, 7)]);
        assert_eq!(bits(&outputs(sizes, &batch, OutputRows::All)), expected, "{tokens_before}");

        let pooled = |rows: Vec<Vec<f32>>| bits(&[6, tokens_before - 1, 199].map(|row| rows[row].clone()));
        assert_eq!(
            pooled(outputs(sizes, &batch, OutputRows::Pooled)),
            pooled(outputs(sizes, &unsplit, OutputRows::All)),
            "{tokens_before}"
        );

        // segments are joined unless they fork
        let forked = packed(&[tokens.clone(), [&tokens[..tokens_before], &[100]].concat()]);
        assert_eq!(
            bits(&outputs_along(&forked, &outputs(sizes, &forked, OutputRows::All), forked.ends[0])),
            expected,
            "{tokens_before}"
        );
    }

    // into segments of one token
    let reads: Vec<_> = (1..tokens.len()).map(|tokens_before| (0, tokens_before)).collect();
    assert_eq!(bits(&outputs(sizes, &unsplit.with_reads(&reads), OutputRows::All)), expected);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_shared_prompt_changes_no_bits(tails in prop::collection::vec((0usize..200, 1usize..90, 100u32..103), 1..8)) {
        let prompt = conversation(200);
        let tail = |&(shared, more, token): &(usize, usize, u32)| [&prompt[..shared], &vec![token; more][..]].concat();
        let sequences: Vec<Vec<u32>> = tails.iter().map(tail).collect();
        let batch = packed(&sequences);
        let all_rows = outputs(SIZES[0], &batch, OutputRows::All);
        let pooled_rows = outputs(SIZES[0], &batch, OutputRows::Pooled);

        for (sequence, &end) in sequences.iter().zip(&batch.ends) {
            let alone = outputs(SIZES[0], &packed(std::slice::from_ref(sequence)), OutputRows::All);
            prop_assert_eq!(bits(&outputs_along(&batch, &all_rows, end)), bits(&alone));
            let last = batch.segments[end].rows.end - 1;
            prop_assert_eq!(bits(&pooled_rows[last..=last]), bits(&alone[alone.len() - 1..]));
        }
    }
}

#[test]
fn thousands_of_nested_prefixes_need_no_stack() {
    let tokens = conversation(3000);
    let prefixes: Vec<Vec<u32>> = (1..=60).map(|index| tokens[..index * 50].to_vec()).collect();
    let reads: Vec<_> = (1..3000).map(|tokens_before| (59, tokens_before)).collect();
    let batch = packed(&prefixes).with_reads(&reads);
    let alone = outputs(SIZES[1], &packed(std::slice::from_ref(&tokens)), OutputRows::All);
    assert_eq!(bits(&outputs(SIZES[1], &batch, OutputRows::All)), bits(&alone));
}
