//! Reads the columns that a partitioned table keeps in the names of its folders, as in `policy=new/step=10/0.parquet`.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};

use serde_json::Value;

/// The folder name's value for null, in Hive, Spark and pyarrow.
const NULL_VALUE: &str = "__HIVE_DEFAULT_PARTITION__";

/// Returns the folders `name=value` directly above a file, the innermost first, as pairs of escaped texts.
pub fn partitions(file: &Path) -> impl Iterator<Item = (&str, &str)> {
    file.ancestors().skip(1).map_while(|folder| {
        // writers escape a second `=`, so `lr=1,seed=2` is no partition
        folder.file_name()?.to_str()?.split_once('=').filter(|(name, value)| !name.is_empty() && !value.contains('='))
    })
}

/// Returns the partition columns of each file, by its name in a [`RowLocation`](crate::RowLocation). A column has
/// integers only if all its values are written as such, so `007` stays text.
pub fn partition_columns(files: &[PathBuf]) -> HashMap<String, Vec<(String, Value)>> {
    let integer = |text: &str| text.parse::<i64>().ok().filter(|number| number.to_string() == text);
    let texts = files.iter().flat_map(|file| partitions(file)).filter(|(_, value)| *value != NULL_VALUE);
    let text_columns: HashSet<&str> =
        texts.filter(|(_, value)| integer(value).is_none()).map(|(name, _)| name).collect();

    let mut columns_by_file = HashMap::new();
    for file in files {
        let mut columns = Vec::new();
        for (name, value) in partitions(file) {
            let is_text = value != NULL_VALUE && text_columns.contains(name);
            columns.insert(0, (unescape(name), if is_text { unescape(value).into() } else { integer(value).into() }));
        }
        columns_by_file.insert(file.display().to_string(), columns);
    }
    columns_by_file
}

/// Decodes escapes such as `%2F`. Any other `%` stays.
fn unescape(text: &str) -> String {
    let mut pieces = text.split('%');
    let mut bytes = Vec::from(pieces.next().unwrap_or_default());
    for piece in pieces {
        let digits = piece.get(..2).filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
        let byte = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        bytes.push(byte.unwrap_or(b'%'));
        bytes.extend(piece.bytes().skip(if byte.is_some() { 2 } else { 0 }));
    }
    String::from_utf8(bytes).unwrap_or_else(|_| text.to_owned())
}
