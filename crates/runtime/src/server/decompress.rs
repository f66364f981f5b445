//! Decompresses request bodies according to their `content-encoding`.

use std::io::{BufRead, Read};

use flate2::bufread::GzDecoder;

/// The reason why a body cannot be decompressed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DecompressError {
    /// The body exceeds the limit. It has at least this many bytes.
    TooLarge(u64),
    /// The body is damaged, is followed by other data, or has an unknown encoding.
    Invalid,
}

/// Maximum ratio of decompressed to compressed size for deflate.
const MAX_DEFLATE_RATIO: usize = 1032;
/// The zstd window size that every server must support (RFC 9659), as a power of two.
const ZSTD_WINDOW_LOG: u32 = 23;

/// Returns the maximum decompressed size of a body with this compressed size. `max_bytes` is the general limit.
pub(super) fn max_decompressed_bytes(encoding: &str, compressed: usize, max_bytes: usize) -> usize {
    if encoding.eq_ignore_ascii_case("gzip") {
        compressed.saturating_mul(MAX_DEFLATE_RATIO).min(max_bytes)
    } else {
        max_bytes
    }
}

/// Decompresses a whole body.
pub(super) fn decompress(encoding: &str, compressed: &[u8], max_bytes: usize) -> Result<Vec<u8>, DecompressError> {
    let mut rest = compressed;
    let (length, decoder) = open_decoder(encoding, &mut rest).ok_or(DecompressError::Invalid)?;
    if let Some(length) = length.filter(|length| *length > max_bytes as u64) {
        return Err(DecompressError::TooLarge(length));
    }

    // the declared length may be wrong, so reading stops one byte after the limit
    let mut body = Vec::with_capacity(length.map_or(0, |length| length as usize));
    let read = decoder.take(max_bytes as u64 + 1).read_to_end(&mut body);
    if body.len() > max_bytes {
        return Err(DecompressError::TooLarge(body.len() as u64));
    }

    let is_complete = read.is_ok() && rest.is_empty() && length.is_none_or(|length| length == body.len() as u64);
    if is_complete { Ok(body) } else { Err(DecompressError::Invalid) }
}

/// Returns the decompressed size that the body declares, and a decoder.
fn open_decoder<'a>(encoding: &str, compressed: &'a mut &[u8]) -> Option<(Option<u64>, Box<dyn Read + 'a>)> {
    match encoding.to_ascii_lowercase().as_str() {
        "gzip" => {
            let length = compressed.last_chunk().map(|length| u32::from_le_bytes(*length))?;
            // a declared size that is impossible for this many bytes means that the body is cut off
            let is_complete = length as usize <= compressed.len().saturating_mul(MAX_DEFLATE_RATIO);
            is_complete.then(|| (Some(length.into()), Box::new(GzDecoder::new(compressed)) as Box<dyn Read>))
        }
        "zstd" => {
            let length = zstd::zstd_safe::get_frame_content_size(compressed).ok()?;
            Some((length, Box::new(zstd_decoder(compressed).ok()?)))
        }
        _ => None,
    }
}

/// Returns a decoder for a single zstd frame.
fn zstd_decoder<'a>(compressed: impl BufRead + 'a) -> std::io::Result<impl Read + 'a> {
    let mut decoder = zstd::Decoder::with_buffer(compressed)?.single_frame();
    decoder.window_log_max(ZSTD_WINDOW_LOG)?;
    Ok(decoder)
}
