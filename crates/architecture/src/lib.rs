//! Describes reward models as data: their architecture, the settings in config.json, and the part of the weights that
//! each rank holds. This crate does no arithmetic on weights and reads no files.
//!
//! - [`Backbone`] tells decoders from encoder models.
//! - [`Blueprint`] describes the architecture of a decoder. `architectures/` has one file for each.
//! - [`Head`] describes a reward head and the [`ReadRule`] of its trainer. `heads/` has one file for each.
//! - [`SelectedHead`] is the head that the files of a checkpoint select.
//! - [`AdapterConfig`] holds the settings of a LoRA adapter.
//! - [`Config`] holds the settings of a model, parsed from the text of its config.json.
//! - [`Bidirectional`] holds those that only an encoder model has, such as BERT.
//! - [`ModelShard`] lists the slices of the stored tensors that a rank needs.
//!
//! Every field of config.json, as transformers 4 or 5 writes it, is used, checked, listed as without effect, or
//! refused.

mod adapter;
mod architectures;
mod backbone;
mod bidirectional;
mod blueprint;
mod class;
mod config;
mod dtype;
mod error;
mod fields;
mod head;
pub mod heads;
mod layers;
mod output;
mod read_rule;
mod rope;
mod selection;
mod shard;
mod slice;
mod sum_tree;

pub use self::adapter::{ADAPTER_FIELDS_WITHOUT_EFFECT, AdapterConfig, AdapterTargets, MERGE_ADVICE};
pub use self::architectures::ALL as ARCHITECTURES;
pub use self::backbone::Backbone;
pub use self::bidirectional::{Bidirectional, Deberta, Family, HiddenActivation};
pub use self::blueprint::{
    Activation, AttentionScale, Blueprint, DeltaRule, DeltaRuleSizes, EmbeddingScale, LayerNorms, Multimodal,
    NormWeight, Projections, QkvMatrices, RopePairs, Ropes, SoftCap, Windows,
};
pub use self::class::is_transformers_class;
pub use self::config::Config;
pub use self::dtype::Dtype;
pub use self::error::{Error, Result};
pub use self::fields::head_fields;
pub use self::head::{
    BATCH_NORM_TENSORS, Gate, GatedTensors, Head, HeadFormula, LANGUAGE_HEAD, Normalizer, SCORE_WEIGHT, Sign,
};
pub use self::layers::{Layer, LayerKind};
pub use self::output::{NO_JUDGE_ADVICE, Output};
pub use self::read_rule::{Ending, Position, ReadRule, Start, TrainerTemplate};
pub use self::rope::{Llama3Scaling, Rope, RopeScaling, YarnScaling};
pub use self::selection::{HeadClues, SelectedHead};
pub use self::shard::{DeltaRuleTensors, LayerTensors, ModelShard};
pub use self::slice::{MatrixSlice, Rows, VectorSlice};
