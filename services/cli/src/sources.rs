//! Finds input files: files, folders and patterns on disk, and datasets of the hub.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Error, Result, anyhow, ensure};
use checkpoint::HubOptions;
use records::Rows;

/// The work that reads the files. It decides whether a folder of `assay decontaminate` is read with its removed rows.
#[derive(Clone, Copy)]
pub(crate) enum Run<'a> {
    /// A run that continues only with the files that it began with. The function looks up their hashes, which few
    /// inputs need.
    Whole(&'a dyn Fn() -> Vec<String>),
    /// One of several parts. All must divide the same rows, whichever release runs them and wherever they write.
    Part,
}

/// Returns the files for each name, in order: a file, a folder, a pattern, or `owner/name` for a dataset of the hub.
pub(crate) fn files(names: &[PathBuf], hub: &HubOptions) -> Result<Vec<PathBuf>> {
    files_of_run(names, hub, Run::Whole(&Vec::new))
}

/// Works like [`files`]. If the name of a dataset selects no files itself, those that match `default_pattern` are used.
#[cfg(feature = "research")]
pub(crate) fn files_with_default_pattern(
    names: &[PathBuf],
    hub: &HubOptions,
    default_pattern: &str,
) -> Result<Vec<PathBuf>> {
    find(names, hub, default_pattern, Run::Whole(&Vec::new))
}

/// Works like [`files`], for a run that must fit earlier work.
pub(crate) fn files_of_run(names: &[PathBuf], hub: &HubOptions, run: Run<'_>) -> Result<Vec<PathBuf>> {
    find(names, hub, "", run)
}

/// Refuses each folder with several splits, unless a run has begun with its files. `stored_hashes` looks up the hashes
/// of that run.
#[cfg(feature = "research")]
pub(crate) fn check_splits(names: &[PathBuf], stored_hashes: &dyn Fn() -> Vec<String>) -> Result<()> {
    names.iter().try_for_each(|name| check_splits_in(Path::new(""), name, stored_hashes))
}

/// Works like [`check_splits`], for one name that is relative to `base`.
#[cfg(feature = "research")]
pub(crate) fn check_splits_in(base: &Path, name: &Path, stored_hashes: &dyn Fn() -> Vec<String>) -> Result<()> {
    let folder = base.join(name);
    let files = if folder.is_dir() { records::files(&folder).unwrap_or_default() } else { Vec::new() };
    let patterns = records::split_patterns(&folder, &files);
    if patterns.len() < 2 {
        return Ok(());
    }

    // a pattern would get past that check
    check_not_versioned(&folder, &files)?;

    let quote = |pattern: &String| format!("'{}'", name.join(pattern).display());
    let patterns = Vec::from_iter(patterns.iter().map(|split| Vec::from_iter(split.iter().map(quote)).join(" ")));
    let problem = format!("{} has several splits", folder.display());
    let advice = format!("name one of them, as {}", patterns.join(" or "));
    ensure!(are_stored(&files, &stored_hashes()), "{problem}: {advice}");
    tracing::warn!("{problem}, and the run in --output began with all: for a new run, {advice}");
    Ok(())
}

/// True if a run with these hashes began with all the files.
fn are_stored(files: &[impl AsRef<Path>], hashes: &[String]) -> bool {
    !hashes.is_empty()
        && files.iter().all(|file| records::sha256(file.as_ref()).is_ok_and(|hash| hashes.contains(&hash)))
}

fn find(names: &[PathBuf], hub: &HubOptions, default_pattern: &str, run: Run<'_>) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for name in names {
        match dataset_name(name) {
            Some(dataset) => files.extend(download(dataset, hub, default_pattern)?),
            None => files.extend(find_on_disk(name, run)?),
        }
    }

    for file in files.iter().filter(|file| !records::is_table_name(file) && is_table(file)) {
        warn_of_table(&file.display().to_string());
    }
    Ok(files)
}

/// Warns that a file is read as a table, although its name does not say so.
pub(crate) fn warn_of_table(file: &str) {
    tracing::warn!("{file} is read as CSV or TSV: its first line names the columns");
}

/// Returns true for a regular file with CSV or TSV. A pipe is not opened, because that would consume its start.
fn is_table(file: &Path) -> bool {
    let is_parquet = file.extension().is_some_and(|extension| extension == "parquet");
    !is_parquet && file.is_file() && Rows::open(file).is_ok_and(|rows| rows.is_table())
}

fn find_on_disk(name: &Path, run: Run<'_>) -> Result<Vec<PathBuf>> {
    let mut files = records::files(name).map_err(|error| match error {
        records::Error::File { .. } => anyhow!("cannot open {error}"),
        other => Error::new(other),
    })?;

    if name.is_dir() {
        check_not_versioned(name, &files)?;
    }

    let leftovers = Vec::from_iter(files.iter().filter(|file| is_left_by_decontamination(file)));
    if !name.is_dir() || leftovers.iter().all(|file| is_empty_leftover(file)) {
        return Ok(files);
    }

    let folder = name.display();
    let Run::Whole(stored_hashes) = run else {
        tracing::warn!(
            "{folder}: --part also divides removed.jsonl and matches.jsonl; to leave the removed rows out, pass \
             {folder}/clean.jsonl to every part, also to those that have run"
        );
        return Ok(files);
    };

    if are_stored(&leftovers, &stored_hashes()) {
        tracing::warn!(
            "{folder}: the run in --output began with removed.jsonl and matches.jsonl, so it still reads them; to leave \
             the removed rows out, choose another --output"
        );
    } else {
        files.retain(|file| !is_left_by_decontamination(file));
        tracing::warn!(
            "{folder}: clean.jsonl is read without removed.jsonl and matches.jsonl; to read all three, pass \
             '{folder}/*.jsonl'"
        );
    }
    Ok(files)
}

/// Refuses a folder that is a Delta or Iceberg table, holds one, or is a part of one. Only its log tells which rows exist.
fn check_not_versioned(folder: &Path, files: &[PathBuf]) -> Result<()> {
    let roots = files.iter().filter_map(|file| file.ancestors().nth(1 + records::partitions(file).count()));
    for root in BTreeSet::from_iter(roots.chain([folder])) {
        ensure!(
            !root.join("_delta_log").is_dir(),
            "{0} is a Delta table, whose files also hold deleted rows: write its current rows as Parquet, as in `python3 \
             -c \"import deltalake; deltalake.DeltaTable('{0}').to_pandas().to_parquet('rows.parquet')\"`",
            root.display()
        );

        let root = root.canonicalize().unwrap_or_default();
        let table = root.parent().filter(|_| root.ends_with("data")).unwrap_or(&root);
        let mut logs = table.join("metadata").read_dir().into_iter().flatten().flatten();
        // as in `00001-5e1f.metadata.json` or `v1.metadata.json`
        let is_log =
            |name: &str| name.contains(".metadata.json") && name.trim_start_matches('v').starts_with(char::is_numeric);
        ensure!(
            !logs.any(|log| is_log(&log.file_name().to_string_lossy())),
            "{} is an Iceberg table, whose files also hold deleted rows: write its current rows as Parquet, as with \
             `table.scan().to_pandas().to_parquet('rows.parquet')` in PyIceberg",
            table.display()
        );
    }
    Ok(())
}

/// True for the files beside the clean rows of `assay decontaminate`.
fn is_left_by_decontamination(file: &Path) -> bool {
    const OUTPUTS: [&str; 3] = ["clean.jsonl", "removed.jsonl", "matches.jsonl"];
    OUTPUTS[1..].iter().any(|name| file.ends_with(name))
        && OUTPUTS.iter().all(|name| file.with_file_name(name).exists())
}

/// True for such a file without rows. It stays in the list, because an interrupted job continues only with the same files.
pub(crate) fn is_empty_leftover(file: &Path) -> bool {
    is_left_by_decontamination(file) && file.metadata().is_ok_and(|metadata| metadata.len() == 0)
}

/// Returns the name of a dataset if `name` can be one: it starts with `hf://`, or nothing on disk matches it.
fn dataset_name(name: &Path) -> Option<&str> {
    let text = name.to_str()?;
    if let Some(name) = text.strip_prefix("hf://") {
        return Some(name.strip_prefix("datasets/").unwrap_or(name));
    }

    let (owner, rest) = text.split_once('/')?;
    let repository = rest.split('/').next().unwrap_or(rest);
    let is_hub_name = |part: &str| !part.is_empty() && !part.starts_with(['.', '~']) && !part.contains(['*', '?', '[']);
    let is_path = Path::new(owner).exists() || records::is_data(Path::new(repository));

    (is_hub_name(owner) && is_hub_name(repository) && !is_path).then_some(text)
}

/// Downloads files of a dataset. `name` is `owner/name[@revision][/pattern]`; the pattern may be a file or a folder.
fn download(name: &str, hub: &HubOptions, default_pattern: &str) -> Result<Vec<PathBuf>> {
    let second_slash = name.match_indices('/').nth(1).map_or(name.len(), |(index, _)| index);
    let (repository, pattern) = name.split_at(second_slash);
    let (repository, revision) = match repository.split_once('@') {
        Some((repository, revision)) => (repository, Some(revision.to_owned())),
        None => (repository, None),
    };
    let pattern = match pattern.trim_matches('/') {
        "" => default_pattern,
        pattern => pattern,
    };

    // --revision applies to the model, not to datasets
    let hub = HubOptions { revision, ..hub.clone() };
    Ok(checkpoint::locate_data_set(repository, &hub, |names| records::choose(names, pattern))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_iceberg_table_is_refused_by_any_of_its_folders() {
        let table = tempfile::tempdir().unwrap();
        let write = |name: &str| {
            let file = table.path().join(name);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, "{}").unwrap();
        };
        let find = |name: &str| find_on_disk(&table.path().join(name), Run::Part);

        write("data/day=1/00000.parquet");
        write("metadata/notes.metadata.json");
        assert_eq!(find("data").unwrap().len(), 1);

        write("metadata/00001-5e1f.metadata.json");
        for name in ["", "data", "data/day=1"] {
            assert!(find(name).unwrap_err().to_string().contains("is an Iceberg table"), "{name}");
        }
    }

    #[test]
    fn local_paths_are_not_looked_up_on_the_hub() {
        let dataset = |name: &'static str| dataset_name(Path::new(name));

        for name in
            ["rows.jsonl", "/owner/name", "./owner/name", "src/name", "owner/rows.jsonl.gz", "owner/*", "owner/"]
        {
            assert_eq!(dataset(name), None, "{name}");
        }
        assert_eq!(dataset("owner/name@v1/data/*.parquet"), Some("owner/name@v1/data/*.parquet"));
        assert_eq!(dataset("hf://datasets/src/name"), Some("src/name"));
        assert_eq!(dataset("hf://src/name"), Some("src/name"));
    }
}
