//! Finds the same comparison in several files of scores: by its id, or else by its position in the data.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use evaluate::ScoredComparison;
use serde_json::Value;

use super::results::Results;

/// Gives each comparison the same number, subset and prompt in all files. Returns those that any file has scored.
pub(super) fn match_rows(files: &mut [Results]) -> Result<Vec<ScoredComparison>> {
    let mut files = Vec::from_iter(files.iter_mut().filter(|file| !file.scored.is_empty()));
    // some benchmarks count their ids within each subset
    let keys: [RowKey; 2] =
        [|row| Some((id_text(row)?, String::new())), |row| Some((id_text(row)?, row.subset.clone()))];
    match keys.into_iter().find(|key| files.iter().all(|file| is_unique(&file.scored, *key))) {
        Some(key) => number_by_key(&mut files, key)?,
        None => number_by_position(&mut files)?,
    }

    let mut all_rows = BTreeMap::new();
    for file in &files {
        merge(&mut all_rows, file)?;
    }
    for file in files {
        file.scored.sort_by_key(|row| row.number);
        for row in &mut file.scored {
            let merged = &all_rows[&row.number];
            row.subset.clone_from(&merged.subset);
            row.prompt_of = merged.prompt_of;
        }
    }
    Ok(all_rows.into_values().collect())
}

/// A function that returns the id and the subset that identify a row; None if it has no id.
type RowKey = fn(&ScoredComparison) -> Option<(String, String)>;

/// Returns the id as text, because a table does not tell 7 from "7".
fn id_text(row: &ScoredComparison) -> Option<String> {
    match &row.id {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

fn is_unique(rows: &[ScoredComparison], key: RowKey) -> bool {
    BTreeSet::from_iter(rows.iter().filter_map(key)).len() == rows.len()
}

/// Returns the id of the first row, if the ids of a file only count its rows.
fn first_of_counted_ids(file: &Results) -> Option<u64> {
    let start_of =
        |row: &ScoredComparison| id_text(row)?.parse::<u64>().ok()?.checked_sub(row.number.saturating_sub(1));
    let start = start_of(file.scored.first()?)?;
    file.scored.iter().all(|row| start_of(row) == Some(start)).then_some(start)
}

fn number_by_key(files: &mut [&mut Results], key: RowKey) -> Result<()> {
    let counting_from = |start| files.iter().find(|file| first_of_counted_ids(file) == Some(start));
    if let (Some(from_zero), Some(from_one)) = (counting_from(0), counting_from(1)) {
        ensure!(
            from_zero.comparisons() != from_one.comparisons(),
            "the ids of {} count from 0, and those of {} from 1: give the same rows the same ids",
            from_zero.path.display(),
            from_one.path.display()
        );
    }

    let mut numbers = BTreeMap::new();
    for file in files {
        let known = numbers.len() as u64;
        for row in &mut file.scored {
            let next = numbers.len() as u64 + 1;
            row.number = *numbers.entry(key(row)).or_insert(next);
        }
        ensure!(
            known == 0 || file.scored.iter().any(|row| row.number <= known),
            "{} has no id in common with the files before it: compare scores of the same rows",
            file.path.display()
        );
    }
    Ok(())
}

fn number_by_position(files: &mut [&mut Results]) -> Result<()> {
    // runs of `assay eval` have the same data, and an older one may not have recorded its size or its unreadable rows
    let headers = Vec::from_iter(files.iter().filter_map(|file| file.header.clone()));
    let mut sizes = BTreeMap::new();
    for file in files {
        let mut size = Some(file.comparisons());
        if let Some(header) = &file.header {
            let twins =
                headers.iter().filter(|twin| header.comparisons.is_none_or(|own| twin.comparisons == Some(own)));
            let unreadable = twins.map(|twin| twin.unreadable_after.as_slice()).max().unwrap_or_default();
            let unreadable = if header.unreadable_after.is_empty() { unreadable } else { &header.unreadable_after };
            size = header.comparisons.map(|comparisons| comparisons + unreadable.len());
            for row in &mut file.scored {
                row.number += unreadable.partition_point(|before| *before < row.number) as u64;
            }
        }
        sizes.extend(size.map(|size| (size, format!("{} has {size} rows", file.path.display()))));
    }

    ensure!(
        sizes.len() <= 1,
        "{}, and they cannot be matched without a unique `id` in each row: add one, or score the same rows",
        Vec::from_iter(sizes.into_values()).join(" but ")
    );
    Ok(())
}

/// Adds the rows of a file to those of the earlier files. Only some files may know the subset or the prompt of a row.
fn merge(all_rows: &mut BTreeMap<u64, ScoredComparison>, file: &Results) -> Result<()> {
    // each file has its own numbers for the prompts
    let known_prompt = |row: &ScoredComparison| Some((row.prompt_of?, all_rows.get(&row.number)?.prompt_of?));
    let mut prompts = BTreeMap::from_iter(file.scored.iter().filter_map(known_prompt));

    for row in &file.scored {
        let merged = all_rows.entry(row.number).or_insert_with(|| row.clone());
        if merged.subset.is_empty() {
            merged.subset.clone_from(&row.subset);
        }
        if let Some(prompt) = row.prompt_of {
            merged.prompt_of = Some(*prompts.entry(prompt).or_insert(row.number));
        }

        let is_same = id_text(row).zip(id_text(merged)).is_none_or(|(own, other)| own == other)
            && (row.subset.is_empty() || row.subset.eq_ignore_ascii_case(&merged.subset))
            && (row.chosen, row.scores.len()) == (merged.chosen, merged.scores.len());
        ensure!(
            is_same,
            "{} has {} where an earlier file has {}: compare scores of the same rows, in one order or with unique ids",
            file.path.display(),
            describe(row),
            describe(merged)
        );
    }
    Ok(())
}

fn describe(row: &ScoredComparison) -> String {
    let ScoredComparison { id, subset, chosen, scores, .. } = row;
    format!("a row (id {id}, subset {subset:?}, {chosen} of {} responses right)", scores.len())
}
