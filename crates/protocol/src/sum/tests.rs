//! Scores have the exact bits of a sum in rank order, and each disagreement is reported as its own error.

use proptest::prelude::*;

use super::*;

const EXPECTED: Expected = Expected { ranks: 3, outputs: 1, generation: 2, epoch: 9 };
const STAMP: Stamp = Stamp { generation: 2, epoch: 9, step: 41 };

/// The partial logits of a rank, with owned values.
#[derive(Clone)]
struct OwnedPartial {
    rank: usize,
    stamp: Stamp,
    values: Vec<f32>,
    checksum: u64,
}

fn rank_partials(logits: [f32; 3]) -> Vec<OwnedPartial> {
    let to_partial =
        |(rank, &logit): (usize, &f32)| OwnedPartial { rank, stamp: STAMP, values: vec![logit], checksum: 7 };
    logits.iter().enumerate().map(to_partial).collect()
}

fn sum(expected: Expected, partials: &[OwnedPartial]) -> Result<(Outputs, Stamp), Disagreement> {
    add_up(
        expected,
        partials.iter().map(|partial| {
            (
                RankStep { rank: partial.rank, stamp: partial.stamp },
                Partial { values: &partial.values, checksum: partial.checksum },
            )
        }),
    )
}

#[track_caller]
fn check(expected: Disagreement, damage: impl Fn(&mut Vec<OwnedPartial>)) {
    let mut partials = rank_partials([1.0, 2.0, 3.0]);
    damage(&mut partials);
    assert_eq!(sum(EXPECTED, &partials), Err(expected));
}

#[test]
fn scores_are_summed_in_rank_order() {
    let (outputs, stamp) = sum(EXPECTED, &rank_partials([1e8, 1.0, -1e8])).unwrap();
    assert_eq!((outputs, stamp), (Outputs { score: 0.0, others: [].into() }, STAMP));
    let (zero, _) = sum(EXPECTED, &rank_partials([-0.0; 3])).unwrap();
    assert_eq!(zero.score.to_bits(), 0.0_f32.to_bits());
}

#[test]
fn each_output_is_summed_separately() {
    let mut partials = rank_partials([0.0; 3]);
    for (rank, partial) in partials.iter_mut().enumerate() {
        partial.values = vec![rank as f32, 1e8, -0.5];
    }

    let expected = Expected { outputs: 3, ..EXPECTED };
    let (outputs, _) = sum(expected, &partials).unwrap();
    assert_eq!(outputs.iter().collect::<Vec<_>>(), [3.0, 3e8, -1.5]);
    assert_eq!((outputs.score, &*outputs.others), (3.0, &[3e8, -1.5][..]));

    partials[1].values[2] = f32::INFINITY;
    assert_eq!(sum(expected, &partials), Err(Disagreement::NotFinite), "any of them");
    partials[2].values.pop();
    assert_eq!(sum(expected, &partials), Err(Disagreement::Outputs { rank: 2, found: 2, outputs: 3 }));
}

#[test]
fn zeros_from_other_ranks_keep_the_bits_of_rank_0() {
    assert_eq!(
        sum(EXPECTED, &rank_partials([0.1 + 0.2, 0.0, 0.0])).unwrap().0.score.to_bits(),
        (0.1f32 + 0.2).to_bits()
    );
}

#[test]
fn each_kind_of_rank_disagreement_has_its_own_error() {
    check(Disagreement::Missing { rank: 0 }, Vec::clear);
    check(Disagreement::Missing { rank: 1 }, |partials| partials.truncate(1));
    check(Disagreement::Missing { rank: 1 }, |partials| drop(partials.remove(1)));
    check(Disagreement::Missing { rank: 1 }, |partials| partials[1].rank = 0);
    check(Disagreement::Missing { rank: 0 }, |partials| partials.rotate_left(1));
    check(Disagreement::TooMany { found: 4, ranks: 3 }, |partials| partials.push(partials[0].clone()));
    check(Disagreement::TooMany { found: 4, ranks: 3 }, |partials| {
        partials.push(OwnedPartial { rank: 3, ..partials[0].clone() })
    });
    check(Disagreement::Outputs { rank: 1, found: 0, outputs: 1 }, |partials| partials[1].values.clear());
    check(Disagreement::Outputs { rank: 0, found: 2, outputs: 1 }, |partials| partials[0].values.push(1.0));
    check(Disagreement::Checksum { rank: 2 }, |partials| partials[2].checksum = 8);
    check(Disagreement::Stamp { rank: 1 }, |partials| partials[1].stamp.step = 42);
    check(Disagreement::Stamp { rank: 2 }, |partials| partials[2].stamp.epoch = 8);
    check(Disagreement::NotFinite, |partials| partials[1].values[0] = f32::NAN);
    check(Disagreement::NotFinite, |partials| partials[0].values[0] = f32::INFINITY);
    check(Disagreement::NotFinite, |partials| partials.iter_mut().for_each(|partial| partial.values[0] = f32::MAX));

    let old = Stamp { epoch: 8, ..STAMP };
    let stale = Disagreement::Stale { found: old, expected: EXPECTED };
    check(stale, |partials| partials.iter_mut().for_each(|partial| partial.stamp.epoch = 8));

    // different checksums are reported before values that are not finite
    check(Disagreement::Checksum { rank: 1 }, |partials| {
        partials[0].values[0] = f32::NAN;
        partials[1].checksum = 8;
    });

    assert_eq!(sum(Expected { ranks: 0, ..EXPECTED }, &[]), Err(Disagreement::Missing { rank: 0 }));
}

proptest! {
    #[test]
    fn a_score_is_the_ordered_sum_or_an_error_if_not_finite(logits in prop::array::uniform3(any::<f32>())) {
        let expected = 0.0 + logits[0] + logits[1] + logits[2];
        let result = sum(EXPECTED, &rank_partials(logits));
        let bits = result.ok().map(|(outputs, _)| outputs.score.to_bits());
        prop_assert_eq!(bits, expected.is_finite().then(|| expected.to_bits()));
    }
}
