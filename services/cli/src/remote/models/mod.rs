//! `assay models`: changes the weights of served models.

mod apply;
pub(crate) mod args;
mod compare;
mod replace;
mod table;
mod verify;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Error, Result, anyhow, bail};
use client::{Endpoints, GatewayConnection, status_text};
use indicatif::{ProgressBar, ProgressStyle};
use proto::v1::{ChangeVersionsRequest, ModelVersion, ModelVersions, VersionAction};
use tokio::time::sleep;
use tonic::Status;

use self::args::{Models, ModelsCommand, ServedModel, WeightsArgs};
use crate::args::EndpointArgs;
use crate::connection;
use crate::screen;

/// A client for the versions of one model at a gateway.
struct ModelClient {
    gateway: GatewayConnection,
    model: String,
}

/// The number of replicas that have finished a change.
struct ReplicaProgress {
    done: usize,
    total: usize,
}

/// Interval at which the progress is read.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the command.
pub(crate) fn run(args: &Models) -> Result<ExitCode> {
    connection::runtime()?.block_on(run_command(&args.command))
}

async fn run_command(command: &ModelsCommand) -> Result<ExitCode> {
    let text = match command {
        ModelsCommand::List { target, json } => list(ModelClient::connect(target).await?, *json).await?,
        ModelsCommand::Load { target, weights, replace: true, .. } => {
            replace::run(&ModelClient::connect(target).await?, weights).await?
        }
        ModelsCommand::Load { target, weights, promote, .. } => {
            let client = ModelClient::connect(target).await?;
            let generation = client.load(weights).await?;
            if *promote {
                client.change(VersionAction::Promote, generation).await?;
            }
            format!("generation {generation} is {}\n", if *promote { "served" } else { "loaded" })
        }
        ModelsCommand::Compare { target, generation, limits, json } => {
            compare::run(&ModelClient::connect(target).await?, *generation, limits, *json).await?
        }
        ModelsCommand::Verify { target, generation, check, json } => {
            return verify::run(target, *generation, check, *json).await;
        }
        ModelsCommand::Promote { target, generation } => {
            ModelClient::connect(target).await?.change(VersionAction::Promote, *generation).await?;
            format!("generation {generation} is served\n")
        }
        ModelsCommand::Rollback { target } => {
            let generation = ModelClient::connect(target).await?.change(VersionAction::Rollback, 0).await?;
            format!("generation {generation} is served again\n")
        }
        ModelsCommand::Unload { target, generation } => {
            ModelClient::connect(target).await?.unload(*generation).await?;
            format!("generation {generation} is unloaded\n")
        }
        ModelsCommand::Sleep { target } => {
            ModelClient::connect(target).await?.sleep().await?;
            "the replicas hold no weights: `assay models wake` loads them again\n".to_owned()
        }
        ModelsCommand::Wake { target } => {
            let client = ModelClient::connect(target).await?;
            let generation = client.change(VersionAction::Wake, 0).await?;
            client.wait_until_ready(generation).await?;
            format!("generation {generation} is served again\n")
        }
        ModelsCommand::Apply { gateways, file, replace } => apply::run(gateways, file, *replace).await?,
    };

    screen::print(&text)?;
    Ok(ExitCode::SUCCESS)
}

/// Lists the versions of the client's model, or of all models if it names none.
async fn list(mut client: ModelClient, json: bool) -> Result<String> {
    let mut names = vec![client.model.clone()];
    if client.model.is_empty() {
        let models = client.gateway.models().await.map_err(|status| client.error(&status))?;
        // A named adapter has the versions of its base.
        names = models.into_iter().filter(|model| model.base.is_empty()).map(|model| model.name).collect();
    }

    let mut listed = Vec::new();
    for name in names {
        client.model = name;
        listed.push(client.versions().await?);
    }

    Ok(match listed.as_slice() {
        [versions] if json => serde_json::to_string_pretty(versions)? + "\n",
        _ if json => serde_json::to_string_pretty(&listed)? + "\n",
        _ => listed.iter().map(table::format_versions).collect::<Vec<_>>().join("\n"),
    })
}

// === impl ModelClient ===

impl ModelClient {
    async fn connect(target: &ServedModel) -> Result<Self> {
        Ok(Self { gateway: connect(&target.gateways).await?, model: target.model.clone() })
    }

    async fn versions(&self) -> Result<ModelVersions> {
        self.gateway.versions(&self.model).await.map_err(|status| self.error(&status))
    }

    /// Makes a change, and returns the generation that it is about.
    async fn change(&self, action: VersionAction, generation: u64) -> Result<u64> {
        let request = ChangeVersionsRequest { generation, ..ChangeVersionsRequest::default() };
        self.request(action, request).await
    }

    async fn request(&self, action: VersionAction, request: ChangeVersionsRequest) -> Result<u64> {
        let request = ChangeVersionsRequest { model: self.model.clone(), action: action.into(), ..request };
        let changed = self.gateway.change_versions(request).await;
        Ok(changed.map_err(|status| self.error(&status))?.generation)
    }

    fn error(&self, status: &Status) -> Error {
        anyhow!("{}: {}", self.gateway.name, status_text(status))
    }

    /// Loads a version, and waits until all replicas have it. If one fails before any has it, it is unloaded again.
    async fn load(&self, weights: &WeightsArgs) -> Result<u64> {
        let generation = self.request(VersionAction::Load, weights.request()).await?;
        let Err(error) = self.wait_until_ready(generation).await else { return Ok(generation) };

        let versions = self.versions().await?;
        let has_failed = |version: &&ModelVersion| version.replicas_ready == 0 && !version.problems.is_empty();
        match find_version(&versions, generation).filter(has_failed) {
            Some(version) if self.unload(generation).await.is_ok() => {
                bail!(
                    "{}\ngeneration {generation} is unloaded again, and nothing has changed",
                    version.problems.join("\n")
                )
            }
            _ => Err(error),
        }
    }

    /// Unloads a version, and waits until no replica has it.
    async fn unload(&self, generation: u64) -> Result<()> {
        self.change(VersionAction::Unload, generation).await?;
        let progress = |versions: &ModelVersions| {
            let remaining = find_version(versions, generation).map_or(0, |version| version.replicas as usize);
            ReplicaProgress { done: 0, total: remaining }
        };
        self.wait("replicas are freeing its memory", 0, progress).await
    }

    /// Unloads all versions, and waits until no replica holds weights.
    async fn sleep(&self) -> Result<()> {
        self.change(VersionAction::Sleep, 0).await?;
        let progress = |versions: &ModelVersions| {
            let is_held = versions.versions.iter().any(|version| version.replicas > 0);
            ReplicaProgress { done: 0, total: usize::from(is_held) }
        };
        self.wait("replicas are freeing their memory", 0, progress).await
    }

    /// Waits until as many replicas have a version as have the one that is served.
    async fn wait_until_ready(&self, generation: u64) -> Result<()> {
        let progress = |versions: &ModelVersions| {
            let ready = find_version(versions, generation).map_or(0, |version| version.replicas_ready as usize);
            let replicas = versions.versions.iter().map(|version| version.replicas as usize).max().unwrap_or_default();
            ReplicaProgress { done: ready, total: replicas.max(1) }
        };
        self.wait("replicas are loading the weights", generation, progress).await
    }

    /// Shows the progress until all replicas are done. Fails if they report a problem with this generation.
    async fn wait(
        &self,
        message: &str,
        generation: u64,
        progress: impl Fn(&ModelVersions) -> ReplicaProgress,
    ) -> Result<()> {
        let bar = progress_bar(message)?;
        loop {
            let versions = self.versions().await?;
            let ReplicaProgress { done, total } = progress(&versions);
            bar.set_length(total as u64);
            bar.set_position(done as u64);
            if done >= total {
                bar.finish_and_clear();
                return Ok(());
            }

            if let Some(version) = find_version(&versions, generation)
                && !version.problems.is_empty()
            {
                bar.finish_and_clear();
                let problems = version.problems.join("\n");
                bail!("{problems}\nreplicas retry every 30 seconds; run `assay models unload` to cancel");
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn progress_bar(message: &str) -> Result<ProgressBar> {
    let style = ProgressStyle::with_template("{msg}: {pos} of {len}, {elapsed}")?;
    Ok(ProgressBar::new(0).with_style(style).with_message(message.to_owned()))
}

fn find_version(versions: &ModelVersions, generation: u64) -> Option<&ModelVersion> {
    versions.versions.iter().find(|version| version.generation == generation)
}

/// Connects to the first gateway that responds.
async fn connect(args: &EndpointArgs) -> Result<GatewayConnection> {
    let mut endpoints = Endpoints::new(args.endpoints()?)?;
    let mut reasons = Vec::new();
    for _ in 0..endpoints.count() {
        match endpoints.dial().await {
            Ok(gateway) => return Ok(gateway),
            Err((name, status)) => reasons.push(format!("{name}: {}", status_text(&status))),
        }
    }
    bail!("{}", reasons.join("; "))
}
