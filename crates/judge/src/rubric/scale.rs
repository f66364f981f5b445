//! Finds strings that may be a scale. Its levels exclude each other, so as criteria they would reward a bad response
//! like a good one. Levels can have any words in any language, so a list with the form of a scale must show that it is none.

use std::ops::RangeInclusive;
use std::sync::LazyLock;

use regex::Regex;

use super::pattern::pattern;

/// The numbers of levels that scales have, if they do not start at 0.
const USUAL_LEVELS: RangeInclusive<usize> = 3..=11;

/// The start of a line that asks for something: a question, a demand, or an item with a box, a class or an importance.
static REQUIREMENT: LazyLock<Regex> = LazyLock::new(|| {
    let forms = [
        r"[?？]",
        r"\b(?:must|should|shall)\b",
        r"\[ \]|\[(?:hard rule|principle)\]",
        r"^\W*[+-][0-9]",
        r"\bitem:|[(\[](?:importance|weight)\b|%\)\.?$",
    ];
    pattern(&forms.join("|"))
});
/// A line that starts with a grade: a number, or a label of a few words.
static GRADED: LazyLock<Regex> = LazyLock::new(|| pattern(r"^\W*(?:[0-9]|(?:\w+ ){0,2}\w+\**\s*(?:[:：=(–—]|- ))"));
static ZERO: LazyLock<Regex> = LazyLock::new(|| pattern(r"^\W*0\b"));
/// An item that may be the low end of a scale, which a reward must not count as a criterion that is met.
static LOW_GRADE: LazyLock<Regex> = LazyLock::new(|| {
    let degrees = "very|completely|totally|mostly|strongly";
    let grades = "poor|bad|terrible|awful|weak|worst|low|fail(?:s|ing|ure)?|wrong|incorrect|inaccurate|inadequate|\
                  irrelevant|unacceptable|unhelpful|unsatisfactory|disagree|never|not at all|not helpful";
    pattern(&format!(r"^\W*(?:(?:{degrees}) )?(?:{grades})\**\s*(?:$|[.,:(–—]|- )"))
});
/// A request for a rating, or two numbers with their meanings.
static SCALE_IN_LINE: LazyLock<Regex> = LazyLock::new(|| {
    let request = r"^(?:rate|score|grade|on a scale)\b.*\b[01] ?(?:\(.*\) )?(?:to|-|–) ?[0-9]";
    let level = r"(?:^|[,;:.?] |\(|score )[0-9]+ ?(?:[=:]|- |if ) ?\pL\pL";
    pattern(&format!("{request}|{level}.*{level}"))
});

/// An item of a list in a string.
pub(super) struct ListItem<'a> {
    /// Its first line, with the mark.
    pub(super) line: &'a str,
    /// Its text, without the mark and the weight.
    pub(super) text: String,
    pub(super) weight: Option<f64>,
}

/// True if a single line describes a scale.
pub(super) fn has_scale(line: &str) -> bool {
    SCALE_IN_LINE.is_match(line)
}

/// True if the items may be the levels of a scale.
pub(super) fn may_be_scale(items: &[ListItem<'_>]) -> bool {
    let requirements = items.iter().filter(|item| REQUIREMENT.is_match(item.line)).count();
    if items.len() < 2 || 2 * requirements > items.len() {
        return false;
    }

    let has_low_grade = items.iter().any(|item| LOW_GRADE.is_match(&item.text));
    let has_usual_size = USUAL_LEVELS.contains(&items.len());
    if let Some(points) = items.iter().map(|item| item.weight).collect::<Option<Vec<f64>>>() {
        let is_ordered = points.is_sorted_by(|a, b| a < b) || points.is_sorted_by(|a, b| a > b);
        let has_penalty = points.iter().any(|points| *points < 0.0);
        return is_ordered && !has_penalty && (has_low_grade || has_usual_size || points.contains(&0.0));
    }

    let is_graded = items.iter().all(|item| GRADED.is_match(item.line));
    has_low_grade || is_graded && (has_usual_size || items.iter().any(|item| ZERO.is_match(item.line)))
}
