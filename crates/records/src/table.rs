//! Reads CSV and TSV files: a header, then rows of cells. Each row becomes a line of JSON.

mod cell;
mod cells;

use std::collections::HashSet;
use std::io::{self, BufRead};

use prompt::NAMES;

use self::cell::Column;
use self::cells::{Cells, RowEnd};
use crate::lines::{LONGEST_LINE, NumberedLine};

/// Possible separators of cells. The one that gives the most columns is used, and the first of them in a tie.
const SEPARATORS: [u8; 4] = [b',', b'\t', b';', b'|'];
/// Start of the line with which Excel can declare the separator.
const EXCEL_SEPARATOR: &[u8] = b"sep=";
const MOST_COLUMNS: usize = 4096;

/// An iterator over the rows of a table.
pub(crate) struct Table<R> {
    input: R,
    separator: u8,
    columns: Vec<Column>,
    /// True if a space follows each separator. It is not part of the cell.
    spaced: bool,
    /// Number of the next line, starting at 1.
    line: u64,
    /// The last byte that was read.
    last: u8,
    ended: bool,
}

/// Returns the separator of a table with a header, or `Some(None)` if the text is not a table. Returns `None` if more
/// text is needed.
pub(crate) fn separator(text: &[u8], ended: bool) -> Option<Option<u8>> {
    let text = skip_empty_lines(text);
    if let Some([separator, b'\r' | b'\n', ..]) = text.strip_prefix(EXCEL_SEPARATOR) {
        return Some(Some(*separator));
    }
    let headers: Option<Vec<_>> =
        SEPARATORS.iter().map(|separator| Some((*separator, first(text, *separator, ended)?))).collect();
    let (separator, (header, rest)) = headers?.into_iter().rev().max_by_key(|(_, (header, _))| header.count())?;
    let names: Vec<&[u8]> = (0..header.count()).filter_map(|cell| header.get(cell)).map(<[u8]>::trim_ascii).collect();
    let named: Vec<&[u8]> = names.iter().copied().filter(|name| !name.is_empty()).collect();
    let is_name = |name: &&[u8]| name.len() < 200 && !name.iter().any(|byte| matches!(byte, b'{' | b'}' | b'[' | b'"'));
    let is_header = !named.is_empty() && named.iter().all(is_name);
    // a column of conversations makes the line a header, even if it is the only column
    let is_known = named.iter().any(|name| NAMES.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes())));
    if !is_header || header.count() == 1 && !is_known {
        return Some(None);
    }
    let rest = skip_empty_lines(rest);
    match rest.trim_ascii_start().first() {
        None if !ended => None,
        // JSON Lines with a damaged first line
        Some(b'{') => Some(None),
        _ if is_known => Some(Some(separator)),
        None => Some(None),
        Some(_) => {
            let (row, _) = first(rest, separator, ended)?;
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
fn first(text: &[u8], separator: u8, ended: bool) -> Option<(Cells, &[u8])> {
    let mut cells = Cells::new(separator, MOST_COLUMNS, false);
    let end = text.iter().position(|byte| cells.take(*byte) == RowEnd::Row);
    match end {
        None if !ended => None,
        None => Some((cells.ended(), &[])),
        Some(end) => Some((cells, &text[end + 1..])),
    }
}

// === impl Table ===

impl<R: BufRead> Table<R> {
    pub(crate) fn new(input: R, separator: u8) -> Self {
        Self { input, separator, columns: Vec::new(), spaced: false, line: 1, last: b'\n', ended: false }
    }

    /// Reads the next row that is not blank. Returns it with the number of its first line.
    fn cells(&mut self) -> io::Result<Option<(u64, Cells)>> {
        let most = if self.columns.is_empty() { MOST_COLUMNS } else { self.columns.len() };
        let (mut cells, mut start) = (Cells::new(self.separator, most, self.spaced), self.line);
        loop {
            let buffer = self.input.fill_buf()?;
            if buffer.is_empty() {
                let cells = cells.ended();
                return Ok((!cells.is_blank()).then_some((start, cells)));
            }
            let (mut read, mut done) = (0, false);
            for byte in buffer {
                // \r\n is a single line end
                self.line += u64::from(*byte == b'\r' || *byte == b'\n' && self.last != b'\r');
                self.last = *byte;
                read += 1;
                if cells.take(*byte) == RowEnd::Row {
                    if !cells.is_blank() {
                        done = true;
                        break;
                    }
                    cells = Cells::new(self.separator, most, self.spaced);
                    start = self.line;
                }
            }
            self.input.consume(read);
            if done {
                return Ok(Some((start, cells)));
            }
        }
    }

    /// Reads the header.
    fn header(&mut self) -> io::Result<()> {
        let wrong = |problem: String| Err(io::Error::new(io::ErrorKind::InvalidData, problem));
        let Some((_, mut header)) = self.cells()? else { return Ok(()) };
        if header.get(0).is_some_and(|cell| cell.starts_with(EXCEL_SEPARATOR)) && header.count() <= 2 {
            header = match self.cells()? {
                Some((_, header)) => header,
                None => return Ok(()),
            };
        }
        let (mut names, cells) = (HashSet::new(), || (0..header.count()).map_while(|cell| header.get(cell)));
        for cell in cells() {
            let Ok(name) = std::str::from_utf8(cell) else {
                return wrong(format!("the header {}", cell::NOT_UTF8));
            };
            // spreadsheets often capitalise the names
            let lower = name.trim().to_ascii_lowercase();
            let name = if lower == "id" || NAMES.contains(&lower.as_str()) { &lower } else { name.trim() };
            if !name.is_empty() && !names.insert(name.to_owned()) {
                return wrong(format!("two columns have the name {name}"));
            }
            self.columns.push(Column::new(name));
        }
        self.spaced = header.count() > 1 && cells().skip(1).all(|cell| cell.starts_with(b" "));
        // spreadsheets leave empty columns after the last one
        let named = self.columns.iter().rposition(|column| !column.is_unnamed()).map_or(1, |last| last + 1);
        self.columns.truncate(named);
        Ok(())
    }

    /// Converts a row to a JSON object.
    fn row(&self, cells: &Cells) -> Result<Vec<u8>, String> {
        if cells.is_open() {
            return Err("a quote that opens in this row is not closed".to_owned());
        }
        if cells.is_too_long() {
            return Err(format!("the row is longer than {LONGEST_LINE} bytes"));
        }
        let (count, columns) = (cells.count(), self.columns.len());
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

    fn line(&mut self) -> io::Result<Option<NumberedLine>> {
        if self.columns.is_empty() {
            self.header()?;
        }
        Ok(self.cells()?.map(|(number, cells)| NumberedLine { number, bytes: self.row(&cells) }))
    }
}

impl<R: BufRead> Iterator for Table<R> {
    type Item = io::Result<NumberedLine>;

    fn next(&mut self) -> Option<io::Result<NumberedLine>> {
        if self.ended {
            return None;
        }
        let line = self.line();
        self.ended = !matches!(line, Ok(Some(_)));
        line.transpose()
    }
}

#[cfg(test)]
mod tests;
