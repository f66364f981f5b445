//! The encoding of a stored entry: one line of text, `1 <incarnation>`, followed by the value. So the registry's own
//! tools show who holds a key.

use crate::{Error, Incarnation, Key, MAX_VALUE_BYTES};

/// Length of the line before the value: the format's version and a blank, 32 hex digits, and a newline.
const HEADER_BYTES: usize = 2 + 32 + 1;

/// Encodes an entry.
pub(crate) fn encode(key: &Key, holder: Incarnation, value: &[u8]) -> Result<Vec<u8>, Error> {
    if value.len() > MAX_VALUE_BYTES {
        return Err(Error::TooLarge { key: key.clone(), bytes: value.len() });
    }

    let mut bytes = format!("1 {holder}\n").into_bytes();
    bytes.extend_from_slice(value);
    Ok(bytes)
}

/// Decodes an entry into its incarnation and value.
pub(crate) fn decode(key: &Key, bytes: &[u8]) -> Result<(Incarnation, Vec<u8>), Error> {
    let parse = || {
        let (header, value) = bytes.split_at_checked(HEADER_BYTES)?;
        let digits = std::str::from_utf8(header).ok()?.strip_prefix("1 ")?.strip_suffix('\n')?;
        Some((Incarnation::new(u128::from_str_radix(digits, 16).ok()?), value.to_vec()))
    };
    parse().ok_or_else(|| Error::Foreign { key: key.clone() })
}
