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

/// A model at a gateway.
struct Served {
    gateway: GatewayConnection,
    model: String,
}

/// Interval at which the progress is read.
const POLL: Duration = Duration::from_millis(200);

/// Runs the command.
pub(crate) fn run(args: &Models) -> Result<ExitCode> {
    connection::runtime()?.block_on(run_command(&args.command))
}

async fn run_command(command: &ModelsCommand) -> Result<ExitCode> {
    let text = match command {
        ModelsCommand::List { at, json } => {
            let versions = Served::connect(at).await?.versions().await?;
            if *json { serde_json::to_string_pretty(&versions)? + "\n" } else { table::of(&versions) }
        }
        ModelsCommand::Load { at, weights, replace: true, .. } => {
            replace::run(&Served::connect(at).await?, weights).await?
        }
        ModelsCommand::Load { at, weights, promote, .. } => {
            let served = Served::connect(at).await?;
            let generation = served.load(weights).await?;
            if *promote {
                served.change(VersionAction::Promote, generation).await?;
            }
            format!("generation {generation} is {}\n", if *promote { "served" } else { "loaded" })
        }
        ModelsCommand::Compare { at, generation, limits, json } => {
            compare::run(&Served::connect(at).await?, *generation, limits, *json).await?
        }
        ModelsCommand::Verify { at, generation, check, json } => {
            return verify::run(at, *generation, check, *json).await;
        }
        ModelsCommand::Promote { at, generation } => {
            Served::connect(at).await?.change(VersionAction::Promote, *generation).await?;
            format!("generation {generation} is served\n")
        }
        ModelsCommand::Rollback { at } => {
            let generation = Served::connect(at).await?.change(VersionAction::Rollback, 0).await?;
            format!("generation {generation} is served again\n")
        }
        ModelsCommand::Unload { at, generation } => {
            Served::connect(at).await?.unload(*generation).await?;
            format!("generation {generation} is unloaded\n")
        }
        ModelsCommand::Sleep { at } => {
            let served = Served::connect(at).await?;
            served.change(VersionAction::Sleep, 0).await?;
            served
                .until(("replicas are freeing their memory", 0), |now| {
                    (0, usize::from(now.versions.iter().any(is_held)))
                })
                .await?;
            "the replicas hold no weights: `assay models wake` loads them again\n".to_owned()
        }
        ModelsCommand::Wake { at } => {
            let served = Served::connect(at).await?;
            let generation = served.change(VersionAction::Wake, 0).await?;
            served.until_ready(generation).await?;
            format!("generation {generation} is served again\n")
        }
        ModelsCommand::Apply { gateways, file, replace } => apply::run(gateways, file, *replace).await?,
    };
    screen::print(&text)?;
    Ok(ExitCode::SUCCESS)
}

// === impl Served ===

impl Served {
    async fn connect(at: &ServedModel) -> Result<Self> {
        Ok(Self { gateway: connect(&at.gateways).await?, model: at.model.clone() })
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

    /// Loads a version, and waits until all replicas have it.
    async fn load(&self, weights: &WeightsArgs) -> Result<u64> {
        let generation = self.request(VersionAction::Load, weights.request()).await?;
        self.until_ready(generation).await?;
        Ok(generation)
    }

    /// Unloads a version, and waits until no replica has it.
    async fn unload(&self, generation: u64) -> Result<()> {
        self.change(VersionAction::Unload, generation).await?;
        let left = |now: &ModelVersions| find(now, generation).map_or(0, |version| version.replicas as usize);
        self.until(("replicas are freeing its memory", 0), |now| (0, left(now))).await
    }

    /// Waits until as many replicas have a version as have the one that is served.
    async fn until_ready(&self, generation: u64) -> Result<()> {
        let ready = |version: &ModelVersion| version.replicas_ready as usize;
        self.until(("replicas are loading the weights", generation), |now| {
            let all = now.versions.iter().map(|version| version.replicas as usize).max().unwrap_or_default();
            (find(now, generation).map_or(0, ready), all.max(1))
        })
        .await
    }

    /// Shows the progress until all is done, or until replicas report a problem with this generation. `progress` returns
    /// the numbers of finished replicas and of all.
    async fn until(
        &self,
        (what, generation): (&str, u64),
        progress: impl Fn(&ModelVersions) -> (usize, usize),
    ) -> Result<()> {
        let bar = progress_bar(what)?;
        loop {
            let now = self.versions().await?;
            let (done, all) = progress(&now);
            bar.set_length(all as u64);
            bar.set_position(done as u64);
            if done >= all {
                bar.finish_and_clear();
                return Ok(());
            }
            let problems: Vec<_> =
                find(&now, generation).into_iter().flat_map(|version| version.problems.clone()).collect();
            if !problems.is_empty() {
                bar.finish_and_clear();
                bail!("{}\nreplicas retry every 30 seconds; run `assay models unload` to cancel", problems.join("\n"));
            }
            sleep(POLL).await;
        }
    }
}

fn progress_bar(what: &str) -> Result<ProgressBar> {
    let style = ProgressStyle::with_template("{msg}: {pos} of {len}, {elapsed}")?;
    Ok(ProgressBar::new(0).with_style(style).with_message(what.to_owned()))
}

fn find(versions: &ModelVersions, generation: u64) -> Option<&ModelVersion> {
    versions.versions.iter().find(|version| version.generation == generation)
}

fn is_held(version: &ModelVersion) -> bool {
    version.replicas > 0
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
