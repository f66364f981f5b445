//! Tests that published patterns are accepted, and patterns that the two engines interpret differently are refused.

use serde_json::json;

use super::*;

#[test]
fn published_patterns_have_no_incompatible_regex_syntax() {
    for pattern in [
        r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+|\p{N}{1,3}| ?[^\s\p{L}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+",
        r"[^\r\n\p{L}\p{N}]?[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]*[\p{Ll}\p{Lm}\p{Lo}\p{M}]+(?i:'s|'t|'re|'ve|'m|'ll|'d)?|\p{N}{1,3}",
        r"'s|'t|'re|'ve|'m|'ll|'d| ?\p{L}+| ?\p{N}+| ?[^\s\p{L}\p{N}]+|\s+(?!\S)|\s+",
        r"[!\x22#$%&'()*+,\-./:;<=>?@\[\\\]^_`{|}~][A-Za-z]+|\p{N}{1,3}|[一-龥぀-ゟ゠-ヿ]+",
    ] {
        assert_eq!(find_in_pattern(pattern), None, "{pattern}");
    }
}

#[test]
fn incompatible_regex_syntax_is_found_in_nested_pretokenizers() {
    for pattern in [
        r"^a", r"a$", r"\<a", r"a\>", "(?m).", "(?m:.)", "(?s).", "(?i)strasse", "(?i:off)", "[[:alpha:]]", "[a&&b]",
        r"\R", r"\h",
    ] {
        let part = json!({"type": "Sequence", "pretokenizers": [{"type": "Split", "pattern": {"Regex": pattern}}]});
        assert!(find_incompatibility(&part).is_some_and(|construct| construct.contains("pattern")), "{pattern}");
    }
    assert_eq!(find_incompatibility(&json!({"pattern": {"String": "^"}})), None);
}
