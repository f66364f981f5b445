//! `assay settle`: ends the difference between running processes and an etcd that has lost data.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use discovery::{Key, Registry, Settlement};
use gateway::tenants::{KeyPolicy, StoredPolicy as _, gateways_need_stored_keys};
use tokio::time::sleep;

use crate::settings::{GatewaySettings, RegistrySettings, load_file};
use crate::{connection, launch, screen};

/// Settle the weights and keys of a cluster after etcd has lost data
///
///     assay settle --etcd http://etcd-0:2379
///     assay settle "$PWD/job-$SLURM_JOB_ID"
///
/// If etcd returns empty or from a backup, running gateways and shards keep their versions of the
/// weights and their API keys, and refuse changes of them. This command writes that state to etcd.
/// It fails if gateways need keys, and neither they nor etcd have any.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Settle {
    /// Folder of a job, which its nodes have as --cluster
    #[arg(value_name = "DIR")]
    folder: Option<PathBuf>,

    /// Addresses of the etcd nodes, such as http://etcd-0:2379
    #[arg(long, value_name = "URL,URL", value_delimiter = ',', required_unless_present_any = ["config", "folder"])]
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
    let settings: GatewaySettings = args.config.as_deref().map(load_file).transpose()?.unwrap_or_default();
    let registry = match &args.folder {
        Some(folder) => launch::registry_of_job(folder, &settings.registry, &args.etcd)?,
        None if args.config.is_some() => settings.registry,
        None => RegistrySettings { endpoints: args.etcd.clone(), ..settings.registry },
    };
    let settlement = if args.accept_loss { Settlement::KeepStored } else { Settlement::KeepRunning };
    let folders = connection::runtime()?.block_on(settle(&registry, settlement, settings.keys.registry))?;

    let names = folders.iter().map(Key::as_str).collect::<Vec<_>>().join(", ");
    screen::print(&match settlement {
        _ if folders.is_empty() => "nothing to settle: no running process reports a loss\n".to_owned(),
        Settlement::KeepRunning => format!("etcd has the state of the running processes again: {names}\n"),
        Settlement::KeepStored => format!("the running processes have taken the state of etcd: {names}\n"),
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn settle(settings: &RegistrySettings, settlement: Settlement, needs_keys: bool) -> Result<Vec<Key>> {
    let registry = settings.connect().await?;
    registry.check().await?;
    // If etcd has only just returned, the processes need this time to connect and to report.
    sleep(2 * settings.attempt).await;
    let folders = registry.settle(settlement).await?;

    if needs_keys || gateways_need_stored_keys(&registry).await? {
        check_keys(&registry, settlement, &folders).await?;
    }
    Ok(folders)
}

/// Fails if the keys are gone. Only a gateway that has run since before the loss keeps them, and reports them.
async fn check_keys(registry: &Registry, settlement: Settlement, settled: &[Key]) -> Result<()> {
    const GONE: &str = "the API keys are gone, so gateways refuse every call: copy them from a backup of etcd, or run \
        `assay keys create`; all else is settled";

    let folder = Key::new(KeyPolicy::FOLDER)?;
    if registry.list(&folder.below()).await?.is_empty() {
        ensure!(settlement == Settlement::KeepStored, GONE);
        tracing::warn!("{GONE}");
    } else if !settled.is_empty() && !settled.contains(&folder) {
        tracing::warn!(
            "the API keys stay as etcd has them: if all gateways have restarted since the loss, newer keys are gone \
             and revoked ones work again, so check `assay keys list`"
        );
    }
    Ok(())
}
