//! Prepares preference data for the training of reward models: reads pairs from data sets, selects, deduplicates and
//! decontaminates them. All functions work on values in memory; the caller handles files and the terminal.
//!
//! ```
//! use curate::{ContaminationRule, Prompts};
//!
//! let rule = ContaminationRule::default();
//! let prompts = Prompts::new(rule, ["Which of the seven wonders of the world is still standing?"]);
//! let found = prompts.searcher().search("Tell me: which of the Seven Wonders of the World is still there?");
//! assert_eq!(found.unwrap().matches[0].ngram, "which of the seven wonders of the world is still");
//! assert!(prompts.searcher().search("Which wonders are there?").is_none());
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `recipe` | the definition of a data set: sources and steps |
//! | `form` | reads pairs from the formats of data sets |
//! | `ranking` | joins scored responses into groups, and ranks them |
//! | `responses` | the scored responses of a row, and their rows for SFT or DPO |
//! | `pair` | a preference pair, and its output formats |
//! | `select` | selects pairs: by reward, by number in each domain, or without duplicates |
//! | `decontaminate` | finds n-grams that a text shares with evaluation prompts |
//! | `bloom` | a Bloom filter for the n-grams of evaluation prompts |
//! | `words` | a fast tokenizer for words |

mod bloom;
mod decontaminate;
mod form;
mod pair;
mod ranking;
mod recipe;
mod responses;
mod select;
mod words;

pub use self::decontaminate::{Contamination, ContaminationRule, Match, Prompts, Searcher};
pub use self::form::{Form, PairReader};
pub use self::pair::{PairMessage, PairResponse, PairRewards, PairSummary, PreferencePair};
pub use self::ranking::{Candidate, GroupKey, RankedGroup, Ranking};
pub use self::recipe::{Decontaminate, PairSource, Prefer, Recipe, RecipeStep, StepAction};
pub use self::responses::{NoSelection, RowResponses, ScoredResponse};
pub use self::select::{Balance, Competition, Domain, Duplicates, RewardKind, Select};
