//! The files for TRL's reward trainer.

use std::path::Path;

use anyhow::Result;
use checkpoint::HubOptions;
use engine::text_files;
use fit::PairObjective;
use prompt::Padding;
use serde_json::Value;

use super::{BRADLEY_TERRY, Export, LOSS, TrainerFiles, quoted, script};
use crate::research::flags::DecayName;

/// The path of the settings with which accelerate divides a model among GPUs. `trl reward` finds it by its name.
const ZERO3: &str =
    r#"$(python3 -c 'from importlib.resources import files; print(files("trl.accelerate_configs") / "zero3.yaml")')"#;

/// Returns the files for this number of pairs.
pub(super) fn files(args: &Export, objective: &PairObjective, folder: &Path, pairs: usize) -> Result<TrainerFiles> {
    let settings = settings(args, folder, pairs).into_iter().chain(pad_token(args)?);
    let is_native = objective.loss == BRADLEY_TERRY;
    let centring =
        (is_native && objective.centring > 0.0).then(|| ("center_rewards_coefficient", objective.centring.to_string()));
    let settings = settings.chain(centring).map(|(name, value)| format!("{name}: {value}\n")).collect();
    let place = |name: &str| quoted(&folder.join(name).to_string_lossy());
    let (file, gpus) = (place("reward.yaml"), args.gpus);
    let mut others = vec![("reward.yaml", settings)];
    let command = match is_native {
        true => format!("exec trl reward --config {file} --accelerate_config zero3 --num_processes {gpus}\n"),
        false => {
            others.push((LOSS, script(objective, "import trl", include_str!("trl.py"))));
            let start = format!("exec accelerate launch --config_file \"{ZERO3}\" --num_processes {gpus}");
            format!("{start} {} --config {file}\n", place(LOSS))
        }
    };
    Ok(TrainerFiles { command, others })
}

fn settings(args: &Export, folder: &Path, pairs: usize) -> [(&'static str, String); 16] {
    let text = |text: &str| Value::from(text).to_string();
    let place = |name: &str| text(&folder.join(name).to_string_lossy());
    let optimiser = &args.optimiser;
    let schedule = match optimiser.schedule {
        DecayName::Cosine => "cosine",
        DecayName::Linear => "linear",
    };
    [
        ("model_name_or_path", text(&args.model)),
        ("dtype", text("bfloat16")),
        ("dataset_name", place("data")),
        ("output_dir", place("model")),
        ("max_length", args.max_length.to_string()),
        ("num_train_epochs", optimiser.epochs.to_string()),
        ("per_device_train_batch_size", 1.to_string()),
        ("gradient_accumulation_steps", (optimiser.batch_size.get() / args.gpus).to_string()),
        ("gradient_checkpointing", true.to_string()),
        ("bf16", true.to_string()),
        ("optim", text("adamw_torch")),
        // Display prints no exponent, which YAML would read as text
        ("learning_rate", optimiser.learning_rate.unwrap_or_default().to_string()),
        ("lr_scheduler_type", text(schedule)),
        ("warmup_steps", optimiser.warmup_steps(optimiser.steps(pairs)).to_string()),
        ("weight_decay", optimiser.weight_decay.to_string()),
        ("max_grad_norm", optimiser.max_gradient.to_string()),
    ]
}

/// Returns the setting for a model whose tokenizer has no padding token. Otherwise trl would pad with the token that
/// ends a turn, and the score would be read at the token before it.
fn pad_token(args: &Export) -> Result<Option<(&'static str, String)>> {
    let here = HubOptions { offline: true, ..args.hub.options() };
    let Ok(checkpoint) = checkpoint::locate(&args.model, &here) else {
        tracing::warn!(
            "{} is not available locally: if its tokenizer has no pad_token, add one to reward.yaml that no \
             conversation ends with",
            args.model
        );
        return Ok(None);
    };
    let padding = Padding::choose(&text_files(&checkpoint)?)?.filter(|padding| padding.is_new);
    Ok(padding.map(|padding| ("pad_token", Value::from(padding.token).to_string())))
}
