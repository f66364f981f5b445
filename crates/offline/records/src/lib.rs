//! Reads and writes the rows of data sets. Rows are read one at a time, keep their original text, and are parsed on
//! demand.
//!
//! A row that cannot be used is a value, not an error ([`BadRow`], with file and line), so the caller decides how to
//! handle it. [`BadRows`] counts them and keeps the first. Iteration only ends early if the file itself cannot be read.
//!
//! ```no_run
//! use records::{BadRows, Columns, Comparison, Rows};
//!
//! # fn example() -> Result<(), records::Error> {
//! let mut bad = BadRows::default();
//! for row in Rows::open("pairs.jsonl.gz".as_ref())? {
//!     match row?.and_then(|row| Comparison::from_row(&row, &Columns::default())) {
//!         Ok(comparison) => println!("{} messages, {} responses", comparison.prompt.len(), comparison.responses.len()),
//!         Err(row) => bad.add(row),
//!     }
//! }
//! println!("{} rows were left out", bad.count());
//! # Ok(())
//! # }
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `form`, `probe` | detects the format of a file from its first bytes |
//! | `utf16` | converts UTF-16 to UTF-8 |
//! | `lines` | splits a file into lines of limited length |
//! | `elements` | reads the elements of a JSON array as lines |
//! | `objects` | reads JSON objects over several lines as lines |
//! | `document` | reads the rows in one JSON object as lines |
//! | `table` | converts CSV and TSV files to lines of JSON and back |
//! | `files` | finds the files of a data set |
//! | `splits` | tells the splits in a folder apart |
//! | `partition` | reads the columns in the names of folders |
//! | `rows` | reads the rows of a file in any supported format |
//! | `row_start` | finds a row again without reading those before it |
//! | `parquet` | converts Parquet files to lines and back; requires the feature `parquet` |
//! | `row` | one row: its columns and its text |
//! | `result_columns` | the columns that `assay score` writes |
//! | `comparison` | reads conversations and comparisons from a row |
//! | `turn_list` | refuses a prompt that is a JSON list of turns |
//! | `spool` | keeps rows on disk, to read them again in any order |
//! | `writer` | writes files of rows atomically |

mod comparison;
mod document;
mod elements;
mod error;
mod files;
mod form;
mod lines;
mod objects;
#[cfg(feature = "parquet")]
mod parquet;
mod partition;
mod probe;
mod result_columns;
mod row;
mod row_start;
mod rows;
mod splits;
mod spool;
mod table;
mod turn_list;
mod utf16;
mod writer;

pub use self::comparison::{Columns, Comparison};
pub use self::error::{BadRow, BadRows, Error, RowLocation};
pub use self::files::{choose, files, is_data};
pub use self::lines::MAX_LINE_BYTES;
pub use self::partition::{partition_columns, partitions};
pub use self::result_columns::{REWARD_NUMBERS, ResultColumn};
pub use self::row::Row;
pub use self::row_start::RowStart;
pub use self::rows::{Rows, Unparsed, sha256};
pub use self::splits::{count_split_rows, split_patterns};
pub use self::spool::RowSpool;
pub use self::table::read_as_cells;
pub use self::turn_list::{check_prompt, read_conversations};
pub use self::writer::{Writer, is_table_name};
