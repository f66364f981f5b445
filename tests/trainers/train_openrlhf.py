"""Train with OpenRLHF's command `openrlhf.cli.train_rm`. Arguments select cases by parts of their names.

Its flags, model class, tokenizer, data set, trainer and `save_model` run as they are. Only what needs a GPU is replaced:
- flash-attn is an empty module, and attention is eager.
- The process group is one process.
- DeepSpeed's engine is torch's AdamW. DeepSpeed's own checkpoints are off.

OpenRLHF trains only in 16 bits. The predictions are those of a copy of the model in memory, widened to f32.
"""
import copy
import runpy
import sys
from pathlib import Path
from typing import Any
from unittest import mock

import cases
import torch
import transformers
from cases import Case, Row

DATA = Path("data/openrlhf")


class Engine(torch.nn.Module):
    """The part of DeepSpeed's engine that the trainer calls."""

    def __init__(self, module: torch.nn.Module, learning_rate: float) -> None:
        super().__init__()
        self.module = module
        self.optimizer = torch.optim.AdamW(module.parameters(), lr=learning_rate)

    def forward(self, *arguments: Any, **options: Any) -> Any:
        return self.module(*arguments, **options)

    def backward(self, loss: torch.Tensor) -> None:
        loss.backward()

    def step(self) -> None:
        self.optimizer.step()
        self.optimizer.zero_grad()


def replace_gpu_parts() -> None:
    import peft  # noqa: F401  (it must look for flash-attn before the empty module exists)

    for name in ("flash_attn", "flash_attn.bert_padding", "flash_attn.utils", "flash_attn.utils.distributed"):
        sys.modules[name] = mock.MagicMock()
    from openrlhf.utils.deepspeed import deepspeed as module

    def setup_distributed(strategy: Any) -> None:
        transformers.set_seed(strategy.seed)
        strategy.accumulated_gradient = 1

    def prepare(strategy: Any, model: torch.nn.Module, settings: dict[str, Any]) -> tuple[Any, Any, Any]:
        engine = Engine(model, settings["adam"]["lr"])
        return engine, engine.optimizer, transformers.get_constant_schedule(engine.optimizer)

    module.torch_dist_barrier_and_cuda_sync = lambda: None
    module.DeepspeedStrategy.setup_distributed = setup_distributed
    module.DeepspeedStrategy._ds_init_train_model = prepare
    module.DeepspeedStrategy.all_reduce = lambda strategy, data: data
    module.DeepspeedStrategy.all_gather = lambda strategy, data: data


def predict(trainer: Any, case: Case) -> list[Row]:
    data = trainer.eval_dataloader.dataset
    *tensors, _ = data.collate_fn([data[index] for index in range(len(data))])
    inputs = [tensor.squeeze(1) for tensor in tensors]

    model = copy.deepcopy(trainer.model.module).float().eval()
    with torch.no_grad():
        chosen, rejected, _ = trainer.concatenated_forward(model, *inputs)
    ids = cases.unpadded(*trainer.concatenated_inputs(*inputs))
    return cases.rows_of(cases.test_pairs(case.family), ids, chosen.tolist() + rejected.tolist())


def command_line(case: Case) -> list[str]:
    values = {
        "model.model_name_or_path": case.base,
        "data.dataset": DATA / "train.jsonl",
        "eval.dataset": DATA / "test.jsonl",
        "ckpt.output_dir": case.name,
        "ckpt.path": f"{case.name}/checkpoints",
        "ckpt.save_steps": cases.CHECKPOINT_STEP,
        "train.batch_size": cases.PAIRS_PER_STEP,
        "train.micro_batch_size": cases.PAIRS_PER_STEP,
        "adam.lr": cases.LEARNING_RATE,
        "ds.attn_implementation": "eager",
        "ds.value_head_prefix": case.head,
        "ds.lora.rank": cases.LORA_RANK if case.is_lora else 0,
    }
    switches = ["--data.apply_chat_template", "--ckpt.save_hf", "--ckpt.disable_ds"]
    return ["train_rm", *switches, *(f"--{flag}={value}" for flag, value in values.items())]


def train(case: Case) -> dict[str, list[Row]]:
    from openrlhf.trainer import rm_trainer

    cases.write_lines(DATA / "train.jsonl", cases.training_pairs())
    cases.write_lines(DATA / "test.jsonl", cases.test_pairs(case.family))
    folders = {}

    class RecordingTrainer(rm_trainer.RewardModelTrainer):
        def save_logs_and_checkpoints(self, args: Any, step: int, *others: Any) -> None:
            super().save_logs_and_checkpoints(args, step, *others)
            if step == cases.CHECKPOINT_STEP:
                folders[f"{args.ckpt.path}/global_step{step}_hf"] = predict(self, case)
            if step == cases.STEPS:
                folders[case.name] = predict(self, case)

    with mock.patch.object(rm_trainer, "RewardModelTrainer", RecordingTrainer), mock.patch("sys.argv", command_line(case)):
        runpy.run_module("openrlhf.cli.train_rm", run_name="__main__")
    return folders


if __name__ == "__main__":
    replace_gpu_parts()
    cases.train_all("openrlhf", sys.argv[1:], train)
