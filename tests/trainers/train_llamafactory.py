"""Train with LLaMA-Factory, and with the value head class of the TRL that it installs.

Arguments select cases by parts of their names. `run_exp` is the function behind `llamafactory-cli train`.
"""
import json
import shutil
import sys
from pathlib import Path
from typing import Any
from unittest import mock

import cases
import torch
from cases import Case, Messages, Row
from llamafactory.train.rm import workflow
from llamafactory.train.tuner import run_exp
from recording import Recorder, training_arguments
from transformers import AutoTokenizer, set_seed
from trl import AutoModelForCausalLMWithValueHead

DATA = Path("data/llamafactory")
TEMPLATES = Path(__file__).resolve().parents[2] / "docs" / "templates" / "llama-factory"

# === LLaMA-Factory ===


def write_data(family: str) -> None:
    description = {
        "formatting": "sharegpt",
        "ranking": True,
        "columns": {"messages": "prompt", "chosen": "chosen", "rejected": "rejected"},
        "tags": {f"{name}_tag": name for name in ("role", "content", "system", "user", "assistant")},
    }
    splits = {"train": cases.training_pairs(), "test": cases.test_pairs(family)}
    for name, pairs in splits.items():
        rows = [{"prompt": pair["chosen"][:-1], "chosen": pair["chosen"][-1], "rejected": pair["rejected"][-1]} for pair in pairs]
        cases.write_lines(DATA / f"{name}.jsonl", rows)

    index = {name: description | {"file_name": f"{name}.jsonl"} for name in splits}
    (DATA / "dataset_info.json").write_text(json.dumps(index))
    shutil.copy(TEMPLATES / cases.NOTHINK_TEMPLATE, cases.NOTHINK_TEMPLATE)


def predict(trainer: Any, pairs: list[dict[str, Messages]]) -> list[Row]:
    [batch] = trainer.get_eval_dataloader()
    _, (_, chosen, rejected) = trainer.compute_loss(trainer.model, batch, return_outputs=True)
    ids = cases.unpadded(batch["input_ids"], batch["attention_mask"])
    return cases.rows_of(pairs, ids, chosen.tolist() + rejected.tolist())


def train_llamafactory(case: Case) -> dict[str, list[Row]]:
    write_data(case.family)
    settings = training_arguments(case) | dict(
        stage="rm", do_train=True, model_name_or_path=case.base, template=case.template, finetuning_type=case.format,
        lora_rank=cases.LORA_RANK, dataset_dir=str(DATA), dataset="train", eval_dataset="test", overwrite_cache=True)

    # `run_exp` does not return its trainer
    trainers = []
    trainer_class = workflow.PairwiseTrainer

    def keep_trainer(**arguments: Any) -> Any:
        # Under LoRA the base stays in bf16, whose rounding is far above the tolerance.
        arguments["model"].float()

        # LLaMA-Factory cannot save a whole model whose language head is tied. The reward does not depend on that head.
        head = arguments["model"].pretrained_model.lm_head
        if not case.is_lora:
            head.weight = torch.nn.Parameter(head.weight.detach().clone())

        trainers.append(trainer_class(**arguments))
        return trainers[0]

    recorder = Recorder(lambda: predict(trainers[0], cases.test_pairs(case.family)))
    with mock.patch.object(workflow, "PairwiseTrainer", keep_trainer):
        run_exp(settings, callbacks=[recorder])
    return recorder.folders

# === TRL's value head ===


def last_values(model: Any, tokenizer: Any, pairs: list[dict[str, Messages]]) -> tuple[list[list[int]], torch.Tensor]:
    """Return the token ids, and the value of the last token that is not masked. The class has no rule of its own."""
    conversations = [pair[side] for side in ("chosen", "rejected") for pair in pairs]
    batch = tokenizer.apply_chat_template(conversations, padding=True, return_tensors="pt", return_dict=True)
    ids = batch["input_ids"]
    mask = batch["attention_mask"]

    _, _, values = model(input_ids=ids, attention_mask=mask)
    return cases.unpadded(ids, mask), values.gather(1, mask.sum(1, keepdim=True) - 1)[:, 0]


def train_value_head(case: Case) -> dict[str, list[Row]]:
    set_seed(0)
    tokenizer = AutoTokenizer.from_pretrained(case.base, padding_side="right")
    tokenizer.pad_token = tokenizer.pad_token or tokenizer.eos_token
    model = AutoModelForCausalLMWithValueHead.from_pretrained(case.base, dtype="float32")
    model.config.pad_token_id = tokenizer.pad_token_id

    optimizer = torch.optim.AdamW(model.parameters(), lr=cases.LEARNING_RATE)
    for _ in range(cases.STEPS):
        chosen, rejected = last_values(model, tokenizer, cases.training_pairs())[1].chunk(2)
        torch.nn.functional.softplus(rejected - chosen).mean().backward()
        optimizer.step()
        optimizer.zero_grad()

    model.save_pretrained(case.name)
    tokenizer.save_pretrained(case.name)

    pairs = cases.test_pairs(case.family)
    ids, values = last_values(model.eval(), tokenizer, pairs)
    return {case.name: cases.rows_of(pairs, ids, values.tolist())}


def train(case: Case) -> dict[str, list[Row]]:
    return train_llamafactory(case) if case.trainer == "llamafactory" else train_value_head(case)


if __name__ == "__main__":
    cases.train_all("llamafactory", sys.argv[1:], train)
