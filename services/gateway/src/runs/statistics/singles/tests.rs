//! Tests when single responses count as a group.

use super::*;

/// Adds a response of a tenant, and returns the responses of each group that counts now.
pub(crate) fn add(
    singles: &mut SingleResponses,
    tenant: &str,
    response: SingleResponse,
    now: f64,
) -> Vec<Vec<CheckedResponse>> {
    let check = RunCheck {
        run: RunId { model: "reward".into(), tenant: tenant.into(), name: None, pin: String::new() },
        name: "right".into(),
    };
    singles.add(check, response, now).into_iter().map(|group| group.responses).collect()
}

/// Sends one response to each of these prompts, and returns the sizes of the groups that count.
fn sizes(singles: &mut SingleResponses, tenant: &str, generation: u64, prompts: &[u64], now: f64) -> Vec<usize> {
    let response = |prompt_hash| SingleResponse { prompt_hash, scores: (1.0, 0.0), generations: [1, generation] };
    let groups = prompts.iter().flat_map(|prompt| add(singles, tenant, response(*prompt), now));
    groups.map(|group| group.len()).collect()
}

#[test]
fn after_the_first_group_each_counts_with_its_last_response() {
    for (size, expected) in [(1, vec![1, 1]), (5, vec![5, 5]), (16, vec![8; 4])] {
        let mut singles = SingleResponses::default();
        sizes(&mut singles, "lab", 1, &vec![0; size], 0.0);
        assert_eq!(sizes(&mut singles, "lab", 1, &[1, 2].repeat(size), 1.0), expected);
    }
}

#[test]
fn a_smaller_group_counts_when_its_time_is_over_and_joins_no_other_tenant() {
    let mut singles = SingleResponses::default();
    sizes(&mut singles, "lab", 1, &[0, 0, 0, 1, 1], 0.0);
    assert_eq!(sizes(&mut singles, "other", 1, &[1], 1.0), [1]);
    assert_eq!(sizes(&mut singles, "other", 1, &[2], MAX_WAIT_SECONDS), [2, 1]);
    assert_eq!(singles.checks.len(), 1);
}

#[test]
fn scores_from_before_a_promotion_never_count_after_it() {
    let mut singles = SingleResponses::default();
    sizes(&mut singles, "lab", 1, &[0, 0, 0, 1, 1, 2, 2], 0.0);
    assert!(sizes(&mut singles, "lab", 2, &[1], 1.0).is_empty());
    assert_eq!(sizes(&mut singles, "lab", 2, &[3], MAX_WAIT_SECONDS), [1, 1]);
}

#[test]
fn the_oldest_prompts_make_room() {
    let mut singles = SingleResponses::default();
    sizes(&mut singles, "lab", 1, &[0, 0], 0.0);
    let prompts = Vec::from_iter(1..=MAX_PROMPTS as u64 + 100);
    assert_eq!(sizes(&mut singles, "lab", 1, &prompts, 1.0).len(), 100);
    assert_eq!(singles.checks.values().map(|groups| groups.by_prompt.len()).sum::<usize>(), MAX_PROMPTS);
}
