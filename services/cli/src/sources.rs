//! Finds input files: files, folders and patterns on disk, and datasets of the hub.

use std::path::{Path, PathBuf};

use anyhow::{Error, Result, anyhow};
use checkpoint::HubOptions;
use records::Rows;

/// Returns the files for each name, in order: a file, a folder, a pattern, or `owner/name` for a dataset of the hub.
pub(crate) fn files(names: &[PathBuf], hub: &HubOptions) -> Result<Vec<PathBuf>> {
    files_or(names, hub, "")
}

/// Does the same. Of a dataset of the hub whose name selects no files, it takes those that match `default_pattern`.
pub(crate) fn files_or(names: &[PathBuf], hub: &HubOptions, default_pattern: &str) -> Result<Vec<PathBuf>> {
    let files = names.iter().map(|name| match on_hub(name) {
        Some(data_set) => fetched(data_set, hub, default_pattern),
        None => records::files(name).map_err(|error| match error {
            records::Error::File { .. } => anyhow!("cannot open {error}"),
            other => Error::new(other),
        }),
    });
    let files = files.collect::<Result<Vec<_>>>()?.concat();
    let is_table = |file: &&PathBuf| {
        let is_parquet = file.extension().is_some_and(|extension| extension == "parquet");
        !is_parquet && file.is_file() && Rows::open(file).is_ok_and(|rows| rows.is_table())
    };
    files.iter().filter(is_table).for_each(|file| tell_of_table(&file.display().to_string()));
    Ok(files)
}

/// Warns that a file is read as a table, because its format can only be guessed.
pub(crate) fn tell_of_table(file: &str) {
    tracing::warn!("{file} is read as CSV or TSV: its first line names the columns");
}

/// Returns the name of a dataset if `name` can be one: it starts with `hf://`, or nothing on disk matches it.
fn on_hub(name: &Path) -> Option<&str> {
    let text = name.to_str()?;
    if let Some(name) = text.strip_prefix("hf://") {
        return Some(name.strip_prefix("datasets/").unwrap_or(name));
    }
    let (owner, rest) = text.split_once('/')?;
    let repository = rest.split('/').next().unwrap_or(rest);
    let is_plain = |part: &str| !part.is_empty() && !part.starts_with(['.', '~']) && !part.contains(['*', '?', '[']);
    let is_path = Path::new(owner).exists() || records::is_data(Path::new(repository));
    (is_plain(owner) && is_plain(repository) && !is_path).then_some(text)
}

/// Downloads files of a dataset: `owner/name`, optionally with `@revision`, and with a file, folder or pattern after
/// it.
fn fetched(name: &str, hub: &HubOptions, default_pattern: &str) -> Result<Vec<PathBuf>> {
    let end = name.match_indices('/').nth(1).map_or(name.len(), |(end, _)| end);
    let (repository, files) = name.split_at(end);
    let (repository, revision) = match repository.split_once('@') {
        Some((repository, revision)) => (repository, Some(revision.to_owned())),
        None => (repository, None),
    };
    let files = Some(files.trim_matches('/')).filter(|files| !files.is_empty()).unwrap_or(default_pattern);
    // --revision applies to the model, not to datasets
    let hub = HubOptions { revision, ..hub.clone() };
    Ok(checkpoint::data_set(repository, &hub, |names| records::choose(names, files))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_paths_are_not_looked_up_on_the_hub() {
        let on_hub = |name: &'static str| on_hub(Path::new(name));
        for name in
            ["rows.jsonl", "/owner/name", "./owner/name", "src/name", "owner/rows.jsonl.gz", "owner/*", "owner/"]
        {
            assert_eq!(on_hub(name), None, "{name}");
        }
        assert_eq!(on_hub("owner/name@v1/data/*.parquet"), Some("owner/name@v1/data/*.parquet"));
        assert_eq!(on_hub("hf://datasets/src/name"), Some("src/name"));
        assert_eq!(on_hub("hf://src/name"), Some("src/name"));
    }
}
