//! Writes files of rows atomically. The rows go to a temporary file next to the target, which replaces it at the end.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use conversation::ColumnNames;
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::Error;
#[cfg(feature = "parquet")]
use crate::parquet::{ColumnTypes, write};
use crate::table::{TableColumns, state_types};

/// Writes lines to a file in the format of its extension: compressed for `.gz` and `.zst`, Parquet for `.parquet`, a
/// table for `.csv` and `.tsv`. The columns of Parquet and of tables depend on all rows, so these are first collected
/// in a temporary file.
pub struct Writer {
    path: PathBuf,
    temporary: PathBuf,
    output: OutputFile,
    /// The names with which a table will be read, if it states the types of ambiguous cells.
    typed_for: Option<ColumnNames>,
}

enum OutputFile {
    Lines(TextFile),
    Table {
        rows: BufWriter<File>,
        columns: TableColumns,
    },
    #[cfg(feature = "parquet")]
    Parquet {
        rows: BufWriter<File>,
        types: ColumnTypes,
        names: ColumnNames,
    },
}

/// A file of text, which is compressed if its extension says so.
enum TextFile {
    Plain(BufWriter<File>),
    Gzip(GzEncoder<BufWriter<File>>),
    Zstd(zstd::Encoder<'static, BufWriter<File>>),
}

// === impl Writer ===

impl Writer {
    /// Creates the file. Until it is finished, its name has the suffix `.part`.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn create(path: &Path) -> Result<Self, Error> {
        Self::create_with_names(path, &ColumnNames::default())
    }

    /// Creates a file whose columns will be read under other names. Parquet keeps those for the template exact.
    ///
    /// # Errors
    /// If the file cannot be written.
    #[cfg_attr(not(feature = "parquet"), expect(unused_variables, reason = "other formats change no values"))]
    pub fn create_with_names(path: &Path, names: &ColumnNames) -> Result<Self, Error> {
        #[cfg(not(feature = "parquet"))]
        if path.extension().is_some_and(|extension| extension == "parquet") {
            return Err(Error::no_parquet(&path.display().to_string()));
        }

        let temporary = path.with_added_extension("part");
        let create = || {
            let file = BufWriter::new(File::create(&temporary)?);
            if let Some(separator) = table_separator(path) {
                return Ok(OutputFile::Table { rows: file, columns: TableColumns::new(separator) });
            }
            Ok(match extension(path) {
                #[cfg(feature = "parquet")]
                Some("parquet") => {
                    OutputFile::Parquet { rows: file, types: ColumnTypes::default(), names: names.clone() }
                }
                _ => OutputFile::Lines(TextFile::new(path, file)?),
            })
        };

        let output = create().map_err(|problem| file_error(&temporary, problem))?;
        Ok(Self { path: path.to_owned(), temporary, output, typed_for: None })
    }

    /// Replaces a file with a text, so that a full disk or a kill leaves the old contents. It ends with one line end.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn replace(path: &Path, text: &str) -> Result<(), Error> {
        let mut writer = Self::create(path)?;
        let temporary = writer.temporary.clone();
        let written = if text.is_empty() { Ok(()) } else { writer.write_line(text.trim_end()) };
        written.and_then(|()| writer.finish()).inspect_err(|_| drop(fs::remove_file(temporary)))
    }

    /// Makes a table state the types of ids and conversations that would be misread with these names.
    #[must_use]
    pub fn with_cell_types(self, names: ColumnNames) -> Self {
        Self { typed_for: is_table_name(&self.path).then_some(names), ..self }
    }

    /// True if a file with this name contains the lines as plain text.
    pub fn is_plain(path: &Path) -> bool {
        !matches!(extension(path), Some("gz" | "zst" | "parquet")) && !is_table_name(path)
    }

    /// Writes a line and a line end.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write_line(&mut self, text: &str) -> Result<(), Error> {
        let typed = self.typed_for.as_ref().map(|names| state_types(text, names)).transpose();
        let typed = typed.map_err(|problem| file_error(&self.path, io::Error::other(problem)))?;
        let text = typed.as_deref().unwrap_or(text);

        let output: &mut dyn Write = match &mut self.output {
            OutputFile::Lines(file) => file.writer(),
            OutputFile::Table { rows, columns } => {
                columns.add_row(text).map_err(|problem| file_error(&self.path, problem))?;
                rows
            }
            #[cfg(feature = "parquet")]
            OutputFile::Parquet { rows, types, .. } => {
                types.add_row(text).map_err(|problem| file_error(&self.path, problem))?;
                rows
            }
        };

        let written = output.write_all(text.as_bytes()).and_then(|()| output.write_all(b"\n"));
        written.map_err(|problem| file_error(&self.path, problem))
    }

    /// Removes the lines so far. An existing file stays as it is.
    pub fn discard(self) {
        let _ = fs::remove_file(self.temporary);
    }

    /// Completes the file and moves it to its path. An existing file is replaced.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn finish(self) -> Result<(), Error> {
        let Self { path, temporary, output, .. } = self;
        let rows_path = path.with_added_extension("rows");
        let reopen = |rows: BufWriter<File>| -> io::Result<_> {
            drop(flush(rows)?);
            fs::rename(&temporary, &rows_path)?;
            Ok(io::BufReader::new(File::open(&rows_path)?))
        };

        let has_collected_rows = !matches!(output, OutputFile::Lines(_));
        let close = || -> io::Result<()> {
            let file = match output {
                OutputFile::Lines(file) => file.finish()?,
                OutputFile::Table { rows, columns } => {
                    let rows = reopen(rows)?;
                    let mut file = TextFile::new(&path, BufWriter::new(File::create(&temporary)?))?;
                    columns.write(rows, &mut file.writer())?;
                    file.finish()?
                }
                #[cfg(feature = "parquet")]
                OutputFile::Parquet { rows, types, names } => {
                    write(reopen(rows)?, &types, &names, File::create(&temporary)?)?
                }
            };

            if has_collected_rows {
                fs::remove_file(&rows_path)?;
            }
            file.sync_all()?;
            fs::rename(&temporary, &path)
        };
        close().map_err(|problem| file_error(&path, problem))
    }
}

// === impl TextFile ===

impl TextFile {
    fn new(path: &Path, file: BufWriter<File>) -> io::Result<Self> {
        Ok(match extension(path) {
            Some("gz") => Self::Gzip(GzEncoder::new(file, Compression::default())),
            Some("zst") => Self::Zstd(zstd::Encoder::new(file, zstd::DEFAULT_COMPRESSION_LEVEL)?),
            _ => Self::Plain(file),
        })
    }

    fn writer(&mut self) -> &mut dyn Write {
        match self {
            Self::Plain(output) => output,
            Self::Gzip(output) => output,
            Self::Zstd(output) => output,
        }
    }

    fn finish(self) -> io::Result<File> {
        match self {
            Self::Plain(output) => flush(output),
            Self::Gzip(output) => flush(output.finish()?),
            Self::Zstd(output) => flush(output.finish()?),
        }
    }
}

/// True for the name of a CSV or TSV file, which may be compressed.
pub fn is_table_name(path: &Path) -> bool {
    table_separator(path).is_some()
}

fn table_separator(path: &Path) -> Option<&'static str> {
    match extension(path)?.to_ascii_lowercase().as_str() {
        "csv" => Some(","),
        "tsv" => Some("\t"),
        "gz" | "zst" => table_separator(&path.with_extension("")),
        _ => None,
    }
}

fn extension(path: &Path) -> Option<&str> {
    path.extension()?.to_str()
}

fn flush(output: BufWriter<File>) -> io::Result<File> {
    output.into_inner().map_err(io::IntoInnerError::into_error)
}

fn file_error(path: &Path, problem: io::Error) -> Error {
    Error::File { file: path.display().to_string(), problem }
}
