//! Tests that logs, metrics and `assay check` name a duplicate or lost replica.

use std::time::Duration;

use discovery::etcd_cluster::EtcdCluster;

use super::machines::{Machines, until};
use crate::support::assay::assay;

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
