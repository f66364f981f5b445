//! Tests of the score cache: its memory limit, the served weights, and waiting calls.

use dispatch::ReplicaId;
use protocol::{Outputs, Stamp};

use super::*;

fn name(number: u32) -> CacheKey {
    CacheKey::new(&TenantId::new("lab"), "m", &[number])
}

fn version(generation: u64) -> Version {
    Version { generation, fingerprint: "f".into() }
}

fn score(value: f32) -> ComputedScore {
    let (outputs, stamp) = (Outputs { score: value, ..Outputs::default() }, Stamp { generation: 1, epoch: 1, step: 1 });
    let (output_names, reads, fingerprint) = ([].into(), Box::default(), "f".into());
    let (fingerprints, replica) = (Arc::default(), ReplicaId(0));
    ComputedScore {
        outputs,
        output_names,
        offered_kinds: [protocol::ReadoutKind::Score].into(),
        reads,
        stamp,
        fingerprint,
        fingerprints,
        tokens: 2,
        replica,
    }
}

/// Looks up an entry that is not cached, and caches this score.
#[track_caller]
fn keep(kept: &Arc<ScoreCache>, name: CacheKey, value: f32) {
    let CacheLookup::Nothing(Some(mut promise)) = kept.find(name, Some(&version(1)), 1, 1) else {
        panic!("something is known of it")
    };
    promise.keep(&score(value));
}

fn found(kept: &Arc<ScoreCache>, name: CacheKey, generation: u64) -> Option<f32> {
    match kept.find(name, Some(&version(generation)), 1, 1) {
        CacheLookup::Score(score) => Some(score.outputs.score),
        _ => None,
    }
}

#[test]
fn cache_keys_depend_on_tenant_model_and_all_ids() {
    let ids: Vec<u32> = (0..200).collect();
    let of = |tenant: &str, model: &str, ids: &[u32]| CacheKey::new(&TenantId::new(tenant), model, ids);
    let all = of("lab", "m", &ids);
    assert_eq!(all, of("lab", "m", &ids));
    let mut other = ids.clone();
    other[199] += 1 << 24;
    for name in [of("la", "bm", &ids), of("x", "m", &ids), of("lab", "m", &ids[..199]), of("lab", "m", &other)] {
        assert_ne!(all, name);
    }
}

#[test]
fn a_cached_score_is_found_only_while_its_weights_are_served() {
    let kept = Arc::new(ScoreCache::new(1 << 20));
    keep(&kept, name(1), 0.5);
    assert_eq!((found(&kept, name(1), 1), found(&kept, name(2), 1), found(&kept, name(1), 2)), (Some(0.5), None, None));
    assert!(matches!(kept.find(name(1), None, 1, 1), CacheLookup::Nothing(_)));
}

#[test]
fn the_cache_keeps_recent_scores_within_its_size_limit() {
    const MOST: usize = 100;
    let kept = Arc::new(ScoreCache::new(MOST * ENTRY_BYTES));
    for number in 0..1000 {
        keep(&kept, name(number), number as f32);
        let oldest = number.saturating_sub(MOST as u32 / 2 - 1);
        assert_eq!(found(&kept, name(oldest), 1), Some(oldest as f32), "{number}");
        let scores = kept.lock();
        assert!(scores.late.len() + scores.before.len() <= MOST, "{number}");
    }
    assert_eq!(found(&kept, name(1), 1), None);
}

#[tokio::test]
async fn lookups_of_a_pending_score_get_its_result_or_its_cancellation() {
    let kept = Arc::new(ScoreCache::new(1 << 20));
    for value in [None, Some(0.5)] {
        let CacheLookup::Nothing(Some(mut promise)) = kept.find(name(1), None, 8, 8) else {
            panic!("something is known of it")
        };
        let waits = [(); 2].map(|()| match kept.find(name(1), None, 8, 8) {
            CacheLookup::Soon(soon) => soon,
            _ => panic!("it is being computed"),
        });
        // a smaller call does not wait for a larger one
        assert!(matches!(kept.find(name(1), None, 7, 7), CacheLookup::Nothing(None)));
        if let Some(value) = value {
            promise.keep(&score(value));
        }
        drop(promise);
        for soon in waits {
            assert_eq!(soon.await.ok().map(|score| score.outputs.score), value);
        }
    }
}
