//! Writes a calibrated reward file: the original with its comments and its order, and with new numbers.

use std::fs;
use std::path::{Path, absolute};

use anyhow::{Context as _, Result, ensure};
use reward::{FittedRange, RewardIdentity, RewardPart, ScoreSource};
use runtime::config;
use sha2::{Digest as _, Sha256};
use toml_edit::{DocumentMut, Item, TableLike, Value};

use crate::research::write_text;

const HEADING: &str = "# Written by `assay calibrate`";
/// The keys whose values may be paths from the file's folder.
const PATH_KEYS: [&str; 7] = ["model", "adapter", "judge", "chat_template", "policy", "key_file", "known_answers"];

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
    format!("{HEADING} ({checksum:08x}).\n{keys}")
}

/// Writes the file. `identity` is that of the scores with which the parts were calibrated.
pub(super) fn write(
    source: &Path,
    output: &Path,
    parts: &[RewardPart],
    missing: Option<f32>,
    identity: Option<&RewardIdentity>,
) -> Result<()> {
    let text = config::read(source)?;
    // the source may itself be calibrated
    let keys = text.strip_prefix(HEADING).and_then(|rest| rest.split_once('\n')).map_or(&*text, |(_, keys)| keys);
    let mut file: DocumentMut = keys.parse()?;
    if let Some(reward) = missing {
        set(file.as_table_mut(), "missing", f64::from(reward));
    }

    let scored_parts = identity.map(RewardIdentity::parts).unwrap_or_default();
    for part in parts {
        let table = file.get_mut("parts").and_then(|parts| parts.get_mut(&part.name)?.as_table_like_mut());
        let table = table.with_context(|| format!("{} has changed meanwhile: run this again", source.display()))?;
        for (key, number) in [("weight", part.weight), ("offset", part.offset), ("scale", part.scale)] {
            set(table, key, number);
        }
        if let Some(FittedRange(low, high)) = part.range {
            set(table, "range", Value::from_iter([low, high]));
        }

        let scored = scored_parts.iter().find(|scored| scored.part.name == part.name);
        if let Some(fingerprint) = scored.and_then(|scored| scored.model.as_ref()?.fingerprint.as_deref()) {
            set(table, "calibrated_for", fingerprint);
        } else {
            table.remove("calibrated_for");
        }
    }
    if identity.is_none() && parts.iter().any(|part| part.source == ScoreSource::Model) {
        tracing::warn!("the scores have no fingerprints, so a server cannot tell when this calibration is stale");
    }

    let [from, to] = [source, output].map(|path| absolute(path)?.with_file_name("").canonicalize());
    let [from, to] = [from?, to?];
    if from != to {
        move_paths(file.as_table_mut(), &from, &to);
    }
    write_text(output, &with_checksum(&format!("{}\n", file.to_string().trim_end())))
}

/// Sets a key, and keeps the comments around it.
fn set(table: &mut dyn TableLike, key: &str, value: impl Into<Value>) {
    let mut value = value.into();
    if let Some(old) = table.get_mut(key).and_then(Item::as_value_mut) {
        *value.decor_mut() = old.decor().clone();
        *old = value;
    } else {
        table.insert(key, Item::Value(value));
    }
}

/// Rewrites the relative paths of a file in `folder` for one in `target`. Both folders are canonical.
fn move_paths(table: &mut dyn TableLike, folder: &Path, target: &Path) {
    // an engine knows its model by the name that was written
    if let Some(model) = table.get("model").and_then(Item::as_str).map(str::to_owned)
        && folder.join(&model).exists()
        && let Some(engine) = table.get_mut("engine").and_then(Item::as_table_like_mut)
    {
        engine.entry("name").or_insert(model.into());
    }

    for key in PATH_KEYS {
        let Some(text) = table.get(key).and_then(Item::as_str) else { continue };
        let (source, modifiers) = if key == "policy" { assembly::split_policy_name(text) } else { (text, "") };
        let is_path = match key {
            "judge" => !judge::BUILT_IN.contains(&text),
            "chat_template" | "key_file" | "known_answers" => true,
            // any other is a name on the hub
            _ => source.starts_with('.') || folder.join(source).is_dir(),
        };
        if is_path && Path::new(source).is_relative() {
            let path = moved_path(source, folder, target) + modifiers;
            set(table, key, path);
        }
    }
    for inner in table.iter_mut().filter_map(|(_, item)| item.as_table_like_mut()) {
        move_paths(inner, folder, target);
    }
}

/// Returns a path that starts with a dot, so that it cannot be a name on the hub.
fn moved_path(source: &str, mut folder: &Path, target: &Path) -> String {
    let mut rest = Path::new(source.trim_start_matches("./"));
    while let (Ok(shorter), Some(parent)) = (rest.strip_prefix(".."), folder.parent()) {
        rest = shorter;
        folder = parent;
    }

    let whole = folder.join(rest);
    let path = pathdiff::diff_paths(&whole, target).unwrap_or(whole);
    if path.starts_with("..") { path } else { Path::new(".").join(path) }.display().to_string()
}
