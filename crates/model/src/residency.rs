//! The part of a model's weights that a rank keeps in memory. The bits of a score do not depend on it.

/// The weights that stay in the memory of a CPU between steps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Residency {
    /// All weights.
    #[default]
    Whole,
    /// The first layers. Each step reads the others from their files, and so its embeddings and a language head.
    Partial {
        /// Number of layers in memory.
        layers: usize,
        /// True if a layer is read while the one before is computed, which takes the memory of both.
        reads_ahead: bool,
    },
}
