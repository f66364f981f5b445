//! Tests `assay models load --replace` under load: replicas change to new weights one after another, while the others
//! serve. The command and the gateway that it asked may die.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::processes::MODEL;
use super::promotion::VersionedCluster;

const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until the list of versions meets a condition.
async fn wait_for_listing(rig: &VersionedCluster, gateway: usize, condition: impl Fn(&Value) -> bool) {
    let start = Instant::now();
    loop {
        let listed = rig.models(gateway, "list --json").await.stdout;
        if serde_json::from_str(&listed).is_ok_and(|listed: Value| condition(&listed)) {
            return;
        }
        assert!(start.elapsed() < PROGRESS_TIMEOUT, "{listed}");
    }
}

/// Returns the generations and the numbers of replicas that have them.
fn replicas_by_generation(listed: &Value) -> Vec<(u64, u64)> {
    let versions = listed["versions"].as_array().unwrap().iter();
    versions
        .map(|version| (version["generation"].as_u64().unwrap(), version["replicas_ready"].as_u64().unwrap()))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_change_one_after_another_while_the_others_serve() {
    let rig = VersionedCluster::with_replicas(1, 3).await;

    // a replica that cannot load the weights brings the old ones back
    let failed = rig.models(0, "load /no/such/folder --replace").await;
    assert!(failed.status == Some(2) && failed.stderr.contains("/no/such/folder"), "{}", failed.stderr);
    assert!(failed.stderr.contains("generation 1 is served as before"), "{}", failed.stderr);
    wait_for_listing(&rig, 1, |listed| replicas_by_generation(listed) == [(1, 3)]).await;
    assert_eq!(rig.load.stats().generations.iter().copied().collect::<Vec<_>>(), [1]);

    let manifest = rig.new_weights().join("weights.toml");
    std::fs::write(&manifest, format!("[{MODEL}]\nsource = {:?}\n", rig.new_weights())).unwrap();
    let apply = format!("apply {} --replace", manifest.display());
    rig.assert_change(1, &apply, &format!("{MODEL}: generation 3 is served")).await;
    rig.assert_change(0, &apply, &format!("{MODEL}: generation 3 is already served")).await;
    wait_for_listing(&rig, 0, |listed| replicas_by_generation(listed) == [(3, 3)]).await;

    let listed = rig.models(0, "list").await.stdout;
    for part in ["load 3 at r0", "promote 3", "because it cannot be loaded"] {
        assert!(listed.contains(part), "no {part:?} in {listed}");
    }
    assert_eq!(rig.stop().await.generations.into_iter().collect::<Vec<_>>(), [1, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_replica_changes_while_it_sleeps() {
    let rig = VersionedCluster::with_replicas(1, 1).await;

    let failed = rig.models(0, "load /no/such/folder --replace").await;
    for part in ["/no/such/folder", "the model has one replica", "`assay models sleep`"] {
        assert!(failed.status == Some(2) && failed.stderr.contains(part), "{}", failed.stderr);
    }
    wait_for_listing(&rig, 1, |listed| replicas_by_generation(listed) == [(1, 1)]).await;

    assert_eq!(rig.models(0, "sleep").await.status, Some(0));
    let loaded = rig.models(1, &format!("load {} --replace", rig.new_weights().display())).await;
    assert_eq!(loaded.stdout, "generation 3 is served after `assay models wake`\n", "{}", loaded.stderr);

    rig.assert_change(0, "wake", "generation 3 is served again").await;
    wait_for_listing(&rig, 1, |listed| replicas_by_generation(listed) == [(3, 1)]).await;
    assert_eq!(rig.stop().await.generations.into_iter().collect::<Vec<_>>(), [1, 3]);
}

mod full_depth {
    use super::*;

    /// Its twin for every change is `weights_are_replaced_replica_by_replica_whatever_fails` in the simulation.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_replacement_survives_a_killed_gateway_and_a_replica_restart() {
        let mut rig = VersionedCluster::with_replicas(1, 3).await;

        let load = format!("load {} --replace", rig.new_weights().display());
        let replacement = async {
            rig.models(0, &load).await;
        };
        let has_begun = wait_for_listing(&rig, 1, |listed| !listed["replacement"].is_null());
        tokio::select! {
            () = replacement => {}
            () = has_begun => {}
        }

        rig.cluster.gateways[0].signal("KILL");
        rig.cluster.replicas[0][0].signal("KILL");
        rig.cluster.replicas[0][0].restart();

        wait_for_listing(&rig, 1, |listed| replicas_by_generation(listed) == [(2, 3)]).await;
        rig.cluster.gateways[0].restart();
        rig.cluster.wait_until_complete(PROGRESS_TIMEOUT).await;
        rig.wait_for_scores().await;
        assert_eq!(rig.stop().await.generations.into_iter().collect::<Vec<_>>(), [1, 2]);
    }
}
