//! Tests that the commands of `assay models` are safe to repeat, end when their reason is gone, and leave all processes on
//! one version; and that the right processes are ready meanwhile.

mod machines;
mod pins;
mod troubles;

use std::time::Duration;

use discovery::etcd_cluster::EtcdCluster;
use proto::v1::Status;
use serde_json::json;

use self::machines::{Machines, assert_fails, assert_prints, until};
use super::processes::MODEL;

/// A lease that does not end during a test.
const LONG_LEASE: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread")]
async fn gateways_stay_ready_and_shards_need_the_promoted_version() {
    let etcd = EtcdCluster::start(1).await;
    let mut machines = Machines::new(&etcd.endpoints());

    // a call waits in a gateway that has never seen a replica, where an autoscaler can count it
    machines.add_gateway(&etcd.endpoints(), LONG_LEASE);
    until("the gateway is ready", || machines.gateways[0].is_ready());
    assert_eq!(machines.gateways[0].get_public("/health").0, 503);
    let waiting = tokio::spawn(machines.score(0, 0));
    until("tokens wait", || machines.gateways[0].waiting_tokens() > 0.0);
    machines.add_shard(LONG_LEASE);
    assert_eq!(waiting.await.unwrap(), Ok(1));
    assert_eq!(machines.gateways[0].get_public("/health").0, 200);

    assert_prints(&machines.models("wake"), "the model is not asleep: generation 1 is served");
    assert_eq!(machines.models("sleep").status, Some(0));
    until("the shard is not ready", || !machines.shards[0].is_ready());
    assert!(machines.gateways[0].is_ready());
    assert_fails(&machines.models("load new"), 2, "the model sleeps");
    assert_prints(&machines.models("wake"), "generation 1 is served again");

    // the replica restarts without the promoted weights, and has only older ones
    machines.shards[0].add_weights("new");
    assert_prints(&machines.models("load new --promote"), "generation 2 is served");
    machines.shards[0].remove_weights("new");
    machines.shards[0].process.signal("TERM");
    machines.shards[0].process.restart();
    machines.until_held(&[(1, 1), (2, 0)]);
    let (status, reason) = machines.shards[0].get_admin("/readyz");
    assert!(status == 503 && reason.contains("generation 2 is promoted, but not loaded"), "{reason}");

    assert!(machines.gateways[0].is_ready());
    assert_prints(&machines.models("rollback"), "generation 1 is served again");
    until("the shard is ready", || machines.shards[0].is_ready());
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_commands_change_nothing_and_apply_says_if_a_retry_can_help() {
    let etcd = EtcdCluster::start(1).await;
    let machines = Machines::start(&etcd, 1, 2, LONG_LEASE);
    machines.add_weights("new");

    assert_prints(&machines.models("load new --promote --expect 1"), "generation 2 is served");
    assert_prints(&machines.models("promote 2 --expect 1"), "generation 2 is served");
    assert_fails(&machines.models("rollback --expect 7"), 2, "expected generation 7, but generation 2 is served");
    assert_prints(&machines.models("rollback --expect 2"), "generation 1 is served again");
    for repeated in ["rollback", "rollback --expect 2"] {
        assert_prints(&machines.models(repeated), "generation 1 is already served, and nothing has changed");
    }
    assert_eq!(machines.score(0, 0).await, Ok(1));
    for _ in 0..2 {
        assert_prints(&machines.models("unload 2"), "generation 2 is unloaded");
    }

    // only one machine has these weights
    machines.shards[0].add_weights("rare");
    assert_fails(&machines.models("load rare"), 2, "rare");
    assert_fails(&machines.apply("source = 'rare'"), 3, "rare");
    assert_fails(&machines.apply("source = 'nowhere'"), 3, "is unloaded again");
    assert_fails(&machines.apply("sauce = 'new'"), 3, "sauce");

    // an empty table stands for the weights of the settings, also after they were unloaded
    assert_eq!(machines.apply("source = 'new'").status, Some(0));
    assert_prints(&machines.models("unload 1"), "generation 1 is unloaded");
    let applied = machines.apply("");
    assert!(applied.stdout.starts_with(&format!("{MODEL}: generation 1 is served now")), "{}", applied.stderr);
    assert_prints(&machines.apply(""), &format!("{MODEL}: generation 1 is already served"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_that_is_overtaken_says_so_and_blames_no_gateway() {
    let etcd = EtcdCluster::start(1).await;
    let machines = Machines::start(&etcd, 2, 1, LONG_LEASE);
    machines.add_weights("new");
    assert_prints(&machines.models("load new --promote"), "generation 2 is served");

    // the next promotion waits for this gateway
    machines.gateways[1].process.signal("STOP");
    std::thread::scope(|scope| {
        let promoting = scope.spawn(|| machines.models("promote 1"));
        until("it is promoted", || machines.models("list --json").stdout.contains("\"promoted\": 1"));
        assert_prints(&machines.models("promote 2"), "generation 2 is served");

        let overtaken = promoting.join().unwrap();
        assert_fails(&overtaken, 2, "generation 1 was promoted, and generation 2 right after it");
        assert!(!overtaken.stderr.contains("have not followed"), "{}", overtaken.stderr);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn waits_end_with_their_reason_or_their_time_and_survive_a_gateway() {
    let etcd = EtcdCluster::start(1).await;
    let machines = Machines::start(&etcd, 2, 2, LONG_LEASE);
    machines.add_weights("new");

    // every load waits for this replica
    machines.shards[1].process.signal("STOP");
    assert_fails(&machines.models("load new --timeout 1s"), 2, "(--timeout)");
    machines.until_held(&[(2, 1)]);
    let promoted = machines.models("promote 2");
    assert!(promoted.stderr.contains("only 1 of 2 replicas are ready with generation 2"), "{}", promoted.stderr);

    std::thread::scope(|scope| {
        let loading = scope.spawn(|| machines.models("load new --generation 3"));
        machines.until_held(&[(3, 1)]);
        assert_prints(&machines.models("unload 3"), "generation 3 is unloaded");
        assert_fails(&loading.join().unwrap(), 2, "generation 3 was unloaded meanwhile");

        // of two runs at once, the slower one does not undo the other's change
        machines.add_weights("other");
        let applying = scope.spawn(|| machines.apply("source = 'other'"));
        machines.until_held(&[(4, 1)]);
        let loading = scope.spawn(|| machines.models("load new --generation 5"));
        machines.until_held(&[(5, 1)]);
        assert_prints(&machines.models("promote 5"), "generation 5 is served");

        machines.gateways[0].process.signal("KILL");
        machines.shards[1].process.signal("CONT");
        assert_prints(&loading.join().unwrap(), "generation 5 is loaded");
        assert_fails(&applying.join().unwrap(), 2, "expected generation 2, but generation 5 is served");
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn wake_returns_and_names_a_replica_that_lacks_a_rank() {
    let etcd = EtcdCluster::start(1).await;
    let mut machines = Machines::start(&etcd, 1, 1, LONG_LEASE);
    machines.add_split_replica("a", LONG_LEASE);
    machines.add_split_replica("b", LONG_LEASE);
    machines.until_held(&[(1, 3)]);
    machines.add_weights("new");

    // `wake` knows only the replicas that have registered again, so it is repeated
    let wake = |machines: &Machines, generation: u64| {
        until("wake names the missing ranks", || {
            let woken = machines.models("wake --timeout 2m");
            assert_eq!(woken.status, Some(0), "{}", woken.stderr);
            assert!(woken.stdout.contains(&format!("generation {generation} is served")), "{}", woken.stdout);
            let names = |replica: &str, rank: u32| {
                let reason = format!("does not serve: no worker has claimed rank {rank}");
                woken
                    .stderr
                    .lines()
                    .any(|line| line.contains(&format!("the replica {replica}")) && line.contains(&reason))
            };
            names("a", 1) && names("b", 0)
        });
    };
    assert_eq!(machines.models("sleep").status, Some(0));
    machines.shards[2].process.signal("KILL");
    machines.shards[3].process.signal("KILL");
    wake(&machines, 1);

    // the weights that were replaced during a sleep stay, too
    assert_eq!(machines.models("sleep").status, Some(0));
    assert_prints(&machines.models("load new --replace"), "generation 2 is served after `assay models wake`");
    wake(&machines, 2);
    machines.until_held(&[(1, 0), (2, 1)]);
    assert_eq!(machines.score(0, 0).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_ends_with_all_replicas_on_one_version() {
    let etcd = EtcdCluster::start(1).await;
    let machines = Machines::start(&etcd, 1, 2, LONG_LEASE);

    // no replica gives up its weights for a folder that one machine lacks
    machines.shards[0].add_weights("rare");
    let failed = machines.models("load rare --replace");
    assert_fails(&failed, 2, "generation 1 is served as before, by 2 replicas now");
    assert!(failed.stderr.contains("r1: ") && !machines.models("list").stdout.contains("load 2 at"));

    // replicas check the files while they sleep, too
    assert_eq!(machines.models("sleep").status, Some(0));
    assert_fails(&machines.models("load nowhere --replace"), 2, "generation 1 is served as before");

    // the folder disappears from one machine after the check
    machines.add_weights("new");
    assert_prints(&machines.models("load new --replace"), "generation 4 is served after `assay models wake`");
    machines.shards[1].remove_weights("new");
    assert_fails(&machines.models("wake"), 2, "generation 1 is served as before");
    machines.until_held(&[(1, 2), (4, 0)]);
    assert_eq!(machines.score(0, 0).await, Ok(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_goes_on_without_a_replica_that_has_died() {
    let etcd = EtcdCluster::start(1).await;
    let mut machines = Machines::new(&etcd.endpoints());
    machines.add_gateway(&etcd.endpoints(), LONG_LEASE);
    for lease in [super::processes::LEASE, LONG_LEASE, LONG_LEASE] {
        machines.add_shard(lease);
    }
    machines.until_held(&[(1, 3)]);
    machines.add_weights("new");

    std::thread::scope(|scope| {
        let replacing = scope.spawn(|| machines.models("load new --replace"));
        until("the first replica changes", || machines.models("list").stdout.contains("load 2 at r0"));
        machines.shards[0].process.signal("KILL");
        assert_prints(&replacing.join().unwrap(), "generation 2 is served");
    });
    machines.until_held(&[(1, 0), (2, 2)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_without_etcd_is_named_and_gets_no_scores_of_weights_that_were_rolled_back() {
    let etcd = EtcdCluster::start(3).await;
    let lone_node = (etcd.leader().await + 1) % 3;
    let mut other_nodes = etcd.endpoints();
    let lone_endpoint = other_nodes.remove(lone_node);

    let mut machines = Machines::new(&other_nodes);
    machines.add_shard(LONG_LEASE);
    machines.add_gateway(&other_nodes, LONG_LEASE);
    machines.add_gateway(&[lone_endpoint], LONG_LEASE);
    machines.add_weights("new");
    machines.until_held(&[(1, 1)]);
    assert_eq!(machines.score(1, 0).await, Ok(1));
    assert_prints(&machines.models("load new --promote"), "generation 2 is served");
    until("the gateway follows", || machines.gateways[1].status()["models"][0]["generation"] == json!(2));
    until("the gateway has said so", || machines.models("promote 2").stderr.is_empty());

    etcd.pause(lone_node);
    let rolled_back = machines.models("rollback");
    assert_prints(&rolled_back, "generation 1 is served again");
    let names = |gateway: usize| rolled_back.stderr.contains(&machines.gateways[gateway].address);
    assert!(names(1) && !names(0), "{}", rolled_back.stderr);

    assert_eq!(machines.score(0, 0).await, Ok(1));
    assert_eq!(machines.score(1, 0).await, Err(Status::Unavailable));
    assert_eq!(machines.score(1, 2).await, Ok(2));

    etcd.resume(lone_node);
    until("the gateway has followed", || machines.models("rollback").stderr.is_empty());
    assert_eq!(machines.score(1, 0).await, Ok(1));
    assert_prints(&machines.models("promote 2"), "generation 2 is served");
    assert_eq!(machines.score(0, 0).await, Ok(2));
}
