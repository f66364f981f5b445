//! Health checks of processes on other machines, and findings about their clocks and certificates.

use std::io::ErrorKind;
use std::time::{Duration, SystemTime};

use runtime::health::{HealthReport, query};
use runtime::net::{error_with_causes, status_with_causes, tls_refusal};
use runtime::{Network, tls};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::RESPONSE_TIMEOUT;
use super::expiry::judge_expiry;
use super::finding::{Finding, Severity};

/// The reason why an address could not be reached, and a hint.
pub(super) struct Unreachable {
    pub(super) reason: String,
    pub(super) hint: &'static str,
}

/// The failure of one health request.
struct ProbeFailure {
    /// The problem with a certificate, if that is the cause.
    tls_refusal: Option<String>,
    message: String,
}

const NOT_LISTENING_HINT: &str =
    "nothing listens there: start that process, or check its log for why it exited (docs/runbook.md#assayworkerwaits)";
const UNREACHABLE_HINT: &str = "check its address (`advertise`, or else `listen`), and that firewalls and network policies \
    allow the port (docs/reference/cluster.md#ports)";
const SILENT_HINT: &str = "a process listens there but does not respond: restart it if it hangs, and use TLS \
                      on both sides or on none (docs/reference/cluster.md#tls)";
/// Hint for a process that rejects this side's certificate, or whose certificate this side rejects.
pub(super) const UNTRUSTED_HINT: &str =
    "correct [shards.client] in the gateway's settings, or [tls] in the shard's (docs/reference/cluster.md#tls)";

/// Number of attempts. The reason of a closed connection can get lost on the way; a retry usually receives it.
const MAX_ATTEMPTS: usize = 3;
/// Timeout of a plain TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum difference between clocks without a warning. Clocks are reported in whole seconds, and the response takes
/// time.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(5);

/// Requests the health of the process at an address.
pub(super) async fn request_health(network: &Network, address: &str) -> Result<HealthReport, Unreachable> {
    let mut reason = "no answer".to_owned();
    let attempts = async {
        for _ in 0..MAX_ATTEMPTS {
            match probe(network, address).await {
                Ok(sign) => return Some(Ok(sign)),
                Err(ProbeFailure { tls_refusal: Some(reason), .. }) => {
                    return Some(Err(Unreachable { reason, hint: UNTRUSTED_HINT }));
                }
                Err(ProbeFailure { message, .. }) => reason = message,
            }
        }
        None
    };
    if let Ok(Some(health)) = timeout(RESPONSE_TIMEOUT, attempts).await {
        return health;
    }

    // A plain TCP connection tells a silent process from a closed port and from a firewall.
    Err(match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Unreachable { reason, hint: SILENT_HINT },
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
            Unreachable { reason: error.to_string(), hint: NOT_LISTENING_HINT }
        }
        Ok(Err(error)) => Unreachable { reason: error.to_string(), hint: UNREACHABLE_HINT },
        Err(_) => Unreachable { reason: "no answer".to_owned(), hint: UNREACHABLE_HINT },
    })
}

/// Makes one health request.
async fn probe(network: &Network, address: &str) -> Result<HealthReport, ProbeFailure> {
    let dialed = network.dial(address, RESPONSE_TIMEOUT).await;
    let channel = dialed
        .map_err(|error| ProbeFailure { tls_refusal: tls_refusal(&error), message: error_with_causes(&error) })?;

    query(channel)
        .await
        .map_err(|status| ProbeFailure { tls_refusal: tls_refusal(&status), message: status_with_causes(&status) })
}

/// True if the process at an address speaks TLS.
pub(super) async fn speaks_tls(address: &str) -> bool {
    timeout(RESPONSE_TIMEOUT, tls::shown(address, Some("localhost"))).await.is_ok_and(|chain| chain.is_ok())
}

/// Returns a finding if a certificate that the process presents expires soon.
pub(super) async fn check_peer_certificate(address: &str, domain: Option<&str>) -> Option<Finding> {
    // `request_health` reports a failed handshake.
    let chain = timeout(RESPONSE_TIMEOUT, tls::shown(address, domain)).await.ok()?.ok()?;
    let earliest = chain.iter().min_by_key(|expiry| expiry.end())?;

    let finding = judge_expiry(address, earliest, SystemTime::now());
    (finding.severity != Severity::Ok).then_some(finding)
}

/// Returns a finding if the time of a remote clock is far from `now`.
pub(super) fn judge_clock(address: &str, remote_time: SystemTime, now: SystemTime) -> Option<Finding> {
    let (skew, direction) = match remote_time.duration_since(now) {
        Ok(ahead) => (ahead, "ahead of"),
        Err(behind) => (behind.duration(), "behind"),
    };

    (skew > MAX_CLOCK_SKEW).then(|| {
        Finding::warning(
            format!("{address}: its clock is {} s {direction} the local clock", skew.as_secs()),
            "synchronize both with NTP (`timedatectl`): certificates, keys and budgets depend on the clock",
        )
    })
}

#[cfg(test)]
mod tests;
