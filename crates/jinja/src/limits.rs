//! Limits on the time and memory of one render, and on the size of its values.

use crate::error::{Result, invalid_operation};

/// Fuel for one render: about a second of work, or 640 MB. This is a thousand times the need of a long conversation.
pub(crate) const MAX_FUEL: u64 = 10_000_000;

/// Maximum size of a text that an operator, filter or method creates.
pub(crate) const MAX_TEXT_BYTES: usize = 1 << 26;
/// Maximum size of a printed value. A small value can contain itself twice on each of many levels, and would print
/// without end.
pub(crate) const MAX_PRINTED_BYTES: usize = 1 << 24;

/// Maximum number of items that one operator can create.
pub(crate) const MAX_ITEMS: usize = 1 << 20;
/// Maximum nesting depth of a value that is printed or compared.
pub(crate) const MAX_DEPTH: usize = 256;

/// Floats below this magnitude fit an `i128`, which stands in for Python's unbounded integers.
pub(crate) const MAX_FLOAT_AS_INT: f64 = 1e38;

/// Returns an error if a text of this size would be too large.
pub(crate) fn check_text_size(bytes: usize) -> Result<()> {
    if bytes > MAX_TEXT_BYTES {
        return Err(invalid_operation("a text would become too large"));
    }
    Ok(())
}
