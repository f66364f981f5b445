//! Finds the files of a data set, in a folder or in a list of names.

use std::io;
use std::path::{Path, PathBuf};

use glob::{MatchOptions, Pattern, glob_with};

use crate::Error;

/// Extensions of files with rows, by format. If a data set has several formats, only the first of these is read,
/// because the others describe or repeat it.
const FORMS: [&[&str]; 4] = [&["parquet"], &["jsonl", "ndjson"], &["json"], &["csv", "tsv"]];
/// Files that `datasets` writes beside the data.
const METADATA_FILES: [&str; 4] = ["dataset_dict.json", "dataset_info.json", "dataset_infos.json", "state.json"];
/// Additional extensions of compressed files.
const COMPRESSED_EXTENSIONS: [&str; 2] = [".gz", ".zst"];
/// Options for patterns: `*` matches neither hidden files nor `/`.
const MATCH: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: true };

/// Returns the files that a path refers to, sorted by name. The path can be
/// - a file,
/// - a folder with a data set, or a folder with such folders,
/// - a pattern such as `data/train-*.parquet`.
///
/// # Errors
/// If there are none.
pub fn files(path: &Path) -> Result<Vec<PathBuf>, Error> {
    let file = path.display().to_string();
    if path.is_dir() {
        let folder = Pattern::escape(file.trim_end_matches('/'));
        let below = |pattern: &str| matched(&format!("{folder}/{pattern}")).map(data_files).unwrap_or_default();
        let found = Some(below("*")).filter(|found| !found.is_empty()).unwrap_or_else(|| below("*/*"));
        return if found.is_empty() { Err(without_rows(path, &file)) } else { Ok(found) };
    }
    match path.metadata() {
        Ok(_) => Ok(vec![path.to_owned()]),
        Err(missing) if !is_pattern(&file) => Err(Error::File { file, problem: missing }),
        Err(_) => match matched(&file) {
            Ok(found) if found.is_empty() => {
                Err(Error::File { file, problem: io::Error::new(io::ErrorKind::NotFound, "no file matches") })
            }
            other => other.map_err(|problem| Error::File { file, problem }),
        },
    }
}

/// Returns the error for a folder without files of rows.
fn without_rows(folder: &Path, name: &str) -> Error {
    let convert = |set: &str| {
        format!(
            "write it as Parquet, as in `python3 -c \"import datasets; datasets.load_from_disk('FILE'){set}.to_parquet('rows.parquet')\"`"
        )
    };
    match ["dataset_dict.json", "state.json"].map(|about| folder.join(about).exists()) {
        [true, _] => Error::form(name, "a folder saved by `datasets`", &convert("['train']")),
        [_, true] => Error::form(name, "a folder saved by `datasets`", &convert("")),
        _ => {
            let hint = "name the files, or a folder with files whose names end in .parquet, .jsonl, .json or .csv";
            Error::form(name, "a folder without data files", hint)
        }
    }
}

/// Selects the files with the requested rows from the names in a data set. `wanted` is a file, a folder or a pattern;
/// empty selects all.
///
/// # Errors
/// If no file matches, if files are missing, or if `wanted` is empty and there are several sets of rows to choose from.
pub fn choose(names: &[String], wanted: &str) -> Result<Vec<String>, String> {
    let pattern = Pattern::new(wanted).map_err(|error| format!("{wanted}: {error}"))?;
    let is_wanted =
        |name: &&String| wanted.is_empty() || pattern.matches_with(name, MATCH) || Path::new(name).starts_with(wanted);
    let mut found = data_files(names.iter().filter(is_wanted).map(PathBuf::from).collect());
    found.sort();
    let found: Vec<String> = found.iter().map(|name| name.display().to_string()).collect();
    let mut sets: Vec<&str> = found.iter().map(|name| parts(name).0).collect();
    sets.dedup();
    let held = |set: &str| names.iter().filter(|name| parts(name).0 == set).count();
    let is_part = |name: &&String| parts(name).1.is_some_and(|all| held(parts(name).0) < all);
    match found.iter().find(is_part) {
        _ if found.is_empty() => Err("it has no matching data files".to_owned()),
        _ if wanted.is_empty() && sets.len() > 1 => {
            Err(format!("it has {}: append one of them to the name, as in /{}*", sets.join(", "), sets[0]))
        }
        Some(name) if name != wanted => Err(format!("some files of {} are missing", parts(name).0)),
        _ => Ok(found),
    }
}

/// True if this is the name of a file with rows.
pub fn is_data(name: &Path) -> bool {
    form(name).is_some()
}

/// Returns the index of the file's format in [`FORMS`].
fn form(name: &Path) -> Option<usize> {
    let name = name.file_name()?.to_str()?.to_ascii_lowercase();
    if METADATA_FILES.contains(&name.as_str()) {
        return None;
    }
    let name = COMPRESSED_EXTENSIONS.iter().find_map(|packed| name.strip_suffix(packed)).unwrap_or(&name);
    let (_, extension) = name.rsplit_once('.')?;
    FORMS.iter().position(|form| form.contains(&extension))
}

/// Keeps the files of the preferred format.
fn data_files(mut files: Vec<PathBuf>) -> Vec<PathBuf> {
    let first = files.iter().filter_map(|file| form(file)).min();
    files.retain(|file| first.is_some() && form(file) == first);
    files
}

fn is_pattern(name: &str) -> bool {
    name.contains(['*', '?', '['])
}

fn matched(pattern: &str) -> io::Result<Vec<PathBuf>> {
    let paths = glob_with(pattern, MATCH).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    let files = paths.filter(|path| path.as_ref().map_or(true, |path| path.is_file()));
    files.map(|path| path.map_err(io::Error::from)).collect()
}

/// Returns the set that a file belongs to, and its number of parts: `train` and 5 for `train-00000-of-00005.parquet`.
fn parts(name: &str) -> (&str, Option<usize>) {
    let number = |text: &str| text.len() == 5 && text.bytes().all(|byte| byte.is_ascii_digit());
    let stem = name.rfind('/').map_or(0, |slash| slash + 1);
    let stem = name[stem..].find('.').map_or(name, |dot| &name[..stem + dot]);
    if let Some((before, behind)) = stem.rsplit_once("-of-")
        && let Some((set, part)) = before.rsplit_once('-')
        && let Some(all) = behind.get(..5)
        && number(part)
        && number(all)
    {
        return (set, all.parse().ok());
    }
    (stem, None)
}

#[cfg(test)]
mod tests;
