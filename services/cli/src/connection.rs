//! Support for commands that connect to a service: their runtime, single requests, and hints for their errors.

use anyhow::{Context as _, Result, bail};
use client::{Endpoints, GatewayConnection, status_text};
use tokio::runtime::{Builder, Runtime};
use tonic::Status;

/// The hint for a conversation that is too long for a gateway.
pub(crate) const TOO_LONG_HINT: &str = "raise --max-length up to the model's limit, or truncate with --truncate";

/// Starts the runtime of a command. Connections have threads of their own, so HTTP/2 pings are answered while the
/// command waits for a slow output.
pub(crate) fn runtime() -> Result<Runtime> {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().context("cannot start the client's threads")
}

/// Sends a request to the next gateway. The error names that gateway.
pub(crate) async fn ask_next<T>(
    endpoints: &mut Endpoints,
    request: impl AsyncFn(&GatewayConnection) -> Result<T, Status>,
) -> Result<T, String> {
    let response = match endpoints.dial().await {
        Ok(gateway) => request(&gateway).await.map_err(|status| (gateway.name.clone(), status)),
        Err(failure) => Err(failure),
    };
    response.map_err(|(name, status)| format!("{name}: {}", status_text(&status)))
}

/// Returns the response of the first gateway that answers a request.
pub(crate) async fn ask_any<T>(
    endpoints: &mut Endpoints,
    request: impl AsyncFn(&GatewayConnection) -> Result<T, Status>,
) -> Result<T> {
    let mut problems = Vec::new();
    for _ in 0..endpoints.count() {
        match ask_next(endpoints, &request).await {
            Ok(response) => return Ok(response),
            Err(problem) => problems.push(problem),
        }
    }
    bail!("{}", problems.join("; "))
}
