//! Finds the weights in the texts of criteria. A number that may be a weight in an unknown form is refused.

use std::sync::LazyLock;

use conversation::{ItemErrorKind, RubricLines};
use regex::Regex;

use super::criterion::Criterion;
use super::format::ambiguous;
use super::pattern::pattern;

/// The forms of a weight at the start or the end of an item, or after its title. The group `kept` stays in the text.
static WEIGHTS: LazyLock<[Regex; 9]> = LazyLock::new(|| {
    [
        r"^points:\s*(NUMBER)\s*,\s*item:",
        r"^\[([+-][0-9.]+)\]",
        r"^([+-][0-9.]+):\s",
        r"^[(\[](NUMBER)\s*(?:points?|pts?)[)\]]:?",
        r"^[(\[](?:importance|weight|points)[:= ]+(NUMBER)[)\]]:?",
        r"[(\[](NUMBER)\s*(?:points?|pts?)[)\]]\.?$",
        r"[(\[](?:importance|weight|points)[:= ]+(NUMBER)(?:/100?|%)?[)\]]\.?$",
        r"\s[(\[](NUMBER)\s*(?:points?|pts?)[)\]](?<kept>\**:)",
        r"\s[(\[](?:importance|weight|points)[:= ]+(NUMBER)%?[)\]](?<kept>\**:)",
    ]
    .map(pattern)
});

static PERCENTAGE: LazyLock<[Regex; 1]> = LazyLock::new(|| [pattern(r"\s*\((NUMBER) ?%\)(?:\.?$|(?<kept>\**:))")]);
/// A text that may be a weight in another form.
static POSSIBLE_WEIGHT: LazyLock<Regex> = LazyLock::new(|| {
    let forms = [
        r"^[(\[]NUMBER[)\]]",
        r"^[+-][0-9.]+\s",
        r"[(\[][+-][0-9.]+[)\]]\.?$",
        r"(?:weight|importance|points)\s*[:=]\s*NUMBER",
        r"[0-9] ?(?:points?|pts?)\s*(?:[:)\]]|$)",
    ];
    pattern(&forms.join("|"))
});
/// A negative number that may be a penalty.
static POSSIBLE_PENALTY: LazyLock<Regex> = LazyLock::new(|| {
    let forms = [
        r"^[(\[]MINUS[)\]]\s",
        r"^MINUS\s+(?-i:\p{Lu})",
        r"\w\s[(\[]MINUS[)\]](?:$|:)",
        r"\.\s\[MINUS\]\s",
        r"(?:^|[\s(\[:])MINUS ?(?:points?|pts?)\b",
        r"(?:weight|importance|points|penalty)\s*[:=]\s*MINUS",
        r"\b(?:deduct|subtract|minus) [0-9.]+ (?:points?|pts?)\b",
    ];
    pattern(&forms.join("|").replace("MINUS", "[-−–][0-9.]+"))
});
/// A number that may be a weight if every item ends with one.
static FINAL_NUMBER: LazyLock<Regex> = LazyLock::new(|| pattern(r"[(\[:|]\s*NUMBER ?%?[)\]]?\.?$"));
/// Points at the end of a text, which may also be one of its facts.
static FINAL_POINTS: LazyLock<Regex> = LazyLock::new(|| pattern(r"\([0-9.]+\s*(?:points?|pts?)\)\.?$"));
/// A weight anywhere in a text.
static INNER_WEIGHT: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"[(\[](?:NUMBER\s*(?:points?|pts?)[)\]]|(?:importance|weight|points)[:= ]+NUMBER)|\s\[[+-][0-9.]+\]\s")
});
/// A number with a unit of any language, in brackets at an end of a text.
static NUMBER_WITH_UNIT: LazyLock<Regex> = LazyLock::new(|| {
    let brackets = r"[(\[（](?:NUMBER ?\pL+|\pL+[:：] ?NUMBER)[)\]）]";
    pattern(&format!("^{brackets}|{brackets}[.。]?$"))
});

const IF_NO_WEIGHT: &str = r#"lines = "text" if it is none; or give an object with text and weight"#;

/// An item of a list, without its weight's text.
pub(super) struct WeightedItem {
    pub(super) text: String,
    pub(super) weight: f64,
}

/// Reads a string that is one criterion. A single line may have a weight.
pub(super) fn read_criterion(text: &str, meaning: Option<RubricLines>) -> Result<Criterion, ItemErrorKind> {
    let line = text.trim();
    if meaning == Some(RubricLines::Text) || line.contains('\n') {
        return Ok(Criterion::from_text(text));
    }

    let criterion = match split_weight(line, &*WEIGHTS) {
        Some(item) if INNER_WEIGHT.is_match(&item.text) => {
            let setting = r#"lines = "text" for one criterion; or give a list with a string for each"#;
            return Err(ambiguous("one line has several weights", setting));
        }
        Some(WeightedItem { text, weight }) => Criterion { weight, ..Criterion::from_text(&text) },
        None => Criterion::from_text(text),
    };
    if POSSIBLE_PENALTY.is_match(criterion.text.trim()) {
        return Err(ambiguous("a negative number in the text may be its weight", IF_NO_WEIGHT));
    }
    Ok(criterion)
}

/// True if a text has a weight, or a number in the place of one.
pub(super) fn may_have_weight(text: &str) -> bool {
    NUMBER_WITH_UNIT.is_match(text.trim()) || WEIGHTS.iter().any(|form| form.is_match(text.trim()))
}

/// Refuses a list of strings whose numbers may be weights or facts.
pub(super) fn check_list(texts: &[&str]) -> Result<(), ItemErrorKind> {
    let (weighted, plain): (Vec<&str>, Vec<&str>) =
        texts.iter().map(|text| text.trim()).partition(|text| split_weight(text, &*WEIGHTS).is_some());
    if texts.len() < 2 || plain.is_empty() {
        return Ok(());
    }

    if plain.iter().all(|text| POSSIBLE_WEIGHT.is_match(text) || split_weight(text, &*PERCENTAGE).is_some()) {
        return Err(ambiguous("each text has a number that may be its weight", IF_NO_WEIGHT));
    }
    if weighted.iter().any(|text| FINAL_POINTS.is_match(text)) {
        let setting = r#"lines = "criteria" if they are weights, or "text" if they are none"#;
        return Err(ambiguous("only some texts end with points", setting));
    }
    Ok(())
}

/// True if the items of a list in a string have anything that looks like weights.
pub(super) fn may_have_weights(items: &[String]) -> bool {
    items.iter().any(|item| POSSIBLE_WEIGHT.is_match(item) || split_weight(item, &*WEIGHTS).is_some())
        || items.iter().all(|item| FINAL_NUMBER.is_match(item))
}

/// Returns the items with their weights, if each has one. Percentages are weights only if they are round and make a whole.
pub(super) fn split_weights(items: &[String]) -> Option<Vec<WeightedItem>> {
    let percentages: Option<Vec<_>> = items.iter().map(|item| split_weight(item, &*PERCENTAGE)).collect();
    if let Some(weighted) = percentages
        && (weighted.iter().map(|item| item.weight).sum::<f64>() - 100.0).abs() < 0.5
        && weighted.iter().all(|item| item.weight % 5.0 == 0.0)
    {
        return Some(weighted);
    }

    let mut weighted = Vec::new();
    for item in items {
        let split = split_weight(item, &*WEIGHTS)?;
        // a weight at the end may be only that of the last of several criteria
        if item.starts_with(&split.text) && INNER_WEIGHT.is_match(&split.text) {
            return None;
        }
        weighted.push(split);
    }
    Some(weighted)
}

fn split_weight(item: &str, forms: &[Regex]) -> Option<WeightedItem> {
    let form = forms.iter().find(|form| form.is_match(item))?;
    let weight = form.captures(item)?[1].replace('−', "-").parse().ok()?;
    let text = form.replace(item, "$kept").trim().to_owned();

    // a second weight of this form belongs to an item whose start was not recognised
    if text.lines().any(|line| form.is_match(line.trim())) {
        return None;
    }
    Some(WeightedItem { text, weight })
}
