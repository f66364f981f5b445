//! Checks the regular expressions of a tokenizer.json. Patterns are refused if this crate's regex engine would split a
//! text differently than Oniguruma, which Hugging Face uses. That library is 60,000 lines of C, through which
//! untrusted text must not pass.

use serde_json::Value;

/// Letter sequences that equal a single character under case folding.
const CASE_FOLDED_SEQUENCES: [&str; 12] =
    ["ss", "ff", "fi", "fl", "st", "'n", "i\u{307}", "h\u{331}", "t\u{308}", "w\u{30a}", "y\u{30a}", "aʾ"];

/// Returns the first construct in the patterns of a part of tokenizer.json that Oniguruma interprets differently, with
/// its pattern.
pub(super) fn find_incompatibility(part: &Value) -> Option<String> {
    match part {
        Value::Object(fields) => match fields.get("Regex").and_then(Value::as_str) {
            Some(pattern) => {
                find_in_pattern(pattern).map(|construct| format!("{construct} in the pattern {pattern:?}"))
            }
            None => fields.values().find_map(find_incompatibility),
        },
        Value::Array(parts) => parts.iter().find_map(find_incompatibility),
        _ => None,
    }
}

/// Returns the first construct of a pattern that the two engines interpret differently.
fn find_in_pattern(pattern: &str) -> Option<&'static str> {
    // the number of open character classes, as in `[a[b`
    let mut class_depth = 0;
    let mut ignores_case = false;
    let mut rest = pattern;
    while let Some(c) = rest.chars().next() {
        let tail = &rest[c.len_utf8()..];
        match c {
            '\\' => {
                let escaped = tail.chars().next().unwrap_or('\\');
                if "<>GhHRXKyYOkg".contains(escaped) {
                    return Some("an escape that the regex engines interpret differently");
                }
                rest = &tail[escaped.len_utf8().min(tail.len())..];
                continue;
            }
            '[' if class_depth > 0 && tail.starts_with(':') => return Some("a POSIX bracket"),
            '[' => {
                class_depth += 1;
                // after [, neither ^ nor ] has its usual meaning
                rest = tail.strip_prefix('^').unwrap_or(tail);
                rest = rest.strip_prefix(']').unwrap_or(rest);
                continue;
            }
            ']' if class_depth > 0 => class_depth -= 1,
            '&' if class_depth > 0 && tail.starts_with('&') => return Some("an intersection of classes"),
            '^' | '$' if class_depth == 0 => return Some("^ or $, which Oniguruma matches at every line,"),
            '(' if class_depth == 0 && tail.starts_with('?') => {
                // flags, as in `(?i:...)` or `(?i-x)`
                let flags: String = tail[1..].chars().take_while(|c| c.is_ascii_alphabetic() || *c == '-').collect();
                let is_flag_group = tail[1 + flags.len()..].starts_with([':', ')']);
                if is_flag_group && flags.chars().any(|flag| !"ix-".contains(flag)) {
                    return Some("a flag that Oniguruma interprets differently");
                }
                ignores_case |= is_flag_group && flags.split('-').next().is_some_and(|enabled| enabled.contains('i'));
            }
            _ => {}
        }
        rest = tail;
    }

    let lowercase = pattern.to_lowercase();
    let has_folded_sequence = ignores_case && CASE_FOLDED_SEQUENCES.iter().any(|letters| lowercase.contains(letters));
    has_folded_sequence.then_some("case-insensitive letters that a single character can match")
}

#[cfg(test)]
mod tests;
