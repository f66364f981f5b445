//! Tests of the shared prefix of items, and of their split into pieces.

use proptest::prelude::*;

use super::*;

fn to_conversations(item: &Item) -> Vec<Vec<u32>> {
    item.tails.iter().map(|tail| item.prefix.iter().chain(&*tail.ids).copied().collect()).collect()
}

/// Generates up to 30 conversations with a common prefix of up to 40 tokens.
fn any_conversations() -> impl Strategy<Value = Vec<Vec<u32>>> {
    let tail = prop::collection::vec(0u32..3, 0..30);
    (prop::collection::vec(0u32..3, 1..40), prop::collection::vec(tail, 1..30)).prop_map(|(prompt, tails)| {
        tails.into_iter().map(|tail| prompt.iter().copied().chain(tail).collect()).collect()
    })
}

#[test]
fn a_common_prefix_is_shared_only_if_long_enough() {
    let prompt: Vec<u32> = (0..20).collect();
    let with_last_token = |end: u32| prompt.iter().copied().chain([end]).collect::<Vec<_>>();

    let group = Item::new(&[with_last_token(1), with_last_token(2), prompt.clone()], 0);
    assert_eq!((&*group.prefix, group.tails[0].ids.len(), group.tails[2].ids.len()), (&*prompt, 1, 0));

    let unshared = Item::new(&[vec![1, 2, 3], vec![1, 2, 4]], 2);
    assert_eq!((unshared.prefix.len(), unshared.tails.len()), (0, 2));

    let single = Item::new(std::slice::from_ref(&prompt), 15);
    assert_eq!((single.prefix.len(), single.tails[0].ids.len()), (15, 5));
    assert_eq!(Item::new(std::slice::from_ref(&prompt), 99).prefix.len(), 20);
    assert_eq!(Item::new::<Vec<u32>>(&[], 0).tails.len(), 0);

    assert_eq!(prompt_hash(&prompt[..15]), None);
    assert_ne!(prompt_hash(&prompt[..16]), prompt_hash(&prompt[..17]));
}

#[test]
fn a_long_prefix_has_a_limited_number_of_tails() {
    let conversations: Vec<Vec<u32>> = (0..70).map(|end| [vec![7; 100], vec![end]].concat()).collect();
    let ranges = Item::new(&conversations, 0).split(0, 100);
    assert_eq!(ranges.iter().map(|range| range.tokens).collect::<Vec<_>>(), [164, 106]);
}

proptest! {
    #[test]
fn an_item_reproduces_its_conversations(conversations in any_conversations(), prompt_tokens in 0usize..50) {
        prop_assert_eq!(to_conversations(&Item::new(&conversations, prompt_tokens)), conversations);
    }

    #[test]
    fn pieces_cover_the_item_and_fill_the_step_budget(conversations in any_conversations(), step_tokens in 1u64..200) {
        let item = Item::new(&conversations, 0);
        let pieces = item.split(0, step_tokens);

        let prefix_tokens = item.prefix.len() as u64;
        let tail_tokens = |range: Range<usize>| item.tails[range].iter().map(|tail| tail.ids.len() as u64);
        let prefix_fill = if prefix_tokens < step_tokens { prefix_tokens } else { 0 };
        let step_fill = |range| prefix_fill + tail_tokens(range).map(|tokens| tokens.max(1)).sum::<u64>();

        let mut covered = 0;
        for PieceRange { conversations: range, tokens, .. } in pieces {
            prop_assert_eq!(range.start, covered);
            covered = range.end;

            prop_assert_eq!(tokens, prefix_tokens + tail_tokens(range.clone()).sum::<u64>());
            prop_assert_eq!(item.size_of(range.clone()).tokens, tokens);
            prop_assert!(range.len() == 1 || step_fill(range.clone()) <= step_tokens);
            if range.end < conversations.len() {
                prop_assert!(step_fill(range.start..range.end + 1) > step_tokens, "a piece could have been larger");
            }
        }
        prop_assert_eq!(covered, conversations.len());
    }
}
