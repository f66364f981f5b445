//! Keeps rows in a temporary file, so that those of any format or of a pipe can be read again in any order.

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use crate::{Row, RowLocation};

/// Rows on disk. Each is stored as its number, its length and its text.
pub struct RowSpool {
    file: BufWriter<File>,
    end: u64,
}

type RowHeader = [[u8; 8]; 2];

const HEADER_BYTES: u64 = size_of::<RowHeader>() as u64;
const BUFFER_BYTES: usize = 1 << 18;

impl RowSpool {
    /// Takes an empty file that is open for reading and writing.
    pub fn new(file: File) -> Self {
        Self { file: BufWriter::with_capacity(BUFFER_BYTES, file), end: 0 }
    }

    /// Returns the position of the next row. Positions ascend.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Adds a row.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn push(&mut self, row: &Row) -> io::Result<()> {
        let length = row.text().len() as u64;
        let header: RowHeader = [row.place().number, length].map(u64::to_le_bytes);
        self.file.write_all(header.as_flattened())?;
        self.file.write_all(row.text().as_bytes())?;
        self.end += HEADER_BYTES + length;
        Ok(())
    }

    /// Returns the row at a position. `file` is the name of its source in errors.
    ///
    /// # Errors
    /// If the file cannot be written or read.
    pub fn read(&mut self, position: u64, file: Arc<str>) -> io::Result<Row> {
        self.file.flush()?;

        let mut header = RowHeader::default();
        self.file.get_ref().read_exact_at(header.as_flattened_mut(), position)?;
        let [number, length] = header.map(u64::from_le_bytes);

        let mut text = vec![0; length as usize];
        self.file.get_ref().read_exact_at(&mut text, position + HEADER_BYTES)?;
        Row::parse(RowLocation { file, number }, text).map_err(io::Error::other)
    }
}
