//! Writes a calibrated reward file: the keys of the original, with new numbers.

use std::fs;
use std::path::{Path, absolute};

use anyhow::{Context as _, Result, ensure};
use reward::{RewardIdentity, RewardPart, ScoreSource};
use runtime::config;
use sha2::{Digest as _, Sha256};
use toml::{Table, Value};

/// The keys whose values may be paths from the file's folder.
const PATH_KEYS: [&str; 6] = ["model", "adapter", "judge", "chat_template", "policy", "key_file"];

/// Refuses to replace a file that a person has written or edited.
pub(super) fn check_replaceable(output: &Path) -> Result<()> {
    let name = output.display();
    ensure!(absolute(output)?.parent().is_some_and(Path::is_dir), "--output: the folder of {name} does not exist");
    ensure!(
        !output.exists() || fs::read_to_string(output).is_ok_and(|text| is_unedited(&text)),
        "--output: {name} exists, and is not from this command or was edited: name another file"
    );
    Ok(())
}

fn is_unedited(text: &str) -> bool {
    text.split_once('\n').is_some_and(|(_, keys)| with_checksum(keys) == text)
}

fn with_checksum(keys: &str) -> String {
    let checksum = Sha256::digest(keys)[..4].iter().fold(0, |sum, byte| sum << 8 | u32::from(*byte));
    format!("# Written by `assay calibrate` ({checksum:08x}).\n{keys}")
}

/// Writes the file. `identity` is that of the scores with which the parts were calibrated.
pub(super) fn write(
    source: &Path,
    output: &Path,
    parts: &[RewardPart],
    identity: Option<&RewardIdentity>,
) -> Result<()> {
    let mut file: Table = config::parse(source, &config::read(source)?)?;
    let scored_parts = identity.map(RewardIdentity::parts).unwrap_or_default();
    for part in parts {
        let table = file.get_mut("parts").and_then(|parts| parts.get_mut(&part.name)?.as_table_mut());
        let table = table.with_context(|| format!("{} has changed meanwhile: run this again", source.display()))?;
        for (key, number) in [("weight", part.weight), ("offset", part.offset), ("scale", part.scale)] {
            table.insert(key.to_owned(), number.into());
        }

        table.remove("calibrated_for");
        let scored = scored_parts.iter().find(|scored| scored.part.name == part.name);
        if let Some(fingerprint) = scored.and_then(|scored| scored.model.as_ref()?.fingerprint.as_deref()) {
            table.insert("calibrated_for".to_owned(), fingerprint.into());
        }
    }
    if identity.is_none() && parts.iter().any(|part| part.source == ScoreSource::Model) {
        tracing::warn!("the scores have no fingerprints, so a server cannot tell when this calibration is stale");
    }

    let [from, to] = [source, output].map(|path| absolute(path)?.with_file_name("").canonicalize());
    let folder = from?;
    if folder != to? {
        anchor_paths(&mut file, &folder);
    }
    fs::write(output, with_checksum(&file.to_string())).with_context(|| format!("cannot write {}", output.display()))
}

/// Makes the paths from a folder absolute.
fn anchor_paths(table: &mut Table, folder: &Path) {
    // an engine knows its model by the name that was written
    if let Some(Value::String(model)) = table.get("model").cloned()
        && folder.join(&model).exists()
        && let Some(Value::Table(engine)) = table.get_mut("engine")
    {
        engine.entry("name").or_insert(model.into());
    }

    for (key, value) in table {
        match value {
            Value::Table(inner) => anchor_paths(inner, folder),
            Value::String(text) if PATH_KEYS.contains(&key.as_str()) => {
                let is_built_in = key == "judge" && judge::BUILT_IN.contains(&text.as_str());
                if !is_built_in && folder.join(assembly::split_policy_name(text).0).exists() {
                    *text = folder.join(text.trim_start_matches("./")).display().to_string();
                }
            }
            _ => {}
        }
    }
}
