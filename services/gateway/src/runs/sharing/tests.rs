//! Tests the bounds on the stored runs, and curves that need several entries.

use dispatch::TenantId;

use super::*;
use crate::runs::retention::{MAX_IDLE_SECONDS, MAX_SHARES};
use crate::runs::statistics::{CallScores, NamedMeans, VerdictSummary};

fn record(statistics: &ScoreStatistics, tenant: usize, parts: NamedMeans) -> RunId {
    let run = RunId { model: "m".to_owned(), tenant: tenant.to_string(), name: None, pin: String::new() };
    let call = CallScores {
        bounds: crate::runs::BoundSums::default(),
        part_values: crate::runs::NamedMeans::default(),
        responses: Vec::new(),
        unscored: 1,
        unscored_lengths: Vec::new(),
        verdicts: VerdictSummary::default(),
        parts,
        checks: Vec::new(),
        generation: 1,
        is_pinned: false,
        key_pin: None,
        received: Instant::now(),
    };
    let owner = crate::metrics::Owner { model: run.model.clone(), tenant: run.tenant.clone() };
    statistics.record(&TenantId::new(&run.tenant), &owner, &run, call);
    run
}

/// Runs the sharing of a gateway during `work`, and shuts it down.
async fn share(statistics: &ScoreStatistics, registry: &Registry, work: impl Future<Output = ()>) {
    let stop = CancellationToken::new();
    let work = async {
        work.await;
        stop.cancel();
    };
    let sharing = RunSharing::new(statistics, registry);
    tokio::join!(sharing.run(&stop), work).0.unwrap();
}

async fn count_entries(registry: &Registry) -> usize {
    registry.list(&Key::new(FOLDER).unwrap().below()).await.unwrap().len()
}

#[tokio::test(start_paused = true)]
async fn a_large_curve_outlasts_its_gateway_for_a_week() {
    let registry = Registry::memory();
    let [first, second] = [(); 2].map(|()| ScoreStatistics::default());
    let names: Vec<_> = (0..16).map(|number| number.to_string()).collect();
    let run = record(&first, 0, NamedMeans::default());
    share(&first, &registry, async {
        for _ in 1..200 {
            record(&first, 0, NamedMeans::new(names.iter().map(|name| (name.as_str(), fastrand::f32()))));
            sleep(ROUND_INTERVAL / 4).await;
        }
    })
    .await;
    assert_eq!(count_entries(&registry).await, 3);

    share(&second, &registry, async {
        sleep(2 * ROUND_INTERVAL).await;
        let status = second.status(&run, None);
        assert_eq!((status.unscored, status.parts.len(), status.unreachable_gateways.len()), (200, 16, 0));

        tokio::time::advance(Duration::from_secs_f64(MAX_IDLE_SECONDS)).await;
        sleep(2 * ROUND_INTERVAL).await;
    })
    .await;
    assert_eq!((count_entries(&registry).await, second.all_runs().len()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn only_the_recent_runs_of_a_killed_process_may_lack_scores() {
    let registry = Registry::memory();
    let [killed, restarted] = [(); 2].map(|()| ScoreStatistics::default());
    let old = record(&killed, 0, NamedMeans::default());
    let work = async {
        sleep(Duration::from_secs(3700)).await;
        let recent = record(&killed, 1, NamedMeans::default());
        sleep(2 * ROUND_INTERVAL).await;
        recent
    };
    let sharing = RunSharing::new(&killed, &registry);
    let stop = CancellationToken::new();
    let recent = tokio::select! {
        recent = work => recent,
        _ = sharing.run(&stop) => unreachable!(),
    };

    share(&restarted, &registry, async {
        sleep(2 * ROUND_INTERVAL).await;
        let name = killed.peers().own_gateway.clone();
        restarted.peers().live_gateways.insert(name, 0);
        assert_eq!([old, recent].map(|run| restarted.status(&run, None).unreachable_gateways.len()), [0, 1]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn writes_are_limited_and_the_oldest_runs_make_room() {
    let registry = Registry::memory();
    let gateways = [(); 4].map(|()| ScoreStatistics::default());
    for (index, gateway) in gateways[..3].iter().enumerate() {
        let runs = MAX_SHARES / 3 + 2;
        (0..runs).for_each(|tenant| drop(record(gateway, index * runs + tenant, NamedMeans::default())));
        share(gateway, &registry, async {
            sleep(ROUND_INTERVAL * 3 / 2).await;
            assert_eq!(count_entries(&registry).await, 2 * (index * runs + MAX_WRITES_PER_ROUND));
        })
        .await;
    }

    share(&gateways[3], &registry, sleep(3 * ROUND_INTERVAL)).await;
    assert_eq!(count_entries(&registry).await, 2 * MAX_SHARES);
    let known = gateways[3].all_runs();
    assert!(gateways[2].local_runs().iter().all(|local| known.contains(&local.run)));
}

#[tokio::test(start_paused = true)]
async fn fifty_runs_on_each_of_32_gateways_stay_within_a_quarter_of_the_quota() {
    const GATEWAYS: usize = 32;
    const SECONDS: usize = 400;
    let registry = Registry::memory();
    let statistics = ScoreStatistics::default();
    let mut watch = registry.watch(&Key::new(FOLDER).unwrap().below());
    let mut bytes = 0;

    let count_bytes = async {
        loop {
            if let Event::Add(member) = watch.next().await {
                bytes += member.value.len();
            }
        }
    };
    let score = async {
        for _ in 0..SECONDS / 10 {
            sleep(ROUND_INTERVAL / 2).await;
            statistics.peers().live_gateways = (0..GATEWAYS).map(|number| (number.to_string(), 0)).collect();
            for tenant in 0..50 {
                record(
                    &statistics,
                    tenant,
                    NamedMeans::new(["a", "b", "c"].map(|name| (name, fastrand::f32())).into_iter()),
                );
            }
            sleep(ROUND_INTERVAL * 19 / 2).await;
        }
        assert_eq!(statistics.peers().shares.len(), 50);
    };
    let sharing = RunSharing::new(&statistics, &registry);
    let stop = CancellationToken::new();
    tokio::select! {
        () = score => {}
        () = count_bytes => {}
        _ = sharing.run(&stop) => {}
    }

    // the revisions of two hours, with the overhead of etcd
    let stored = bytes * GATEWAYS * (7200 / SECONDS) * 4 / 3;
    assert!((256 << 20..512 << 20).contains(&stored), "{} MiB", stored >> 20);
}
