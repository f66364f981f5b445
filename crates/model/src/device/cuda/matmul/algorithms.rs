//! Trials of cuBLASLt's algorithms: lists the suggested ones, checks whether they may be used, and measures their
//! speed.

use super::{AlgorithmTester, Choice, Matmuls, SMALL_STEPS};
use crate::device::algorithm_trial::AlgorithmTrial;
use crate::device::cuda::CudaDevice;
use crate::device::cuda::cublaslt::{Algorithm, Attribute, Suggestion};
use crate::error::{Error, Result};

/// The reported attributes of an algorithm, from cublasLtMatmulAlgoConfigAttributes_t.
const ATTRIBUTES: [(&str, Attribute); 7] = [
    ("id", (0, 4)),
    ("tile", (1, 4)),
    ("split", (2, 4)),
    ("reduction", (3, 4)),
    ("custom", (5, 4)),
    ("stages", (6, 4)),
    ("cluster", (8, 2)),
];

// === impl Matmuls ===

impl Matmuls {
    /// Tries every algorithm that is suggested for one of these numbers of rows, each once. Works even if none of them
    /// may be used.
    pub(in super::super) fn trials(
        &self,
        device: &CudaDevice,
        shape: (usize, usize),
        rows: &[usize],
        tell: &mut dyn FnMut(AlgorithmTrial) -> Result<()>,
    ) -> Result<()> {
        let choice = match self.choice(device, shape) {
            Ok(choice) => Some(choice),
            Err(Error::Device(_)) => None,
            Err(error) => return Err(error),
        };
        let trial = AlgorithmTester::new(self, device, shape)?;
        let (mut seen, (output, input)) = (Vec::new(), shape);
        for &rows in rows {
            for (place, suggestion) in self.suggestions(shape, rows)?.into_iter().enumerate() {
                let Suggestion { algorithm, workspace, waves, .. } = suggestion;
                if seen.contains(&algorithm) {
                    continue;
                }
                seen.push(algorithm);
                let refused = trial.rejection(&algorithm)?;
                let computes = trial.computes_all(&algorithm)?;
                let made_of = ATTRIBUTES.map(|(name, attribute)| (name, self.library.attribute(&algorithm, attribute)));
                let milliseconds = computes.then(|| trial.milliseconds(&algorithm, self.rows)).transpose()?;
                tell(AlgorithmTrial {
                    output,
                    input,
                    rows,
                    place,
                    made_of: made_of.into(),
                    workspace,
                    waves,
                    refused,
                    bits: computes.then(|| trial.bits().map(|bits| format!("{bits:08x}"))).transpose()?,
                    milliseconds,
                    taken_for: choice.map_or_else(Vec::new, |choice| choice.taken_for(&algorithm, self.rows)),
                })?;
            }
        }
        Ok(())
    }
}

// === impl Choice ===

impl Choice {
    /// Returns the maximum number of rows of each range for which an algorithm is selected. `full` stands for any
    /// number of rows.
    fn taken_for(&self, algorithm: &Algorithm, full: usize) -> Vec<usize> {
        let steps = self.small.iter().zip(SMALL_STEPS).chain([(&self.reference, full)]);
        steps.filter(|(taken, _)| *taken == algorithm).map(|(_, most)| most).collect()
    }
}
