//! The versions of a model as text tables.

use std::fmt::Write as _;

use gateway::tenants::Moment;
use proto::v1::{ModelVersion, ModelVersions, ReplacementProgress};

use crate::screen::{render_table, short_fingerprint, table};

/// Formats the versions, their problems, and the latest changes.
pub(super) fn format_versions(versions: &ModelVersions) -> String {
    let mut rows = table(&["GENERATION", "STATE", "REPLICAS", "READY", "FINGERPRINT", "DTYPE", "WEIGHTS"], &[0, 2, 3]);
    for version in &versions.versions {
        rows.add_row([
            version.generation.to_string(),
            state(versions, version).to_owned(),
            version.replicas.to_string(),
            version.replicas_ready.to_string(),
            short_fingerprint(&version.fingerprint).to_owned(),
            version.dtype.clone(),
            weights(version),
        ]);
    }

    let asleep = if versions.asleep { ", asleep" } else { "" };
    let mut text = format!("model {}{asleep}\n\n{}", versions.model, render_table(&rows));

    if let Some(ReplacementProgress { generation, replaced, ready, changing, waiting }) = &versions.replacement {
        let list = |names: &[String]| if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        let _ = writeln!(text, "\ngeneration {generation} replaces {replaced}");
        let _ =
            writeln!(text, "  ready: {}\n  changing: {}\n  waiting: {}", list(ready), list(changing), list(waiting));
    }
    let promoted = versions.promoted;
    let lacks_promoted = versions.versions.iter().all(|version| version.generation != promoted);
    if promoted != 0 && lacks_promoted && !versions.asleep && !versions.versions.is_empty() {
        let advice = "`assay models promote N` serves another one";
        let _ = writeln!(text, "\ngeneration {promoted} is to be served, but no replica has it: {advice}");
    }
    for problem in versions.versions.iter().flat_map(|version| &version.problems) {
        let _ = writeln!(text, "\n{problem}");
    }

    if !versions.changes.is_empty() {
        let mut rows = table(&["TIME", "KEY", "CHANGE"], &[]);
        for change in versions.changes.iter().rev() {
            let key = if change.key.is_empty() { "-" } else { &change.key };
            rows.add_row([Moment::new(change.time).to_string(), key.to_owned(), change.change.clone()]);
        }
        let _ = write!(text, "\n{}", render_table(&rows));
    }
    text
}

fn state(versions: &ModelVersions, version: &ModelVersion) -> &'static str {
    if version.is_served {
        "served"
    } else if versions.promoted == version.generation {
        "promoted"
    } else if version.is_unloading {
        "unloading"
    } else if version.replicas_ready > 0 {
        "loaded"
    } else if versions.asleep && version.replicas == 0 {
        "asleep"
    } else if version.problems.is_empty() {
        "loading"
    } else {
        "failed"
    }
}

/// Returns the origin of the weights.
fn weights(version: &ModelVersion) -> String {
    let source = if version.source.is_empty() { "as in the settings" } else { &version.source };
    let adapter = if version.adapter.is_empty() { String::new() } else { format!(" with {}", version.adapter) };
    format!("{source}{adapter}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_listed_with_their_state_problems_and_changes() {
        let version = |generation, source: &str, replicas_ready| ModelVersion {
            generation,
            source: source.to_owned(),
            replicas: 2,
            replicas_ready,
            is_served: generation == 1,
            fingerprint: "0123456789abcdef".to_owned(),
            dtype: "int8".to_owned(),
            ..ModelVersion::default()
        };
        let failed = ModelVersion { problems: vec!["a+3: no such folder".to_owned()], ..version(3, "/c", 0) };
        let change = proto::v1::VersionChange {
            time: 0,
            key: "ops".to_owned(),
            change: "load 3".to_owned(),
            ..Default::default()
        };
        let versions = ModelVersions {
            model: "m".to_owned(),
            versions: vec![version(1, "", 2), version(2, "/b", 2), failed],
            promoted: 1,
            changes: vec![change],
            ..ModelVersions::default()
        };
        let expected = "\
model m

GENERATION  STATE   REPLICAS  READY  FINGERPRINT   DTYPE  WEIGHTS
         1  served         2      2  0123456789ab  int8   as in the settings
         2  loaded         2      2  0123456789ab  int8   /b
         3  failed         2      0  0123456789ab  int8   /c

a+3: no such folder

TIME                  KEY  CHANGE
1970-01-01T00:00:00Z  ops  load 3
";
        assert_eq!(format_versions(&versions), expected);

        // the settings of the replicas name another generation by now
        let stranded = format_versions(&ModelVersions { promoted: 7, ..versions });
        assert!(stranded.contains("generation 7 is to be served, but no replica has it"), "{stranded}");
    }
}
