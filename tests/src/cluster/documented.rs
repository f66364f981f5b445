//! Runs the commands of docs/guide/cluster.md that set up etcd: three machines with TLS, then a user for Assay. Only the
//! addresses and the folders are replaced; the addresses are in the loopback range.

use std::process::{Child, Command, Output};
use std::time::{Duration, Instant};

use discovery::{Credentials, EtcdOptions, Incarnation, Key, Registry};
use runtime::tls::ClientTls;
use tempfile::TempDir;
use tests::repo_root;

use crate::support::authority::CertificateAuthority;

const MACHINES: usize = 3;
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A simulated machine with etcd's certificates and an etcd node.
struct Machine {
    address: String,
    folder: TempDir,
    node: Option<Child>,
}

// === impl Machine ===

impl Machine {
    fn new(number: usize, authority: &CertificateAuthority) -> Self {
        let address = address(number);
        let folder = tempfile::tempdir().unwrap();

        // connections between loopback addresses come from 127.0.0.1, and nodes check where their peers come from
        let identity = authority.sign_all(&[&address, "127.0.0.1"], 4000);
        let files =
            [("cluster.pem", identity.certificate), ("cluster.key", identity.key), ("cluster-ca.pem", authority.ca())];
        for (name, file) in files {
            std::fs::copy(file, folder.path().join(name)).unwrap();
        }
        Self { address, folder, node: None }
    }

    /// Returns a shell that runs a documented command on this machine.
    fn shell(&self, command: &str) -> Command {
        let folder = self.folder.path().display().to_string();
        let command = command.replace("/etc/assay", &folder).replace("/var/lib/etcd", &format!("{folder}/data"));
        let mut shell = Command::new("bash");
        shell.args(["-euc", &command]);
        shell
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Some(node) = &mut self.node {
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}

/// Returns a machine's loopback address. It contains the process id, so that tests can run at the same time.
fn address(number: usize) -> String {
    let process = std::process::id() % 60_000;
    format!("127.{}.{}.{}", 1 + process / 250, 1 + process % 250, number + 1)
}

/// Returns the shell block of docs/guide/cluster.md that begins with this text.
fn documented_commands(start: &str) -> String {
    let page = std::fs::read_to_string(repo_root().join("docs/guide/cluster.md")).unwrap();
    let mut blocks = page.split("```").skip(1).step_by(2).filter_map(|block| block.strip_prefix("sh\n"));
    let found = blocks.find(|block| block.starts_with(start));
    found.unwrap_or_else(|| panic!("docs/guide/cluster.md has no commands that begin with {start:?}")).to_owned()
}

/// Adapts a documented command to one of the machines.
fn adapt_to_machine(number: usize, command: &str) -> String {
    // the documentation shows the first machine, except in the list of all nodes
    let adapt_line = |line: &str| {
        if line.contains("--initial-cluster ") {
            return line.to_owned();
        }
        line.replace("10.0.0.1:", &format!("{}:", address(number))).replace("etcd-0", &format!("etcd-{number}"))
    };
    let mut adapted = command.lines().map(adapt_line).collect::<Vec<_>>().join("\n");

    for machine in 0..MACHINES {
        adapted = adapted.replace(&format!("10.0.0.{}:", machine + 1), &format!("{}:", address(machine)));
    }
    adapted
}

fn retry_until_success(what: &str, mut attempt: impl FnMut() -> Output) {
    let start = Instant::now();
    loop {
        let Output { status, stderr, .. } = attempt();
        if status.success() {
            return;
        }
        let error = String::from_utf8_lossy(&stderr);
        assert!(start.elapsed() < START_TIMEOUT, "{what}: {error}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_for_etcd_work_as_typed() {
    let authority = CertificateAuthority::new();
    let mut machines: Vec<_> = (0..MACHINES).map(|number| Machine::new(number, &authority)).collect();
    let start = documented_commands("etcd --name");
    for (number, machine) in machines.iter_mut().enumerate() {
        machine.node = Some(machine.shell(&format!("exec {}", adapt_to_machine(number, &start))).spawn().unwrap());
    }

    let users = adapt_to_machine(0, &documented_commands("export ETCDCTL_ENDPOINTS"));
    let (variables, _) = users.split_once('\n').unwrap();
    retry_until_success("the nodes have no leader", || {
        machines[0].shell(&format!("{variables}; etcdctl endpoint health")).output().unwrap()
    });

    let created = machines[0].shell(&users).output().unwrap();
    assert!(created.status.success(), "{}", String::from_utf8_lossy(&created.stderr));

    // the user may write below its namespace, and needs no client certificate
    let tls = ClientTls { ca: Some(authority.ca()), certificate: None, key: None, domain: None };
    let endpoints = machines.iter().map(|machine| format!("https://{}:2379", machine.address));
    let credentials = Some(Credentials { user: "assay".to_owned(), password: "PASSWORD".to_owned() });
    let options = EtcdOptions { credentials, tls: Some(tls.watch("tls").unwrap()), ..EtcdOptions::new(endpoints) };
    let registry = Registry::etcd(options).await.unwrap();
    let claim = registry.claim(&[Key::new("replicas/a/epoch").unwrap()], Incarnation::random(), b"").await.unwrap();
    claim.release().await.unwrap();
}
