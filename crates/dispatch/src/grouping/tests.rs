//! Tests which conversations of a list become groups.

use protocol::Readout;

use super::*;

/// Returns a conversation of runs of equal tokens, each with its token and its length.
fn item(runs: &[(u32, usize)]) -> Item {
    Item::new(&[Vec::from_iter(runs.iter().flat_map(|&(token, len)| vec![token; len]))], 10)
}

fn groups(items: &[Item], tokens: u64) -> Vec<(usize, Vec<usize>)> {
    let describe = |group: Group| (group.prompt_tokens, group.members.iter().map(|member| member.item).collect());
    find_groups(items, tokens).into_iter().map(describe).collect()
}

#[test]
fn groups_are_found_in_any_order_behind_a_system_prompt() {
    let rollout = |prompt, start, end| item(&[(0, 80), (prompt, 200), (start, 70), (end, 50)]);
    let items = [(2, 9, 1), (1, 5, 1), (2, 8, 1), (3, 5, 1), (1, 5, 2), (1, 6, 1)].map(|(a, b, c)| rollout(a, b, c));

    assert_eq!(groups(&items, u64::MAX), [(280, vec![1, 4, 5]), (280, vec![0, 2])]);
    assert_eq!(groups(&items, 800), [(280, vec![4, 5])]);
}

#[test]
fn a_short_prefix_and_an_item_with_several_responses_join_nothing() {
    let items = [item(&[(1, 63), (2, 9)]), item(&[(1, 100)]), Item::new(&[[1; 100], [1; 100]], 0)];
    assert_eq!(groups(&items, u64::MAX), []);
}

#[test]
fn joined_conversations_keep_their_tokens_and_readouts() {
    let steps = Readout { positions: [3].into(), ..Readout::default() };
    let mut items = [item(&[(1, 70), (2, 1)]), item(&[(3, 70)]), item(&[(1, 70)]).with_readouts(vec![steps.clone()])];
    find_groups(&items, u64::MAX)[0].join(&mut items);

    assert_eq!(items.each_ref().map(|item| Vec::from_iter(item.lengths())), [vec![71, 70], vec![70], vec![]]);
    assert_eq!(items[0].joined_items.as_deref(), Some(&[0, 2][..]));
    assert_eq!(items[0].tails[1].readout, steps);
}
