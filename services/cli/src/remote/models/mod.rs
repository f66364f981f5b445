//! `assay models`: changes the weights of served models.

mod apply;
pub(crate) mod args;
mod client;
mod compare;
mod content;
mod effects;
mod excerpts;
mod expected;
mod groups;
mod replace;
mod table;
mod verify;
mod winners;

use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use proto::v1::{ModelVersions, VersionAction};

use self::args::{Models, ModelsCommand, ServedModel, WeightsArgs};
use self::client::{Incurable, ModelClient, Progress};
use self::effects::{served_generation, with_report};
use crate::connection;
use crate::screen;

/// Exit status of `apply` if a retry cannot help.
const EXIT_INCURABLE: u8 = 3;

/// Runs the command.
pub(crate) fn run(args: &Models) -> Result<ExitCode> {
    connection::runtime()?.block_on(run_command(&args.command))
}

async fn run_command(command: &ModelsCommand) -> Result<ExitCode> {
    let connect = async |target: &ServedModel| ModelClient::connect(&target.gateways, &target.model).await;
    let text = match command {
        ModelsCommand::List { target, json } => list(connect(target).await?, *json).await?,
        ModelsCommand::Load { target, weights, promote, replace, force, expect, wait } => {
            let client = connect(target).await?.with_wait(*wait).expecting(*expect).forcing(*force);
            client.check_may_load().await?;
            let weights = &content::with_base(&client, weights.clone()).await?;
            if *replace {
                with_report(&client, replace::run(&client, weights)).await?
            } else {
                load(&client, weights, *promote).await?
            }
        }
        ModelsCommand::Compare { target, generation, limits, file, json } => {
            if let Some(input) = &file.input {
                return winners::run(target, *generation, input, file, *json).await;
            }
            compare::run(&connect(target).await?, *generation, limits, *json).await?
        }
        ModelsCommand::Verify { target, generation, check, json } => {
            return verify::run(target, *generation, check, *json).await;
        }
        ModelsCommand::Promote { target, generation, expect } => {
            let client = connect(target).await?.expecting(*expect);
            with_report(&client, client.serve(VersionAction::Promote, *generation)).await?;
            format!("generation {generation} is served\n")
        }
        ModelsCommand::Rollback { target, expect } => {
            let client = connect(target).await?.expecting(*expect);
            let changed = with_report(&client, client.serve(VersionAction::Rollback, 0)).await?;
            let state = if changed.is_unchanged { "already served, and nothing has changed" } else { "served again" };
            format!("generation {} is {state}\n", changed.generation)
        }
        ModelsCommand::Unload { target, generation, force, wait } => {
            connect(target).await?.with_wait(*wait).forcing(*force).unload(*generation).await?;
            format!("generation {generation} is unloaded\n")
        }
        ModelsCommand::Sleep { target, wait } => {
            connect(target).await?.with_wait(*wait).sleep().await?;
            "the replicas hold no weights: `assay models wake` loads them again\n".to_owned()
        }
        ModelsCommand::Wake { target, wait } => wake(&connect(target).await?.with_wait(*wait)).await?,
        ModelsCommand::Apply { gateways, file, replace, wait } => {
            match apply::run(gateways, file, *replace, *wait).await {
                Err(error) if error.is::<Incurable>() => {
                    crate::print_error(&error);
                    return Ok(ExitCode::from(EXIT_INCURABLE));
                }
                applied => applied?,
            }
        }
    };

    screen::print(&text)?;
    Ok(ExitCode::SUCCESS)
}

/// Loads a version beside the served one.
async fn load(client: &ModelClient, weights: &WeightsArgs, promotes: bool) -> Result<String> {
    if promotes {
        let generation = client.load(weights).await.context("nothing was promoted")?;
        with_report(client, client.serve(VersionAction::Promote, generation)).await?;
        return Ok(format!("generation {generation} is served\n"));
    }
    let generation = client.load(weights).await?;
    effects::report(client, served_generation(&client.versions().await?), generation).await;
    Ok(format!("generation {generation} is loaded\n"))
}

/// Wakes the replicas, and waits for those that load. Fails if they go back to weights that were replaced in their sleep.
async fn wake(client: &ModelClient) -> Result<String> {
    let was_asleep = client.permitted_versions().await?.is_some_and(|versions| versions.asleep);
    let woken = client.change(VersionAction::Wake, 0).await?;
    let generation = woken.generation;
    if generation == 0 {
        let state = if was_asleep { "is awake, and had served no version before" } else { "is not asleep" };
        return Ok(format!("the model {state}\n"));
    }

    // while there is a fallback, gateways decide what follows from a problem
    let is_decided = async |versions: &ModelVersions| {
        ensure!(!versions.asleep, "the model was put to sleep again meanwhile");
        let is_decided = versions.fallback == 0 && versions.replacement.is_none();
        Ok(if is_decided { Progress::Done } else { Progress::Replicas { done: 0, total: 1 } })
    };
    if woken.versions.is_some_and(|versions| versions.fallback != 0) {
        let versions = client.wait("replicas are loading the new weights", is_decided).await?;
        if versions.promoted != generation {
            bail!("{}", replace::explain_failure(&versions, generation));
        }
    }

    client.wait_until_settled(generation).await?;
    Ok(if was_asleep {
        format!("generation {generation} is served again\n")
    } else {
        format!("the model is not asleep: generation {generation} is served\n")
    })
}

/// Lists the versions of the client's model, or of all models if it names none.
async fn list(mut client: ModelClient, json: bool) -> Result<String> {
    let mut names = vec![client.model.clone()];
    if client.model.is_empty() {
        let models = client.gateway().models().await.map_err(|status| client.error(&status))?;
        // A named adapter has the versions of its base, and an engine has none.
        names = models
            .into_iter()
            .filter(|model| model.base.is_empty() && !model.has_engine)
            .map(|model| model.name)
            .collect();
    }

    let mut listed = Vec::new();
    let mut refusal = None;
    for name in names {
        client.model = name;
        match client.versions().await {
            // the key may be limited to some of the models
            Err(error) if error.is::<Incurable>() => refusal = Some(error),
            versions => listed.push(versions?),
        }
    }
    if let Some(refusal) = refusal.filter(|_| listed.is_empty()) {
        return Err(refusal);
    }

    Ok(match listed.as_slice() {
        [versions] if json => serde_json::to_string_pretty(versions)? + "\n",
        _ if json => serde_json::to_string_pretty(&listed)? + "\n",
        [] => "Engines compute all models, so there are no generations. `assay status` lists them.\n".to_owned(),
        _ => listed.iter().map(table::format_versions).collect::<Vec<_>>().join("\n"),
    })
}
