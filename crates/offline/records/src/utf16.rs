//! Converts UTF-16 to UTF-8. PowerShell's `>` and Excel's "Unicode text" write UTF-16.

use std::io::{self, BufRead, Read};

/// A reader that converts UTF-16 to UTF-8. A lone surrogate becomes an invalid byte, so that only its line is refused.
pub(crate) struct Utf16<R> {
    input: R,
    big_endian: bool,
    /// The first half of a surrogate pair.
    high_surrogate: Option<u16>,
    /// The first byte of an incomplete unit.
    first_byte: Option<u8>,
    output: Vec<u8>,
    consumed: usize,
}

/// The byte-order mark, which is removed.
const BYTE_ORDER_MARK: u16 = 0xfeff;
/// A byte that never occurs in UTF-8.
const INVALID_UTF8: u8 = 0xff;

// === impl Utf16 ===

impl<R: BufRead> Utf16<R> {
    /// Creates a reader. The input may start with a byte-order mark.
    pub(crate) fn new(input: R, big_endian: bool) -> Self {
        Self { input, big_endian, high_surrogate: None, first_byte: None, output: Vec::new(), consumed: 0 }
    }

    fn push_unit(&mut self, unit: u16) {
        let high_surrogate = self.high_surrogate.take();
        let mut bytes = [0; 4];
        let units = high_surrogate.into_iter().chain([unit]);

        match (high_surrogate, unit) {
            (None, BYTE_ORDER_MARK) => {}
            (None, 0xd800..0xdc00) => self.high_surrogate = Some(unit),
            (Some(_), 0xdc00..0xe000) | (None, _) => {
                let decoded = char::decode_utf16(units).next().and_then(Result::ok);
                match decoded {
                    Some(char) => self.output.extend(char.encode_utf8(&mut bytes).as_bytes()),
                    None => self.output.push(INVALID_UTF8),
                }
            }
            (Some(_), _) => {
                self.output.push(INVALID_UTF8);
                self.push_unit(unit);
            }
        }
    }

    /// Reads until there is some output or the input ends.
    fn fill(&mut self) -> io::Result<()> {
        self.output.clear();
        self.consumed = 0;
        while self.output.is_empty() {
            let chunk = self.input.fill_buf()?.to_vec();
            if chunk.is_empty() {
                if self.first_byte.take().is_some() | self.high_surrogate.take().is_some() {
                    self.output.push(INVALID_UTF8);
                }
                return Ok(());
            }

            for byte in &chunk {
                match self.first_byte.take() {
                    None => self.first_byte = Some(*byte),
                    Some(first) if self.big_endian => self.push_unit(u16::from_be_bytes([first, *byte])),
                    Some(first) => self.push_unit(u16::from_le_bytes([first, *byte])),
                }
            }
            self.input.consume(chunk.len());
        }
        Ok(())
    }
}

impl<R: BufRead> BufRead for Utf16<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.consumed == self.output.len() {
            self.fill()?;
        }
        Ok(&self.output[self.consumed..])
    }

    fn consume(&mut self, read: usize) {
        self.consumed += read;
    }
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(buffer)?;
        self.consume(read);
        Ok(read)
    }
}

#[cfg(test)]
mod tests;
