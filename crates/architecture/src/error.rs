//! The errors of a model's settings.

use std::path::PathBuf;

/// An error of a model's settings.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// config.json is invalid, or describes a model that is not implemented.
    #[error("{}: {problem}", file.display())]
    Config {
        /// The file.
        file: PathBuf,
        /// The problem, with the name of the field.
        problem: String,
    },
    /// The model cannot be split over this number of ranks.
    #[error(
        "{dimension} {size} cannot be split over {world_size} ranks; world sizes that fit this model: {valid_sizes}"
    )]
    WorldSize {
        /// The name of the size that cannot be split.
        dimension: &'static str,
        /// The value of this size.
        size: usize,
        /// The requested number of ranks.
        world_size: usize,
        /// The numbers of ranks that fit, as text.
        valid_sizes: String,
    },
    /// An encoder model is used where only a decoder works.
    #[error("{name} is an encoder model, which runs on CPUs only, without adapters or training: use a decoder")]
    NoDecoder {
        /// The name of the backbone.
        name: &'static str,
    },
    /// An encoder model is to be split.
    #[error("an encoder model has one rank, not {world_size}: use more replicas instead")]
    EncoderRanks {
        /// The requested number of ranks.
        world_size: usize,
    },
}

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;
