//! API keys in a TOML file that people edit too. A change rewrites only the table of its key. The file is replaced
//! atomically, so a gateway reads either the old or the new version.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use gateway::tenants::{KeyFile, StoredPolicy};
use runtime::config;

/// Mode of a new file: only the owner may read the keys.
const NEW_FILE_MODE: u32 = 0o600;

/// Changes, adds or removes a policy. `change` receives the current one, if there is one, and returns the new one.
pub(super) fn change<P: StoredPolicy>(
    path: &Path,
    id: &P::Name,
    change: impl Fn(Option<P>) -> Result<Option<P>>,
) -> Result<()> {
    // A symbolic link is followed, so that it is not replaced by a file.
    let path = &path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let _lock = lock_folder(path)?;

    let text = if path.exists() { config::read(path)? } else { String::new() };
    let mut keys: KeyFile = config::parse(path, &text)?;
    let old = P::table(&mut keys).remove(id);
    let changed = match (change(old.clone())?, old) {
        (Some(policy), _) => {
            let table = render_table(id, policy.clone())?;
            P::table(&mut keys).insert(id.clone(), policy);
            replace_table(&text, &table, &table)
        }
        (None, Some(old)) => replace_table(&text, &render_table(id, old)?, ""),
        (None, None) => return Ok(()),
    };

    // Without a `keys` table, gateways would take the file for one emptied by accident.
    let lacks_keys_table = toml::from_str::<toml::Table>(&changed).is_ok_and(|table| !table.contains_key("keys"));
    let changed = if lacks_keys_table { format!("{}[keys]\n", changed.trim_start_matches('\n')) } else { changed };

    // The edit was made on text, so check that it has the intended meaning.
    let is_equivalent = config::parse::<KeyFile>(path, &changed).is_ok_and(|parsed| parsed == keys);
    ensure!(
        is_equivalent,
        "{}: cannot rewrite the {} {id} as it is formatted: edit the file by hand",
        path.display(),
        P::NOUN
    );
    replace_file(path, &changed).with_context(|| format!("cannot write {}", path.display()))
}

/// Locks the folder of a file against other writers. A lock on the file would not do, because the file gets replaced.
fn lock_folder(path: &Path) -> Result<File> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let lock = File::open(folder).and_then(|folder| folder.lock().map(|()| folder));
    lock.with_context(|| folder.display().to_string())
}

/// Formats a policy as a table of TOML, which begins with its header.
fn render_table<P: StoredPolicy>(id: &P::Name, policy: P) -> Result<String> {
    let mut file = KeyFile::default();
    P::table(&mut file).insert(id.clone(), policy);
    Ok(toml::to_string(&file)?.trim().trim_start_matches("[keys]").trim().to_owned())
}

/// Replaces the table in the text that has the header of `like`, or appends it. An empty table removes it.
fn replace_table(text: &str, like: &str, table: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let header = like.lines().next().unwrap_or_default();
    let subtable_prefix = format!("{}.", header.trim_end_matches(']'));

    let Some(start) = lines.iter().position(|line| line.trim_end() == header) else {
        let before = text.trim_end_matches('\n');
        let separator = if before.is_empty() { "" } else { "\n\n" };
        return format!("{before}{separator}{table}\n");
    };

    let next_table =
        lines.iter().skip(start + 1).position(|line| line.starts_with('[') && !line.starts_with(&subtable_prefix));
    let mut end = next_table.map_or(lines.len(), |offset| start + 1 + offset);
    // Comments before the next table belong to that table.
    while next_table.is_some() && lines.get(end - 1).is_some_and(|line| line.is_empty() || line.starts_with('#')) {
        end -= 1;
    }

    let table = (!table.is_empty()).then_some(table);
    let parts = lines[..start].iter().copied().chain(table).chain(lines[end..].iter().copied());
    parts.collect::<Vec<_>>().join("\n").trim_end().to_owned() + "\n"
}

/// Replaces the file atomically and keeps its owner and mode. Removes the temporary file on failure.
fn replace_file(path: &Path, text: &str) -> Result<()> {
    let temporary = path.with_extension("new");
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(error).with_context(|| temporary.display().to_string());
        }
        _ => {}
    }

    write_and_rename(path, &temporary, text).inspect_err(|_| drop(fs::remove_file(&temporary)))
}

/// Writes the text to `temporary`, and renames that to `path`.
fn write_and_rename(path: &Path, temporary: &Path, text: &str) -> Result<()> {
    let original = fs::metadata(path).ok();
    let mut file = OpenOptions::new().write(true).create_new(true).mode(NEW_FILE_MODE).open(temporary)?;
    if let Some(original) = original {
        fchown(&file, Some(original.uid()), Some(original.gid()))?;
        file.set_permissions(Permissions::from_mode(original.mode()))?;
    }

    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    Ok(fs::rename(temporary, path)?)
}

#[cfg(test)]
mod tests;
