//! Tells the splits of a data set in a folder apart, by the names of its files.
//!
//! Other names than those of splits say nothing: `1.jsonl` and `2.jsonl` are usually parts of the same rows.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use crate::files::SetPart;

/// The names that make a file or a folder a split.
const SPLIT_NAMES: [&str; 4] = ["train", "test", "validation", "dev"];
/// The words that the package `datasets` takes for splits, anywhere in a name (`SPLIT_KEYWORDS` in data_files.py).
const SPLIT_WORDS: [&str; 10] =
    ["train", "training", "validation", "valid", "dev", "val", "test", "testing", "eval", "evaluation"];

/// Returns a pattern for each split among the files of a folder, relative to that folder.
pub fn split_patterns(folder: &Path, files: &[PathBuf]) -> Vec<String> {
    let depth = path_names(folder).len();
    let paths = Vec::from_iter(files.iter().map(|file| path_names(file).into_iter().skip(depth).collect::<Vec<_>>()));
    // `unit_test.jsonl` beside `dev_tools.jsonl` is an ordinary folder
    let has_train = paths.iter().flatten().flat_map(|name| split_words(name)).any(is_train);

    let mut patterns = BTreeMap::<String, Vec<String>>::new();
    for names in &paths {
        let [folders @ .., name] = &names[..] else { continue };
        let Some((_, extension)) = name.rsplit_once('.') else { continue };
        let by_words = || find_by_words(names).filter(|_| has_train).map(|split| (split, (*name).to_owned()));
        let Some((split, name_pattern)) = find_by_name(folders, name, extension).or_else(by_words) else { continue };

        // a split may be spread over files, or over folders such as one for each language
        let own = Vec::from_iter(folders.iter().map(|folder| (*folder).to_owned()).chain([name_pattern]));
        let shared = patterns.entry(split).or_insert_with(|| own.clone());
        for (index, (shared, own)) in shared.iter_mut().zip(&own).enumerate() {
            if shared != own {
                let word = split_words(own).find(|word| shared.contains(word));
                let start = word.map_or_else(|| "*".to_owned(), |word| format!("*{word}*"));
                *shared = if index < folders.len() { start } else { format!("{start}.{extension}") };
            }
        }
    }

    patterns.values().map(|names| names.join("/")).collect()
}

/// Returns the split of a file whose name or folder is that of a split, and a pattern for that split's files.
fn find_by_name(folders: &[&str], name: &str, extension: &str) -> Option<(String, String)> {
    let is_split = |name: &str| SPLIT_NAMES.iter().any(|split| split.eq_ignore_ascii_case(name));
    if let Some(folder) = folders.iter().map(|folder| folder.trim_start_matches("split=")).find(|name| is_split(name)) {
        return Some((folder.to_lowercase(), format!("*.{extension}")));
    }

    match SetPart::parse(name) {
        // with the digit, the pattern for `test` leaves `test-hard` out
        SetPart { set, parts: Some(_) } => Some((set.to_lowercase(), format!("{set}-[0-9]*.{extension}"))),
        SetPart { set, .. } if is_split(set) => Some((set.to_lowercase(), format!("{set}.*{extension}"))),
        SetPart { .. } => None,
    }
}

/// Returns the split that the words in a path name, as in `prefs_val.jsonl` or `test.parquet/part-0.parquet`.
fn find_by_words(names: &[&str]) -> Option<String> {
    let words = names.iter().flat_map(|name| split_words(name));
    let mut words = Vec::from_iter(words.map(|word| if is_train(word) { "train".into() } else { word.to_lowercase() }));
    words.dedup();
    (!words.is_empty()).then(|| words.join(" "))
}

fn split_words(name: &str) -> impl Iterator<Item = &str> {
    let words = name.split(|letter: char| "-._ =".contains(letter) || letter.is_ascii_digit());
    words.filter(|word| SPLIT_WORDS.iter().any(|known| known.eq_ignore_ascii_case(word)))
}

fn is_train(word: &str) -> bool {
    word.to_lowercase().starts_with("train")
}

fn path_names(path: &Path) -> Vec<&str> {
    let names = path.components().filter(|component| matches!(component, Component::Normal(_)));
    names.map(|name| name.as_os_str().to_str().unwrap_or_default()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patterns(files: &str) -> String {
        let files = Vec::from_iter(files.split(' ').map(|file| Path::new("eval/data").join(file)));
        split_patterns(Path::new("eval/data"), &files).join(" ")
    }

    #[test]
    fn the_words_of_datasets_are_splits_beside_a_train() {
        for (files, expected) in [
            ("train.jsonl val.jsonl", "train.*jsonl val.jsonl"),
            ("hh.train.jsonl hh.test.jsonl", "hh.test.jsonl hh.train.jsonl"),
            ("Training.csv testing.csv", "testing.csv Training.csv"),
            ("train-0.jsonl train-1.jsonl eval0.jsonl", "eval0.jsonl *train*.jsonl"),
            ("eval_train.jsonl eval_test.jsonl", "eval_test.jsonl eval_train.jsonl"),
            ("split=train/a.csv split=val/a.csv", "split=train/*.csv split=val/a.csv"),
            ("train.json/a.json train.json/b.json test.json/a.json", "test.json/a.json train.json/*.json"),
        ] {
            assert_eq!(patterns(files), expected);
        }
    }

    #[test]
    fn ordinary_folders_have_at_most_one_split() {
        for files in [
            "unit_test.jsonl dev_tools.jsonl",
            "train.jsonl train_hard.jsonl training-2.jsonl",
            "train.jsonl values.jsonl latest.jsonl",
            "constraints.jsonl val.jsonl eval.jsonl",
            "train/a.jsonl train/unit_test.jsonl",
        ] {
            assert!(!patterns(files).contains(' '), "{files}");
        }
    }
}
