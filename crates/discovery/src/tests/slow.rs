//! Faults of real etcd nodes: kill, hang, loss of quorum, restart. Also tests authentication and TLS.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use etcd_client::{Certificate, Identity};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{A, B, check_quiet, follow_until, key, keys, next_event, values, within_timeout};
use crate::etcd_cluster::{EtcdCluster, ServerTls};
use crate::{Credentials, Error, EtcdOptions, Key, Member, Prefix, Registry, TlsOptions, Watch, node_states};

/// Creates a registry that uses this node first, so that it meets the node's faults.
async fn registry(cluster: &EtcdCluster, first: usize) -> Registry {
    let mut options = cluster.options();
    options.endpoints.rotate_left(first);
    Registry::etcd(options).await.unwrap()
}

/// Creates registries that together use every node.
async fn registries(cluster: &EtcdCluster) -> Vec<Registry> {
    let mut registries = Vec::new();
    for _ in 0..8 {
        registries.push(registry(cluster, 0).await);
    }
    registries
}

/// Watches all registries, once each has seen a claim with the value `0`.
async fn watches(registries: &[Registry]) -> Vec<(Watch, BTreeMap<Key, Member>)> {
    let mut watches = Vec::new();
    for registry in registries {
        let mut watch = registry.watch(&Prefix::all());
        let mut view = BTreeMap::new();
        follow_until(&mut watch, &mut view, |view| !view.is_empty()).await;
        watches.push((watch, view));
    }
    watches
}

/// Waits until all watches see this value of `r/0`. Resets and removals are errors.
async fn wait_until_all_see(watches: &mut [(Watch, BTreeMap<Key, Member>)], value: &str) {
    for (watch, view) in watches {
        let seen = |view: &BTreeMap<Key, Member>| {
            let member = view.get(&key("r/0")).expect("a working claim is never removed");
            member.value == value.as_bytes()
        };
        assert_eq!(follow_until(watch, view, seen).await, 0, "a watch was reset");
    }
}

#[tokio::test]
async fn an_idle_watch_is_not_interrupted_and_repeats_no_event() {
    let cluster = EtcdCluster::start(1).await;
    let registry = registry(&cluster, 0).await;
    let _claim = registry.claim(&keys(&["r/0"]), A, b"0").await.unwrap();
    let mut watch = registry.watch(&Prefix::all());
    next_event(&mut watch).await;

    assert!(timeout(3 * cluster.options().attempt_timeout, watch.next_update()).await.is_err());
}

#[tokio::test]
async fn claims_and_watches_survive_killed_and_hung_etcd_nodes() {
    let mut cluster = EtcdCluster::start(3).await;
    let registries = registries(&cluster).await;
    let claim = registries[0].claim(&keys(&["r/0"]), A, b"0").await.unwrap();
    let mut watches = watches(&registries).await;
    let epoch = claim.open_epoch(&key("epoch"), b"here").await.unwrap();

    let leader = cluster.leader().await;
    cluster.kill(leader);
    let start = Instant::now();
    within_timeout(claim.update(b"1")).await.unwrap();
    wait_until_all_see(&mut watches, "1").await;
    println!("the leader killed: {:?} until everybody has seen the next write", start.elapsed());

    cluster.restart(leader);
    assert!(cluster.wait_ready().await);
    drop((claim, watches));

    for offset_from_leader in [0, 1] {
        let victim = (cluster.leader().await + offset_from_leader) % 3;
        a_node_hangs(&mut cluster, &registries, victim).await;
    }

    let claim = within_timeout(registries[0].claim_when_free(&keys(&["r/0"]), A, b"")).await.unwrap();
    assert!(within_timeout(claim.open_epoch(&key("epoch"), b"here")).await.unwrap() > epoch);
}

async fn a_node_hangs(cluster: &mut EtcdCluster, registries: &[Registry], victim: usize) {
    let claim = within_timeout(registries[0].claim_when_free(&keys(&["r/0"]), A, b"0")).await.unwrap();
    let mut watches = watches(registries).await;

    cluster.pause(victim);
    let start = Instant::now();
    within_timeout(claim.update(b"1")).await.unwrap();
    wait_until_all_see(&mut watches, "1").await;
    println!("node {victim} hangs: {:?} until everybody has seen the next write", start.elapsed());

    // Longer than the lease.
    timeout(Duration::from_secs(4), claim.lost()).await.expect_err("the claim is kept through another node");

    cluster.resume(victim);
    assert!(cluster.wait_ready().await);
    // A leader that wakes up revokes leases that its successor has renewed (etcd #15247, in 3.4.23), so the claim may
    // be lost here. Its holder learns this, and the keys can be claimed again.
    match within_timeout(claim.update(b"2")).await {
        Ok(()) | Err(Error::Lost { .. }) => {}
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn claims_survive_the_loss_of_quorum() {
    let mut cluster = EtcdCluster::start(3).await;
    let registries = registries(&cluster).await;
    let claim = registries[0].claim(&keys(&["r/0"]), A, b"0").await.unwrap();
    let mut watches = watches(&registries).await;
    let epoch = claim.open_epoch(&key("epoch"), b"here").await.unwrap();
    for (watch, _) in &mut watches {
        assert_eq!(next_event(watch).await, "add epoch=here");
    }

    let leader = cluster.leader().await;
    let victims = [1, 2].map(|n| (n + 5) % 3);
    let victims = if victims.contains(&leader) { victims } else { [leader, victims[0]] };
    for node in victims {
        cluster.kill(node);
    }

    // More than twice the lease.
    tokio::join!(check_quiet(&mut watches[0].0, Duration::from_secs(7)), async {
        timeout(Duration::from_secs(7), claim.lost()).await.expect_err("only the registry can say so");
    });
    for (watch, _) in &mut watches {
        check_quiet(watch, Duration::ZERO).await;
    }

    for node in victims {
        cluster.restart(node);
    }
    let start = Instant::now();
    within_timeout(async { while claim.update(b"1").await.is_err() {} }).await;
    wait_until_all_see(&mut watches, "1").await;
    println!("a quorum again: {:?} until everybody has seen the next write", start.elapsed());

    // All nodes fail at once, and restart with the same data.
    for node in 0..3 {
        cluster.kill(node);
    }
    for node in 0..3 {
        cluster.restart(node);
    }
    within_timeout(async { while claim.update(b"2").await.is_err() {} }).await;
    wait_until_all_see(&mut watches, "2").await;
    assert!(within_timeout(claim.open_epoch(&key("epoch"), b"here")).await.unwrap() > epoch);
    claim.release().await.unwrap();
}

#[tokio::test]
async fn a_cluster_that_lost_its_data_is_listed_again() {
    let mut cluster = EtcdCluster::start(1).await;
    let registry = registry(&cluster, 0).await;
    let claim = registry.claim(&keys(&["r/0"]), A, b"0").await.unwrap();
    for value in 0..20 {
        claim.update(&[b'a' + value]).await.unwrap();
    }
    let mut watch = registry.watch(&Prefix::all());
    assert_eq!(next_event(&mut watch).await, "reset r/0=t");

    cluster.kill(0);
    cluster.wipe(0);
    cluster.restart(0);
    assert_eq!(next_event(&mut watch).await, "reset ");
    within_timeout(claim.lost()).await;

    let again = within_timeout(registry.claim_when_free(&keys(&["r/0"]), A, b"1")).await.unwrap();
    assert_eq!(next_event(&mut watch).await, "add r/0=1");
    drop(again);
}

#[tokio::test]
async fn after_two_losses_the_entries_from_before_the_first_are_restored() {
    let mut cluster = EtcdCluster::start(1).await;
    let folder = crate::Key::new("kept").unwrap();
    let reports = crate::Key::new("losses/reports").unwrap().below();
    let operator = registry(&cluster, 0).await;
    let create = async |name: usize| {
        let change = crate::Change { key: folder.join(name).unwrap(), expected_revision: 0, value: Some(vec![b'x']) };
        assert!(operator.change(&[change], A).await.unwrap());
    };
    let wait_for_reports = async |count| {
        while operator.list(&reports).await.unwrap().len() < count {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };

    // more than one transaction holds
    let count = crate::MAX_KEYS + 1;
    for name in 0..count {
        create(name).await;
    }
    let mut early = registry(&cluster, 0).await.watch_keeping(&folder.below(), &folder);
    let original = next_event(&mut early).await;

    cluster.return_empty().await;
    within_timeout(wait_for_reports(1)).await;
    assert_eq!(next_event(&mut early).await, original);
    create(count).await;
    let mut late = registry(&cluster, 0).await.watch_keeping(&folder.below(), &folder);
    next_event(&mut late).await;

    cluster.return_empty().await;
    within_timeout(wait_for_reports(2)).await;
    operator.settle(crate::Settlement::KeepRunning).await.unwrap();
    assert_eq!(next_event(&mut operator.watch(&folder.below())).await, original);
}

#[tokio::test]
async fn node_states_report_each_etcd_node() {
    let mut cluster = EtcdCluster::start(3).await;
    let options = cluster.options();

    let states = node_states(&options).await;
    let state = states[0].1.clone().unwrap();
    assert!(state.version.starts_with("3.") && state.cluster != 0 && state.alarms.is_empty(), "{state:?}");
    for (endpoint, (named, other)) in options.endpoints.iter().zip(&states) {
        assert_eq!((endpoint, other.as_ref().map(|other| other.cluster)), (named, Ok(state.cluster)));
    }

    cluster.kill(0);
    let states = node_states(&options).await;
    let refused = states[0].1.clone().unwrap_err();
    assert!(refused.contains("Connection refused"), "{refused}");

    cluster.kill(1);
    within_timeout(async {
        while !matches!(&node_states(&options).await[2].1, Err(reason) if reason.contains("no leader")) {
            sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
}

// === authentication and TLS ===

#[tokio::test]
async fn users_and_passwords() {
    let mut cluster = EtcdCluster::start(1).await;
    let user = Credentials { user: "assay".to_owned(), password: "secret".to_owned() };
    cluster.enable_auth(&user, "assay").await;

    let connect = |credentials: Option<Credentials>, namespace: &str| {
        let namespace = namespace.to_owned();
        let options = EtcdOptions { credentials, namespace, deadline: Duration::from_secs(3), ..cluster.options() };
        async { Registry::etcd(options).await.unwrap() }
    };
    let refused = |result: Result<(), Error>| match result {
        Err(Error::Refused(reason)) => reason,
        other => panic!("{other:?}"),
    };

    let anonymous = connect(None, "assay").await;
    assert_eq!(refused(anonymous.check().await), "etcdserver: user name is empty");
    let wrong_password = Credentials { password: "wrong".to_owned(), ..user.clone() };
    let wrong_password = connect(Some(wrong_password), "assay").await;
    assert!(refused(wrong_password.check().await).contains("invalid user ID or password"));
    let other_namespace = connect(Some(user.clone()), "other").await;
    assert_eq!(refused(other_namespace.check().await), "etcdserver: permission denied");

    let registry = connect(Some(user), "assay").await;
    let mut watch = registry.watch(&Prefix::all());
    assert_eq!(next_event(&mut watch).await, "reset ");
    let claim = registry.claim(&keys(&["r/0"]), A, b"0").await.unwrap();
    assert_eq!(next_event(&mut watch).await, "add r/0=0");

    // A restart invalidates tokens, and so does a change of roles: the client must log in again.
    cluster.restart(0);
    within_timeout(async { while claim.update(b"1").await.is_err() {} }).await;
    assert_eq!(next_event(&mut watch).await, "add r/0=1");
    cluster.client(0).await.role_add("another").await.unwrap();
    claim.update(b"2").await.unwrap();
    assert_eq!(next_event(&mut watch).await, "add r/0=2");
    timeout(Duration::from_secs(4), claim.lost()).await.expect_err("the lease is kept");
    claim.release().await.unwrap();

    // Without credentials a node reports only that it is alive.
    assert!(node_states(&cluster.options()).await[0].1.is_ok());
}

/// A certificate authority.
struct EtcdAuthority(CertifiedIssuer<'static, KeyPair>);

/// A certificate and its private key, as PEM.
struct IssuedCertificate {
    certificate: String,
    key: String,
}

impl EtcdAuthority {
    fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    fn pem(&self) -> Vec<u8> {
        self.0.pem().into_bytes()
    }

    /// Returns TLS options that trust this authority.
    fn trusted(&self) -> TlsOptions {
        TlsOptions::new().ca_certificate(Certificate::from_pem(self.0.pem()))
    }

    /// Issues a certificate for these names.
    fn issue(&self, names: &[&str]) -> IssuedCertificate {
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap();
        IssuedCertificate { certificate: certificate.pem(), key: key.serialize_pem() }
    }
}

#[tokio::test]
async fn mutual_tls() {
    let authority = EtcdAuthority::new();
    let server = authority.issue(&["127.0.0.1", "etcd.test"]);
    let identity = |issued: IssuedCertificate| Identity::from_pem(issued.certificate, issued.key);
    let client = authority.trusted().identity(identity(authority.issue(&["client"])));
    let tls = ServerTls {
        ca: authority.pem(),
        certificate: server.certificate.into_bytes(),
        key: server.key.into_bytes(),
        client: client.clone(),
    };
    let cluster = EtcdCluster::with_tls(1, Some(tls)).await;
    let connect = |tls: TlsOptions| {
        let options =
            EtcdOptions { tls: Some(watch::channel(tls).1), deadline: Duration::from_secs(1), ..cluster.options() };
        async { Registry::etcd(options).await }
    };

    let registry = connect(client.clone()).await.unwrap();
    let mut watch = registry.watch(&Prefix::all());
    assert_eq!(next_event(&mut watch).await, "reset ");
    let claim = registry.claim(&keys(&["r/0"]), A, b"0").await.unwrap();
    assert_eq!(next_event(&mut watch).await, "add r/0=0");
    claim.release().await.unwrap();
    connect(client.clone().domain_name("etcd.test")).await.unwrap().check().await.unwrap();

    let unreachable = |result: Result<(), Error>| match result {
        Err(Error::Unavailable(reason)) => reason,
        other => panic!("{other:?}"),
    };
    let other = EtcdAuthority::new();
    let stranger = connect(other.trusted().identity(identity(authority.issue(&["client"])))).await.unwrap();
    let reason = unreachable(stranger.check().await);
    assert!(reason.contains("invalid peer certificate"), "{reason}");

    let wrong_name = connect(client.clone().domain_name("elsewhere.test")).await.unwrap();
    let reason = unreachable(wrong_name.check().await);
    assert!(reason.contains("not valid for name"), "{reason}");

    let anonymous = connect(authority.trusted()).await.unwrap();
    unreachable(anonymous.check().await);
    let forged = connect(authority.trusted().identity(identity(other.issue(&["client"])))).await.unwrap();
    unreachable(forged.check().await);

    let mismatched = IssuedCertificate { key: authority.issue(&["client"]).key, ..authority.issue(&["client"]) };
    let refused = connect(authority.trusted().identity(identity(mismatched))).await.map(drop).unwrap_err().to_string();
    assert!(refused.starts_with("registry option endpoints or tls: "), "{refused}");
}

#[tokio::test]
async fn foreign_etcd_entries_are_ignored_and_not_overwritten() {
    let cluster = EtcdCluster::start(1).await;
    let registry = registry(&cluster, 0).await;
    let mut etcd = cluster.client(0).await;
    etcd.put("assay/r/0", "something else", None).await.unwrap();
    etcd.put("assay/a key of others", "x", None).await.unwrap();
    etcd.put("assayed", "x", None).await.unwrap();

    let error = registry.claim(&keys(&["r/0"]), A, b"").await.map(drop).unwrap_err();
    assert_eq!(error.to_string(), "the value of r/0 is not a valid registry entry");
    assert_eq!(values(&registry, &Prefix::all()).await, []);
    let mut watch = registry.watch(&Prefix::all());
    assert_eq!(next_event(&mut watch).await, "reset ");

    etcd.put("assay/r/0", "and else", None).await.unwrap();
    let claim = registry.claim(&keys(&["r/1"]), A, b"mine").await.unwrap();
    assert_eq!(next_event(&mut watch).await, "add r/1=mine");

    // A different namespace is a separate registry.
    let namespace = "assay/r".to_owned();
    let other = Registry::etcd(EtcdOptions { namespace, ..cluster.options() }).await.unwrap();
    let other_claim = other.claim(&keys(&["r/1"]), B, b"theirs").await.unwrap();
    assert_eq!(values(&other, &key("r").below()).await, [("r/1".to_owned(), "theirs".to_owned())]);

    // Entries are readable text in etcdctl.
    let entry = etcd.get("assay/r/1", None).await.unwrap();
    assert_eq!(entry.kvs()[0].value_str().unwrap(), format!("1 {A}\nmine"));
    drop((claim, other_claim));
}

#[tokio::test]
async fn options_are_checked() {
    let valid = || EtcdOptions::new(["http://127.0.0.1:1"]);
    let refused = async |options: EtcdOptions| Registry::etcd(options).await.map(drop).unwrap_err().to_string();
    let tls = || Some(watch::channel(EtcdAuthority::new().trusted()).1);

    for (options, message) in [
        (EtcdOptions { endpoints: Vec::new(), ..valid() }, "registry option endpoints: the list is empty"),
        (
            EtcdOptions { tls: tls(), ..valid() },
            "registry option endpoints: \"http://127.0.0.1:1\" is not of the form https://host:port",
        ),
        (
            EtcdOptions::new(["https://a:1"]),
            "registry option endpoints: \"https://a:1\" is not of the form http://host:port (https needs tls options)",
        ),
        (
            EtcdOptions { lease: Duration::from_millis(1500), ..valid() },
            "registry option lease: expected a whole number of seconds, at least 1",
        ),
        (
            EtcdOptions { attempt_timeout: Duration::from_secs(4), ..valid() },
            "registry option attempt: expected more than 0, and at most a third of the lease",
        ),
        (
            EtcdOptions { deadline: Duration::from_secs(1), ..valid() },
            "registry option deadline: must be at least as long as an attempt",
        ),
        (
            EtcdOptions { namespace: "/assay".to_owned(), ..valid() },
            "\"/assay\" is not a valid key: it has an empty segment",
        ),
    ] {
        assert_eq!(refused(options).await, message);
    }
    assert!(refused(EtcdOptions::new(["http://a b"])).await.starts_with("registry option endpoints: "));

    let secret = Credentials { user: "u".to_owned(), password: "hidden".to_owned() };
    let debug_text = format!("{:?}", EtcdOptions { credentials: Some(secret), tls: tls(), ..valid() });
    assert!(!debug_text.contains("hidden") && !debug_text.contains("ca:"), "{debug_text}");

    // An etcd that is down does not prevent the start.
    let registry = Registry::etcd(EtcdOptions { deadline: Duration::from_secs(2), ..valid() }).await.unwrap();
    let error = registry.check().await.unwrap_err().to_string();
    assert!(error.starts_with("the registry is unavailable: http://127.0.0.1:1: "), "{error}");
    assert!(error.contains("refused"), "{error}");
    sleep(Duration::ZERO).await;
}

mod timed {
    use super::*;

    #[tokio::test]
    async fn concurrent_logins_all_succeed() {
        let mut cluster = EtcdCluster::start(1).await;
        let user = Credentials { user: "assay".to_owned(), password: "secret".to_owned() };
        cluster.enable_auth(&user, "assay").await;

        // etcd hashes the passwords one after another, and all logins must succeed however long that takes.
        let options =
            EtcdOptions { credentials: Some(user), attempt_timeout: Duration::from_millis(300), ..cluster.options() };

        let mut logins = JoinSet::new();
        for number in 0..16 {
            let options = options.clone();
            logins.spawn(async move {
                let registry = Registry::etcd(options).await.unwrap();
                let mut watch = registry.watch(&Prefix::all());
                let keys = keys(&[&format!("r/{number}")]);
                let (_, claim) = tokio::join!(watch.next(), registry.claim_when_free(&keys, A, b"0"));
                claim.unwrap()
            });
        }

        let claims = timeout(Duration::from_secs(60), logins.join_all()).await.expect("they all get in");
        assert_eq!(claims.len(), 16);
    }
}
