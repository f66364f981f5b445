//! Several hosts on one machine: network namespaces on a bridge that has no way out. All end with their processes.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::support::assay::wait_until;

/// A network namespace with one link to the bridge.
pub(super) struct Host {
    pub(super) address: String,
    /// The name of its link at the bridge.
    link: String,
    /// Keeps the namespace alive until its input is closed.
    holder: Child,
}

/// The address of the test itself, with etcd and the trainers.
pub(super) const BRIDGE_ADDRESS: &str = "10.77.0.1";

/// Returns the reason why this process cannot create hosts.
pub(super) fn check_support() -> Result<(), String> {
    let script = "ip link add name switch type bridge; ip link add name one type veth peer name other; \
        tc qdisc add dev one root tbf rate 1mbit burst 8k limit 400k; nsenter --net=/proc/self/ns/net true";
    run_script(Command::new("unshare").args(["--net", "sh"]), script)
}

/// Creates the bridge. This process must be in a new namespace.
pub(super) fn create_bridge() {
    let routes = fs::read_to_string("/proc/self/net/route").unwrap();
    assert!(routes.lines().count() <= 1, "this is not a new network namespace");
    // with an address of its own, the bridge does not take that of a link that comes and goes
    run_at_bridge(&format!(
        "ip link set lo up; ip link add name switch type bridge; ip link set switch address 02:00:00:00:00:01 up; \
         ip address add {BRIDGE_ADDRESS}/24 dev switch"
    ));
}

fn run_at_bridge(script: &str) {
    run_script(&mut Command::new("sh"), script).unwrap();
}

fn run_script(shell: &mut Command, script: &str) -> Result<(), String> {
    let output = shell.args(["-ec", script]).output().map_err(|error| error.to_string())?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()) }
}

// === impl Host ===

impl Host {
    /// Creates the host whose address ends with this number.
    pub(super) fn new(number: usize) -> Self {
        let holder = Command::new("unshare").args(["--net", "cat"]).stdin(Stdio::piped()).spawn().unwrap();
        let host = Self { address: format!("10.77.0.{number}"), link: format!("host{number}"), holder };
        wait_until("the host has its namespace", Duration::from_secs(60), || {
            fs::read_link(host.namespace()).unwrap() != fs::read_link("/proc/self/ns/net").unwrap()
        });

        run_at_bridge(&format!("ip link add name {} type veth peer name eth0 netns {}", host.link, host.holder.id()));
        host.run(&format!("ip link set lo up; ip link set eth0 up; ip address add {}/24 dev eth0", host.address));
        host.set_connected(true);
        host
    }

    pub(super) fn namespace(&self) -> String {
        format!("/proc/{}/ns/net", self.holder.id())
    }

    /// Lets the host vanish without closing its connections, or return.
    pub(super) fn set_connected(&self, is_connected: bool) {
        run_at_bridge(&format!(
            "ip link set {} {}",
            self.link,
            if is_connected { "master switch up" } else { "nomaster" }
        ));
    }

    /// Drops the packets to another host, or sends them again.
    pub(super) fn set_reaches(&self, other: &Self, reaches: bool) {
        self.run(&format!("ip route {} blackhole {}", if reaches { "delete" } else { "add" }, other.address));
    }

    pub(super) fn set_slow(&self, is_slow: bool) {
        if is_slow {
            self.run("tc qdisc add dev eth0 root tbf rate 2mbit burst 8k limit 100k");
        } else {
            self.run("tc qdisc delete dev eth0 root");
        }
    }

    fn run(&self, script: &str) {
        run_script(Command::new("nsenter").args([&format!("--net={}", self.namespace()), "sh"]), script).unwrap();
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // waiting closes its input
        let _ = self.holder.wait();
    }
}
