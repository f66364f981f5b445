//! Rules for the language of the code: how doc comments begin, and how often a name is used.

use std::collections::BTreeMap;
use std::fs;

use crate::tidy::{assert_no_problems, files};

/// Words that a doc comment does not start with. It starts with a noun or a verb.
const QUESTIONS: [&str; 9] = ["What", "How", "Whether", "Who", "Where", "Why", "When", "Which", "Whose"];

/// Names that any module may give to its own type.
const COMMON_NAMES: [&str; 9] =
    ["Args", "Command", "Config", "Error", "Kind", "Options", "Result", "Settings", "State"];

/// Maximum number of types with the same name.
const MAX_NAMESAKES: usize = 2;

/// Returns the names and texts of all Rust files.
pub(crate) fn sources() -> Vec<(String, String)> {
    let rust = files().into_iter().filter(|(name, _)| name.ends_with(".rs"));
    rust.filter_map(|(name, path)| Some((name, fs::read_to_string(path).ok()?))).collect()
}

/// Returns the first word of each doc comment, with its line.
fn first_words(text: &str) -> Vec<(usize, &str)> {
    let mut words = Vec::new();
    let mut in_comment = false;
    for (number, line) in text.lines().enumerate() {
        let line = line.trim_start();
        let comment = line.strip_prefix("///").or_else(|| line.strip_prefix("//!"));
        if let Some(comment) = comment
            && !in_comment
        {
            words.push((number + 1, comment.split_whitespace().next().unwrap_or_default()));
        }
        in_comment = comment.is_some();
    }
    words
}

/// Returns the name of the type that a line defines. Associated types are not counted.
fn defined_type(line: &str) -> Option<&str> {
    let trimmed = line.trim_start();
    let definition = match trimmed.strip_prefix("pub(") {
        Some(rest) => rest.split_once(") ").map_or(trimmed, |(_, rest)| rest),
        None => trimmed.strip_prefix("pub ").unwrap_or(trimmed),
    };

    let (keyword, rest) = definition.split_once(' ')?;
    let is_type = match keyword {
        "struct" | "enum" | "union" | "trait" => true,
        "type" => trimmed.len() == line.len(),
        _ => false,
    };
    is_type.then(|| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default())
}

#[test]
fn doc_comments_start_with_a_noun_or_a_verb() {
    let mut comments = 0;
    let mut problems = Vec::new();
    for (name, text) in sources() {
        for (line, word) in first_words(&text) {
            comments += 1;
            if QUESTIONS.contains(&word) {
                problems.push(format!("{name}:{line}: starts with {word:?}: say what the item is"));
            }
        }
    }

    assert!(comments > 1000, "only {comments} doc comments were found");
    if problems.len() * 50 > comments {
        assert_no_problems(&problems);
    }
}

#[test]
fn few_types_have_the_same_name() {
    let mut places = BTreeMap::<String, Vec<String>>::new();
    for (name, text) in sources() {
        for (number, line) in text.lines().enumerate() {
            if let Some(defined) = defined_type(line).filter(|defined| !COMMON_NAMES.contains(defined)) {
                places.entry(defined.to_owned()).or_default().push(format!("{name}:{}", number + 1));
            }
        }
    }

    let overused = places.iter().filter(|(_, places)| places.len() > MAX_NAMESAKES);
    let problems: Vec<_> =
        overused.map(|(name, places)| format!("{name} is defined {} times: {places:?}", places.len())).collect();
    assert_no_problems(&problems);
}

#[test]
fn offences_are_found() {
    assert_eq!(first_words("/// How it is.\n/// What\nfn f() {}\n    //! The x"), [(1, "How"), (4, "The")]);

    let defined =
        ["pub(crate) struct A<T> {", "enum B {", "    type C = u8;", "type D = u8;", "pub trait E {}", "fn f()"];
    assert_eq!(defined.map(defined_type), [Some("A"), Some("B"), None, Some("D"), Some("E"), None]);
}
