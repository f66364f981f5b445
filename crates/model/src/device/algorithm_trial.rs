//! The result of trying a matmul algorithm. Trials report it, also in builds without CUDA.

/// The trial of an algorithm that cuBLASLt suggests for a shape of weights.
#[derive(Debug, Clone, serde::Serialize)]
pub struct AlgorithmTrial {
    /// Output size of the weights.
    pub output: usize,
    /// Input size of the weights.
    pub input: usize,
    /// Number of rows for which the algorithm is suggested.
    pub rows: usize,
    /// Position among the suggestions for this number of rows.
    #[serde(rename = "place")]
    pub position: usize,
    /// Attributes of the algorithm, with values from cublasLt.h.
    #[serde(rename = "made_of")]
    pub attributes: Vec<(&'static str, Option<u32>)>,
    /// Size of the workspace in bytes.
    pub workspace: usize,
    /// Number of waves of blocks on the GPU for this number of rows.
    pub waves: f32,
    /// Reason why the algorithm cannot be used, if any.
    #[serde(rename = "refused")]
    pub rejection: Option<String>,
    /// Hash of its result for a full step. Equal hashes mean the same order of additions.
    pub bits: Option<String>,
    /// Time of a full step in milliseconds.
    pub milliseconds: Option<f32>,
    /// Maximum number of rows of each range of steps for which the algorithm is selected.
    #[serde(rename = "taken_for")]
    pub selected_for: Vec<usize>,
}
