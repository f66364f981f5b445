//! Health checks of processes on other machines, and findings about their clocks and certificates.

use std::io::ErrorKind;
use std::time::{Duration, SystemTime};

use runtime::health::{Sign, ask};
use runtime::net::{in_full, status_in_full, tls_refusal};
use runtime::{Network, tls};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::RESPONSE_TIMEOUT;
use super::expiry::judge_expiry;
use super::finding::{Finding, Mark};

/// The reason why an address could not be reached, and a hint.
pub(super) type Unreachable = (String, &'static str);

const GONE: &str =
    "nothing listens there: start that process, or check its log for why it exited (docs/runbook.md#assayworkerwaits)";
const UNREACHABLE: &str = "check its address (`advertise`, or else `listen`), and that firewalls and network policies \
    allow the port (docs/cluster.md#ports)";
const SILENT: &str = "a process listens there but does not respond: restart it if it hangs, and use TLS \
                      on both sides or on none (docs/settings.md#tls)";
/// Hint for a process that rejects this side's certificate, or whose certificate this side rejects.
pub(super) const UNTRUSTED: &str =
    "correct [shards.client] in the gateway's settings, or [tls] in the shard's (docs/settings.md#tls)";
/// Number of attempts. The reason of a closed connection can get lost on the way; a retry usually receives it.
const ATTEMPTS: usize = 3;
/// Timeout of a plain TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum difference between clocks without a warning. Clocks are reported in whole seconds, and the response takes
/// time.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(5);

/// Requests the health of the process at an address.
pub(super) async fn request_health(network: &Network, address: &str) -> Result<Sign, Unreachable> {
    let mut reason = "no answer".to_owned();
    let health = async {
        for _ in 0..ATTEMPTS {
            match greet(network, address).await {
                Ok(sign) => return Some(Ok(sign)),
                Err((Some(refusal), _)) => return Some(Err((refusal, UNTRUSTED))),
                Err((None, said)) => reason = said,
            }
        }
        None
    };
    if let Ok(Some(health)) = timeout(RESPONSE_TIMEOUT, health).await {
        return health;
    }
    Err(match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => (reason, SILENT),
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => (error.to_string(), GONE),
        Ok(Err(error)) => (error.to_string(), UNREACHABLE),
        Err(_) => ("no answer".to_owned(), UNREACHABLE),
    })
}

/// Makes one attempt. The error is the TLS problem, if there is one, and the full message.
async fn greet(network: &Network, address: &str) -> Result<Sign, (Option<String>, String)> {
    let dialed = network.dial(address, RESPONSE_TIMEOUT).await;
    let channel = dialed.map_err(|error| (tls_refusal(&error), in_full(&error)))?;
    ask(channel).await.map_err(|status| (tls_refusal(&status), status_in_full(&status)))
}

/// True if the process at an address speaks TLS.
pub(super) async fn speaks_tls(address: &str) -> bool {
    timeout(RESPONSE_TIMEOUT, tls::shown(address, Some("localhost"))).await.is_ok_and(|shown| shown.is_ok())
}

/// Returns a finding if a certificate that the process presents expires soon.
pub(super) async fn shown(address: &str, domain: Option<&str>) -> Option<Finding> {
    let shown = timeout(RESPONSE_TIMEOUT, tls::shown(address, domain)).await.ok()?.ok()?; // `request_health` reports it
    let first = shown.iter().min_by_key(|expiry| expiry.end())?;
    Some(judge_expiry(address, first, SystemTime::now())).filter(|finding| finding.mark != Mark::Ok)
}

/// Returns a finding if a remote clock that shows `shows` is far from `now`.
pub(super) fn clock(address: &str, shows: SystemTime, now: SystemTime) -> Option<Finding> {
    let (apart, how) = match shows.duration_since(now) {
        Ok(ahead) => (ahead, "ahead of"),
        Err(behind) => (behind.duration(), "behind"),
    };
    (apart > MAX_CLOCK_SKEW).then(|| {
        Finding::warning(
            format!("{address}: its clock is {} s {how} the local clock", apart.as_secs()),
            "synchronize both with NTP (`timedatectl`): certificates, keys and budgets depend on the clock",
        )
    })
}

#[cfg(test)]
mod tests;
