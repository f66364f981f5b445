//! Reads a rubric that is one string: a list with marks or weights, a scale with `Score 1:` lines, or one criterion.

use std::sync::LazyLock;

use prompt::ItemErrorKind;
use regex::Regex;
use serde_json::{Map, Value, json};

use super::criterion::Criterion;
use super::format::{LineMeaning, ambiguous};
use super::pattern::pattern;
use super::scale::{ListItem, has_scale, may_be_scale};

/// The starts of items, one for each style of list. The group `mark` is no part of the criterion.
static ITEM_STARTS: LazyLock<[Regex; 4]> = LazyLock::new(|| {
    [r"^(?<mark>\(?[0-9]+[.)]\s+)", r"^(?<mark>[-*•]\s+(?:\[ \]\s+)?)", r"^\[[+-][0-9]", r"^points:\s*NUMBER"]
        .map(pattern)
});

/// The forms of a weight at the start or the end of an item.
static WEIGHTS: LazyLock<[Regex; 7]> = LazyLock::new(|| {
    [
        r"^points:\s*(NUMBER)\s*,\s*item:",
        r"^\[([+-][0-9.]+)\]",
        r"^([+-][0-9.]+):\s",
        r"^[(\[](NUMBER)\s*(?:points?|pts?)[)\]]:?",
        r"^[(\[](?:importance|weight|points)[:= ]+(NUMBER)[)\]]:?",
        r"[(\[](NUMBER)\s*(?:points?|pts?)[)\]]\.?$",
        r"[(\[](?:importance|weight|points)[:= ]+(NUMBER)(?:/100?|%)?[)\]]\.?$",
    ]
    .map(pattern)
});

static PERCENTAGE: LazyLock<[Regex; 1]> = LazyLock::new(|| [pattern(r"\((NUMBER) ?%\)\.?$")]);
/// A text that may be a weight in another form.
static POSSIBLE_WEIGHT: LazyLock<Regex> = LazyLock::new(|| {
    let forms = [
        r"^[(\[]NUMBER[)\]]",
        r"[(\[][+-][0-9.]+[)\]]\.?$",
        r"(?:weight|importance|points)\s*[:=]\s*NUMBER",
        r"[0-9] ?(?:points?|pts?)\s*(?:[:)\]]|$)",
    ];
    pattern(&forms.join("|"))
});
/// A negative number that may be a penalty.
static POSSIBLE_PENALTY: LazyLock<Regex> = LazyLock::new(|| pattern(r"^\(-[0-9.]+\)\s|\w\s[(\[]-[0-9.]+[)\]]$"));
/// A number that may be a weight if every item ends with one.
static FINAL_NUMBER: LazyLock<Regex> = LazyLock::new(|| pattern(r"[(\[:|]\s*NUMBER ?%?[)\]]?\.?$"));
static LEVEL: LazyLock<Regex> = LazyLock::new(|| pattern(r"^\s*score (NUMBER)\s*:(.*)"));
static LIST_IN_LINE: LazyLock<Regex> = LazyLock::new(|| pattern(r"^\(?1[.)]\s.*\s\(?2[.)]\s"));

/// An item of a list, without its weight's text.
struct WeightedItem {
    text: String,
    weight: f64,
}

/// Returns the criteria of a string, as they would be written in a JSON list.
pub(super) fn split(text: &str, meaning: Option<LineMeaning>) -> Result<Vec<Value>, ItemErrorKind> {
    let lines = dedented_lines(text);
    if lines.is_empty() {
        return Ok(Vec::new());
    }
    if meaning == Some(LineMeaning::Text) {
        return Ok(vec![text.into()]);
    }
    if matches!(lines[..], [only] if LIST_IN_LINE.is_match(only)) {
        let setting = r#"lines = "text" for one criterion; or give each criterion a line"#;
        return Err(ambiguous("the text has numbered items in one line", setting));
    }

    if let Some(rating) = read_scale(&lines) {
        return Ok(vec![rating]);
    }
    let list = read_list(&lines);
    if meaning.is_none()
        && (list.as_deref().is_some_and(may_be_scale) || matches!(lines[..], [only] if has_scale(only)))
    {
        let setting =
            r#"lines = "criteria" if it is none; or give a list of strings, or an object with text and levels"#;
        return Err(ambiguous("the text may be a scale, of which only one level is met", setting));
    }
    if let Some(items) = list {
        return Ok(items.into_iter().map(Value::from).collect());
    }
    if meaning == Some(LineMeaning::Criteria) {
        return Ok(lines.into_iter().map(|line| without_mark(line.trim_start()).into()).collect());
    }
    if lines.len() == 1 {
        return Ok(vec![text.into()]);
    }
    Err(ambiguous(
        "the text has several lines, and is no uniform list of criteria",
        r#"lines = "criteria" for one on each line, or "text" for one in all; or give a list of strings"#,
    ))
}

/// Reads a string that is one criterion. A single line may have a weight.
pub(super) fn read_criterion(text: &str, meaning: Option<LineMeaning>) -> Result<Criterion, ItemErrorKind> {
    let line = text.trim();
    if meaning == Some(LineMeaning::Text) || line.contains('\n') {
        return Ok(Criterion::from_text(text));
    }
    if let Some(WeightedItem { text, weight }) = split_weight(line, &*WEIGHTS) {
        return Ok(Criterion { weight, ..Criterion::from_text(&text) });
    }
    if POSSIBLE_PENALTY.is_match(line) {
        let setting = r#"lines = "text" if it is none; or give an object with text and weight"#;
        return Err(ambiguous("a negative number in the text may be its weight", setting));
    }
    Ok(Criterion::from_text(text))
}

/// Returns the lines that have text, without the indentation of the first.
fn dedented_lines(text: &str) -> Vec<&str> {
    let lines: Vec<_> = text.split(['\n', '\r']).map(str::trim_end).filter(|line| !line.is_empty()).collect();
    let Some(&first) = lines.first() else { return lines };

    let indentation = &first[..first.len() - first.trim_start().len()];
    lines.into_iter().map(|line| line.strip_prefix(indentation).unwrap_or(line)).collect()
}

/// Reads a question that is followed by a line for each level, as Prometheus writes it.
fn read_scale(lines: &[&str]) -> Option<Value> {
    let (question, level_lines) = lines.split_at(lines.iter().position(|line| LEVEL.is_match(line))?);

    let mut levels = Map::new();
    for line in level_lines {
        let level = LEVEL.captures(line)?;
        levels.insert(level[1].to_owned(), level[2].trim().into());
    }

    let is_one_scale = levels.len() > 1 && levels.len() == level_lines.len();
    is_one_scale.then(|| json!({"text": question.join("\n"), "levels": levels}))
}

/// Reads a list whose items all start like the first, and all have a weight or none.
fn read_list<'a>(lines: &[&'a str]) -> Option<Vec<ListItem<'a>>> {
    let start = ITEM_STARTS.iter().find(|start| start.is_match(lines[0]))?;

    let mut items: Vec<String> = Vec::new();
    let mut has_loose_lines = false;
    for &line in lines {
        if start.is_match(line) {
            items.push(without_mark(line).to_owned());
        } else {
            // an indented line continues its item, unless it looks like the next one
            has_loose_lines |= !line.starts_with(char::is_whitespace) || start.is_match(line.trim_start());
            items.last_mut()?.extend(["\n", line]);
        }
    }

    let first_lines = lines.iter().copied().filter(|line| start.is_match(line));
    if let Some(weighted) = split_weights(&items) {
        let items = first_lines.zip(weighted);
        return Some(items.map(|(line, item)| ListItem { line, text: item.text, weight: Some(item.weight) }).collect());
    }
    let has_weight = |item: &String| POSSIBLE_WEIGHT.is_match(item) || split_weight(item, &*WEIGHTS).is_some();
    let may_have_weights = items.iter().any(has_weight) || items.iter().all(|item| FINAL_NUMBER.is_match(item));
    if items.len() == 1 || has_loose_lines || may_have_weights {
        return None;
    }
    Some(first_lines.zip(items).map(|(line, text)| ListItem { line, text, weight: None }).collect())
}

fn without_mark(line: &str) -> &str {
    let mark = ITEM_STARTS.iter().find_map(|start| start.captures(line)?.name("mark"));
    &line[mark.map_or(0, |mark| mark.end())..]
}

/// Returns the items with their weights, if each has one. Percentages are weights only if they make a whole.
fn split_weights(items: &[String]) -> Option<Vec<WeightedItem>> {
    let percentages: Option<Vec<_>> = items.iter().map(|item| split_weight(item, &*PERCENTAGE)).collect();
    if let Some(weighted) = percentages
        && (weighted.iter().map(|item| item.weight).sum::<f64>() - 100.0).abs() < 0.5
    {
        return Some(weighted);
    }
    items.iter().map(|item| split_weight(item, &*WEIGHTS)).collect()
}

fn split_weight(item: &str, forms: &[Regex]) -> Option<WeightedItem> {
    let form = forms.iter().find(|form| form.is_match(item))?;
    let weight = form.captures(item)?[1].parse().ok()?;
    let text = form.replace(item, "").trim().to_owned();

    // a second weight of this form belongs to an item whose start was not recognised
    if text.lines().any(|line| form.is_match(line.trim())) {
        return None;
    }
    Some(WeightedItem { text, weight })
}

impl From<ListItem<'_>> for Value {
    fn from(item: ListItem<'_>) -> Self {
        match item.weight {
            Some(weight) => json!({"text": item.text, "weight": weight}),
            None => item.text.into(),
        }
    }
}
