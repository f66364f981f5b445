//! Access to NVIDIA's GPUs, for the forward pass and for NCCL.
//!
//! - `driver` (feature `driver`) has the contexts, streams, memory and modules of the CUDA driver.
//! - `library` (feature `driver`) finds and loads NVIDIA's libraries.
//! - [`GpuTurn`] keeps loading and unloading apart from the steps that use NCCL.

#[cfg(feature = "driver")]
pub mod driver;
#[cfg(feature = "driver")]
pub mod library;
mod turn;

pub use turn::GpuTurn;
