//! Tells the splits of a data set in a folder apart, by the names of its files, and those in a file by their column.
//!
//! Other names than those of splits say nothing: `1.jsonl` and `2.jsonl` are usually parts of the same rows.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use glob::Pattern;

use crate::files::{MATCH_OPTIONS, SetPart, all_data_files};
use crate::rows::{Rows, Unparsed};

/// The names that make a file or a folder a split.
const SPLIT_NAMES: [&str; 4] = ["train", "test", "validation", "dev"];
/// The words that the package `datasets` takes for splits, anywhere in a name (`SPLIT_KEYWORDS` in data_files.py),
/// and those for held-out rows.
const SPLIT_WORDS: [&str; 13] = [
    "train", "training", "validation", "valid", "dev", "val", "test", "testing", "eval", "evaluation", "held",
    "heldout", "holdout",
];

/// Returns the patterns of each split in a folder, relative to that folder. `files` are those that are read. A split
/// whose patterns would match a file of another one gets the names of its files.
///
/// Files of other formats and in subfolders count too. Without them, `test.parquet` would be read in place of
/// `train.jsonl`.
pub fn split_patterns(folder: &Path, files: &[PathBuf]) -> Vec<Vec<String>> {
    let read = BTreeSet::from_iter(files);
    // looser names are often those of results, as in `eval/scores.jsonl` or `training_log.csv`
    let depth = path_names(folder).len();
    let is_split =
        |file: &Path| path_names(file).get(depth).is_some_and(|name| is_split_name(SetPart::parse(name).set));
    let others =
        Vec::from_iter(all_data_files(folder).into_iter().filter(|file| !read.contains(file) && is_split(file)));
    let all = patterns_of(folder, &[files, &others].concat());
    // a folder may keep old splits beside the file that is read
    if all == patterns_of(folder, &others) { Vec::new() } else { all }
}

/// Counts the rows of a file that its column `split` marks for training, and those that it marks as held out.
pub fn count_split_rows(file: &Path) -> (u64, u64) {
    let mut training = 0;
    let mut held_out = 0;
    for row in Rows::chain_files([Rows::open(file)].into_iter()).flat_map(Unparsed::parse) {
        let Ok(Some(split)) = row.get::<String>(row.find_column("split").unwrap_or("split")) else { continue };
        if split.to_lowercase().contains("train") {
            training += 1;
        } else if split_words(&split).next().is_some() {
            held_out += 1;
        }
    }
    (training, held_out)
}

fn patterns_of(folder: &Path, files: &[PathBuf]) -> Vec<Vec<String>> {
    let depth = path_names(folder).len();
    let paths = Vec::from_iter(files.iter().map(|file| path_names(file).into_iter().skip(depth).collect::<Vec<_>>()));
    // `unit_test.jsonl` beside `dev_tools.jsonl` is an ordinary folder
    let has_train = paths.iter().flatten().flat_map(|name| split_words(name)).any(is_train);

    let mut splits = BTreeMap::<String, BTreeMap<_, Vec<&str>>>::new();
    let mut members = Vec::new();
    for names in &paths {
        let [folders @ .., name] = &names[..] else { continue };
        let Some((_, extension)) = name.rsplit_once('.') else { continue };
        let by_words =
            || find_by_words(names).filter(|_| has_train).map(|split| (split, loose_pattern(name, extension)));
        let Some((split, name_pattern)) = find_by_name(folders, name, extension).or_else(by_words) else { continue };

        members.push((split.clone(), names.join("/")));

        // a split may be spread over folders, such as one for each language
        let named_folders = folders.iter().map(|folder| split_words(folder).next().map(|_| *folder));
        let form = (name_pattern, Vec::from_iter(named_folders));
        let shared = splits.entry(split).or_default().entry(form).or_insert_with(|| folders.to_vec());
        for (shared, own) in shared.iter_mut().zip(folders) {
            if shared != own {
                *shared = "*";
            }
        }
    }

    let pattern =
        |((name, _), folders): (&(String, _), &Vec<&str>)| [&folders[..], &[name.as_str()]].concat().join("/");
    splits
        .iter()
        .map(|(split, forms)| patterns_or_files(split, forms.iter().map(pattern).collect(), &members))
        .collect()
}

/// Returns the patterns of a split, or its files if the patterns match others. `members` are all splits and their files.
fn patterns_or_files(split: &str, patterns: Vec<String>, members: &[(String, String)]) -> Vec<String> {
    let (own, others): (Vec<_>, Vec<_>) = members.iter().partition(|(name, _)| name == split);
    let mut wildcards =
        patterns.iter().filter(|pattern| pattern.contains('*')).flat_map(|pattern| Pattern::new(pattern));
    let matches_others =
        wildcards.any(|pattern| others.iter().any(|(_, file)| pattern.matches_with(file, MATCH_OPTIONS)));
    if matches_others { own.into_iter().map(|(_, file)| file.clone()).collect() } else { patterns }
}

/// Returns a pattern for the files that differ from this one only in a number, or for all if its folder names the split.
fn loose_pattern(name: &str, extension: &str) -> String {
    if split_words(name).next().is_none() {
        return format!("*.{extension}");
    }
    match name[..name.len() - extension.len() - 1].trim_end_matches(|letter: char| letter.is_ascii_digit()) {
        stem if stem.len() + extension.len() + 1 < name.len() => format!("{stem}*[0-9].{extension}"),
        _ => name.to_owned(),
    }
}

/// Returns the split of a file whose name or folder is that of a split, and a pattern for that split's files.
fn find_by_name(folders: &[&str], name: &str, extension: &str) -> Option<(String, String)> {
    if let Some(folder) =
        folders.iter().map(|folder| folder.trim_start_matches("split=")).find(|name| is_split_name(name))
    {
        return Some((folder.to_lowercase(), format!("*.{extension}")));
    }

    match SetPart::parse(name) {
        // with the digit, the pattern for `test` leaves `test-hard` out
        SetPart { set, parts: Some(_) } => Some((set.to_lowercase(), format!("{set}-[0-9]*.{extension}"))),
        SetPart { set, .. } if is_split_name(set) => Some((set.to_lowercase(), format!("{set}.*{extension}"))),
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

fn is_split_name(name: &str) -> bool {
    SPLIT_NAMES.iter().any(|split| split.eq_ignore_ascii_case(name))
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
        Vec::from_iter(patterns_of(Path::new("eval/data"), &files).iter().map(|split| split.join("+"))).join(" ")
    }

    #[test]
    fn the_words_of_datasets_are_splits_beside_a_train() {
        for (files, expected) in [
            ("train.jsonl val.jsonl", "train.*jsonl val.jsonl"),
            ("hh.train.jsonl hh.test.jsonl", "hh.test.jsonl hh.train.jsonl"),
            ("Training.csv testing.csv", "testing.csv Training.csv"),
            ("train-0.jsonl train-1.jsonl eval0.jsonl", "eval*[0-9].jsonl train-*[0-9].jsonl"),
            ("eval_train.jsonl eval_test.jsonl", "eval_test.jsonl eval_train.jsonl"),
            ("split=train/a.csv split=val/a.csv", "split=train/*.csv split=val/*.csv"),
            ("train.csv training_x.csv held_out.csv", "held_out.csv train.*csv+training_x.csv"),
            ("train.json/a.json train.json/b.json test.json/a.json", "test.json/*.json train.json/*.json"),
            ("train-1.csv train-2.csv train-val-1.csv", "train-1.csv+train-2.csv train-val-*[0-9].csv"),
            ("training_x/0.csv training_x/val.csv", "training_x/0.csv training_x/val.csv"),
        ] {
            assert_eq!(patterns(files), expected);
        }
    }

    #[test]
    fn a_split_of_another_format_or_depth_counts_if_a_split_is_read() {
        for (names, splits) in [
            (["train.jsonl", "test.parquet", "notes.txt"], 2),
            (["train/a.jsonl", "val.jsonl", "notes.txt"], 2),
            (["train.jsonl", "test.parquet/a.parquet", "train.csv"], 2),
            (["pairs.jsonl", "train/a.jsonl", "test/a.jsonl"], 0),
            (["train.jsonl", "eval/scores.jsonl", "eval_results.csv"], 1),
            (["test.jsonl", "raw/train.csv", "training_log.csv"], 1),
        ] {
            let folder = tempfile::tempdir().unwrap();
            for file in names.map(|name| folder.path().join(name)) {
                std::fs::create_dir_all(file.parent().unwrap()).unwrap();
                std::fs::write(file, "").unwrap();
            }
            assert_eq!(split_patterns(folder.path(), &crate::files(folder.path()).unwrap()).len(), splits, "{names:?}");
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
