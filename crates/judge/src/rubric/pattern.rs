//! The patterns that find marks, weights and numbers in the texts of rubrics.

use regex::Regex;

/// Compiles a pattern that ignores case. `NUMBER` in it stands for a decimal number with an optional sign.
/// A sign may be the minus of Unicode.
#[expect(clippy::expect_used, reason = "the patterns are constants, and tests use each of them")]
pub(super) fn pattern(source: &str) -> Regex {
    let source = source.replace("NUMBER", r"[+-]?[0-9]+(?:\.[0-9]+)?").replace("[+-]", "[+−-]");
    Regex::new(&format!("(?is){source}")).expect("the pattern is valid")
}
