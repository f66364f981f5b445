//! Writes rows as a table. Text and numbers are cells of their own, and lists and objects are JSON in a cell.

use std::collections::HashMap;
use std::io::{self, BufRead, Write};

use super::formula;

/// The columns of all rows of a table. They must be known before its header is written.
pub(crate) struct TableColumns {
    separator: &'static str,
    /// The names, in the order of their first use.
    names: Vec<String>,
    positions: HashMap<String, usize>,
    is_ascii: bool,
}

// === impl TableColumns ===

impl TableColumns {
    pub(crate) fn new(separator: &'static str) -> Self {
        Self { separator, names: Vec::new(), positions: HashMap::new(), is_ascii: true }
    }

    /// Adds the columns of a row.
    pub(crate) fn add_row(&mut self, row: &str) -> io::Result<()> {
        for (name, json) in split_row(row)? {
            self.is_ascii &= name.is_ascii() && to_cell(json).is_ascii();
            if !self.positions.contains_key(&name) {
                self.positions.insert(name.clone(), self.names.len());
                self.names.push(name);
            }
        }
        Ok(())
    }

    /// Writes the header and the rows, which are the lines of JSON that were added.
    pub(crate) fn write(&self, rows: impl BufRead, output: &mut impl Write) -> io::Result<()> {
        // without a byte-order mark, Excel reads a table in the code page of the system
        if !self.is_ascii {
            output.write_all("\u{feff}".as_bytes())?;
        }
        let header: Vec<String> = self.names.iter().map(|name| to_header(name)).collect();
        writeln!(output, "{}", header.join(self.separator))?;

        for row in rows.lines() {
            let mut cells = vec![String::new(); self.names.len()];
            for (name, json) in split_row(&row?)? {
                if let Some(position) = self.positions.get(&name) {
                    cells[*position] = to_cell(json);
                }
            }
            writeln!(output, "{}", cells.join(self.separator))?;
        }
        Ok(())
    }
}

fn split_row(row: &str) -> io::Result<Vec<(String, &str)>> {
    conversation::split_columns(row.as_bytes()).map_err(io::Error::other)
}

fn to_header(name: &str) -> String {
    let is_plain = name.chars().all(|char| char.is_alphanumeric() || char == '_');
    if is_plain { name.to_owned() } else { quote(name) }
}

/// Converts the JSON text of a value to a cell.
fn to_cell(json: &str) -> String {
    match serde_json::from_str::<String>(json) {
        Ok(text) => quote(&text),
        Err(_) if json == "null" => String::new(),
        Err(_) if json.parse::<f64>().is_ok_and(f64::is_finite) => json.to_owned(),
        Err(_) => quote(json),
    }
}

fn quote(text: &str) -> String {
    format!("\"{}\"", formula::escape(text).replace('"', "\"\""))
}
