//! Prints text and tables to standard output.

use std::fmt::Write as _;
use std::io::{self, Write as _};

use comfy_table::{CellAlignment, Table, presets};

/// Characters of a fingerprint to show.
const SHORT_FINGERPRINT_CHARS: usize = 12;

/// Prints to standard output. Returns false if the reader has closed the pipe, as `head` does after some lines; that is
/// not an error.
pub(crate) fn print(text: &str) -> io::Result<bool> {
    let mut output = io::stdout().lock();
    match output.write_all(text.as_bytes()).and_then(|()| output.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true),
    }
}

/// Replaces each character that controls a terminal by its escape, such as `\u001b`. In a string of JSON, the escape
/// stands for the same character.
pub(crate) fn visible(text: &str) -> String {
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
pub(crate) fn visible_lines(text: &str) -> String {
    text.split('\n').map(visible).collect::<Vec<_>>().join("\n")
}

/// Creates a table without borders. The columns in `numeric_columns` are right-aligned.
pub(crate) fn table(header: &[&str], numeric_columns: &[usize]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header);

    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if numeric_columns.contains(&index) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table
}

/// Formats a table, without trailing blanks.
pub(crate) fn render_table(table: &Table) -> String {
    table.lines().map(|line| line.trim_end().to_owned() + "\n").collect()
}

/// Shortens a fingerprint for people; `-` if there is none.
pub(crate) fn short_fingerprint(fingerprint: &str) -> &str {
    if fingerprint.is_empty() { "-" } else { fingerprint.get(..SHORT_FINGERPRINT_CHARS).unwrap_or(fingerprint) }
}
