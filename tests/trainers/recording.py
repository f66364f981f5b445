"""Settings and a callback for all trainers that are built on transformers' `Trainer`."""
from collections.abc import Callable
from typing import Any

import torch
from cases import CHECKPOINT_STEP, LEARNING_RATE, PAIRS_PER_STEP, STEPS, Case, Row
from transformers import TrainerCallback


def training_arguments(case: Case) -> dict[str, Any]:
    return dict(
        output_dir=case.name, max_steps=STEPS, save_steps=CHECKPOINT_STEP, learning_rate=LEARNING_RATE,
        per_device_train_batch_size=PAIRS_PER_STEP, per_device_eval_batch_size=8, use_cpu=True, bf16=False,
        report_to="none", disable_tqdm=True)


class Recorder(TrainerCallback):
    """Records the predictions of the model in memory, at the intermediate checkpoint and at the end."""

    def __init__(self, predict: Callable[[], list[Row]]) -> None:
        self.predict = predict
        self.folders: dict[str, list[Row]] = {}

    def record(self, folder: str, model: torch.nn.Module) -> None:
        model.eval()  # each training step switches back
        with torch.no_grad():
            self.folders[folder] = self.predict()

    def on_save(self, args: Any, state: Any, control: Any, **objects: Any) -> None:
        if state.global_step == CHECKPOINT_STEP:
            self.record(f"{args.output_dir}/checkpoint-{state.global_step}", objects["model"])

    def on_train_end(self, args: Any, state: Any, control: Any, **objects: Any) -> None:
        self.record(args.output_dir, objects["model"])
