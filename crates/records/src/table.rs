//! Reads CSV and TSV files: a header, then rows of cells. Each row becomes a line of JSON.

mod cell;
mod cells;

use std::collections::HashSet;
use std::io::{self, BufRead};

use prompt::COLUMN_NAMES;

use self::cell::Column;
use self::cells::{Cells, RowEnd};
use crate::lines::{MAX_LINE_BYTES, NumberedLine};

/// Possible separators of cells. The one that gives the most columns is used, and the first of them in a tie.
const SEPARATORS: [u8; 4] = [b',', b'\t', b';', b'|'];
/// Start of the line with which Excel can declare the separator.
const EXCEL_SEPARATOR: &[u8] = b"sep=";
const MAX_COLUMNS: usize = 4096;

/// An iterator over the rows of a table.
pub(crate) struct Table<R> {
    input: R,
    separator: u8,
    columns: Vec<Column>,
    /// True if a space follows each separator. It is not part of the cell.
    skips_spaces: bool,
    /// Number of the next line, starting at 1.
    line: u64,
    /// The last byte that was read.
    last_byte: u8,
    is_finished: bool,
}

/// Returns the separator of a table with a header, or `Some(None)` if the text is not a table. Returns `None` if more
/// text is needed.
pub(crate) fn separator(text: &[u8], is_complete: bool) -> Option<Option<u8>> {
    let text = skip_empty_lines(text);
    if let Some([separator, b'\r' | b'\n', ..]) = text.strip_prefix(EXCEL_SEPARATOR) {
        return Some(Some(*separator));
    }

    let headers: Option<Vec<_>> =
        SEPARATORS.iter().map(|separator| Some((*separator, first_row(text, *separator, is_complete)?))).collect();
    let (separator, (header, rest)) = headers?.into_iter().rev().max_by_key(|(_, (header, _))| header.count())?;

    let names: Vec<&[u8]> = (0..header.count()).filter_map(|cell| header.get(cell)).map(<[u8]>::trim_ascii).collect();
    let named: Vec<&[u8]> = names.iter().copied().filter(|name| !name.is_empty()).collect();
    let is_name = |name: &&[u8]| name.len() < 200 && !name.iter().any(|byte| matches!(byte, b'{' | b'}' | b'[' | b'"'));
    let is_header = !named.is_empty() && named.iter().all(is_name);
    // a column of conversations makes the line a header, even if it is the only column
    let is_known =
        named.iter().any(|name| COLUMN_NAMES.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes())));
    if !is_header || header.count() == 1 && !is_known {
        return Some(None);
    }

    // other text is a table only if its second row has as many cells
    let rest = skip_empty_lines(rest);
    match rest.trim_ascii_start().first() {
        None if !is_complete => None,
        // JSON Lines with a damaged first line
        Some(b'{') => Some(None),
        _ if is_known => Some(Some(separator)),
        None => Some(None),
        Some(_) => {
            let (row, _) = first_row(rest, separator, is_complete)?;
            Some((row.count() == header.count()).then_some(separator))
        }
    }
}

/// Skips empty lines at the start of a text. Spaces are kept, because they can be an empty cell.
fn skip_empty_lines(text: &[u8]) -> &[u8] {
    let start = text.iter().position(|byte| !matches!(byte, b'\r' | b'\n'));
    start.map_or(&[], |start| &text[start..])
}

/// Returns the first row of a text, and the rest; `None` if the row is incomplete.
fn first_row(text: &[u8], separator: u8, is_complete: bool) -> Option<(Cells, &[u8])> {
    let mut cells = Cells::new(separator, MAX_COLUMNS, false);
    let end = text.iter().position(|byte| cells.push(*byte) == RowEnd::Row);
    match end {
        None if !is_complete => None,
        None => Some((cells.finish(), &[])),
        Some(end) => Some((cells, &text[end + 1..])),
    }
}

// === impl Table ===

impl<R: BufRead> Table<R> {
    pub(crate) fn new(input: R, separator: u8) -> Self {
        Self {
            input,
            separator,
            columns: Vec::new(),
            skips_spaces: false,
            line: 1,
            last_byte: b'\n',
            is_finished: false,
        }
    }

    /// Reads the next row that is not blank. Returns it with the number of its first line.
    fn read_cells(&mut self) -> io::Result<Option<(u64, Cells)>> {
        let max_cells = if self.columns.is_empty() { MAX_COLUMNS } else { self.columns.len() };
        let mut cells = Cells::new(self.separator, max_cells, self.skips_spaces);
        let mut start = self.line;
        loop {
            let buffer = self.input.fill_buf()?;
            if buffer.is_empty() {
                let cells = cells.finish();
                return Ok((!cells.is_blank()).then_some((start, cells)));
            }

            let mut read = 0;
            let mut has_row = false;
            for byte in buffer {
                // \r\n is a single line end
                self.line += u64::from(*byte == b'\r' || *byte == b'\n' && self.last_byte != b'\r');
                self.last_byte = *byte;
                read += 1;
                if cells.push(*byte) == RowEnd::Row {
                    if !cells.is_blank() {
                        has_row = true;
                        break;
                    }
                    cells = Cells::new(self.separator, max_cells, self.skips_spaces);
                    start = self.line;
                }
            }

            self.input.consume(read);
            if has_row {
                return Ok(Some((start, cells)));
            }
        }
    }

    /// Reads the header.
    fn read_header(&mut self) -> io::Result<()> {
        let invalid = |problem: String| Err(io::Error::new(io::ErrorKind::InvalidData, problem));
        let Some((_, mut header)) = self.read_cells()? else { return Ok(()) };
        if header.get(0).is_some_and(|cell| cell.starts_with(EXCEL_SEPARATOR)) && header.count() <= 2 {
            header = match self.read_cells()? {
                Some((_, header)) => header,
                None => return Ok(()),
            };
        }

        let mut names = HashSet::new();
        let cells = || (0..header.count()).map_while(|cell| header.get(cell));
        for cell in cells() {
            let Ok(name) = std::str::from_utf8(cell) else {
                return invalid(format!("the header {}", cell::NOT_UTF8));
            };
            // spreadsheets often capitalise the names
            let lower = name.trim().to_ascii_lowercase();
            let name = if lower == "id" || COLUMN_NAMES.contains(&lower.as_str()) { &lower } else { name.trim() };
            if !name.is_empty() && !names.insert(name.to_owned()) {
                return invalid(format!("two columns have the name {name}"));
            }
            self.columns.push(Column::new(name));
        }

        self.skips_spaces = header.count() > 1 && cells().skip(1).all(|cell| cell.starts_with(b" "));
        // spreadsheets leave empty columns after the last one
        let named = self.columns.iter().rposition(|column| !column.is_unnamed()).map_or(1, |last| last + 1);
        self.columns.truncate(named);
        Ok(())
    }

    /// Converts a row to a JSON object.
    fn row_to_json(&self, cells: &Cells) -> Result<Vec<u8>, String> {
        if cells.has_open_quote() {
            return Err("a quote that opens in this row is not closed".to_owned());
        }
        if cells.is_too_long() {
            return Err(format!("the row is longer than {MAX_LINE_BYTES} bytes"));
        }
        let count = cells.count();
        let columns = self.columns.len();
        if count != columns {
            let separator = char::from(self.separator);
            return Err(format!(
                "the row has {count} cells but the header has {columns}: quote cells that contain {separator:?} or a \
                 line break"
            ));
        }

        let mut row = vec![b'{'];
        for (number, column) in self.columns.iter().enumerate() {
            column.write(cells.get(number).unwrap_or_default(), &mut row)?;
        }
        row.push(b'}');
        Ok(row)
    }

    fn read_line(&mut self) -> io::Result<Option<NumberedLine>> {
        if self.columns.is_empty() {
            self.read_header()?;
        }
        Ok(self.read_cells()?.map(|(number, cells)| NumberedLine { number, bytes: self.row_to_json(&cells) }))
    }
}

impl<R: BufRead> Iterator for Table<R> {
    type Item = io::Result<NumberedLine>;

    fn next(&mut self) -> Option<io::Result<NumberedLine>> {
        if self.is_finished {
            return None;
        }
        let line = self.read_line();
        self.is_finished = !matches!(line, Ok(Some(_)));
        line.transpose()
    }
}

#[cfg(test)]
mod tests;
