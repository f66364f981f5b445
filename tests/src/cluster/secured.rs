//! Tests a secured cluster that is set up as in docs/cluster.md: etcd with TLS and users, and mutual TLS between
//! gateways, leaders, workers and clients. A process without the right credentials is refused, and its log gives the
//! reason.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use discovery::Credentials;
use discovery::etcd_cluster::{EtcdCluster, ServerTls};
use proto::v1 as wire;
use runtime::tls::ClientTls;
use tempfile::TempDir;
use tests::{golden, repo_root};
use wire::ReplicaState;
use wire::status_service_client::StatusServiceClient;

use super::processes::{MODEL, STEP, ServiceProcess, free_port};
use super::turn;
use crate::assay::{assay, expected, messages, score};
use crate::authority::{CertificateAuthority, Identity, read};

/// The addresses of two simulated machines.
const MACHINES: [&str; 2] = ["127.0.0.1", "127.0.0.2"];
const START: Duration = Duration::from_secs(60);

/// The certificate authorities and etcd.
struct Site {
    etcd_ca: CertificateAuthority,
    inner_ca: CertificateAuthority,
    clients_ca: CertificateAuthority,
    /// An authority that nobody trusts.
    other_ca: CertificateAuthority,
    etcd: EtcdCluster,
    folder: TempDir,
}

/// The credentials of a process.
#[derive(Clone)]
struct PeerIdentity {
    /// The authority for other processes of the cluster.
    inner_ca: PathBuf,
    /// The certificate for other processes of the cluster, if any.
    inner: Option<Identity>,
    password: &'static str,
    /// The certificate for etcd, if any.
    etcd: Option<Identity>,
}

// === impl Site ===

impl Site {
    async fn new() -> Self {
        let [etcd_ca, inner_ca, clients_ca, other_ca] = std::array::from_fn(|_| CertificateAuthority::new());
        let node = etcd_ca.sign(MACHINES[0]);
        let Identity { certificate, key } = etcd_ca.sign("operator");
        let client = ClientTls { ca: Some(etcd_ca.ca()), certificate: Some(certificate), key: Some(key), domain: None };
        let (certificate, key) = (read(&node.certificate), read(&node.key));
        let tls = ServerTls { ca: read(&etcd_ca.ca()), certificate, key, client: client.load().unwrap() };
        let mut etcd = EtcdCluster::with_tls(1, Some(tls)).await;
        let user = Credentials { user: "assay".to_owned(), password: "secret".to_owned() };
        etcd.enable_auth(&user, "assay").await;
        let folder = tempfile::tempdir().unwrap();
        for password in ["secret", "guess"] {
            std::fs::write(folder.path().join(password), format!("{password}\n")).unwrap();
        }
        Self { etcd_ca, inner_ca, clients_ca, other_ca, etcd, folder }
    }

    /// Returns the credentials of a machine.
    fn identity_of(&self, machine: &str) -> PeerIdentity {
        PeerIdentity {
            inner_ca: self.inner_ca.ca(),
            inner: Some(self.inner_ca.sign(machine)),
            password: "secret",
            etcd: Some(self.etcd_ca.sign(machine)),
        }
    }

    fn registry(&self, identity_of: &PeerIdentity) -> String {
        let (endpoints, password) = (self.etcd.endpoints(), self.folder.path().join(identity_of.password));
        let tls = client(&self.etcd_ca.ca(), identity_of.etcd.as_ref());
        format!(
            "[registry]\nendpoints = {endpoints:?}\nlease = \"4s\"\nattempt = \"1s\"\nuser = \"assay\"\n\
             password_file = {password:?}\n[registry.tls]\n{tls}"
        )
    }

    fn config(&self, name: &str, settings: &str) -> String {
        let path = self.folder.path().join(format!("{name}.toml"));
        std::fs::write(&path, settings).unwrap();
        path.display().to_string()
    }

    /// Starts a worker on a machine, with some ranks of a replica.
    fn shard(
        &self,
        (replica, world_size, ranks): (&str, usize, &str),
        machine: &str,
        identity_of: &PeerIdentity,
    ) -> ServiceProcess {
        let name = format!("{replica}-{}", ranks.replace("..", "-"));
        let server = self.inner_ca.sign(machine).server(&self.inner_ca);
        let dials = client(&identity_of.inner_ca, identity_of.inner.as_ref());
        let settings = format!("[tls.server]\n{server}[tls.client]\n{dials}{}", self.registry(identity_of));
        let line = format!(
            "shard --config {} --model {} --replica {replica} --tensor-parallel {world_size} --ranks {ranks} \
             --threads 1 --max-batch-tokens {STEP} --listen {machine}:0",
            self.config(&name, &settings),
            golden(MODEL).display()
        );
        ServiceProcess::of_line(&name, &line, self.folder.path())
    }

    /// Starts a gateway on a machine and returns its address. `tls` has the settings for clients and shards.
    fn gateway(
        &self,
        name: &str,
        machine: &str,
        (identity_of, tls): (&PeerIdentity, &str),
    ) -> (ServiceProcess, String) {
        let settings = format!("http = \"none\"\n{tls}{}", self.registry(identity_of));
        let address = format!("{machine}:{}", free_port());
        let line = format!(
            "gateway --config {} --model {} --max-length {STEP} --listen {address}",
            self.config(name, &settings),
            golden(MODEL).display()
        );
        (ServiceProcess::of_line(name, &line, self.folder.path()), address)
    }
}

impl Identity {
    /// Returns the settings of a server with this certificate, which requires client certificates of an authority.
    fn server(&self, of: &CertificateAuthority) -> String {
        format!("certificate = {:?}\nkey = {:?}\nclient_ca = {:?}\n", self.certificate, self.key, of.ca())
    }
}

/// Returns the settings of a client.
fn client(ca: &Path, identity: Option<&Identity>) -> String {
    let shows = |it: &Identity| format!("certificate = {:?}\nkey = {:?}\n", it.certificate, it.key);
    format!("ca = {ca:?}\n{}", identity.map(shows).unwrap_or_default())
}

/// Waits until a process has logged all of these texts.
async fn says(process: &mut ServiceProcess, words: &[&str]) {
    let end = Instant::now() + START;
    while !words.iter().all(|word| process.log().contains(word)) {
        assert!(Instant::now() < end, "{}: no {words:?} in {}", process.name, process.log());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until a gateway has given its replica up for a reason that contains these words.
async fn lost(name: &str, address: &str, words: &str) {
    let (end, mut last) = (Instant::now() + START, None);
    loop {
        if let Ok(mut client) = StatusServiceClient::connect(format!("http://{address}")).await {
            let response = client.get_status(wire::GetStatusRequest {}).await.unwrap().into_inner();
            let replica = response.replicas.iter().find(|replica| replica.name == "a");
            match replica.map(|replica| (replica.state(), replica.reason.clone())) {
                // an attempt may end before the other side's TLS alert has arrived
                Some((ReplicaState::Lost, reason)) if reason.contains(words) => return,
                Some((ReplicaState::Ready, _)) => panic!("{name} got in"),
                other => last = other.or(last),
            }
        }
        assert!(Instant::now() < end, "{name}: no {words:?} in {last:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

// === tests ===

#[tokio::test(flavor = "multi_thread")]
async fn a_secured_cluster_serves_only_authenticated_peers_and_clients() {
    let _turn = turn().await;
    let site = Site::new().await;
    let [first, second] = MACHINES.map(|machine| site.identity_of(machine));
    let _workers =
        [site.shard(("a", 2, "0..1"), MACHINES[0], &first), site.shard(("a", 2, "1..2"), MACHINES[1], &second)];
    let gateway = |machine: &str, identity_of: &PeerIdentity| {
        let tls = site.clients_ca.sign(machine).server(&site.clients_ca);
        let shards = client(&identity_of.inner_ca, identity_of.inner.as_ref());
        site.gateway(
            &format!("gateway-{machine}"),
            machine,
            (identity_of, &format!("[tls]\n{tls}[shards.client]\n{shards}")),
        )
    };
    let gateways = [gateway(MACHINES[0], &first), gateway(MACHINES[1], &second)];
    let strangers = strangers(&site, &first);
    let mut outside = outside_etcd(&site, &first);

    let endpoints = [0, 1].map(|number| format!("https://{}", gateways[number].1)).join(",");
    let me = site.clients_ca.sign("me");
    let [ca, certificate, key] =
        [&site.clients_ca.ca(), &me.certificate, &me.key].map(|path| path.display().to_string());
    let input = messages(&expected(MODEL)[..4]);
    let ask = |endpoint: &str| {
        let tls = ["--ca", &ca, "--certificate", &certificate, "--key", &key];
        let call = assay(&[&["score", "--endpoint", endpoint], &tls[..]].concat(), input.as_bytes());
        assert_eq!(call.status, Some(0), "{}", call.stderr);
        call.stdout
    };
    let local = score(&golden(MODEL), &["--tensor-parallel", "2", "--threads", "2"], &input);
    assert_eq!(local.call.status, Some(0), "{}", local.call.stderr);
    for endpoint in endpoints.split(',').chain([&*endpoints]) {
        assert_eq!(ask(endpoint), local.call.stdout, "{endpoint}");
    }
    let other_ca = site.other_ca.ca().display().to_string();
    let closed = format!("https://{}", gateways[0].1);
    for (tls, side) in [
        (["--ca", &ca, "", "", "", ""], "the peer rejected this connection"),
        (["--ca", &other_ca, "--certificate", &certificate, "--key", &key], "the peer's certificate was rejected"),
    ] {
        let tls: Vec<_> = tls.into_iter().filter(|word| !word.is_empty()).collect();
        let start = Instant::now();
        let call = assay(&[&["score", "--endpoint", &closed], &tls[..]].concat(), input.as_bytes());
        assert!(call.status == Some(2) && call.stderr.contains(side), "{}", call.stderr);
        // the other side's TLS alert may be lost, and the client then retries
        assert!(start.elapsed() < Duration::from_secs(10), "it was tried for long");
    }
    for (process, status, words) in
        [(&gateways[0].0, 0, "a: accepts this gateway"), (&strangers[0].0, 1, "the peer's certificate was rejected")]
    {
        let checked = assay(&["check", "--pid", &process.id()], b"");
        assert_eq!(checked.status, Some(status), "{}{}", checked.stdout, checked.stderr);
        assert!(checked.stdout.contains(words), "{}", checked.stdout);
    }
    for (stranger, address, why) in &strangers {
        lost(&stranger.name, address, why).await;
    }
    for (process, words) in &mut outside {
        says(process, words).await;
    }
    turned_away_workers(&site, &first).await;
}

/// Starts gateways that etcd accepts and shards refuse. Returns them with the expected reason.
fn strangers(site: &Site, identity_of: &PeerIdentity) -> Vec<(ServiceProcess, String, &'static str)> {
    let other = &site.other_ca;
    let cases = [
        ("wrong-ca", client(&other.ca(), identity_of.inner.as_ref()), "invalid peer certificate"),
        ("no-certificate", client(&identity_of.inner_ca, None), "received fatal alert: CertificateRequired"),
        ("wrong-certificate", client(&identity_of.inner_ca, Some(&other.sign(MACHINES[0]))), "received fatal alert"),
    ];
    let stranger = |(name, tls, why): (&str, String, &'static str)| {
        let tls = format!("[shards.client]\n{tls}");
        let (process, address) = site.gateway(name, MACHINES[0], (identity_of, &tls));
        (process, address, why)
    };
    let mut strangers: Vec<_> = cases.into_iter().map(stranger).collect();
    let (process, address) = site.gateway("no-tls", MACHINES[0], (identity_of, ""));
    strangers.push((process, address, ""));
    strangers
}

/// Starts workers that etcd refuses. Returns them with the expected log messages.
fn outside_etcd(site: &Site, identity_of: &PeerIdentity) -> Vec<(ServiceProcess, &'static [&'static str])> {
    let wrong = PeerIdentity { password: "guess", ..identity_of.clone() };
    let nobody = PeerIdentity { etcd: None, ..identity_of.clone() };
    vec![
        (
            site.shard(("wrong-password", 1, "0..1"), MACHINES[0], &wrong),
            &[
                "error: the registry refused the request: etcdserver: authentication failed, invalid user ID or password\n",
            ],
        ),
        (site.shard(("no-etcd-certificate", 1, "0..1"), MACHINES[0], &nobody), &["cannot list members"]),
    ]
}

/// Tests a worker that its leader refuses, and one that does not trust its leader.
async fn turned_away_workers(site: &Site, identity_of: &PeerIdentity) {
    let no_certificate = PeerIdentity { inner: None, ..identity_of.clone() };
    let wrong_ca = PeerIdentity { inner_ca: site.other_ca.ca(), ..identity_of.clone() };
    let _leader = site.shard(("b", 4, "0..2"), MACHINES[0], identity_of);
    let mut nobody = site.shard(("b", 4, "2..3"), MACHINES[1], &no_certificate);
    let mut doubter = site.shard(("b", 4, "3..4"), MACHINES[1], &wrong_ca);
    says(&mut nobody, &["the epoch is over", "ertificate"]).await;
    says(&mut doubter, &["the epoch is over", "invalid peer certificate"]).await;
}

#[test]
fn the_settings_in_the_documentation_are_good() {
    let documentation = std::fs::read_to_string(repo_root().join("docs/settings.md")).unwrap();
    let (authority, folder) = (CertificateAuthority::new(), tempfile::tempdir().unwrap());
    for name in ["server", "gateway", "shard"] {
        let Identity { certificate, key } = authority.sign(name);
        std::fs::copy(certificate, folder.path().join(format!("{name}.pem"))).unwrap();
        std::fs::copy(key, folder.path().join(format!("{name}.key"))).unwrap();
    }
    for name in ["etcd-ca.pem", "clients-ca.pem", "shards-ca.pem"] {
        std::fs::copy(authority.ca(), folder.path().join(name)).unwrap();
    }
    std::fs::write(folder.path().join("etcd-password"), "secret\n").unwrap();
    let blocks = documentation.split("```toml\n").skip(1).map(|block| block.split("```").next().unwrap());
    for (service, block) in ["gateway", "shard"].into_iter().zip(blocks) {
        let file = folder.path().join(format!("{service}.toml"));
        std::fs::write(&file, block.replace("/etc/assay", folder.path().to_str().unwrap())).unwrap();
        let checked = assay(&["config", "check", service, file.to_str().unwrap()], b"");
        assert_eq!(checked.status, Some(0), "{service}: {}", checked.stderr);
    }
    assert_eq!(documentation.matches("```toml").count(), 2);
}
