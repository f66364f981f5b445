//! Reads rows as comparisons to be scored, by the rules of a benchmark.

use std::collections::VecDeque;

use records::{BadRow, Columns, Row};

use crate::{Benchmark, ComparisonItem};

/// An iterator over the comparisons of rows.
pub struct ComparisonReader<R> {
    rows: R,
    benchmark: &'static Benchmark,
    columns: Columns,
    ready: VecDeque<ComparisonItem>,
    /// A comparison that the next row may extend.
    open: Option<ComparisonItem>,
    items_returned: u64,
    left_out: u64,
    unreadable_after: Vec<u64>,
}

// === impl ComparisonReader ===

impl<R> ComparisonReader<R> {
    /// Creates an iterator over the comparisons that a benchmark reads from rows. `columns` is used by benchmarks that
    /// do not fix the names of columns.
    pub fn new(rows: R, benchmark: &'static Benchmark, columns: Columns) -> Self {
        Self {
            rows,
            benchmark,
            columns,
            ready: VecDeque::new(),
            open: None,
            items_returned: 0,
            left_out: 0,
            unreadable_after: Vec::new(),
        }
    }

    /// Returns the number of rows so far that the benchmark does not judge, such as those without a winner.
    pub fn left_out(&self) -> u64 {
        self.left_out
    }

    /// Returns the number of the comparison before each unreadable one so far, which has no number of its own.
    pub fn unreadable_after(&self) -> &[u64] {
        &self.unreadable_after
    }

    fn add_items(&mut self, items: Vec<ComparisonItem>) {
        self.left_out += u64::from(items.is_empty());
        if !self.benchmark.joins_rows {
            return self.ready.extend(items);
        }

        for item in items {
            match &mut self.open {
                Some(open) if open.comparison.prompt == item.comparison.prompt => open.extend(item.comparison),
                open => self.ready.extend(open.replace(item)),
            }
        }
    }
}

impl<R: Iterator<Item = Result<Row, BadRow>>> Iterator for ComparisonReader<R> {
    /// A comparison, or an error for a row that cannot be read as one.
    type Item = Result<ComparisonItem, BadRow>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(item) = self.ready.pop_front() {
                self.items_returned += 1;
                return Some(ComparisonItem { number: self.items_returned, ..item }.validate());
            }
            match self.rows.next() {
                Some(row) => match row.and_then(|row| (self.benchmark.read)(&row, &self.columns)) {
                    Ok(items) => self.add_items(items),
                    Err(bad) => {
                        if !self.benchmark.joins_rows {
                            self.unreadable_after.push(self.items_returned);
                        }
                        return Some(Err(bad));
                    }
                },
                None => {
                    let last = self.open.take()?;
                    self.ready.push_back(last);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
