//! Splits a row of a table into cells, byte by byte. A quoted cell can contain separators, line ends and doubled
//! quotes.

use crate::lines::MAX_LINE_BYTES;

/// A row that may be incomplete.
pub(super) struct Cells {
    separator: u8,
    /// True if spaces at the start of a cell are skipped.
    skips_spaces: bool,
    /// The text of all cells without separators.
    text: Vec<u8>,
    /// The end of each cell in the text, for at most `max_cells` cells.
    ends: Vec<usize>,
    max_cells: usize,
    count: usize,
    state: State,
    is_too_long: bool,
    /// True if text follows the closing quote of a cell. The quotes were then part of the text, or are damaged.
    has_stray_quote: bool,
}

/// The result of adding a byte.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RowEnd {
    Nothing,
    Row,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// At the start of a cell.
    Start,
    Plain,
    Quoted,
    /// After a quote in a quoted cell. It ends the cell or is the first of two.
    Quote,
    /// In the spaces after a quoted cell.
    Closed,
}

// === impl Cells ===

impl Cells {
    /// Creates a row with this separator. More than `max_cells` cells are only counted, and only if they are not empty.
    pub(super) fn new(separator: u8, max_cells: usize, skips_spaces: bool) -> Self {
        Self {
            separator,
            skips_spaces,
            text: Vec::new(),
            ends: Vec::new(),
            max_cells,
            count: 0,
            state: State::Start,
            is_too_long: false,
            has_stray_quote: false,
        }
    }

    /// Adds a byte.
    pub(super) fn push(&mut self, byte: u8) -> RowEnd {
        self.state = match (self.state, byte) {
            (State::Quoted, b'"') => State::Quote,
            (State::Quoted, _) | (State::Quote, b'"') => {
                self.push_text(byte);
                State::Quoted
            }
            (State::Start, b'"') => State::Quoted,
            (State::Start, b' ') if self.skips_spaces => State::Start,
            (_, b'\n' | b'\r') => {
                self.end_cell();
                return RowEnd::Row;
            }
            (_, separator) if separator == self.separator => {
                self.end_cell();
                State::Start
            }
            (State::Quote | State::Closed, b' ') => State::Closed,
            (state, _) => {
                self.has_stray_quote |= matches!(state, State::Quote | State::Closed);
                self.push_text(byte);
                State::Plain
            }
        };
        RowEnd::Nothing
    }

    /// Ends the row at the end of the text.
    pub(super) fn finish(mut self) -> Self {
        self.end_cell();
        self
    }

    fn push_text(&mut self, byte: u8) {
        if self.text.len() as u64 >= MAX_LINE_BYTES {
            self.is_too_long = true;
        } else {
            self.text.push(byte);
        }
    }

    fn end_cell(&mut self) {
        let is_empty = self.text.len() == self.ends.last().copied().unwrap_or_default();
        if self.ends.len() < self.max_cells {
            self.ends.push(self.text.len());
            self.count = self.ends.len();
        } else if !is_empty {
            // spreadsheets leave empty cells after the last column
            self.count += 1;
        }
    }

    /// Returns the number of cells, without empty ones beyond the maximum.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Returns the text of a cell.
    pub(super) fn get(&self, cell: usize) -> Option<&[u8]> {
        let start = cell.checked_sub(1).map_or(0, |previous| self.ends.get(previous).copied().unwrap_or_default());
        self.text.get(start..*self.ends.get(cell)?)
    }

    /// Returns the text of each cell.
    pub(super) fn texts(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.count).map_while(|cell| self.get(cell))
    }

    /// True if the row spans several lines of which each would be a row too, if its quotes were text. Files that are
    /// written by joining cells with tabs have such rows. Other separators are too common in text to tell.
    pub(super) fn may_be_several_rows(&self) -> bool {
        if self.separator != b'\t' || self.count < 2 || !self.text.contains(&b'\t') {
            return false;
        }

        // an indented line of code is not a row
        let is_row = |line: &[u8]| {
            !line.starts_with(b"\t") && line.iter().filter(|byte| **byte == b'\t').count() + 1 == self.count
        };
        let text = self.texts().collect::<Vec<_>>().join(&b'\t');
        text.split(|byte| matches!(byte, b'\n' | b'\r')).filter(|line| !line.is_empty()).all(is_row)
    }

    pub(super) fn has_stray_quote(&self) -> bool {
        self.has_stray_quote
    }

    /// True if all cells are empty or whitespace.
    pub(super) fn is_blank(&self) -> bool {
        self.text.trim_ascii().is_empty() && !self.has_open_quote()
    }

    /// True if a quote is open.
    pub(super) fn has_open_quote(&self) -> bool {
        self.state == State::Quoted
    }

    pub(super) fn is_too_long(&self) -> bool {
        self.is_too_long
    }
}
