//! Reads consecutive JSON objects that span several lines, as `jq` writes them, as if each were a line.

use std::io::{self, BufRead};

use crate::elements::Element;
use crate::lines::NumberedLine;

/// An iterator over the objects of an input.
pub(crate) struct Objects<R> {
    input: R,
    number: u64,
    ended: bool,
}

// === impl Objects ===

impl<R: BufRead> Objects<R> {
    pub(crate) fn new(input: R) -> Self {
        Self { input, number: 0, ended: false }
    }

    /// Reads the next object; `None` at the end of the input.
    fn object(&mut self) -> io::Result<Option<Element>> {
        let mut object = Element::default();
        loop {
            let buffer = self.input.fill_buf()?;
            if buffer.is_empty() {
                return if object.is_begun() { self.wrong("'}' before the end of the file") } else { Ok(None) };
            }
            let (mut read, mut done) = (0, false);
            for byte in buffer {
                if !object.is_begun() && !matches!(byte, b'{' | b' ' | b'\t' | b'\n' | b'\r') {
                    return self.wrong("'{'");
                }
                object.take(*byte);
                read += 1;
                if *byte == b'}' && object.is_closed() {
                    done = true;
                    break;
                }
            }
            self.input.consume(read);
            if done {
                return Ok(Some(object));
            }
        }
    }

    fn wrong<T>(&self, expected: &str) -> io::Result<T> {
        let problem = format!("after {} JSON objects: expected {expected}", self.number);
        Err(io::Error::new(io::ErrorKind::InvalidData, problem))
    }
}

impl<R: BufRead> Iterator for Objects<R> {
    type Item = io::Result<NumberedLine>;

    fn next(&mut self) -> Option<io::Result<NumberedLine>> {
        if self.ended {
            return None;
        }
        let object = self.object().transpose()?;
        self.ended = object.is_err();
        self.number += 1;
        Some(object.map(|object| NumberedLine { number: self.number, bytes: object.into_bytes() }))
    }
}

#[cfg(test)]
mod tests;
