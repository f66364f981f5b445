//! Finds the files of a data set, in a folder or in a list of names.

use std::io;
use std::path::{Path, PathBuf};

use glob::{MatchOptions, Pattern, glob_with};

use crate::Error;

/// The set of rows that a file belongs to.
pub(crate) struct SetPart<'a> {
    pub(crate) set: &'a str,
    /// Number of files in the set, if the name states it.
    pub(crate) parts: Option<usize>,
}

/// Extensions of files with rows, by format. If a data set has several formats, only the first of these is read,
/// because the others describe or repeat it.
const EXTENSIONS_BY_FORMAT: [&[&str]; 4] = [&["parquet"], &["jsonl", "ndjson"], &["json"], &["csv", "tsv"]];
/// Files that `datasets` writes beside the data.
const METADATA_FILES: [&str; 4] = ["dataset_dict.json", "dataset_info.json", "dataset_infos.json", "state.json"];
/// Additional extensions of compressed files.
const COMPRESSED_EXTENSIONS: [&str; 2] = [".gz", ".zst"];
/// Maximum number of nested folders `name=value` that are searched.
const MAX_PARTITION_LEVELS: usize = 8;
/// Options for patterns: `*` matches neither hidden files nor `/`.
pub(crate) const MATCH_OPTIONS: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: true };

/// Returns the files that a path refers to, sorted by name. The path can be
/// - a file,
/// - a folder with a data set, a folder with such folders, or a partitioned table,
/// - a pattern such as `data/train-*.parquet`.
///
/// # Errors
/// If there are none.
pub fn files(path: &Path) -> Result<Vec<PathBuf>, Error> {
    let file = path.display().to_string();
    if path.is_dir() {
        let folder = Pattern::escape(file.trim_end_matches('/'));
        let files_matching =
            |pattern: &str| matching_files(&format!("{folder}/{pattern}")).map(data_files).unwrap_or_default();
        let partitioned = (2..=MAX_PARTITION_LEVELS).map(|levels| "*=*/".repeat(levels) + "*");
        let patterns = ["*", "*/*"].map(str::to_owned).into_iter().chain(partitioned);
        let found = patterns.map(|pattern| files_matching(&pattern)).find(|found| !found.is_empty());
        return found.ok_or_else(|| no_rows_error(path, &file));
    }

    match path.metadata() {
        Ok(_) => Ok(vec![path.to_owned()]),
        Err(missing) if !is_pattern(&file) => Err(Error::File { file, problem: missing }),
        Err(_) => match matching_files(&file) {
            Ok(found) if found.is_empty() => {
                Err(Error::File { file, problem: io::Error::new(io::ErrorKind::NotFound, "no file matches") })
            }
            other => other.map_err(|problem| Error::File { file, problem }),
        },
    }
}

/// Returns the files of all formats in a folder and in its subfolders, except `.json` files, which are often reports.
pub(crate) fn all_data_files(folder: &Path) -> Vec<PathBuf> {
    let folder = Pattern::escape(folder.display().to_string().trim_end_matches('/'));
    let found = ["*", "*/*"].into_iter().flat_map(|pattern| matching_files(&format!("{folder}/{pattern}"))).flatten();
    found.filter(|file| is_data(file) && file.extension().is_some_and(|extension| extension != "json")).collect()
}

/// Returns the error for a folder without files of rows.
fn no_rows_error(folder: &Path, name: &str) -> Error {
    let convert = |set: &str| {
        format!(
            "write it as Parquet, as in `python3 -c \"import datasets; datasets.load_from_disk('FILE'){set}.to_parquet('rows.parquet')\"`"
        )
    };

    match ["dataset_dict.json", "state.json"].map(|file_name| folder.join(file_name).exists()) {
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
    let is_wanted = |name: &&String| {
        wanted.is_empty() || pattern.matches_with(name, MATCH_OPTIONS) || Path::new(name).starts_with(wanted)
    };
    let mut found = data_files(names.iter().filter(is_wanted).map(PathBuf::from).collect());
    found.sort();
    let found: Vec<String> = found.iter().map(|name| name.display().to_string()).collect();
    if found.is_empty() {
        return Err("it has no matching data files".to_owned());
    }

    let mut sets: Vec<&str> = found.iter().map(|name| SetPart::parse(name).set).collect();
    sets.dedup();
    if wanted.is_empty() && sets.len() > 1 {
        // `train*` would match `train_val` too
        let rest = if SetPart::parse(&found[0]).parts.is_some() { "-?????-of-*" } else { ".*" };
        return Err(format!("it has {}: append one of them to the name, as in /{}{rest}", sets.join(", "), sets[0]));
    }

    let lacks_parts = |name: &&String| {
        let SetPart { set, parts } = SetPart::parse(name);
        parts.is_some_and(|parts| names.iter().filter(|name| SetPart::parse(name).set == set).count() < parts)
    };
    match found.iter().find(lacks_parts) {
        Some(name) if name != wanted => Err(format!("some files of {} are missing", SetPart::parse(name).set)),
        _ => Ok(found),
    }
}

/// True if this is the name of a file with rows.
pub fn is_data(name: &Path) -> bool {
    format_rank(name).is_some()
}

/// Returns the index of the file's format in [`EXTENSIONS_BY_FORMAT`].
fn format_rank(name: &Path) -> Option<usize> {
    let name = name.file_name()?.to_str()?.to_ascii_lowercase();
    if METADATA_FILES.contains(&name.as_str()) {
        return None;
    }

    let name = COMPRESSED_EXTENSIONS.iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(&name);
    let (_, extension) = name.rsplit_once('.')?;
    EXTENSIONS_BY_FORMAT.iter().position(|extensions| extensions.contains(&extension))
}

/// Keeps the files of the preferred format.
fn data_files(mut files: Vec<PathBuf>) -> Vec<PathBuf> {
    let best_rank = files.iter().filter_map(|file| format_rank(file)).min();
    files.retain(|file| best_rank.is_some() && format_rank(file) == best_rank);
    files
}

fn is_pattern(name: &str) -> bool {
    name.contains(['*', '?', '['])
}

fn matching_files(pattern: &str) -> io::Result<Vec<PathBuf>> {
    let paths =
        glob_with(pattern, MATCH_OPTIONS).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    let files = paths.filter(|path| path.as_ref().map_or(true, |path| path.is_file()));
    files.map(|path| path.map_err(io::Error::from)).collect()
}

// === impl SetPart ===

impl<'a> SetPart<'a> {
    /// Parses the name of a file: `train-00000-of-00005.parquet` is one of 5 parts of `train`.
    pub(crate) fn parse(name: &'a str) -> Self {
        let name_start = name.rfind('/').map_or(0, |slash| slash + 1);
        let stem = name[name_start..].find('.').map_or(name, |dot| &name[..name_start + dot]);

        let is_number = |text: &str| text.len() == 5 && text.bytes().all(|byte| byte.is_ascii_digit());
        if let Some((before, after)) = stem.rsplit_once("-of-")
            && let Some((set, part)) = before.rsplit_once('-')
            && let Some(parts) = after.get(..5)
            && is_number(part)
            && is_number(parts)
        {
            return Self { set, parts: parts.parse().ok() };
        }
        Self { set: stem, parts: None }
    }
}

#[cfg(test)]
mod tests;
