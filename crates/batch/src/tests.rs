//! Tests of the prefix tree with random sequences, and of the number of tokens while it is being filled.

use std::collections::HashSet;

use proptest::prelude::*;
use protocol::MIN_SHARED_PREFIX;

use super::*;

/// Generates sequences of two distinct tokens. Some of them start with a prefix of an earlier one.
fn sequences() -> impl Strategy<Value = Vec<Arc<[u32]>>> {
    let tail = prop::collection::vec(0u32..2, 0..40);
    let parts = prop::collection::vec((any::<prop::sample::Index>(), 0usize..60, tail), 1..14);
    parts.prop_map(|parts| {
        let mut sequences: Vec<Arc<[u32]>> = vec![Arc::from([0; 24])];
        for (base, keep, tail) in parts {
            let base = base.get(&sequences);
            let sequence: Arc<[u32]> = base.iter().take(keep).copied().chain(tail).collect();
            if !sequence.is_empty() {
                sequences.push(sequence);
            }
        }
        sequences
    })
}

fn packer<'a>(sequences: impl IntoIterator<Item = &'a Arc<[u32]>>) -> Packer {
    let mut packer = Packer::default();
    for sequence in sequences {
        packer.push(Arc::clone(sequence));
    }
    packer
}

/// Returns the tokens from 0 to `len`. Two such sequences share only a prefix.
fn ascending(len: u32) -> Vec<u32> {
    (0..len).collect()
}

/// Returns the tokens on the path from a root to the end of a segment.
fn path(batch: &PackedBatch, end: usize) -> Vec<u32> {
    let mut tokens = Vec::new();
    let mut next = Some(end);
    while let Some(index) = next {
        let segment = &batch.segments[index];
        tokens.splice(0..0, batch.tokens[segment.rows.clone()].iter().copied());
        next = segment.parent;
    }
    tokens
}

/// Packs sequences and checks the invariants of a batch.
fn check(sequences: &[Arc<[u32]>]) -> PackedBatch {
    let packer = packer(sequences);
    let batch = packer.pack();

    assert_eq!(packer.len(), sequences.len());
    assert_eq!(packer.tokens(), batch.tokens.len());
    assert_eq!(batch.ends.len(), sequences.len());
    for (sequence, &end) in sequences.iter().zip(&batch.ends) {
        assert_eq!(path(&batch, end), sequence[..]);
    }

    let mut row = 0;
    for (index, segment) in batch.segments.iter().enumerate() {
        assert!(!segment.rows.is_empty(), "segment {index} is empty");
        assert_eq!(segment.rows.start, row, "segment {index} does not begin where the one before it ends");
        row = segment.rows.end;
        let parent = segment.parent.map(|parent| {
            assert!(parent < index, "segment {index} comes before its parent");
            &batch.segments[parent]
        });
        assert_eq!(segment.position, parent.map_or(0, |parent| parent.position + parent.rows.len()));
    }
    assert_eq!(row, batch.tokens.len());
    batch
}

/// Counts the distinct prefixes of all sequences. Sequences share a prefix only if their first 16 tokens are equal.
fn distinct_prefixes(sequences: &[Arc<[u32]>]) -> usize {
    let (long, short): (Vec<_>, Vec<_>) = sequences.iter().partition(|sequence| sequence.len() >= MIN_SHARED_PREFIX);
    let prefixes = |sequence: &Arc<[u32]>| {
        let sequence = sequence.to_vec();
        (1..=sequence.len()).map(move |len| (sequence[..MIN_SHARED_PREFIX].to_vec(), sequence[..len].to_vec()))
    };
    let distinct: HashSet<_> = long.into_iter().flat_map(prefixes).collect();
    distinct.len() + short.into_iter().map(|sequence| sequence.len()).sum::<usize>()
}

proptest! {
    #[test]
    fn packing_keeps_every_sequence_and_stores_each_prefix_once(sequences in sequences()) {
        let batch = check(&sequences);
        prop_assert_eq!(batch.tokens.len(), distinct_prefixes(&sequences));
    }

    #[test]
    fn second_rows_are_leaves_with_the_paths_of_the_pooled_rows(sequences in sequences()) {
        let batch = packer(&sequences).pack();
        let doubled = batch.with_second_rows();
        prop_assert_eq!(&doubled.tokens[..batch.tokens.len()], &batch.tokens[..]);
        prop_assert_eq!(doubled.pooled_rows(), Vec::from_iter(batch.tokens.len()..doubled.tokens.len()));
        prop_assert_eq!(doubled.pooled_rows().len(), batch.pooled_rows().len());

        for (sequence, &end) in sequences.iter().zip(&doubled.ends) {
            prop_assert_eq!(path(&doubled, end), &sequence[..]);
            prop_assert_eq!(doubled.segments[end].position, sequence.len() - 1);
            prop_assert!(doubled.segments.iter().all(|segment| segment.parent != Some(end)));
        }
    }

    #[test]
    fn a_split_has_the_fewest_batches_and_keeps_each_sequence_with_its_labels(sequences in sequences()) {
        let batch = PackedBatch { labels: sequences.clone(), ..packer(&sequences).pack() };
        let (batches, places) = batch.split_sequences(2);
        prop_assert_eq!(batches.len(), batch.pooled_rows().len().div_ceil(2));
        prop_assert!(batches.iter().all(|batch| batch.pooled_rows().len() <= 2));

        let all = Vec::from_iter(batches.iter().flat_map(|batch| batch.ends.iter().zip(&batch.labels)));
        for (sequence, place) in sequences.iter().zip(places) {
            prop_assert_eq!(path(&batch, *all[place].0), &sequence[..]);
            prop_assert_eq!(all[place].1, sequence);
        }
    }

    #[test]
    fn the_cost_is_known_before_the_push(sequences in sequences()) {
        let mut packer = Packer::default();
        for sequence in &sequences {
            let before = packer.tokens();
            let cost = packer.cost(sequence);
            packer.push(Arc::clone(sequence));
            prop_assert_eq!(packer.tokens(), before + cost);
            prop_assert_eq!(packer.pack().tokens.len(), packer.tokens());
        }
    }

    #[test]
    fn the_order_of_pushes_changes_no_count(
        (sequences, shuffled) in sequences().prop_flat_map(|list| (Just(list.clone()), Just(list).prop_shuffle())),
    ) {
        prop_assert_eq!(check(&sequences).tokens, check(&shuffled).tokens);
    }

    #[test]
    fn pushing_everything_again_costs_nothing(sequences in sequences()) {
        let long: Vec<_> = sequences.into_iter().filter(|sequence| sequence.len() >= MIN_SHARED_PREFIX).collect();
        let twice: Vec<_> = long.iter().chain(&long).cloned().collect();
        let batch = check(&twice);
        prop_assert_eq!(&batch.tokens, &check(&long).tokens);
        prop_assert_eq!(&batch.ends[..long.len()], &batch.ends[long.len()..]);
    }
}

#[test]
fn an_empty_packer_yields_an_empty_batch() {
    let packer = Packer::default();
    assert!(packer.is_empty());
    assert_eq!((packer.len(), packer.tokens(), packer.cost(&[1, 2, 3])), (0, 0, 3));
    assert_eq!(packer.pack(), PackedBatch::default());
}

#[test]
fn a_groups_prompt_is_computed_once() {
    for responses in [1, 2, 8, 64] {
        let sequence = |response: u32| -> Arc<[u32]> { [ascending(100), vec![1000 + response; 30]].concat().into() };
        let group: Vec<_> = (0..responses).map(sequence).collect();
        let batch = check(&group);
        assert_eq!(batch.tokens.len(), 100 + responses as usize * 30);
        assert_eq!(batch.segments.len(), if responses == 1 { 1 } else { 1 + responses as usize });
    }
}

#[test]
fn a_common_prefix_of_responses_is_computed_once() {
    let sequence = |tail: &[u32]| -> Arc<[u32]> { [ascending(20), tail.to_vec()].concat().into() };
    // below a root, one common token is enough
    let batch = check(&[sequence(&[1, 2, 3]), sequence(&[1, 5]), sequence(&[9])]);
    assert_eq!(batch.tokens.len(), 20 + 1 + 2 + 1 + 1);
    assert_eq!(batch.segments.len(), 5);
}

#[test]
fn prefixes_are_shared_from_sixteen_tokens() {
    for (shared, tokens, segments) in [(15, 50, 2), (16, 34, 3), (17, 33, 3)] {
        let sequence =
            |token: u32| -> Arc<[u32]> { [ascending(shared), vec![token; 25 - shared as usize]].concat().into() };
        let batch = check(&[sequence(100), sequence(200)]);
        assert_eq!((batch.tokens.len(), batch.segments.len()), (tokens, segments), "{shared}");
        // a sequence that consists of the common prefix alone
        let prefix_only: Arc<[u32]> = ascending(shared).into();
        let batch = check(&[sequence(100), prefix_only]);
        let tokens = if shared < 16 { 25 + shared as usize } else { 25 };
        assert_eq!((batch.tokens.len(), batch.segments.len()), (tokens, 2), "{shared}");
    }
}

#[test]
fn a_prefix_of_another_sequence_ends_inside_it() {
    let long: Arc<[u32]> = ascending(50).into();
    let short: Arc<[u32]> = ascending(30).into();
    for order in [[&long, &short], [&short, &long]] {
        let batch = check(&order.map(Arc::clone));
        assert_eq!(batch.tokens.len(), 50);
        let lengths: Vec<_> = batch.segments.iter().map(|segment| segment.rows.len()).collect();
        assert_eq!(lengths, [30, 20]);
    }
}

#[test]
fn a_chain_of_thousands_of_prefixes_does_not_exhaust_the_stack() {
    let longest = ascending(4000);
    let sequences: Vec<Arc<[u32]>> = (16..=4000).rev().map(|len| longest[..len].into()).collect();

    let batch = std::thread::Builder::new()
        .stack_size(128 << 10)
        .spawn(move || packer(&sequences).pack())
        .unwrap()
        .join()
        .unwrap();

    assert_eq!(batch.tokens, longest);
    assert_eq!(batch.segments.len(), 3985);
    assert_eq!(batch.ends[0], 3984);
    assert_eq!(batch.segments[3984].position, 3999);
}

#[test]
fn shared_tokens_count_for_the_first_sequence() {
    let sequence = |tail: &[u32]| -> Arc<[u32]> { (0..20).chain(tail.iter().copied()).collect() };
    let mut packer = Packer::default();
    for tail in [&[100, 101, 102][..], &[100, 200], &[300], &[300], &[]] {
        packer.push(sequence(tail));
    }
    packer.push((500..509).collect());

    assert_eq!(packer.pack().new_tokens(), [23, 1, 1, 0, 0, 9]);
}

#[test]
fn sequences_share_tokens_only_after_the_same_cached_prefix() {
    for adapter in [vec![], vec![ADAPTER_ID_BASE + 1]] {
        let sequence = |fork: u32| adapter.iter().copied().chain(0..fork).chain(1000..1200 - fork).collect();
        let mut packer = Packer::default();
        packer.push_positions(sequence(140), 128..200);
        packer.push_positions(sequence(150), 128..192);
        packer.push_positions(sequence(128), 128..200);
        packer.push_positions(sequence(140), 64..200);

        let batch = packer.pack();
        assert_eq!((packer.tokens(), batch.tokens.len()), (72 + 52 + 72 + 136, packer.tokens()));
        let roots = batch.segments.iter().filter(|segment| segment.parent.is_none());
        assert_eq!(roots.map(|root| root.position / PAGE_TOKENS).sum::<usize>(), packer.listed_pages());
        assert_eq!(packer.listed_pages(), 2 + 2 + 1);

        let last_token = |end: &usize| batch.tokens[batch.segments[*end].rows.end - 1];
        assert_eq!(batch.ends.iter().map(last_token).collect::<Vec<_>>(), [1059, 1041, 1071, 1059]);
        assert_eq!(batch.tokens[batch.last_row_of_prefix(1, 129)], 128);
    }
}

#[test]
fn the_sequences_of_an_encoder_model_share_tokens_only_with_their_duplicates() {
    let mut packer = Packer::new(Sharing::Duplicates);
    for length in [30, 20, 40, 30] {
        packer.push((0..length).collect());
    }

    let batch = packer.pack();
    assert_eq!((packer.tokens(), batch.tokens.len()), (90, 90));
    assert_eq!(batch.new_tokens(), [30, 20, 40, 0]);
    assert!(batch.segments.iter().all(|segment| segment.parent.is_none() && segment.adapter == 0));
}
