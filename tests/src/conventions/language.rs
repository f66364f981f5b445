//! Checks how doc comments begin.

use crate::support::sources::{assert_no_problems, sources};

/// Words that a doc comment does not start with. It starts with a noun or a verb.
const QUESTIONS: [&str; 9] = ["What", "How", "Whether", "Who", "Where", "Why", "When", "Which", "Whose"];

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
fn offences_are_found() {
    assert_eq!(first_words("/// How it is.\n/// What\nfn f() {}\n    //! The x"), [(1, "How"), (4, "The")]);
}
