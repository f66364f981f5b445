//! Tests that two pods of a StatefulSet form a replica, with nothing but the pods' names and addresses.

use discovery::etcd_cluster::EtcdCluster;
use discovery::{EtcdOptions, Registry};
use tests::golden;

use super::processes::{MODEL, STEP_TOKENS, ServiceProcess, free_port};
use crate::support::worker;

#[tokio::test(flavor = "multi_thread")]
async fn pods_of_a_stateful_set_are_replicas_by_their_ordinals() {
    let etcd = EtcdCluster::start(1).await;
    let folder = tempfile::tempdir().unwrap();
    let start_pod = |ordinal: usize| {
        let name = format!("reward-{ordinal}");
        let line = format!(
            "shard --model {} --identity statefulset --workers 2 --tensor-parallel 2 --threads 1 \
             --max-batch-tokens {STEP_TOKENS} --listen 127.0.0.1:{} --etcd {}",
            golden(MODEL).display(),
            free_port(),
            etcd.endpoint(0)
        );
        let variables = [("POD_NAME", name.as_str()), ("POD_IP", "127.0.0.1")];
        ServiceProcess::start_with_variables(&name, &line, &variables, folder.path())
    };
    let _pods = [start_pod(2), start_pod(3)];

    let registry = Registry::etcd(EtcdOptions::new(etcd.endpoints())).await.unwrap();
    let record = worker::wait_for_replica(&registry, "reward-1", 0).await;
    assert_eq!(record.world_size, 2);
    assert!(record.address.starts_with("127.0.0.1:"), "{record:?}");

    let mut misconfigured = ServiceProcess::start_with_variables(
        "stray",
        &format!("shard --model {} --identity leaderworkerset --etcd {}", golden(MODEL).display(), etcd.endpoint(0)),
        &[("LWS_LEADER_ADDRESS", "a-0.a.b"), ("LWS_GROUP_SIZE", "two")],
        folder.path(),
    );
    assert_eq!(misconfigured.wait(), Some(2));
    assert!(
        misconfigured.log().contains("identity leaderworkerset: LWS_GROUP_SIZE \"two\""),
        "{}",
        misconfigured.log()
    );
}
