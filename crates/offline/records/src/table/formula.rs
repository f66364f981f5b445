//! Keeps text from being run as a formula when a spreadsheet opens a table. Such text gets a leading apostrophe.

/// Returns the cell for a text.
pub(super) fn escape(text: &str) -> String {
    if needs_apostrophe(text) { format!("'{text}") } else { text.to_owned() }
}

/// Returns the text of a cell that [`escape`] has made.
pub(super) fn unescape(cell: &str) -> &str {
    cell.strip_prefix('\'').filter(|text| needs_apostrophe(text)).unwrap_or(cell)
}

/// True for a formula. Also for one after apostrophes, so that escaping can be undone.
fn needs_apostrophe(text: &str) -> bool {
    let text = text.trim_start_matches('\'');
    let is_number = text.parse::<f64>().is_ok_and(f64::is_finite);
    !is_number && (text.starts_with(['\t', '\r']) || text.trim_start().starts_with(['=', '+', '-', '@']))
}
