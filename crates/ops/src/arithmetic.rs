//! The choice between floating-point and integer products.

/// The arithmetic of projections and attention. Norms, heads, gated delta rules and adapters beside their base do not
/// depend on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Arithmetic {
    /// Floating-point numbers of the dtype.
    Float,
    /// Projections in integers of 16 bits with a scale for each block, on CPUs.
    Int16,
    /// Those projections, and the attention of decoders in such integers.
    FullInt16,
}
