//! Rules for the language of the code: how doc comments begin, and how often a name is used.

use std::collections::BTreeMap;
use std::fs;

use crate::tidy::{files, none};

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
    let doc = |line: &'_ str| -> Option<usize> {
        let line = line.trim_start();
        ["///", "//!"].iter().any(|mark| line.starts_with(mark)).then_some(3)
    };
    let (mut found, mut inside) = (Vec::new(), false);
    for (number, line) in text.lines().enumerate() {
        let marked = doc(line);
        if let Some(mark) = marked
            && !inside
        {
            found.push((number + 1, line.trim_start()[mark..].split_whitespace().next().unwrap_or_default()));
        }
        inside = marked.is_some();
    }
    found
}

/// Returns the name of the type that a line defines. Associated types are not counted.
fn defined_type(line: &str) -> Option<&str> {
    let plain = line.trim_start();
    let visibility = match plain.strip_prefix("pub(") {
        Some(rest) => rest.split_once(") ").map_or(plain, |(_, rest)| rest),
        None => plain.strip_prefix("pub ").unwrap_or(plain),
    };
    let (keyword, rest) = visibility.split_once(' ')?;
    let is_type = match keyword {
        "struct" | "enum" | "union" | "trait" => true,
        "type" => plain.len() == line.len(),
        _ => false,
    };
    is_type.then(|| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default())
}

#[test]
fn doc_comments_start_with_a_noun_or_a_verb() {
    let (mut all, mut found) = (0, Vec::new());
    for (name, text) in sources() {
        for (line, word) in first_words(&text) {
            all += 1;
            if QUESTIONS.contains(&word) {
                found.push(format!("{name}:{line}: starts with {word:?}: say what the item is"));
            }
        }
    }
    assert!(all > 1000, "only {all} doc comments were found");
    if found.len() * 50 > all {
        none(&found);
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
    let many = places.iter().filter(|(_, places)| places.len() > MAX_NAMESAKES);
    none(
        &many.map(|(name, places)| format!("{name} is defined {} times: {places:?}", places.len())).collect::<Vec<_>>(),
    );
}

#[test]
fn offences_are_found() {
    assert_eq!(first_words("/// How it is.\n/// What\nfn f() {}\n    //! The x"), [(1, "How"), (4, "The")]);
    let defined =
        ["pub(crate) struct A<T> {", "enum B {", "    type C = u8;", "type D = u8;", "pub trait E {}", "fn f()"];
    assert_eq!(defined.map(defined_type), [Some("A"), Some("B"), None, Some("D"), Some("E"), None]);
}
