//! Tests a secured cluster that is set up as in docs/guide/cluster.md: etcd with TLS and users, and mutual TLS between
//! gateways, leaders, workers and clients. A process without the right credentials is refused, and its log gives the
//! reason. Running processes take over renewed certificates.

use std::net::TcpStream;
use std::os::unix::fs::symlink;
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

use super::processes::{MODEL, STEP_TOKENS, ServiceProcess, free_port};
use crate::support::assay::{assay, golden_rows, messages, score, wait_until};
use crate::support::authority::{CertificateAuthority, Identity, read};
use crate::support::up::get;

/// The addresses of two simulated machines.
const MACHINES: [&str; 2] = ["127.0.0.1", "127.0.0.2"];
const START_TIMEOUT: Duration = Duration::from_secs(60);

const EXPIRY_METRIC: &str = "assay_tls_certificate_expiry_timestamp_seconds";
/// The starts of two years, in seconds since 1970.
const YEAR_3000: u64 = 32_503_680_000;
const YEAR_4000: u64 = 64_060_588_800;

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

/// The ranks that a worker computes.
struct WorkerRanks {
    replica: &'static str,
    world_size: usize,
    ranks: &'static str,
}

/// A running gateway.
struct SecuredGateway {
    process: ServiceProcess,
    address: String,
}

/// A folder with an authority, a certificate and its key, laid out as Kubernetes mounts a Secret.
struct MountedSecret {
    folder: TempDir,
}

// === impl MountedSecret ===

impl MountedSecret {
    const FILES: [&str; 3] = ["ca.crt", "tls.crt", "tls.key"];

    fn new(ca: &Path, identity: &Identity) -> Self {
        let secret = Self { folder: tempfile::tempdir().unwrap() };
        secret.replace(ca, identity);
        for name in Self::FILES {
            symlink(Path::new("..data").join(name), secret.path(name)).unwrap();
        }
        secret
    }

    /// Writes the files into a new folder, and points the link `..data` at it.
    fn replace(&self, ca: &Path, identity: &Identity) {
        let data = tempfile::tempdir_in(&self.folder).unwrap().keep();
        for (name, source) in Self::FILES.into_iter().zip([ca, &identity.certificate, &identity.key]) {
            std::fs::copy(source, data.join(name)).unwrap();
        }

        symlink(data, self.path("..data_tmp")).unwrap();
        std::fs::rename(self.path("..data_tmp"), self.path("..data")).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Returns a table of settings with these files. `ca_setting` is `ca` for a client, and `client_ca` for a server.
    fn settings(&self, table: &str, ca_setting: &str) -> String {
        let [ca, certificate, key] = Self::FILES.map(|name| self.path(name));
        format!("[{table}]\n{ca_setting} = {ca:?}\ncertificate = {certificate:?}\nkey = {key:?}\n")
    }
}

// === impl Site ===

impl Site {
    async fn new() -> Self {
        let [etcd_ca, inner_ca, clients_ca, other_ca] = std::array::from_fn(|_| CertificateAuthority::new());

        let node = etcd_ca.sign(MACHINES[0]);
        let Identity { certificate, key } = etcd_ca.sign("operator");
        let client = ClientTls { ca: Some(etcd_ca.ca()), certificate: Some(certificate), key: Some(key), domain: None };
        let certificate = read(&node.certificate);
        let key = read(&node.key);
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

    fn registry_settings(&self, identity: &PeerIdentity) -> String {
        let endpoints = self.etcd.endpoints();
        let password = self.folder.path().join(identity.password);
        let tls = client_settings(&self.etcd_ca.ca(), identity.etcd.as_ref());
        format!(
            "[registry]\nendpoints = {endpoints:?}\nlease = \"4s\"\nattempt = \"1s\"\nuser = \"assay\"\n\
             password_file = {password:?}\n[registry.tls]\n{tls}"
        )
    }

    fn write_config(&self, name: &str, settings: &str) -> String {
        let path = self.folder.path().join(format!("{name}.toml"));
        std::fs::write(&path, settings).unwrap();
        path.display().to_string()
    }

    /// Starts a worker on a machine, with some ranks of a replica.
    fn start_worker(&self, worker: WorkerRanks, machine: &str, identity: &PeerIdentity) -> ServiceProcess {
        let WorkerRanks { replica, world_size, ranks } = worker;
        let name = format!("{replica}-{}", ranks.replace("..", "-"));
        let server = self.inner_ca.sign(machine).server_settings(&self.inner_ca);
        let client_section = client_settings(&identity.inner_ca, identity.inner.as_ref());
        let settings =
            format!("[tls.server]\n{server}[tls.client]\n{client_section}{}", self.registry_settings(identity));

        let line = format!(
            "shard --config {} --model {} --replica {replica} --tensor-parallel {world_size} --ranks {ranks} \
             --threads 1 --max-batch-tokens {STEP_TOKENS} --listen {machine}:0",
            self.write_config(&name, &settings),
            golden(MODEL).display()
        );
        ServiceProcess::start(&name, &line, self.folder.path())
    }

    /// Starts a gateway on a machine. `tls` has the settings for clients and shards.
    fn start_gateway(&self, name: &str, machine: &str, identity: &PeerIdentity, tls: &str) -> SecuredGateway {
        let settings = format!("http = \"none\"\n{tls}{}", self.registry_settings(identity));
        let address = format!("{machine}:{}", free_port());
        let line = format!(
            "gateway --config {} --model {} --max-length {STEP_TOKENS} --listen {address}",
            self.write_config(name, &settings),
            golden(MODEL).display()
        );
        SecuredGateway { process: ServiceProcess::start(name, &line, self.folder.path()), address }
    }
}

impl Identity {
    /// Returns the settings of a server with this certificate, which requires client certificates of an authority.
    fn server_settings(&self, authority: &CertificateAuthority) -> String {
        format!("certificate = {:?}\nkey = {:?}\nclient_ca = {:?}\n", self.certificate, self.key, authority.ca())
    }
}

/// Returns the settings of a client.
fn client_settings(ca: &Path, identity: Option<&Identity>) -> String {
    let identity_lines =
        |identity: &Identity| format!("certificate = {:?}\nkey = {:?}\n", identity.certificate, identity.key);
    format!("ca = {ca:?}\n{}", identity.map(identity_lines).unwrap_or_default())
}

/// Waits until a process has logged all of these texts.
async fn wait_for_log(process: &mut ServiceProcess, words: &[&str]) {
    let deadline = Instant::now() + START_TIMEOUT;
    while !words.iter().all(|word| process.log().contains(word)) {
        assert!(Instant::now() < deadline, "{}: no {words:?} in {}", process.name, process.log());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until a gateway has given its replica up for a reason that contains these words.
async fn wait_for_lost_replica(name: &str, address: &str, words: &str) {
    let deadline = Instant::now() + START_TIMEOUT;
    let mut last = None;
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
        assert!(Instant::now() < deadline, "{name}: no {words:?} in {last:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

// === tests ===

#[tokio::test(flavor = "multi_thread")]
async fn a_secured_cluster_serves_only_authenticated_peers_and_clients() {
    let site = Site::new().await;
    let [first, second] = MACHINES.map(|machine| site.identity_of(machine));
    let ranks_of_a = |ranks| WorkerRanks { replica: "a", world_size: 2, ranks };
    let _workers = [
        site.start_worker(ranks_of_a("0..1"), MACHINES[0], &first),
        site.start_worker(ranks_of_a("1..2"), MACHINES[1], &second),
    ];
    let start_gateway = |machine: &str, identity: &PeerIdentity| {
        let server = site.clients_ca.sign(machine).server_settings(&site.clients_ca);
        let shards = client_settings(&identity.inner_ca, identity.inner.as_ref());
        let tls = format!("[tls]\n{server}[shards.client]\n{shards}");
        site.start_gateway(&format!("gateway-{machine}"), machine, identity, &tls)
    };
    let gateways = [start_gateway(MACHINES[0], &first), start_gateway(MACHINES[1], &second)];
    let strangers = start_gateways_that_shards_refuse(&site, &first);
    let mut refused_by_etcd = start_workers_that_etcd_refuses(&site, &first);

    // a client with a certificate gets the local scores
    let endpoints = [0, 1].map(|number| format!("https://{}", gateways[number].address)).join(",");
    let user_identity = site.clients_ca.sign("me");
    let [ca, certificate, key] =
        [&site.clients_ca.ca(), &user_identity.certificate, &user_identity.key].map(|path| path.display().to_string());
    let input = messages(&golden_rows(MODEL)[..4]);
    let score_at = |endpoint: &str| {
        let tls = ["--ca", &ca, "--certificate", &certificate, "--key", &key];
        let call = assay(&[&["score", "--endpoint", endpoint], &tls[..]].concat(), input.as_bytes());
        assert_eq!(call.status, Some(0), "{}", call.stderr);
        call.stdout
    };
    let local = score(&golden(MODEL), &["--tensor-parallel", "2", "--threads", "2"], &input);
    assert_eq!(local.call.status, Some(0), "{}", local.call.stderr);
    for endpoint in endpoints.split(',').chain([&*endpoints]) {
        assert_eq!(score_at(endpoint), local.call.stdout, "{endpoint}");
    }

    // a client without a certificate is refused, and one with another authority refuses the gateway
    let other_ca = site.other_ca.ca().display().to_string();
    let first_gateway = format!("https://{}", gateways[0].address);
    for (tls, reason) in [
        (["--ca", &ca, "", "", "", ""], "the peer rejected this connection"),
        (["--ca", &other_ca, "--certificate", &certificate, "--key", &key], "the peer's certificate was rejected"),
    ] {
        let tls: Vec<_> = tls.into_iter().filter(|word| !word.is_empty()).collect();
        let start = Instant::now();
        let call = assay(&[&["score", "--endpoint", &first_gateway], &tls[..]].concat(), input.as_bytes());
        assert!(call.status == Some(2) && call.stderr.contains(reason), "{}", call.stderr);
        // the other side's TLS alert may be lost, and the client then retries
        assert!(start.elapsed() < Duration::from_secs(10), "it was tried for long");
    }

    let (stranger, _) = &strangers[0];
    for (gateway, status, words) in
        [(&gateways[0], 0, "a: accepts this gateway"), (stranger, 1, "the peer's certificate was rejected")]
    {
        let checked = assay(&["check", "--pid", &gateway.process.id()], b"");
        assert_eq!(checked.status, Some(status), "{}{}", checked.stdout, checked.stderr);
        assert!(checked.stdout.contains(words), "{}", checked.stdout);
    }

    for (stranger, reason) in &strangers {
        wait_for_lost_replica(&stranger.process.name, &stranger.address, reason).await;
    }
    for (process, words) in &mut refused_by_etcd {
        wait_for_log(process, words).await;
    }
    assert_workers_are_refused(&site, &first).await;
}

/// Starts gateways that etcd accepts and shards refuse. Returns them with the expected reason.
fn start_gateways_that_shards_refuse(site: &Site, identity: &PeerIdentity) -> Vec<(SecuredGateway, &'static str)> {
    let other = &site.other_ca;
    let cases = [
        ("wrong-ca", client_settings(&other.ca(), identity.inner.as_ref()), "invalid peer certificate"),
        ("no-certificate", client_settings(&identity.inner_ca, None), "received fatal alert: CertificateRequired"),
        (
            "wrong-certificate",
            client_settings(&identity.inner_ca, Some(&other.sign(MACHINES[0]))),
            "received fatal alert",
        ),
    ];

    let mut strangers = Vec::new();
    for (name, tls, reason) in cases {
        let tls = format!("[shards.client]\n{tls}");
        strangers.push((site.start_gateway(name, MACHINES[0], identity, &tls), reason));
    }
    strangers.push((site.start_gateway("no-tls", MACHINES[0], identity, ""), ""));
    strangers
}

/// Starts workers that etcd refuses. Returns them with the expected log messages.
fn start_workers_that_etcd_refuses(
    site: &Site,
    identity: &PeerIdentity,
) -> Vec<(ServiceProcess, &'static [&'static str])> {
    let wrong_password = PeerIdentity { password: "guess", ..identity.clone() };
    let no_certificate = PeerIdentity { etcd: None, ..identity.clone() };
    let only_rank = |replica| WorkerRanks { replica, world_size: 1, ranks: "0..1" };
    vec![
        (
            site.start_worker(only_rank("wrong-password"), MACHINES[0], &wrong_password),
            &[
                "error: the registry refused the request: etcdserver: authentication failed, invalid user ID or password\n",
            ],
        ),
        (site.start_worker(only_rank("no-etcd-certificate"), MACHINES[0], &no_certificate), &["cannot list members"]),
    ]
}

/// Tests a worker that its leader refuses, and one that does not trust its leader.
async fn assert_workers_are_refused(site: &Site, identity: &PeerIdentity) {
    let no_certificate = PeerIdentity { inner: None, ..identity.clone() };
    let wrong_ca = PeerIdentity { inner_ca: site.other_ca.ca(), ..identity.clone() };
    let ranks_of_b = |ranks| WorkerRanks { replica: "b", world_size: 4, ranks };

    let _leader = site.start_worker(ranks_of_b("0..2"), MACHINES[0], identity);
    let mut anonymous = site.start_worker(ranks_of_b("2..3"), MACHINES[1], &no_certificate);
    let mut distrusting = site.start_worker(ranks_of_b("3..4"), MACHINES[1], &wrong_ca);

    wait_for_log(&mut anonymous, &["the epoch is over", "ertificate"]).await;
    wait_for_log(&mut distrusting, &["the epoch is over", "invalid peer certificate"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_processes_use_renewed_certificates_and_ignore_invalid_ones() {
    let site = Site::new().await;
    let host = MACHINES[0];

    // at first nobody trusts anybody, so a score needs every file to be reloaded
    let [public, inner_server, inner_client, etcd] = std::array::from_fn(|_| {
        MountedSecret::new(&CertificateAuthority::new().ca(), &CertificateAuthority::new().sign_until(host, 3000))
    });
    let registry = format!(
        "[registry]\nendpoints = {:?}\nuser = \"assay\"\npassword_file = {:?}\n{}",
        site.etcd.endpoints(),
        site.folder.path().join("secret"),
        etcd.settings("registry.tls", "ca")
    );
    let [address, gateway_admin, leader_admin] = std::array::from_fn(|_| format!("{host}:{}", free_port()));
    let start = |name: &str, command: &str, tls: &str| {
        let config = site.write_config(name, &format!("{tls}{registry}"));
        let line = format!("{command} --config {config} --model {}", golden(MODEL).display());
        ServiceProcess::start(name, &line, site.folder.path())
    };

    let tls = inner_server.settings("tls.server", "client_ca") + &inner_client.settings("tls.client", "ca");
    let shard = format!("shard --replica a --tensor-parallel 2 --threads 1 --max-batch-tokens {STEP_TOKENS}");
    let mut leader = start("leader", &format!("{shard} --ranks 0..1 --listen {host}:0 --http {leader_admin}"), &tls);
    let mut worker = start("worker", &format!("{shard} --ranks 1..2 --listen {host}:0 --http none"), &tls);
    let tls = public.settings("tls", "client_ca") + &inner_client.settings("shards.client", "ca");
    let command = format!("gateway --max-length {STEP_TOKENS} --listen {address} --http {gateway_admin}");
    let mut gateway = start("gateway", &command, &tls);

    for process in [&mut leader, &mut worker, &mut gateway] {
        wait_for_log(process, &["cannot list members"]).await;
    }
    for admin_address in [&gateway_admin, &leader_admin] {
        wait_until("the admin port is open", START_TIMEOUT, || TcpStream::connect(admin_address).is_ok());
    }
    wait_for_expiries(&gateway_admin, YEAR_3000);
    wait_for_expiries(&leader_admin, YEAR_3000);

    public.replace(&site.clients_ca.ca(), &site.clients_ca.sign(host));
    inner_server.replace(&site.inner_ca.ca(), &site.inner_ca.sign(host));
    inner_client.replace(&site.inner_ca.ca(), &site.inner_ca.sign(host));
    etcd.replace(&site.etcd_ca.ca(), &site.etcd_ca.sign(host));
    wait_for_expiries(&gateway_admin, YEAR_4000);
    wait_for_expiries(&leader_admin, YEAR_4000);
    wait_until("the gateway has a replica", START_TIMEOUT, || {
        get(&gateway_admin, "/metrics", host).1.contains("state=\"ready\"} 1\n")
    });
    assert_scores(&address, &site.clients_ca);

    // a certificate with the key of another one, and then half a file
    let mismatched = Identity { key: site.clients_ca.sign(host).key, ..site.clients_ca.sign_until(host, 3000) };
    public.replace(&site.clients_ca.ca(), &mismatched);
    wait_for_log(&mut gateway, &["keeping the old ones", "KeyMismatch"]).await;
    std::fs::write(public.path("tls.crt"), &read(&mismatched.certificate)[..200]).unwrap();
    wait_until("a second warning", START_TIMEOUT, || gateway.log().matches("keeping the old ones").count() == 2);

    wait_for_expiries(&gateway_admin, YEAR_4000);
    assert_scores(&address, &site.clients_ca);
}

/// Waits until a process reports this expiry time for all three of its own certificates.
fn wait_for_expiries(admin_address: &str, seconds: u64) {
    let is_own = |line: &&str| line.starts_with(EXPIRY_METRIC) && line.contains(".certificate\"}");
    wait_until(&format!("the certificates of {admin_address} expire at {seconds}"), START_TIMEOUT, || {
        let (_, metrics) = get(admin_address, "/metrics", MACHINES[0]);
        let values = metrics.lines().filter(is_own).map(|line| line.rsplit(' ').next().unwrap().parse().ok());
        values.eq([Some(seconds); 3])
    });
}

/// Checks that a new client with a certificate of this authority gets a score.
fn assert_scores(address: &str, authority: &CertificateAuthority) {
    let identity = authority.sign("me");
    let [ca, certificate, key] =
        [authority.ca(), identity.certificate, identity.key].map(|path| path.display().to_string());
    let endpoint = format!("https://{address}");

    let arguments = ["score", "--endpoint", &endpoint, "--ca", &ca, "--certificate", &certificate, "--key", &key];
    let call = assay(&arguments, messages(&golden_rows(MODEL)[..1]).as_bytes());
    assert_eq!(call.status, Some(0), "{}", call.stderr);
}

#[test]
fn the_settings_in_the_documentation_are_good() {
    let documentation = std::fs::read_to_string(repo_root().join("docs/guide/cluster.md")).unwrap();
    let authority = CertificateAuthority::new();
    let folder = tempfile::tempdir().unwrap();
    for name in ["server", "cluster"] {
        let Identity { certificate, key } = authority.sign(name);
        std::fs::copy(certificate, folder.path().join(format!("{name}.pem"))).unwrap();
        std::fs::copy(key, folder.path().join(format!("{name}.key"))).unwrap();
    }
    std::fs::copy(authority.ca(), folder.path().join("cluster-ca.pem")).unwrap();
    std::fs::write(folder.path().join("etcd-password"), "secret\n").unwrap();
    std::fs::write(folder.path().join("tone.toml"), "extends = 'default'").unwrap();

    let blocks = documentation.split("```toml\n").skip(1).map(|block| block.split("```").next().unwrap());
    for (service, block) in ["gateway", "shard", "gateway"].into_iter().zip(blocks) {
        let file = folder.path().join(format!("{service}.toml"));
        std::fs::write(&file, block.replace("/etc/assay", folder.path().to_str().unwrap())).unwrap();
        let checked = assay(&["config", "check", service, file.to_str().unwrap()], b"");
        assert_eq!(checked.status, Some(0), "{service}: {}", checked.stderr);
    }
    assert_eq!(documentation.matches("```toml").count(), 3);
}
