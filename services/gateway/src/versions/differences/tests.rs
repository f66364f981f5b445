//! Tests the statistics against values that were computed by hand.

use super::*;

fn scored(request: &str, served: f32, compared: f32) -> ComparedConversation {
    ComparedConversation { request: request.to_owned(), served, compared, ..ComparedConversation::default() }
}

/// Returns the worst pairs, as the request with the higher served score and the other one.
fn worst(comparison: &VersionComparison) -> Vec<String> {
    let name = |conversation: &Option<ComparedConversation>| {
        conversation.as_ref().map(|conversation| conversation.request.clone()).unwrap_or_default()
    };
    comparison.worst.iter().map(|pair| format!("{}>{}", name(&pair.higher), name(&pair.lower))).collect()
}

#[test]
fn differences_report_mean_deviation_and_maximum() {
    let mut differences = ScoreDifferences::default();
    for (served, compared) in [(1.0, 2.0), (2.0, 5.0), (3.0, 1.0)] {
        differences.add(vec![scored("", served, compared)], true);
    }

    let VersionComparison { conversations, mean, deviation, greatest, .. } = differences.comparison();
    assert_eq!((conversations, greatest), (3, 3.0));
    assert!((mean - 2.0 / 3.0).abs() < 1e-12 && (deviation - (19.0_f64 / 3.0).sqrt()).abs() < 1e-12, "{deviation}");
    assert_eq!(
        ScoreDifferences::default().comparison(),
        VersionComparison { groups: Some(0), ..VersionComparison::default() }
    );
}

#[test]
fn advantages_ignore_the_mean_of_a_group_and_single_conversations() {
    let mut differences = ScoreDifferences::default();
    // the advantages -2, -1, 3 become -2, 1, 1
    differences.add_group(&[scored("a", 0.0, 8.0), scored("b", 1.0, 11.0), scored("c", 5.0, 11.0)], true);
    differences.add_group(&[scored("d", 0.1, 0.7), scored("e", 0.1, 0.7), scored("f", 0.1, 0.7)], true);
    differences.add_group(&[scored("g", 9.0, -9.0)], true);

    let VersionComparison { groups, advantages, flipped_advantages, group_spread, group_error, .. } =
        differences.comparison();
    assert_eq!((groups, advantages, flipped_advantages), (Some(2), 6, 1));
    assert_eq!((group_spread, group_error), ((14.0_f64 / 6.0).sqrt(), (8.0_f64 / 6.0).sqrt()));
}

#[test]
fn agreement_uses_pairs_within_groups_and_falls_back_to_singles() {
    let mut differences = ScoreDifferences::default();
    differences.add(vec![scored("a", 1.0, 2.0)], true);
    differences.add(vec![scored("b", 2.0, 1.0)], true);
    let singles = differences.comparison();
    assert_eq!((singles.pairs, singles.agreement, worst(&singles)), (1, 0.0, vec!["b>a".to_owned()]));

    differences.add(vec![scored("c", 1.0, 1.0), scored("d", 2.0, 2.0), scored("e", 3.0, 1.5)], true);
    let groups = differences.comparison();
    assert_eq!((groups.pairs, groups.agreement, worst(&groups)), (3, 2.0 / 3.0, vec!["e>d".to_owned()]));
}

#[test]
fn conversations_of_other_tenants_are_counted_but_not_shown() {
    let mut differences = ScoreDifferences::default();
    differences.add(vec![scored("a", 1.0, 2.0), scored("b", 2.0, 1.0)], false);
    let comparison = differences.comparison();
    assert_eq!((comparison.conversations, comparison.pairs, comparison.worst), (2, 1, Vec::new()));

    // tenants are not compared with each other
    let mut differences = ScoreDifferences::default();
    for tenant in ["one", "two"] {
        let conversation = ComparedConversation { tenant: tenant.to_owned(), ..scored(tenant, 1.0, 1.0) };
        differences.add(vec![conversation], true);
    }
    assert_eq!(differences.comparison().pairs, 0);
}

#[test]
fn the_worst_pairs_come_first_and_have_each_conversation_once() {
    let mut differences = ScoreDifferences::default();
    // the last one falls below all others
    let group = (0..30)
        .map(|number| scored(&number.to_string(), number as f32, if number == 29 { -9.0 } else { number as f32 }));
    differences.add(group.collect(), true);
    assert_eq!(worst(&differences.comparison()), ["29>0"]);

    for number in 0..12_u8 {
        let change = f32::from(number);
        differences
            .add(vec![scored(&format!("{number}a"), 1.0, -change), scored(&format!("{number}b"), 0.0, 0.0)], true);
    }
    let pairs = worst(&differences.comparison());
    assert_eq!((pairs.len(), &*pairs[0], &*pairs[1], &*pairs[9]), (10, "29>0", "11a>11b", "3a>3b"));
}
