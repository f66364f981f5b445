//! Tests of the election: the result depends on the registry alone, and changes once in an upgrade.

use super::*;

/// Returns the fingerprint that is elected for these replicas, each given by fingerprint and epoch.
fn served(replicas: &[(&str, u64)]) -> Option<String> {
    let version = |fingerprint: &str| Version { generation: 0, fingerprint: fingerprint.into() };
    let replicas: Vec<_> = replicas.iter().map(|(name, epoch)| (version(name), *epoch)).collect();
    elect(replicas.iter().map(|(version, epoch)| (version, *epoch))).map(|it| it.fingerprint.to_string())
}

#[test]
fn the_version_with_most_replicas_wins_and_the_oldest_epoch_breaks_ties() {
    assert_eq!(served(&[]), None);
    assert_eq!(served(&[("a", 9)]).as_deref(), Some("a"));
    for (old, new) in [("a", "b"), ("b", "a")] {
        assert_eq!(served(&[(old, 1), (new, 2)]).as_deref(), Some(old));
        assert_eq!(served(&[(new, 2), (old, 1)]).as_deref(), Some(old), "in any order");
        assert_eq!(served(&[(old, 1), (new, 2), (new, 3)]).as_deref(), Some(new));
        assert_eq!(served(&[(old, 5), (new, 2), (new, 3), (old, 1)]).as_deref(), Some(old));
    }
}

/// Replaces the replicas one after another, `down` at a time. Returns the version served after each step.
fn roll(replicas: &mut Vec<(&'static str, u64)>, to: &'static str, steps: usize, down: usize) -> Vec<String> {
    let mut seen = Vec::new();
    let mut epoch = 1 + replicas.iter().map(|(_, epoch)| *epoch).max().unwrap_or_default();
    for _ in 0..steps {
        let old = replicas.iter().filter(|(name, _)| *name != to).count();
        let leave = down.min(old);
        for _ in 0..leave {
            let next = replicas.iter().position(|(name, _)| *name != to).unwrap();
            replicas.remove(next);
            seen.extend(served(replicas));
        }
        for _ in 0..leave {
            replicas.push((to, epoch));
            epoch += 1;
            seen.extend(served(replicas));
        }
    }
    seen.dedup();
    seen
}

#[test]
fn upgrade_and_rollback_each_switch_the_served_version_at_most_once() {
    for (size, down) in (1..9).flat_map(|size| (1..=size).map(move |down| (size, down))) {
        for turn in 0..=size {
            let mut replicas: Vec<_> = (1..=size as u64).map(|epoch| ("old", epoch)).collect();
            let mut seen = vec!["old".to_owned()];
            seen.extend(roll(&mut replicas, "new", turn, down));
            seen.dedup();
            let upgraded = seen.len();
            assert!(upgraded <= 2, "{size} replicas, {down} at a time: {seen:?}");
            seen.extend(roll(&mut replicas, "old", size, down));
            seen.dedup();
            assert_eq!(
                seen.len(),
                if upgraded == 2 { 3 } else { 1 },
                "{size} replicas, {down}, back at {turn}: {seen:?}"
            );
        }
    }
}
