//! Probes the registry, and reports its faults in the log and in the metrics.

use std::time::Duration;

use discovery::RegistryHealth;
use tokio::time::sleep;

use crate::metrics;

const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until it is dropped.
pub(crate) async fn run(health: RegistryHealth) {
    let mut reported = None;
    loop {
        health.probe().await;
        let fault = health.fault();
        metrics::set_registry_fault(fault);

        if fault != reported {
            match fault {
                Some(fault) => tracing::warn!("{fault}"),
                None => tracing::info!("etcd works again"),
            }
            reported = fault;
        }
        sleep(PROBE_INTERVAL).await;
    }
}
