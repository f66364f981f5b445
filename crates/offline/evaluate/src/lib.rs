//! Evaluates reward models by the rules of the benchmarks that papers quote: the share of comparisons in which the
//! right response has the higher score. The crate turns scores into tables and reports. Its callers score the responses
//! and read the files.
//!
//! ```text
//! Row --Benchmark::read--> ComparisonItem --caller scores it--> ScoredComparison
//! ScoredComparison --Benchmark::judge--> Table --> text, Markdown, a page
//! ```
//!
//! ```
//! use evaluate::{ScoredComparison, Table, find_benchmark};
//!
//! let benchmark = find_benchmark("pairs").unwrap();
//! let of = |number, scores: [f64; 2]| {
//!     ScoredComparison { number, chosen: 1, scores: scores.into(), ..ScoredComparison::default() }
//! };
//! let table = Table::new(benchmark, &[of(1, [2.5, -1.0]), of(2, [0.5, 0.5])]);
//! assert_eq!((table.lines[0].values[0], table.lines[0].ties), (0.5, 1));
//! ```
//!
//! | module | job |
//! |---|---|
//! | `benchmarks` | one file for each benchmark: how to read its rows, judge a row, and compute the score |
//! | `items`, `reader` | comparisons to be scored, and how rows become them |
//! | `scored`, `score_files` | comparisons with scores, and score files of several tools |
//! | `process` | ProcessBench, whose rows are no comparisons: the first wrong step of a solution |
//! | `best_of_n` | labelled samples, whose rows are no comparisons either: the accuracy of the best of k |
//! | `strata` | a benchmark's score from its subsets |
//! | `prompts` | the prompt as the unit of intervals and tests |
//! | `interval` | confidence intervals of scores and of their differences |
//! | `table`, `line` | the results, with confidence intervals |
//! | `orders` | the results of a judge that sees each pair in both orders |
//! | `criteria` | the accuracy of each criterion of a judge |
//! | `compare` | two models on the same rows |
//! | `standing` | the results of models, from this project and as published by others |
//! | `grid` | tables of text, for a terminal and for Markdown |
//! | `page` | reports in one HTML file each, with plots |

mod benchmarks;
mod best_of_n;
mod compare;
mod criteria;
mod grid;
mod interval;
mod items;
mod line;
mod orders;
mod page;
mod process;
mod prompts;
mod reader;
mod score_files;
mod scored;
mod standing;
mod strata;
mod table;

pub use self::benchmarks::{BENCHMARKS, Benchmark, find_benchmark};
pub use self::best_of_n::{BestOfN, CurvePoint, Question, SAMPLES, Sample};
pub use self::compare::{Difference, Gap, compare};
pub use self::criteria::criterion_lines;
pub use self::grid::{Grid, criteria_grid, details, differences, leaderboard};
pub use self::interval::wilson_interval;
pub use self::items::ComparisonItem;
pub use self::line::{Kind, TableLine};
pub use self::orders::OrderResults;
pub use self::page::{Board, EvaluationReport, Example, LossCurves, SamplesReport, TrainingSummary};
pub use self::process::{PROCESSBENCH, ProcessResults, Solution};
pub use self::reader::ComparisonReader;
pub use self::scored::{CriterionScores, ScoredComparison};
pub use self::standing::{CLASSIFIER, GENERATIVE, OTHER_ROWS, Standing};
pub use self::table::Table;
