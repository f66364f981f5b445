//! `assay settle`: ends the difference between running processes and an etcd that has lost data.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use discovery::{Key, Settlement};
use tokio::time::sleep;

use crate::settings::{GatewaySettings, RegistrySettings};
use crate::{connection, screen};

/// Settle the weights and keys of a cluster after etcd has lost data
///
///     assay settle --etcd http://etcd-0:2379
///
/// If etcd returns empty or from a backup, running gateways and shards keep their versions of the
/// weights and their API keys, and refuse changes of them. This command writes that state to etcd.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Settle {
    /// Addresses of the etcd nodes, such as http://etcd-0:2379
    #[arg(long, value_name = "URL,URL", value_delimiter = ',', required_unless_present = "config")]
    etcd: Vec<String>,

    /// Settings of a gateway, with the access to etcd
    #[arg(long, value_name = "FILE", conflicts_with = "etcd")]
    config: Option<PathBuf>,

    /// Let the processes take the state of etcd instead; rewards may change, and revoked keys may work again
    #[arg(long)]
    accept_loss: bool,
}

/// Runs the command.
pub(crate) fn run(args: &Settle) -> Result<ExitCode> {
    let settings = match &args.config {
        Some(path) => crate::settings::load_file::<GatewaySettings>(path)?.registry,
        None => RegistrySettings { endpoints: args.etcd.clone(), ..RegistrySettings::default() },
    };
    let settlement = if args.accept_loss { Settlement::KeepStored } else { Settlement::KeepRunning };
    let folders = connection::runtime()?.block_on(settle(&settings, settlement))?;

    let names = folders.iter().map(Key::as_str).collect::<Vec<_>>().join(", ");
    screen::print(&match settlement {
        _ if folders.is_empty() => "nothing to settle: no running process reports a loss\n".to_owned(),
        Settlement::KeepRunning => format!("etcd has the state of the running processes again: {names}\n"),
        Settlement::KeepStored => format!("the running processes have taken the state of etcd: {names}\n"),
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn settle(settings: &RegistrySettings, settlement: Settlement) -> Result<Vec<Key>> {
    let registry = settings.connect().await?;
    registry.check().await?;
    // If etcd has only just returned, the processes need this time to connect and to report.
    sleep(2 * settings.attempt).await;
    Ok(registry.settle(settlement).await?)
}
