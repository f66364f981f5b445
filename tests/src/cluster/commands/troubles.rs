//! Tests that logs, metrics and `assay check` name a duplicate or lost replica.

use std::time::Duration;

use discovery::etcd_cluster::EtcdCluster;

use super::machines::{Machines, assert_prints, until};
use crate::support::assay::assay;
use crate::support::browser::{Browser, skip_without_browser};

const LEASE: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread")]
async fn a_duplicate_name_and_the_loss_of_the_last_replica_are_reported() {
    let etcd = EtcdCluster::start(1).await;
    let mut machines = Machines::start(&etcd, 1, 1, LEASE);
    machines.add_named_shard("r0", LEASE);
    let gateway = &machines.gateways[0];
    let check = || assay(&["check", "--endpoint", &gateway.address], b"").stdout;
    let until_metric = |line: &str| until(line, || gateway.get_admin("/metrics").1.contains(line));

    until_metric("assay_gateway_duplicate_workers 1");
    assert!(check().contains("r0 is a duplicate replica name"), "{}", check());
    until("a shard warns", || machines.shards.iter().any(|shard| shard.process.log().contains("its own --replica")));

    machines.shards.iter().for_each(|shard| shard.process.signal("KILL"));
    until("the gateway warns", || gateway.process.log().contains("the last replica is gone"));
    assert!(gateway.is_ready());

    until_metric("assay_gateway_duplicate_workers 0");
    until("the replica has vanished", || check().contains("r0 is lost, its workers have vanished"));
    until_metric("state=\"lost\"} 1");
    until_metric("reason=\"no_replica\"} 1");
}

/// Checks that a gateway's page says that one of two replicas is lost, and that this is `r0`.
fn check_page(address: &str) {
    if skip_without_browser() {
        return;
    }
    let mut browser = Browser::open(&format!("http://{address}/#view=cluster"), 1200);
    assert_eq!(browser.texts("#line.wait"), ["1 of 2 replicas ready"]);
    let warnings = browser.texts("#warnings .bad");
    assert!(matches!(&warnings[..], [only] if only.starts_with("the replica r0 is lost")), "{warnings:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_counts_a_lost_replica_with_two_generations_once() {
    let etcd = EtcdCluster::start(1).await;
    let machines = Machines::start(&etcd, 1, 2, super::LONG_LEASE);
    machines.add_weights("new");
    assert_prints(&machines.models("load new"), "generation 2 is loaded");

    machines.shards[0].process.signal("KILL");
    let gateway = &machines.gateways[0];
    until("both links have ended", || gateway.status().to_string().matches("\"state\":\"lost\"").count() == 2);
    check_page(&gateway.address);
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_gateways_know_the_losses_until_these_are_mended() {
    let etcd = EtcdCluster::start(1).await;
    let mut machines = Machines::start(&etcd, 3, 2, LEASE);
    machines.add_weights("new");
    assert_prints(&machines.models("load new"), "generation 2 is loaded");
    let check = |address: &str| assay(&["check", "--endpoint", address], b"").stdout;
    let vanished = format!("{} has vanished", machines.gateways[2].address);

    machines.shards[0].process.signal("KILL");
    machines.gateways[2].process.signal("KILL");
    // the first restart comes before the leases end, and the second ends the last witness
    for index in [1, 0] {
        let gateway = &mut machines.gateways[index];
        gateway.process.signal("KILL");
        gateway.process.restart();
        until("it knows the losses", || {
            let printed = check(&gateway.address);
            printed.contains("r0 is lost, its workers have vanished") && printed.contains(&vanished)
        });
        until("it counts the loss", || gateway.get_admin("/metrics").1.contains("state=\"lost\"} 1"));
        check_page(&gateway.address);
        // a gateway's record follows within five seconds
        std::thread::sleep(Duration::from_secs(6));
    }

    machines.shards[0].process.restart();
    machines.gateways[2].process.restart();
    for gateway in &machines.gateways {
        until("nothing is lost", || check(&gateway.address).contains("nothing is wrong"));
    }
}
