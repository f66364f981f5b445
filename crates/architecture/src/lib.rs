//! Describes reward models as data: their architecture, the settings in config.json, and the part of the weights that
//! each rank holds. This crate does no arithmetic on weights and reads no files.
//!
//! - [`Blueprint`] describes an architecture. `architectures/` has one file for each.
//! - [`Head`] describes a reward head. `heads/` has one file for each.
//! - [`Config`] holds the settings of a model, parsed from the text of its config.json.
//! - [`ModelShard`] lists the slices of the stored tensors that a rank needs.

mod architectures;
mod blueprint;
mod class;
mod config;
mod dtype;
mod error;
mod fields;
mod head;
mod heads;
mod layers;
mod output;
mod rope;
mod shard;
mod slice;
mod sum_tree;

pub use self::architectures::ALL as ARCHITECTURES;
pub use self::blueprint::{
    Activation, AttentionScale, Blueprint, DeltaRule, DeltaRuleSizes, EmbeddingScale, HeadKind, LayerNorms, Multimodal,
    NormWeight, Projections, QkvMatrices, RopePairs, Ropes, SoftCap, Windows,
};
pub use self::config::Config;
pub use self::dtype::Dtype;
pub use self::error::{Error, Result};
pub use self::head::{Gate, GatedTensors, Head, HeadFormula};
pub use self::heads::{BY_CLASS as HEADS_BY_CLASS, BY_FIELD as HEADS_BY_FIELD, BY_TENSORS as HEADS_BY_TENSORS};
pub use self::layers::{Layer, LayerKind};
pub use self::output::Output;
pub use self::rope::{Llama3Scaling, Rope, RopeScaling, YarnScaling};
pub use self::shard::{DeltaRuleTensors, LayerTensors, ModelShard};
pub use self::slice::{MatrixSlice, Rows, VectorSlice};
