//! `assay models load --replace`: changes one replica after another to new weights. Gateways carry it out, so it goes on if
//! the command is interrupted.

use anyhow::{Result, bail, ensure};
use proto::v1::{ChangeVersionsRequest, ModelVersions, ReplacementProgress, VersionAction};
use tokio::time::sleep;

use super::args::WeightsArgs;
use super::{POLL, Served, find, progress_bar};

/// Advice for a model with one replica whose memory holds only one version.
const ADVICE: &str = "the model has one replica, which cannot serve while its weights change: run `assay models \
    sleep`, then `load --replace` and `wake` (calls wait meanwhile), or restart the replica with new settings";

/// Replaces the served version, and waits until all replicas have the new one. Returns the result for people.
pub(super) async fn run(served: &Served, weights: &WeightsArgs) -> Result<String> {
    let now = served.versions().await?;
    if !now.asleep && now.versions.iter().all(|version| version.replicas <= 1) {
        let generation = load_beside(served, weights).await?;
        return Ok(format!("generation {generation} is served\n"));
    }
    let request = ChangeVersionsRequest { replace: true, ..weights.request() };
    let generation = served.request(VersionAction::Load, request).await?;
    if now.asleep {
        return Ok(format!("generation {generation} is served after `assay models wake`\n"));
    }
    until_promoted(served, generation).await?;
    served.until_ready(generation).await?;
    Ok(format!("generation {generation} is served\n"))
}

/// Loads the weights beside the served ones, as the only replica cannot stop to serve. Fails if memory holds only one
/// version.
async fn load_beside(served: &Served, weights: &WeightsArgs) -> Result<u64> {
    let generation = served.request(VersionAction::Load, weights.request()).await?;
    if let Err(error) = served.until_ready(generation).await {
        let now = served.versions().await?;
        let problems = find(&now, generation).map(|version| version.problems.join("\n")).unwrap_or_default();
        served.unload(generation).await?;
        ensure!(!problems.is_empty(), error);
        bail!("{problems}\n{ADVICE}");
    }
    served.change(VersionAction::Promote, generation).await
}

/// Shows the progress until half of the replicas have the new version. Fails if the replicas went back to the old one.
async fn until_promoted(served: &Served, generation: u64) -> Result<()> {
    let bar = progress_bar("replicas are switching to the new weights")?;
    loop {
        let now = served.versions().await?;
        if now.promoted == generation {
            bar.finish_and_clear();
            return Ok(());
        }
        let Some(progress) = now.replacement.as_ref().filter(|it| it.generation == generation) else {
            bar.finish_and_clear();
            bail!("{}", why_not(&now, generation));
        };
        bar.set_length((progress.ready.len() + progress.changing.len() + progress.waiting.len()) as u64);
        bar.set_position(progress.ready.len() as u64);
        bar.set_message(message(progress));
        sleep(POLL).await;
    }
}

fn message(progress: &ReplacementProgress) -> String {
    match progress.changing.as_slice() {
        [] => "replicas are switching to the new weights".to_owned(),
        changing => format!("switching {} to the new weights", changing.join(", ")),
    }
}

/// Returns the reason why the replacement has ended, and what is served.
fn why_not(now: &ModelVersions, generation: u64) -> String {
    let ending = format!("unload {generation}");
    let change = now.changes.iter().rev().find(|change| change.change.starts_with(&ending));
    let why = change.map_or("the replacement was cancelled", |change| &change.change);
    let served = find(now, now.promoted).map_or(0, |version| version.replicas_ready);
    format!(
        "{why}\ngeneration {} is served as before, by {served} replicas now; the others are reloading it",
        now.promoted
    )
}
