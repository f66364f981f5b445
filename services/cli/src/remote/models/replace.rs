//! `assay models load --replace`: changes one replica after another to new weights. Gateways carry it out, so it goes on if
//! the command is interrupted.

use anyhow::{Result, bail, ensure};
use proto::v1::{ChangeVersionsRequest, ModelVersions, ReplacementProgress, VersionAction, VersionChange};
use tokio::time::sleep;

use super::args::WeightsArgs;
use super::{ModelClient, POLL_INTERVAL, find_version, progress_bar};

/// Advice for a model with one replica whose memory holds only one version.
const SINGLE_REPLICA_ADVICE: &str = "the model has one replica, which cannot serve while its weights change: run \
    `assay models sleep`, then `load --replace` and `wake` (calls wait meanwhile), or restart the replica with new \
    settings";

/// Replaces the served version, and waits until all replicas have the new one. Returns the result for people.
pub(super) async fn run(client: &ModelClient, weights: &WeightsArgs) -> Result<String> {
    let versions = client.versions().await?;
    if !versions.asleep && versions.versions.iter().all(|version| version.replicas <= 1) {
        let generation = load_beside(client, weights).await?;
        return Ok(format!("generation {generation} is served\n"));
    }

    let request = ChangeVersionsRequest { replace: true, ..weights.request() };
    let generation = client.request(VersionAction::Load, request).await?;
    if versions.asleep {
        return Ok(format!("generation {generation} is served after `assay models wake`\n"));
    }

    wait_until_promoted(client, generation).await?;
    client.wait_until_ready(generation).await?;
    Ok(format!("generation {generation} is served\n"))
}

/// Loads the weights beside the served ones, as the only replica cannot stop to serve. Fails if memory holds only one
/// version.
async fn load_beside(client: &ModelClient, weights: &WeightsArgs) -> Result<u64> {
    let generation = client.request(VersionAction::Load, weights.request()).await?;
    if let Err(error) = client.wait_until_ready(generation).await {
        let versions = client.versions().await?;
        let problems =
            find_version(&versions, generation).map(|version| version.problems.join("\n")).unwrap_or_default();
        client.unload(generation).await?;
        ensure!(!problems.is_empty(), error);
        bail!("{problems}\n{SINGLE_REPLICA_ADVICE}");
    }
    client.change(VersionAction::Promote, generation).await
}

/// Shows the progress until half of the replicas have the new version. Fails if the replicas went back to the old one.
async fn wait_until_promoted(client: &ModelClient, generation: u64) -> Result<()> {
    let bar = progress_bar("replicas are switching to the new weights")?;
    loop {
        let versions = client.versions().await?;
        if versions.promoted == generation {
            bar.finish_and_clear();
            return Ok(());
        }

        let Some(progress) = versions.replacement.as_ref().filter(|progress| progress.generation == generation) else {
            bar.finish_and_clear();
            bail!("{}", explain_failure(&versions, generation));
        };

        bar.set_length((progress.ready.len() + progress.changing.len() + progress.waiting.len()) as u64);
        bar.set_position(progress.ready.len() as u64);
        bar.set_message(progress_message(progress));
        sleep(POLL_INTERVAL).await;
    }
}

fn progress_message(progress: &ReplacementProgress) -> String {
    match progress.changing.as_slice() {
        [] => "replicas are switching to the new weights".to_owned(),
        changing => format!("switching {} to the new weights", crate::screen::visible(&changing.join(", "))),
    }
}

/// Returns the reason why the replacement has ended, and what is served.
fn explain_failure(versions: &ModelVersions, generation: u64) -> String {
    let change = versions.changes.iter().rev().find(|change| unloaded_generation(change) == Some(generation));
    let reason = change.map_or("the replacement was cancelled", |change| &change.change);
    let ready = find_version(versions, versions.promoted).map_or(0, |version| version.replicas_ready);
    format!(
        "{reason}\ngeneration {} is served as before, by {ready} replicas now; the others are reloading it",
        versions.promoted
    )
}

/// Returns the generation that a change has unloaded; None for other changes.
fn unloaded_generation(change: &VersionChange) -> Option<u64> {
    match change.action() {
        VersionAction::Unload => Some(change.generation),
        VersionAction::Unspecified => legacy_unloaded_generation(&change.change),
        _ => None,
    }
}

/// Parses `unload 2` and `unload 2, because ...`. A change that an older gateway has stored or sent has only this text.
fn legacy_unloaded_generation(text: &str) -> Option<u64> {
    text.strip_prefix("unload ")?.split(',').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use proto::Message as _;

    use super::*;

    fn first_line_of_explanation(changes: Vec<VersionChange>, generation: u64) -> String {
        let versions = ModelVersions { changes, promoted: 1, ..ModelVersions::default() };
        explain_failure(&versions, generation).lines().next().unwrap().to_owned()
    }

    fn change(action: VersionAction, generation: u64, text: &str) -> VersionChange {
        VersionChange { action: action.into(), generation, change: text.to_owned(), ..VersionChange::default() }
    }

    #[test]
    fn the_end_of_a_replacement_is_found_by_its_fields() {
        let changes = vec![
            change(VersionAction::Unload, 2, "any words"),
            change(VersionAction::Unload, 20, "unload 20"),
            change(VersionAction::Load, 2, "unload 2"),
        ];
        assert_eq!(first_line_of_explanation(changes.clone(), 2), "any words");
        assert_eq!(first_line_of_explanation(changes, 3), "the replacement was cancelled");
    }

    #[test]
    fn the_changes_of_older_gateways_are_found_by_their_text() {
        let sent: [&[u8]; 4] = [
            b"\x08\x05\x1a\x2funload 2, because it cannot be loaded: a: wrong",
            b"\x08\x06\x12\x03ops\x1a\x08unload 3",
            b"\x08\x07\x1a\x09unload 20",
            b"\x08\x08\x1a\x09promote 2",
        ];
        let changes = sent.map(|bytes| VersionChange::decode(bytes).unwrap()).to_vec();
        assert_eq!(first_line_of_explanation(changes.clone(), 2), "unload 2, because it cannot be loaded: a: wrong");
        assert_eq!(first_line_of_explanation(changes, 3), "unload 3");
    }

    #[test]
    fn the_json_of_a_change_has_only_time_key_and_text() {
        let json = serde_json::to_string(&change(VersionAction::Unload, 2, "unload 2")).unwrap();
        assert_eq!(json, r#"{"time":0,"key":"","change":"unload 2"}"#);
    }
}
