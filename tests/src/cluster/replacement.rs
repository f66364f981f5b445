//! Tests `assay models load --replace` under load: replicas change to new weights one after another, while the others
//! serve. The command and the gateway that it asked may die.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::processes::MODEL;
use super::promotion::Rig;
use super::turn;

const SOON: Duration = Duration::from_secs(60);

/// Waits until the list of versions has this property.
async fn until_listed(rig: &Rig, gateway: usize, has: impl Fn(&Value) -> bool) {
    let start = Instant::now();
    loop {
        let listed = rig.models(gateway, "list --json").await.stdout;
        if serde_json::from_str(&listed).is_ok_and(|listed: Value| has(&listed)) {
            return;
        }
        assert!(start.elapsed() < SOON, "{listed}");
    }
}

/// Returns the generations and the numbers of replicas that have them.
fn held(listed: &Value) -> Vec<(u64, u64)> {
    let versions = listed["versions"].as_array().unwrap().iter();
    versions.map(|it| (it["generation"].as_u64().unwrap(), it["replicas_ready"].as_u64().unwrap())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_change_one_after_another_while_the_others_serve() {
    let _turn = turn().await;
    let rig = Rig::of(1, 3).await;
    // one that cannot load the weights brings the old ones back
    let failed = rig.models(0, "load /no/such/folder --replace").await;
    assert!(failed.status == Some(2) && failed.stderr.contains("/no/such/folder"), "{}", failed.stderr);
    assert!(failed.stderr.contains("generation 1 is served as before"), "{}", failed.stderr);
    until_listed(&rig, 1, |listed| held(listed) == [(1, 3)]).await;
    assert_eq!(rig.load.seen().generations.iter().copied().collect::<Vec<_>>(), [1]);
    let wanted = rig.new_weights().join("weights.toml");
    std::fs::write(&wanted, format!("[{MODEL}]\nsource = {:?}\n", rig.new_weights())).unwrap();
    let apply = format!("apply {} --replace", wanted.display());
    rig.changed(1, &apply, &format!("{MODEL}: generation 3 is served")).await;
    rig.changed(0, &apply, &format!("{MODEL}: generation 3 is already served")).await;
    until_listed(&rig, 0, |listed| held(listed) == [(3, 3)]).await;
    let listed = rig.models(0, "list").await.stdout;
    for part in ["load 3 at r0", "promote 3", "because it cannot be loaded"] {
        assert!(listed.contains(part), "no {part:?} in {listed}");
    }
    assert_eq!(rig.end().await.generations.into_iter().collect::<Vec<_>>(), [1, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_survives_a_killed_gateway_and_a_replica_restart() {
    let _turn = turn().await;
    let mut rig = Rig::of(1, 3).await;
    let load = format!("load {} --replace", rig.new_weights().display());
    let asked = async {
        rig.models(0, &load).await;
    };
    let begun = until_listed(&rig, 1, |listed| !listed["replacement"].is_null());
    tokio::select! {
        () = asked => {}
        () = begun => {}
    }
    rig.cluster.gateways[0].signal("KILL");
    rig.cluster.replicas[0][0].signal("KILL");
    rig.cluster.replicas[0][0].restart();
    until_listed(&rig, 1, |listed| held(listed) == [(2, 3)]).await;
    rig.cluster.gateways[0].restart();
    rig.cluster.whole(SOON).await;
    rig.answered().await;
    assert_eq!(rig.end().await.generations.into_iter().collect::<Vec<_>>(), [1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_replica_changes_while_it_sleeps() {
    let _turn = turn().await;
    let rig = Rig::of(1, 1).await;
    let failed = rig.models(0, "load /no/such/folder --replace").await;
    for part in ["/no/such/folder", "the model has one replica", "`assay models sleep`"] {
        assert!(failed.status == Some(2) && failed.stderr.contains(part), "{}", failed.stderr);
    }
    until_listed(&rig, 1, |listed| held(listed) == [(1, 1)]).await;
    assert_eq!(rig.models(0, "sleep").await.status, Some(0));
    let loaded = rig.models(1, &format!("load {} --replace", rig.new_weights().display())).await;
    assert_eq!(loaded.stdout, "generation 3 is served after `assay models wake`\n", "{}", loaded.stderr);
    rig.changed(0, "wake", "generation 3 is served again").await;
    until_listed(&rig, 1, |listed| held(listed) == [(3, 1)]).await;
    assert_eq!(rig.end().await.generations.into_iter().collect::<Vec<_>>(), [1, 3]);
}
