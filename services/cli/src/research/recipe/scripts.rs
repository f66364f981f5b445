//! The parts of the exported scripts that all trainers have in common.

use std::path::Path;

use fit::{Loss, PairObjective, TrainingLoss};

/// The only loss that trainers have themselves.
pub(super) const BUILT_IN_LOSS: TrainingLoss = TrainingLoss::Convex(Loss::BradleyTerry { temperature: 1.0 });
/// The name of the script that starts a trainer with another objective.
pub(super) const LOSS_SCRIPT: &str = "reward.py";

/// The files of a trainer.
pub(super) struct TrainerFiles {
    /// The shell command that starts the training.
    pub(super) command: String,
    /// The names and contents of the files that the command needs.
    pub(super) other_files: Vec<(&'static str, String)>,
}

/// Returns a Python script that starts a trainer with an objective that it lacks. `import` is the line that imports the
/// trainer, and `launch` is the code that starts it.
pub(super) fn loss_script(objective: &PairObjective, import: &str, launch: &str) -> String {
    let PairObjective { loss, centring } = objective;
    let (name, parameter) = loss.parts();
    let parameter = parameter.map_or("None".to_owned(), |parameter| parameter.to_string());
    let loss_functions = include_str!("loss.py");

    format!(
        r#""""Train with the loss {loss}. `assay recipe export` has written this file."""
import runpy

import torch
{import}
from torch.nn.functional import softplus

LOSS, PARAMETER, CENTRING = "{name}", {parameter}, {centring}


{loss_functions}{launch}"#
    )
}

/// Quotes a word for the shell.
pub(super) fn shell_quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Returns the path of a file in a folder, quoted for the shell.
pub(super) fn shell_path(folder: &Path, name: &str) -> String {
    shell_quote(&folder.join(name).to_string_lossy())
}
