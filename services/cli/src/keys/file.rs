//! API keys in a TOML file that people edit too. A change rewrites only the table of its key. The file is replaced
//! atomically, so a gateway reads either the old or the new version.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use gateway::tenants::{KeyFile, KeyId, KeyPolicy};
use runtime::config;

/// Mode of a new file: only the owner may read the keys.
const MODE: u32 = 0o600;

/// Changes, adds or removes a key. `change` receives the current policy, if there is one, and returns the new one.
pub(super) fn change(
    path: &Path,
    id: &KeyId,
    change: impl Fn(Option<KeyPolicy>) -> Result<Option<KeyPolicy>>,
) -> Result<()> {
    // follow a symbolic link, to keep it
    let path = &path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let turn = File::open(folder).and_then(|folder| folder.lock().map(|()| folder));
    let _turn = turn.with_context(|| folder.display().to_string())?;
    let text = if path.exists() { config::read(path)? } else { String::new() };
    let mut keys: KeyFile = config::parse(path, &text)?;
    let changed = match change(keys.keys.remove(id))? {
        Some(policy) => {
            let table = KeyFile { keys: [(id.clone(), policy.clone())].into() };
            keys.keys.insert(id.clone(), policy);
            with(&text, id, &toml::to_string(&table)?)
        }
        None => with(&text, id, ""),
    };
    // without a `keys` table, gateways would take the file for one emptied by accident
    let is_silent = toml::from_str::<toml::Table>(&changed).is_ok_and(|table| !table.contains_key("keys"));
    let changed = if is_silent { format!("{}[keys]\n", changed.trim_start_matches('\n')) } else { changed };
    let same = config::parse::<KeyFile>(path, &changed).is_ok_and(|found| found == keys);
    ensure!(same, "{}: cannot rewrite the key {id} as it is formatted: edit the file by hand", path.display());
    replace(path, &changed).with_context(|| format!("cannot write {}", path.display()))
}

/// Replaces the table of a key in the text, or appends it.
fn with(text: &str, id: &KeyId, table: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let (header, inner) = (format!("[keys.{id}]"), format!("[keys.{id}."));
    let table = table.trim_matches('\n').trim_start_matches("[keys]").trim_matches('\n');
    let Some(start) = lines.iter().position(|line| line.trim_end() == header) else {
        let before = text.trim_end_matches('\n');
        let between = if before.is_empty() { "" } else { "\n\n" };
        return format!("{before}{between}{table}\n");
    };
    let after = lines.iter().skip(start + 1).position(|line| line.starts_with('[') && !line.starts_with(&inner));
    let mut end = after.map_or(lines.len(), |after| start + 1 + after);
    // comments before the next table belong to that table
    while after.is_some() && lines.get(end - 1).is_some_and(|line| line.is_empty() || line.starts_with('#')) {
        end -= 1;
    }
    let table = (!table.is_empty()).then_some(table);
    let parts = lines[..start].iter().copied().chain(table).chain(lines[end..].iter().copied());
    parts.collect::<Vec<_>>().join("\n").trim_end().to_owned() + "\n"
}

/// Replaces the file atomically and keeps its owner and mode. Removes the temporary file on failure.
fn replace(path: &Path, text: &str) -> Result<()> {
    let next = path.with_extension("new");
    match fs::remove_file(&next) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(error).with_context(|| next.display().to_string());
        }
        _ => {}
    }
    write(path, &next, text).inspect_err(|_| drop(fs::remove_file(&next)))
}

/// Writes the text to `next`, and renames that to `path`.
fn write(path: &Path, next: &Path, text: &str) -> Result<()> {
    let before = fs::metadata(path).ok();
    let mode = before.as_ref().map_or(MODE, fs::Metadata::mode);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(MODE).open(next)?;
    if let Some(before) = before {
        std::os::unix::fs::fchown(&file, Some(before.uid()), Some(before.gid()))?;
        file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(mode))?;
    }
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    Ok(fs::rename(next, path)?)
}

#[cfg(test)]
mod tests;
