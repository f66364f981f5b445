//! Escapes text from rows, files and peers, so that it cannot control a terminal.

use std::fmt::Write as _;

/// Replaces each character that controls a terminal by its escape, such as `\u001b`. In a string of JSON, the escape
/// stands for the same character.
pub fn visible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        // These reverse the order in which text is shown.
        let is_bidirectional = matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if character.is_control() || is_bidirectional {
            let _ = write!(shown, "\\u{:04x}", u32::from(character));
        } else {
            shown.push(character);
        }
    }
    shown
}

/// Like [`visible`], but keeps the ends of lines.
pub fn visible_lines(text: &str) -> String {
    text.split('\n').map(visible).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_visible_and_json_keeps_its_meaning() {
        let text = "a\x1b[2J\r\u{9b}\x7f\u{202e}é";
        assert_eq!(visible(text), r"a\u001b[2J\u000d\u009b\u007f\u202eé");

        let json = visible_lines(&serde_json::to_string_pretty(&[text]).unwrap());
        assert_eq!(serde_json::from_str::<[String; 1]>(&json).unwrap(), [text]);
    }
}
