//! Detects the format of an input from its first bytes, without consuming them.

use std::io::{self, BufRead, Cursor, Read as _};

use conversation::ColumnNames;

use crate::form::{Form, MAX_PROBE_BYTES};

/// Any input.
pub(crate) type BoxedInput = Box<dyn BufRead + Send>;

/// Returns the format of an input, and the input with its first bytes restored. The program that writes a pipe may wait
/// for a response, so no more is read than necessary: for JSON Lines, two bytes.
pub(crate) fn detect_form(mut input: BoxedInput, names: &ColumnNames) -> io::Result<(Form, BoxedInput)> {
    let mut start = Vec::new();
    let mut last_probed_bytes = 0;
    loop {
        let chunk = input.fill_buf()?;
        let read = chunk.len();
        let is_complete = chunk.is_empty();
        start.extend_from_slice(chunk);
        input.consume(read);

        // check at line ends, or when the text has grown a lot: checks at every byte would take too long
        let should_probe = is_complete
            || start.len() < 1024
            || start.len() >= 2 * last_probed_bytes
            || start[start.len() - read..].contains(&b'\n');
        if should_probe && let Some(form) = Form::detect(&start[..start.len().min(MAX_PROBE_BYTES)], is_complete, names)
        {
            return Ok((form, Box::new(Cursor::new(start).chain(input))));
        }
        if should_probe {
            last_probed_bytes = start.len();
        }
    }
}
