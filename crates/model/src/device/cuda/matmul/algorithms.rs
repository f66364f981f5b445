//! Trials of cuBLASLt's algorithms: lists the suggested ones, checks whether they may be used, and measures their
//! speed.

use super::tester::AlgorithmTester;
use super::{Algorithm, Choice, Matmuls, SMALL_STEPS};
use crate::device::WeightShape;
use crate::device::algorithm_trial::AlgorithmTrial;
use crate::device::cuda::CudaDevice;
use crate::device::cuda::cublaslt::{Attribute, Suggestion};
use crate::error::{Error, Result};

/// The reported attributes of an algorithm, from cublasLtMatmulAlgoConfigAttributes_t.
const ATTRIBUTES: [(&str, Attribute); 7] = [
    ("id", Attribute { id: 0, bytes: 4 }),
    ("tile", Attribute { id: 1, bytes: 4 }),
    ("split", Attribute { id: 2, bytes: 4 }),
    ("reduction", Attribute { id: 3, bytes: 4 }),
    ("custom", Attribute { id: 5, bytes: 4 }),
    ("stages", Attribute { id: 6, bytes: 4 }),
    ("cluster", Attribute { id: 8, bytes: 2 }),
];

// === impl Matmuls ===

impl Matmuls {
    /// Tries every algorithm that is suggested for one of these numbers of rows, each once. Works even if none of them
    /// may be used.
    pub(in super::super) fn trials(
        &self,
        device: &CudaDevice,
        shape: WeightShape,
        step_sizes: &[usize],
        report: &mut dyn FnMut(AlgorithmTrial) -> Result<()>,
    ) -> Result<()> {
        let choice = match self.choice(device, shape) {
            Ok(choice) => Some(choice),
            Err(Error::Device(_)) => None,
            Err(error) => return Err(error),
        };
        let tester = AlgorithmTester::new(self, device, shape)?;

        let mut seen = Vec::new();
        for &rows in step_sizes {
            for (position, suggestion) in self.suggestions(shape, rows)?.into_iter().enumerate() {
                let Suggestion { workspace, waves, .. } = suggestion;
                let algorithm = Algorithm::Fixed(suggestion.algorithm);
                if seen.contains(&algorithm) {
                    continue;
                }
                seen.push(algorithm);

                let rejection = tester.rejection(&algorithm)?;
                let is_supported = tester.compute_full_step(&algorithm)?;
                let attributes = ATTRIBUTES
                    .map(|(name, attribute)| (name, self.library.attribute(&suggestion.algorithm, attribute)));
                let milliseconds = is_supported.then(|| tester.milliseconds(&algorithm, self.max_rows)).transpose()?;
                report(AlgorithmTrial {
                    output: shape.output,
                    input: shape.input,
                    rows,
                    position,
                    attributes: attributes.into(),
                    workspace,
                    waves,
                    rejection,
                    bits: is_supported.then(|| tester.bits().map(|bits| format!("{bits:08x}"))).transpose()?,
                    milliseconds,
                    selected_for: choice.map_or_else(Vec::new, |choice| choice.selected_for(&algorithm, self.max_rows)),
                })?;
            }
        }
        Ok(())
    }
}

// === impl Choice ===

impl Choice {
    /// Returns the maximum number of rows of each range for which an algorithm is selected. `full_step_rows` stands for
    /// any number of rows.
    fn selected_for(&self, algorithm: &Algorithm, full_step_rows: usize) -> Vec<usize> {
        let steps = self.small.iter().zip(SMALL_STEPS).chain([(&self.reference, full_step_rows)]);
        steps.filter(|(selected, _)| *selected == algorithm).map(|(_, max_rows)| max_rows).collect()
    }
}
