//! Tells the splits of a data set in a folder apart, by the names of its files.
//!
//! Other names than those of splits say nothing: `1.jsonl` and `2.jsonl` are usually parts of the same rows.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use crate::files::SetPart;

/// The names that make a file or a folder a split.
const SPLIT_NAMES: [&str; 4] = ["train", "test", "validation", "dev"];

/// Returns a pattern for each split among the files of a folder, relative to that folder.
pub fn split_patterns(folder: &Path, files: &[PathBuf]) -> Vec<String> {
    let depth = path_names(folder).len();
    let mut patterns = BTreeMap::<&str, (Vec<&str>, String)>::new();
    for file in files {
        let names = path_names(file);
        let Some([folders @ .., name]) = names.get(depth..) else { continue };
        let Some((split, name_pattern)) = find_split(folders, name) else { continue };

        // a split may be spread over folders, such as one for each language
        let (shared, _) = patterns.entry(split).or_insert_with(|| (folders.to_vec(), name_pattern));
        for (shared, own) in shared.iter_mut().zip(folders) {
            if shared != own {
                *shared = "*";
            }
        }
    }

    patterns.values().map(|(folders, name)| [&folders[..], &[name.as_str()]].concat().join("/")).collect()
}

/// Returns the split of a file, and a pattern for the names of that split's files.
fn find_split<'a>(folders: &[&'a str], name: &'a str) -> Option<(&'a str, String)> {
    let is_split = |name: &str| SPLIT_NAMES.iter().any(|split| split.eq_ignore_ascii_case(name));
    let (_, extension) = name.rsplit_once('.')?;
    if let Some(folder) = folders.iter().copied().find(|folder| is_split(folder.trim_start_matches("split="))) {
        return Some((folder, format!("*.{extension}")));
    }

    match SetPart::parse(name) {
        // with the digit, the pattern for `test` leaves `test-hard` out
        SetPart { set, parts: Some(_) } => Some((set, format!("{set}-[0-9]*.{extension}"))),
        SetPart { set, .. } if is_split(set) => Some((set, format!("{set}.*{extension}"))),
        SetPart { .. } => None,
    }
}

fn path_names(path: &Path) -> Vec<&str> {
    let names = path.components().filter(|component| matches!(component, Component::Normal(_)));
    names.map(|name| name.as_os_str().to_str().unwrap_or_default()).collect()
}
