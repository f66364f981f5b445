//! Finds strings that may be a scale. Its levels exclude each other, so as criteria they would reward a bad response
//! like a good one. Levels can have any words in any language, so a list with the form of a scale must show that it is none.

use std::ops::RangeInclusive;
use std::sync::LazyLock;

use regex::Regex;

use super::pattern::pattern;

/// The numbers of levels that scales have, if they do not start at 0.
const USUAL_LEVELS: RangeInclusive<usize> = 3..=11;
/// The start of an item, up to its verb.
const SUBJECT: &str = r"^\W*(?:it |(?:the )?(?:response|answer|solution) )?";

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
/// An item that describes a bad response.
static FAILURE: LazyLock<Regex> = LazyLock::new(|| {
    let degrees = "very|completely|totally|entirely|mostly";
    let grades = "poor|bad|wrong|incorrect|inaccurate|irrelevant|unhelpful|incoherent|unclear|off.topic";
    pattern(&format!(r"{SUBJECT}(?:(?:is )?(?:(?:{degrees}) )?(?:{grades})|fails|misses)\b"))
});
/// The words of a level in the middle.
static PARTIAL: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"\b(?:partly|partially|somewhat|mostly|moderately|in part|minor (?:errors|issues|mistakes|flaws))\b")
});
/// The verb with which an item of a checklist begins.
static CHECKLIST_VERB: LazyLock<Regex> = LazyLock::new(|| {
    let verbs = "acknowledges|advises|asks|avoids|calculates|cites|compares|concludes|defines|describes|discusses|\
                 explains|gives|identifies|includes|lists|mentions|names|notes|provides|recommends|says|shows|states|\
                 suggests|uses|warns";
    pattern(&format!(r"{SUBJECT}({verbs})\b"))
});
/// The words by which levels with such verbs differ.
static AMOUNT: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"\b(?:no|none|nothing|little|few|some|most|only|but|fully|basic|limited|minimal|vague|partial|wrong)\b")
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
    if items.len() < 2 || are_requirements(items) {
        return false;
    }

    let has_low_grade = items.iter().any(|item| LOW_GRADE.is_match(&item.text));
    let has_usual_size = USUAL_LEVELS.contains(&items.len());
    if let Some(points) = items.iter().map(|item| item.weight).collect::<Option<Vec<f64>>>() {
        return are_ordered(&points) && (has_low_grade || has_usual_size || points.contains(&0.0));
    }

    let is_graded = items.iter().all(|item| GRADED.is_match(item.line));
    let has_degrees =
        items.iter().any(|item| FAILURE.is_match(&item.text) || has_usual_size && PARTIAL.is_match(&item.text));
    has_low_grade
        || has_degrees
        || is_graded && (has_usual_size && !is_checklist(items) || items.iter().any(|item| ZERO.is_match(item.line)))
}

/// True if the weights rise or fall like those of levels, and none is a penalty.
pub(super) fn are_ordered(weights: &[f64]) -> bool {
    let is_ordered = weights.is_sorted_by(|a, b| a < b) || weights.is_sorted_by(|a, b| a > b);
    is_ordered && weights.iter().all(|weight| *weight >= 0.0)
}

/// True if a text describes a bad response.
pub(super) fn is_failure(text: &str) -> bool {
    FAILURE.is_match(text)
}

/// True for items that only their meaning could tell from a scale.
pub(super) fn are_statements(items: &[ListItem<'_>]) -> bool {
    items.iter().all(|item| item.weight.is_none()) && !are_requirements(items)
}

fn are_requirements(items: &[ListItem<'_>]) -> bool {
    2 * items.iter().filter(|item| REQUIREMENT.is_match(item.line)).count() > items.len()
}

/// True for a list from 1 on whose items ask for different acts, and not for amounts of one.
fn is_checklist(items: &[ListItem<'_>]) -> bool {
    let verbs: Vec<_> = items.iter().filter_map(|item| CHECKLIST_VERB.captures(&item.text)).collect();
    2 * verbs.len() > items.len()
        && verbs.iter().any(|verb| verb[1] != verbs[0][1])
        && items[0].line.trim_start_matches('(').starts_with('1')
        && !items.iter().any(|item| AMOUNT.is_match(&item.text))
}
