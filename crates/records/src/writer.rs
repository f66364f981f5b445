//! Writes files of rows atomically. The rows go to a temporary file next to the target, which replaces it at the end.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::Error;
#[cfg(feature = "parquet")]
use crate::parquet::{ColumnTypes, write};

/// Writes lines to a file in the format of its extension: compressed for `.gz` and `.zst`, Parquet for `.parquet`. The
/// types of Parquet columns depend on all rows, so these are first collected in a temporary file.
pub struct Writer {
    path: PathBuf,
    temporary: PathBuf,
    output: OutputFile,
}

enum OutputFile {
    Plain(BufWriter<File>),
    Gzip(GzEncoder<BufWriter<File>>),
    Zstd(zstd::Encoder<'static, BufWriter<File>>),
    #[cfg(feature = "parquet")]
    Parquet {
        rows: BufWriter<File>,
        types: ColumnTypes,
    },
}

// === impl Writer ===

impl Writer {
    /// Creates the file. Until it is finished, its name has the suffix `.temporary`.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn create(path: &Path) -> Result<Self, Error> {
        #[cfg(not(feature = "parquet"))]
        if path.extension().is_some_and(|extension| extension == "parquet") {
            return Err(Error::no_parquet(&path.display().to_string()));
        }

        let temporary = path.with_added_extension("part");
        let create = || {
            let file = BufWriter::new(File::create(&temporary)?);
            Ok(match path.extension().and_then(|extension| extension.to_str()) {
                Some("gz") => OutputFile::Gzip(GzEncoder::new(file, Compression::default())),
                Some("zst") => OutputFile::Zstd(zstd::Encoder::new(file, zstd::DEFAULT_COMPRESSION_LEVEL)?),
                #[cfg(feature = "parquet")]
                Some("parquet") => OutputFile::Parquet { rows: file, types: ColumnTypes::default() },
                _ => OutputFile::Plain(file),
            })
        };

        let output = create().map_err(|problem| file_error(&temporary, problem))?;
        Ok(Self { path: path.to_owned(), temporary, output })
    }

    /// True if a file with this name contains the lines as plain text.
    pub fn is_plain(path: &Path) -> bool {
        let extension = path.extension().and_then(|extension| extension.to_str());
        !matches!(extension, Some("gz" | "zst" | "parquet"))
    }

    /// Writes a line and a line end.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write_line(&mut self, text: &str) -> Result<(), Error> {
        let output: &mut dyn Write = match &mut self.output {
            OutputFile::Plain(output) => output,
            OutputFile::Gzip(output) => output,
            OutputFile::Zstd(output) => output,
            #[cfg(feature = "parquet")]
            OutputFile::Parquet { rows, types } => {
                types.add_row(text).map_err(|problem| file_error(&self.path, problem))?;
                rows
            }
        };

        let written = output.write_all(text.as_bytes()).and_then(|()| output.write_all(b"\n"));
        written.map_err(|problem| file_error(&self.path, problem))
    }

    /// Completes the file and moves it to its path. An existing file is replaced.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn finish(self) -> Result<(), Error> {
        let Self { path, temporary, output } = self;
        let close = || -> io::Result<()> {
            let file = match output {
                OutputFile::Plain(output) => flush(output)?,
                OutputFile::Gzip(output) => flush(output.finish()?)?,
                OutputFile::Zstd(output) => flush(output.finish()?)?,
                #[cfg(feature = "parquet")]
                OutputFile::Parquet { rows, types } => {
                    drop(flush(rows)?);
                    let rows = path.with_added_extension("rows");
                    fs::rename(&temporary, &rows)?;
                    let file = write(io::BufReader::new(File::open(&rows)?), &types, File::create(&temporary)?)?;
                    fs::remove_file(&rows)?;
                    file
                }
            };

            file.sync_all()?;
            fs::rename(&temporary, &path)
        };
        close().map_err(|problem| file_error(&path, problem))
    }
}

fn flush(output: BufWriter<File>) -> io::Result<File> {
    output.into_inner().map_err(io::IntoInnerError::into_error)
}

fn file_error(path: &Path, problem: io::Error) -> Error {
    Error::File { file: path.display().to_string(), problem }
}
