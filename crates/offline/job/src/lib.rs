//! Scores the rows of a data set through a gateway, and stores the results so that an interrupted job can resume.
//!
//! A [`ScoringJob`] reads [`JobRow`]s and passes a [`ScoredRow`] for each of them to a [`RowSink`], in order. Its memory
//! does not depend on the number of rows. A sink chooses the format of its lines and appends them to a [`ResultStore`].
//! [`ScoreFile`] is the sink with the format of `assay score`, and [`ScoreLines`] reads that format.
//!
//! The crate knows neither flags nor the terminal.
//!
//! | module | purpose |
//! |---|---|
//! | `row` | rows before and after scoring |
//! | `input` | parses the rows of a data set |
//! | `part` | divides the rows between independent jobs |
//! | `items` | converts conversations to items of the protocol, and failures back |
//! | `scoring` | the job: sends items, and collects the results of each row |
//! | `sample` | notices rows of the status page, and those that were scored with other options |
//! | `store` | a file of results with a header, which a later run can continue |
//! | `output_lock` | keeps other runs away from a file or a folder |
//! | `resume` | compares the header of a run with a stored one |
//! | `score_file` | the format of `assay score`, and the manifest of a finished file |
//! | `stats` | counts and times of a job |

mod columns;
mod error;
mod input;
mod items;
mod lowest;
mod output_lock;
mod part;
mod resume;
mod row;
mod sample;
mod score_file;
mod scoring;
mod stats;
mod store;

pub use self::columns::ItemColumns;
pub use self::error::{Error, Result};
pub use self::input::{InputRow, parse_row};
pub use self::items::to_items;
pub use self::output_lock::OutputLock;
pub use self::part::{InputPart, RowRange};
pub use self::resume::{ChangedField, first_changed_field, upgrade_fingerprint, warn_of_mixed_readers};
pub use self::row::{JobRow, ScoreOutcome, ScoredRow, TEMPORARY_STATUSES, part_scores};
pub use self::sample::starts_with_sample;
pub use self::score_file::{
    Finding, Findings, FinishedFile, FinishedRun, JoinedInput, Occurrences, RowResults, ScoreFile, ScoreHeader,
    ScoreLine, ScoreLines, ScoreManifest, ScoreSet, ScoreSettings, ScoredFile, StoredRow, is_reserved_name,
};
pub use self::scoring::{JobSummary, RowSink, ScoredRows, ScoringJob};
pub use self::stats::ScoreStats;
pub use self::store::{ResultStore, sidecar_path};
