//! Tests of the election: the result depends on the registry alone, and changes once in an upgrade.

use super::*;

/// Returns the fingerprint that is elected for these replicas, each given by fingerprint and epoch.
fn served(replicas: &[(&str, u64)]) -> Option<String> {
    let version = |fingerprint: &str| Version { generation: 0, fingerprint: fingerprint.into() };
    let replicas: Vec<_> = replicas.iter().map(|(fingerprint, epoch)| (version(fingerprint), *epoch)).collect();
    let offers = replicas.iter().map(|(version, epoch)| Offer {
        replica: "",
        version,
        details: None,
        epoch: Some(*epoch),
        is_usable: true,
    });
    Election::default().elect(&Vec::from_iter(offers), None).map(|elected| elected.fingerprint.to_string())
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

/// Replaces the replicas one after another, `batch_size` at a time. Returns the version served after each step.
fn roll(replicas: &mut Vec<(&'static str, u64)>, target: &'static str, steps: usize, batch_size: usize) -> Vec<String> {
    let mut history = Vec::new();
    let mut epoch = 1 + replicas.iter().map(|(_, epoch)| *epoch).max().unwrap_or_default();

    for _ in 0..steps {
        let old_count = replicas.iter().filter(|(fingerprint, _)| *fingerprint != target).count();
        let replaced = batch_size.min(old_count);
        for _ in 0..replaced {
            let next = replicas.iter().position(|(fingerprint, _)| *fingerprint != target).unwrap();
            replicas.remove(next);
            history.extend(served(replicas));
        }
        for _ in 0..replaced {
            replicas.push((target, epoch));
            epoch += 1;
            history.extend(served(replicas));
        }
    }

    history.dedup();
    history
}

#[test]
fn upgrade_and_rollback_each_switch_the_served_version_at_most_once() {
    for (replica_count, batch_size) in
        (1..9).flat_map(|replica_count| (1..=replica_count).map(move |batch_size| (replica_count, batch_size)))
    {
        for rollback_step in 0..=replica_count {
            let mut replicas: Vec<_> = (1..=replica_count as u64).map(|epoch| ("old", epoch)).collect();
            let mut history = vec!["old".to_owned()];
            history.extend(roll(&mut replicas, "new", rollback_step, batch_size));
            history.dedup();
            let versions_before_rollback = history.len();
            assert!(versions_before_rollback <= 2, "{replica_count} replicas, {batch_size} at a time: {history:?}");

            history.extend(roll(&mut replicas, "old", replica_count, batch_size));
            history.dedup();
            let expected = if versions_before_rollback == 2 { 3 } else { 1 };
            assert_eq!(
                history.len(),
                expected,
                "{replica_count} replicas, {batch_size} at a time, back at {rollback_step}: {history:?}"
            );
        }
    }
}

#[test]
fn a_rollback_waits_for_the_restart_of_the_only_replica_with_the_held_numerics() {
    let [old_a, new_a, old_b, new_b] = [("a", 1), ("a", 2), ("b", 1), ("b", 2)].map(|(gpu, generation)| {
        let version = Version { generation, fingerprint: format!("{gpu}{generation}").into() };
        let details = VersionDetails { model_fingerprint: version.fingerprint.clone(), numerics: gpu.into() };
        Hold {
            replica: gpu.into(),
            version,
            details: Some(details),
            peak_replicas: Some(1),
            loaded: Default::default(),
        }
    });
    let offers = [&old_b, &new_b, &new_a, &old_a].map(|Hold { replica, version, details, .. }| Offer {
        replica,
        version,
        details: details.as_ref(),
        epoch: Some(1),
        is_usable: true,
    });

    let mut election = Election::default();
    election.set_hold(new_a.clone());
    assert_eq!(election.elect(&offers[..2], Some(1)), None);
    assert_eq!(election.proposal(Time::default()).unwrap().hold, new_a);
    assert_eq!(election.elect(&offers[..3], Some(1)), None);
    assert_eq!(election.proposal(Time::new(MAX_VACANCY)).unwrap().hold, old_b);
    assert_eq!(election.elect(&offers, Some(1)).as_ref(), Some(&old_a.version));
}
