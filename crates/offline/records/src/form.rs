//! Detects the format of a file from its first bytes. For unsupported formats, it knows how to convert them.

use conversation::ColumnNames;

use crate::table::TableLayout;

/// Maximum number of bytes that are read to detect the format.
pub(crate) const MAX_PROBE_BYTES: usize = 1 << 16;
/// Size of a tar header.
const TAR_HEADER_BYTES: usize = 512;

/// The form of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Gzip,
    Zstd,
    /// UTF-8 after a BOM of this length.
    Utf8WithBom(usize),
    Utf16 {
        big_endian: bool,
    },
    /// A single JSON array.
    Array,
    /// JSON objects over several lines each.
    Objects,
    /// JSON Lines. Also any unknown text, so that errors name the line.
    Lines,
    /// A table with a header.
    Table(TableLayout),
    /// A known but unsupported format, with advice on how to convert it.
    Unsupported(&'static str, &'static str),
}

/// The first bytes of files and their formats. FILE in the advice is replaced with the file's name.
const MAGIC: &[(&[u8], Form)] = &[
    (b"\x1f\x8b", Form::Gzip),
    (b"\x28\xb5\x2f\xfd", Form::Zstd),
    (b"\xef\xbb\xbf", Form::Utf8WithBom(3)),
    (
        b"PAR1",
        Form::Unsupported(
            "a Parquet file",
            "Parquet is read from the end, so pass the uncompressed file itself, not a pipe",
        ),
    ),
    (b"PARE", Form::Unsupported("an encrypted Parquet file", "write it without encryption")),
    (
        b"ARROW1",
        Form::Unsupported(
            "an Arrow file (Feather)",
            "convert it to Parquet, as in `python3 -c \"import pandas; pandas.read_feather('FILE').to_parquet('rows.parquet')\"`",
        ),
    ),
    (
        b"\xff\xff\xff\xff",
        Form::Unsupported(
            "an Arrow stream, as stored by `datasets`",
            "convert it to Parquet, as in `python3 -c \"import datasets; datasets.Dataset.from_file('FILE').to_parquet('rows.parquet')\"`",
        ),
    ),
    (b"FEA1", Form::Unsupported("an old Feather file", "read it with pyarrow.feather and write it as Parquet")),
    (
        b"\xfd7zXZ\0",
        Form::Unsupported("compressed with xz", "unpack it with `xz -dk 'FILE'`, or compress it with gzip or zstd"),
    ),
    (
        b"BZh",
        Form::Unsupported(
            "compressed with bzip2",
            "unpack it with `bunzip2 -k 'FILE'`, or compress it with gzip or zstd",
        ),
    ),
    (b"7z\xbc\xaf\x27\x1c", Form::Unsupported("a 7z archive", "unpack it with `7z x 'FILE'`")),
    (b"LZIP", Form::Unsupported("compressed with lzip", "unpack it with `lzip -dk 'FILE'`")),
    (
        b"\x04\x22\x4d\x18",
        Form::Unsupported("compressed with LZ4", "unpack it with `lz4 -dk 'FILE'`, or compress it with gzip or zstd"),
    ),
    (b"\xff\x06\0\0sNaPpY", Form::Unsupported("compressed with Snappy", "compress it with gzip or zstd instead")),
    (b"Rar!\x1a\x07", Form::Unsupported("a RAR archive", "unpack it with `unrar x 'FILE'`")),
    (
        b"version https://git-lfs.github.com/",
        Form::Unsupported(
            "a Git LFS pointer, and not the data",
            "fetch the data with `git lfs pull` in its repository",
        ),
    ),
    (
        b"/annex/objects/",
        Form::Unsupported("a git-annex pointer, and not the data", "fetch the data with `git annex get 'FILE'`"),
    ),
    (
        b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1",
        Form::Unsupported("an Excel workbook or another old Office file", "save the sheet as \"CSV UTF-8\" in Excel"),
    ),
    (
        b"SQLite format 3\0",
        Form::Unsupported(
            "an SQLite database",
            "write a table as CSV, as in `sqlite3 -header -csv 'FILE' 'SELECT * FROM rows' > rows.csv`",
        ),
    ),
    (
        b"Obj\x01",
        Form::Unsupported(
            "an Avro file",
            "convert it to Parquet or JSON Lines, as in `avro-tools tojson 'FILE' > rows.jsonl`",
        ),
    ),
    (
        b"ORC",
        Form::Unsupported(
            "an ORC file",
            "convert it to Parquet, as in `python3 -c \"import pandas; pandas.read_orc('FILE').to_parquet('rows.parquet')\"`",
        ),
    ),
    (b"\x93NUMPY", Form::Unsupported("a NumPy array", "write its rows as JSON Lines")),
    (b"\x89HDF\r\n\x1a\n", Form::Unsupported("an HDF5 file", "write its rows as JSON Lines or Parquet")),
    (b"%PDF-", Form::Unsupported("a PDF document", "give a file of rows: JSON Lines, CSV or Parquet")),
    (b"\x80\x02", PICKLE),
    (b"\x80\x03", PICKLE),
    (b"\x80\x04", PICKLE),
    (b"\x80\x05", PICKLE),
];
const PICKLE: Form = Form::Unsupported(
    "a Python pickle",
    "export it as JSON Lines from the program that wrote it, as in pandas' to_json('rows.jsonl', orient='records', \
     lines=True)",
);
const UTF32: Form =
    Form::Unsupported("text in UTF-32", "convert it with `iconv -f UTF-32 -t UTF-8 'FILE' > rows.jsonl`");
const TAR_ARCHIVE: Form =
    Form::Unsupported("a tar archive", "unpack it with `tar xf 'FILE'`, and name the files that were in it");
const BINARY: Form = Form::Unsupported("binary data in an unknown format", "give JSON Lines, JSON, CSV or Parquet");
const WEB_PAGE: Form = Form::Unsupported(
    "an HTML or XML page, and not the data",
    "download the file itself: a login page or a link to a viewer returns a web page instead",
);

impl Form {
    /// Returns the format of a file that starts with these bytes; `None` if more bytes are needed. `is_complete` is true if
    /// they are the whole file. More bytes never change the result.
    pub(crate) fn detect(start: &[u8], is_complete: bool, names: &ColumnNames) -> Option<Self> {
        let is_complete = is_complete || start.len() >= MAX_PROBE_BYTES;
        let may_start_with = |magic: &[u8]| !is_complete && start.len() < magic.len() && magic.starts_with(start);

        if let Some((_, form)) = MAGIC.iter().find(|(magic, _)| start.starts_with(magic)) {
            return Some(*form);
        }
        match start {
            [b'P', b'K', 3 | 5, 4 | 6, ..] => return detect_zip(start, is_complete),
            _ if MAGIC.iter().any(|(magic, _)| may_start_with(magic)) || may_start_with(b"PK\x03\x04") => return None,
            _ => {}
        }

        if let Some(form) = detect_wide_encoding(start, is_complete)? {
            return Some(form);
        }

        let text = start.trim_ascii_start();
        match text {
            [] if is_complete => Some(Self::Lines),
            [] => None,
            [b'[', ..] => Some(Self::Array),
            // a single-line object has more text after its first brace
            [b'{', rest @ ..] => match rest.iter().find(|byte| !matches!(byte, b' ' | b'\t' | b'\r')) {
                Some(b'\n') => Some(Self::Objects),
                Some(_) => Some(Self::Lines),
                None => is_complete.then_some(Self::Lines),
            },
            _ => detect_text(start, text, is_complete, names),
        }
    }
}

/// Detects UTF-16 and UTF-32 by the BOM, or by the zero bytes of ASCII characters. The outer `None` means
/// that more bytes are needed.
fn detect_wide_encoding(start: &[u8], is_complete: bool) -> Option<Option<Form>> {
    Some(match start {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Some(UTF32),
        [0xff, 0xfe, _, _, ..] => Some(Form::Utf16 { big_endian: false }),
        [0xfe, 0xff, ..] => Some(Form::Utf16 { big_endian: true }),
        [0, 0, 0, 1..0x80, 0, 0, 0, 1..0x80, ..] | [1..0x80, 0, 0, 0, 1..0x80, 0, 0, 0, ..] => Some(UTF32),
        [0, 0, 0, _, ..] | [_, 0, 0, 0, ..] if !is_complete && start.len() < 8 => return None,
        [1..0x80, 0, 1..0x80, 0, ..] => Some(Form::Utf16 { big_endian: false }),
        [0, 1..0x80, 0, 1..0x80, ..] => Some(Form::Utf16 { big_endian: true }),
        [_, 1..0x80, ..] => None,
        _ if is_complete || start.len() >= 4 => None,
        _ => return None,
    })
}

/// Returns the format of a ZIP archive, which several other formats are based on.
fn detect_zip(start: &[u8], is_complete: bool) -> Option<Form> {
    const ZIP_HEADER_BYTES: usize = 30;
    let length = start.get(26..28).map(|length| usize::from(u16::from_le_bytes([length[0], length[1]])));
    let name = length.and_then(|length| start.get(ZIP_HEADER_BYTES..ZIP_HEADER_BYTES + length));

    match name {
        None if !is_complete => None,
        Some(name)
            if name.starts_with(b"[Content_Types]") || name.starts_with(b"xl/") || name.starts_with(b"_rels/") =>
        {
            Some(Form::Unsupported(
                "an Excel workbook",
                "save the sheet as \"CSV UTF-8\" in Excel, or with pandas' read_excel and to_csv",
            ))
        }
        Some(name) if name.ends_with(b".npy") => {
            Some(Form::Unsupported("a NumPy archive", "write its rows as JSON Lines"))
        }
        Some(name) if name.ends_with(b"/data.pkl") => {
            Some(Form::Unsupported("a PyTorch file", "write its rows as JSON Lines"))
        }
        _ => Some(Form::Unsupported(
            "a ZIP archive",
            "unpack it with `unzip 'FILE'`, and name the files that were in it",
        )),
    }
}

/// Returns the format of a file that does not start like JSON.
fn detect_text(start: &[u8], text: &[u8], is_complete: bool, names: &ColumnNames) -> Option<Form> {
    if text[0] == b'<' {
        let starts_with =
            |prefix: &[u8]| text.get(..prefix.len()).is_some_and(|text| text.eq_ignore_ascii_case(prefix));
        if [&b"<!doctype"[..], b"<html", b"<?xml", b"<head", b"<!--"].into_iter().any(starts_with) {
            return Some(WEB_PAGE);
        }
        if text.len() < 9 && !is_complete {
            return None;
        }
    }

    match start.iter().position(|byte| matches!(byte, b'\n' | b'\r' | 0)) {
        Some(index) if start[index] == 0 => match start.get(..TAR_HEADER_BYTES) {
            Some(header) if is_tar(header) => Some(TAR_ARCHIVE),
            None if !is_complete => None,
            _ => Some(BINARY),
        },
        None if !is_complete => None,
        _ => TableLayout::detect(start, is_complete, names).map(|layout| layout.map_or(Form::Lines, Form::Table)),
    }
}

/// True for a tar header. It contains the sum of its own bytes, where spaces replace the sum itself.
fn is_tar(header: &[u8]) -> bool {
    const CHECKSUM: std::ops::Range<usize> = 148..156;
    let digits = header[CHECKSUM].iter().filter(|byte| byte.is_ascii_digit());
    let declared = digits.fold(0u32, |sum, digit| sum.wrapping_mul(8).wrapping_add(u32::from(digit - b'0')));

    let sum =
        header.iter().enumerate().map(|(index, byte)| u32::from(if CHECKSUM.contains(&index) { b' ' } else { *byte }));
    declared == sum.sum::<u32>()
}

#[cfg(test)]
mod tests;
