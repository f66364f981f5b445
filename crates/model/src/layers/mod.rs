//! The layers of the forward pass on the CPU. Each one holds a rank's shard of the weights.

mod attention;
mod block;
mod buffers;
mod delta_rule;
mod disk;
mod embedding;
mod head;
mod heads;
mod imitation;
mod language_head;
mod linear;
mod loader;

pub(crate) use self::attention::AttentionHeads;
pub(crate) use self::block::Block;
pub(crate) use self::buffers::StepBuffers;
pub(crate) use self::delta_rule::DeltaRuleHeads;
pub(crate) use self::disk::DiskLayers;
pub(crate) use self::embedding::Embedding;
#[cfg(any(feature = "cuda", feature = "host-kernels"))]
pub(crate) use self::head::checksum;
pub(crate) use self::head::{Gates, ScoreHead};
pub(crate) use self::heads::ScoreHeads;
pub(crate) use self::imitation::Imitation;
pub(crate) use self::language_head::LanguageHead;
pub(crate) use self::linear::Linear;
pub(crate) use self::loader::{Loader, RankFiles};
