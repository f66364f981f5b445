//! Reads a rubric that is one string: a list with marks or weights, a scale with `Score 1:` lines, or one criterion.

use std::sync::LazyLock;

use conversation::{Guess, Guesses, ItemErrorKind, RubricLines};
use regex::Regex;
use serde_json::{Map, Value, json};

use super::format::ambiguous;
use super::pattern::pattern;
use super::weights::{may_have_weights, split_weights};
use crate::error::check_limit;
use crate::limits::MAX_CRITERIA;

/// Maximum size of a heading, of which each item gets a copy.
const MAX_HEADING_BYTES: usize = 1024;

/// The starts of items, one for each style of list. The group `mark` is no part of the criterion.
static ITEM_STARTS: LazyLock<[Regex; 4]> = LazyLock::new(|| {
    [
        r"^(?<mark>\(?[0-9０-９]+(?:[.)]\s+|[、．）]\s*))",
        r"^(?<mark>[-*•]\s+(?:\[ \]\s+)?)",
        r"^\[[+-][0-9]",
        r"^points:\s*NUMBER",
    ]
    .map(pattern)
});

static LEVEL: LazyLock<Regex> = LazyLock::new(|| pattern(r"^\s*score (NUMBER)\s*:(.*)"));
static LIST_IN_LINE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^\(?1[.)]\s.*\s\(?2[.)]\s|^\[NUMBER\].*\s\[[+-][0-9.]+\]\s"));
/// 0 or 1, and then another number, as in a scale of any language.
static SCALE_NUMBERS: LazyLock<Regex> = LazyLock::new(|| pattern("(?:^|[^0-9.,])[01][^0-9.,][^0-9]*[0-9]"));
static TABLE_RULE: LazyLock<Regex> = LazyLock::new(|| pattern(r"^[| :-]*-[ :]*\|[| :-]*$"));
static PENALTY_HEADING: LazyLock<Regex> = LazyLock::new(|| pattern("penal|negative|pitfall|deduct|mistakes|errors"));

/// Returns the criteria of a string, as they would be written in a JSON list.
pub(super) fn split(text: &str, meaning: Option<RubricLines>) -> Result<Vec<Value>, ItemErrorKind> {
    let lines = dedented_lines(text);
    if lines.is_empty() {
        return Ok(Vec::new());
    }
    if meaning == Some(RubricLines::Text) {
        return Ok(vec![text.into()]);
    }
    if matches!(lines[..], [only] if LIST_IN_LINE.is_match(only)) {
        let setting = r#"lines = "text" for one criterion; or give each criterion a line"#;
        return Err(ambiguous("the text has numbered items in one line", setting));
    }

    if let Some(rating) = read_scale(&lines) {
        return Ok(vec![rating]);
    }
    if let Some(items) = read_list(&lines) {
        return Ok(items);
    }
    if lines.iter().any(|line| TABLE_RULE.is_match(line)) {
        let setting = r#"lines = "text" for one criterion; or give an object with text and weight for each row"#;
        return Err(ambiguous("the text is a table", setting));
    }
    if meaning == Some(RubricLines::Criteria) {
        return read_lines(&lines);
    }
    if lines.len() == 1 {
        return Ok(vec![text.into()]);
    }
    Err(ambiguous(
        "the text has several lines, and is no uniform list of criteria",
        r#"lines = "criteria" for one on each line, or "text" for one in all; or give a list of strings"#,
    ))
}

/// Returns the guesses with which [`split`] has made these entries of a string, if no option has chosen its meaning.
pub(super) fn guesses(entries: &[Value]) -> Guesses {
    let mut guesses = Guesses::default();
    match entries {
        [Value::String(only)] if SCALE_NUMBERS.is_match(only) => guesses.insert(Guess::RubricLevels),
        [_, _, ..] => guesses.insert(Guess::RubricLines),
        _ => {}
    }
    if entries.iter().any(|entry| entry["weight"].is_number()) {
        guesses.insert(Guess::RubricWeights);
    }
    guesses
}

/// Reads each line as a criterion. A heading, such as `It must not:`, begins each of the items below it.
fn read_lines(lines: &[&str]) -> Result<Vec<Value>, ItemErrorKind> {
    let mut criteria = Vec::new();
    for section in lines.chunk_by(|_, next| !next.ends_with(':')) {
        let items: Vec<_> = section.iter().map(|line| without_mark(line.trim_start()).to_owned()).collect();
        match &items[..] {
            [heading, below @ ..] if heading.ends_with(':') && !below.is_empty() => {
                if PENALTY_HEADING.is_match(heading) || may_have_weights(&items) {
                    let setting = r#"lines = "text" for one criterion; or give objects with text and weight"#;
                    return Err(ambiguous("a heading may change the weights of the items below it", setting));
                }
                check_limit(criteria.len() + below.len(), MAX_CRITERIA, "criteria")?;
                check_limit(heading.len(), MAX_HEADING_BYTES, "bytes of a heading")?;
                criteria.extend(below.iter().map(|item| Value::from(format!("{heading} {item}"))));
            }
            _ => criteria.extend(items.into_iter().map(Value::from)),
        }
    }
    Ok(criteria)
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
fn read_list(lines: &[&str]) -> Option<Vec<Value>> {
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

    if let Some(weighted) = split_weights(&items) {
        return Some(weighted.iter().map(|item| json!({"text": item.text, "weight": item.weight})).collect());
    }
    if items.len() == 1 || has_loose_lines || may_have_weights(&items) {
        return None;
    }
    Some(items.into_iter().map(Value::from).collect())
}

fn without_mark(line: &str) -> &str {
    let mark = ITEM_STARTS.iter().find_map(|start| start.captures(line)?.name("mark"));
    &line[mark.map_or(0, |mark| mark.end())..]
}
