//! Tests that the right pairs are kept.

use super::*;
use crate::PairRewards;

fn pair(source: &str, category: &str, mean: f64) -> PairSummary {
    PairSummary {
        source: source.into(),
        category: Some(category.to_owned()),
        rewards: Some(PairRewards { mean, chosen: 1.0 - mean, rejected: 0.0 }),
        has_margin: false,
        prompt: 0,
        id: 0,
    }
}

fn kept_indices(keep: &[bool]) -> Vec<usize> {
    keep.iter().enumerate().filter(|(_, keep)| **keep).map(|(index, _)| index).collect()
}

fn kept(select: &Select, pairs: &[PairSummary]) -> Vec<usize> {
    kept_indices(&select.keep(&pairs.iter().collect::<Vec<_>>()).unwrap())
}

#[test]
fn selection_applies_category_shares_and_source_offsets() {
    let mut select = Select {
        by: RewardKind::Mean,
        offsets: [("air".to_owned(), -0.1)].into(),
        shares: [("Math".to_owned(), 0.5)].into(),
        rest: 0.4,
        among: Competition::All,
    };
    let math = [("pro", 0.15), ("air", 0.2), ("pro", 0.15), ("air", 0.3), ("pro", 0.1)];
    let rest = [("Planning", 0.9), ("Planning", 0.8), ("Editing", 0.7), ("Editing", 0.6), ("Editing", 0.5)];
    let mut pairs: Vec<_> = math.iter().map(|(source, mean)| pair(source, "Math", *mean)).collect();
    pairs.extend(rest.iter().map(|(category, mean)| pair("pro", category, *mean)));

    // two of five in maths, where the first of equal ones is kept; two of five of the rest
    assert_eq!(kept(&select, &pairs), [0, 3, 5, 6]);

    // none of two, and one of three
    select.among = Competition::Category;
    assert_eq!(kept(&select, &pairs), [0, 3, 7]);
    select.by = RewardKind::Chosen;
    assert_eq!(kept(&select, &pairs), [0, 4, 9]);

    pairs[2].rewards = None;
    let pairs: Vec<_> = pairs.iter().collect();
    assert_eq!(select.keep(&pairs).unwrap_err(), "pairs of pro have no rewards to select by");
}

#[test]
fn balancing_caps_the_pairs_of_each_domain() {
    let known = [("a", "x", 3), ("a", "y", 1), ("a", "x", 2), ("b", "x", 4), ("b", "x", 0)];
    let pairs = known.map(|(source, category, id)| PairSummary { id, ..pair(source, category, 0.0) });
    let pairs: Vec<_> = pairs.iter().collect();
    let kept = |by, most| kept_indices(&Balance { by, most }.keep(&pairs));

    assert_eq!(kept(Domain::Source, 2), [1, 2, 3, 4]);
    assert_eq!(kept(Domain::Category, 1), [1, 4]);
    assert_eq!(kept(Domain::Category, 9), [0, 1, 2, 3, 4]);
}

#[test]
fn deduplication_keeps_the_first_occurrence() {
    let pairs = [(1, 1), (1, 1), (1, 2), (2, 3)].map(|(prompt, id)| PairSummary { prompt, id, ..pair("a", "x", 0.0) });
    let pairs: Vec<_> = pairs.iter().collect();
    assert_eq!(Duplicates::Pair.keep(&pairs), [true, false, true, true]);
    assert_eq!(Duplicates::Prompt.keep(&pairs), [true, false, false, true]);
}
