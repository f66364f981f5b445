//! The results of a run so far, and the file from which an interrupted run continues.
//!
//! The file has the trained tensors and the moments of the optimiser. Its metadata has two entries of JSON: `origin`
//! and `progress`.

use std::collections::HashMap;
use std::fs;
use std::path::Path;

use safetensors::SafeTensors;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::error::{Cause, RunError};
use super::tensor_file;
use crate::parameters::NamedTensor;
use crate::trainer::Trainer;

/// The name of the file with the state of a run.
pub const STATE_FILE: &str = "state.safetensors";

const ORIGIN_KEY: &str = "origin";
const HISTORY_KEY: &str = "progress";

/// The results of a run so far. Rewards are those of the held-out pairs, the chosen response first.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RunHistory {
    /// The mean loss of each step.
    pub losses: Vec<f64>,
    /// The evaluations on the held-out pairs. The first one is before training.
    pub evaluations: Vec<HeldOutLoss>,
    /// The rewards before training by the model's own head, if it has one.
    #[serde(rename = "base")]
    pub own_head_rewards: Option<Vec<[f64; 2]>>,
    /// The rewards before training by a head that was fitted to the training pairs.
    #[serde(rename = "fitted")]
    pub fitted_head_rewards: Vec<[f64; 2]>,
    /// The rewards by the best model.
    #[serde(rename = "best")]
    pub best_rewards: Vec<[f64; 2]>,
}

/// An evaluation on the held-out pairs.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct HeldOutLoss {
    /// The number of steps before it.
    pub step: usize,
    /// The mean loss.
    pub loss: f64,
}

/// The saved state of a run between two steps.
pub struct RunState {
    /// The description of the run, as [`TrainingRun::origin`](super::TrainingRun::origin) had it.
    pub origin: Value,
    pub(super) history: RunHistory,
    file_bytes: Vec<u8>,
}

// === impl RunState ===

impl RunState {
    /// Reads the state in a folder, if there is one.
    ///
    /// # Errors
    /// If the file cannot be read or is damaged.
    pub fn read(folder: &Path) -> Result<Option<Self>, RunError> {
        let path = folder.join(STATE_FILE);
        if !path.exists() {
            return Ok(None);
        }

        let file_bytes = fs::read(&path).map_err(|source| RunError::Open { path: path.clone(), source })?;
        let damaged = |source: Option<Cause>| RunError::DamagedState { path: path.clone(), source };
        let (_, header) = SafeTensors::read_metadata(&file_bytes).map_err(|error| damaged(Some(error.into())))?;

        let entry = |key: &str| header.metadata().as_ref().and_then(|entries| entries.get(key));
        let (Some(origin), Some(history)) = (entry(ORIGIN_KEY), entry(HISTORY_KEY)) else {
            return Err(damaged(None));
        };
        let origin = serde_json::from_str(origin).map_err(|error| damaged(Some(error.into())))?;
        let history = serde_json::from_str(history).map_err(|error| damaged(Some(error.into())))?;

        Ok(Some(Self { origin, history, file_bytes }))
    }

    /// Replaces the state in a folder.
    pub(super) fn write(
        folder: &Path,
        origin: &Value,
        history: &RunHistory,
        tensors: &[NamedTensor],
    ) -> Result<(), RunError> {
        let metadata = HashMap::from([
            (ORIGIN_KEY.to_owned(), origin.to_string()),
            (HISTORY_KEY.to_owned(), serde_json::to_string(history)?),
        ]);
        // candle's tensors are converted one by one while they are written, so the state is never in memory twice
        let tensors = tensors.iter().map(|named| (named.name.as_str(), &named.tensor)).collect();
        tensor_file::write(&folder.join(STATE_FILE), tensors, metadata)
    }

    /// Gives the saved tensors and the number of steps to a new trainer. Returns the results up to that step.
    pub(super) fn restore(self, trainer: &mut Trainer) -> Result<RunHistory, RunError> {
        let tensors = SafeTensors::deserialize(&self.file_bytes)?;
        let read_tensor = |name: &str| Some(tensor_file::from_bytes(tensors.tensor(name).ok()?.data()));

        trainer.restore(self.history.losses.len(), read_tensor)?;
        Ok(self.history)
    }
}
