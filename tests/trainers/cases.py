"""The training runs, their data, and the record of a trainer's predictions. This module needs no torch.

All scripts of this folder run in the folder of the runs. It has `base-FAMILY/` for each base model, `CASE/` for each
output of a trainer, and `predictions/CASE.json`.
As a script, it prints the environments of the cases that its arguments select.
"""
import dataclasses
import importlib.metadata
import json
import shutil
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

Messages = list[dict[str, str]]
Row = dict[str, Any]

PREDICTIONS = Path("predictions")
STEPS = 4
CHECKPOINT_STEP = 2
PAIRS_PER_STEP = 2
# far above the usual rate, so that every step moves the scores by much more than the tolerance
LEARNING_RATE = 2e-2
LORA_RANK = 2


@dataclasses.dataclass(frozen=True)
class Trainer:
    title: str
    environment: str
    packages: tuple[str, ...]  # the first has the trainer


TRAINERS = {
    "trl": Trainer("TRL `RewardTrainer`", "trl", ("trl", "transformers", "peft")),
    "transformers": Trainer("transformers `Trainer`", "trl", ("transformers", "peft")),
    "openrlhf": Trainer("OpenRLHF", "openrlhf", ("openrlhf", "transformers", "peft")),
    "llamafactory": Trainer("LLaMA-Factory", "llamafactory", ("llamafactory", "transformers", "peft")),
    "valuehead": Trainer("TRL `AutoModelForCausalLMWithValueHead`", "llamafactory", ("trl", "transformers")),
}
FAMILIES = {
    "llama3": "Llama-3", "llama3_1": "Llama-3.1", "qwen3": "Qwen3", "gemma2": "Gemma-2", "gemma3": "Gemma-3",
    "qwen3_5": "Qwen3.5",
}
WITHOUT_SYSTEM_ROLE = {"gemma2", "gemma3"}
# LLaMA-Factory's templates qwen3 and qwen3_nothink leave the same files, so the user has to name this one
NOTHINK_TEMPLATE = "qwen3_nothink.jinja"


@dataclasses.dataclass(frozen=True)
class Case:
    """A training run."""
    trainer: str
    family: str
    format: str  # "full" or "lora"
    variant: str = ""
    published_base: str = ""  # a model of the hub instead of a tiny one; it is served by a cluster, and has no fixture
    template: str = ""  # LLaMA-Factory's name of a template
    head: str = "score"  # OpenRLHF's value_head_prefix
    adds_pad_token: bool = False
    flags: tuple[str, ...] = ()  # what Assay must be told, because the files do not say it
    refusal: str = ""  # a part of Assay's error, if the trainer does not save all that its scores depend on

    @property
    def name(self) -> str:
        return "-".join(filter(None, [self.trainer, self.family, self.format, self.variant]))

    @property
    def base(self) -> str:
        return self.published_base or f"base-{self.family}"

    @property
    def is_lora(self) -> bool:
        return self.format == "lora"


COMMON_FAMILIES = ("llama3", "qwen3", "gemma2")
FORMATS = ("full", "lora")
CASES = [
    *(Case("trl", family, format) for family in COMMON_FAMILIES for format in FORMATS),
    Case("trl", "gemma3", "full"),
    Case("trl", "gemma3", "lora"),
    Case("trl", "qwen3_5", "full"),
    Case("trl", "qwen3_5", "lora"),
    Case("trl", "smollm2", "full", published_base="HuggingFaceTB/SmolLM2-135M-Instruct"),
    Case("transformers", "llama3", "full"),
    Case("transformers", "qwen3", "lora"),
    Case("transformers", "llama3", "lora", "resized", adds_pad_token=True),
    *(Case("openrlhf", family, "full") for family in COMMON_FAMILIES),
    Case("openrlhf", "llama3", "full", "prefix", head="value_head"),
    # OpenRLHF draws the head at random, freezes it, and saves only a low-rank update of it
    *(Case("openrlhf", family, "lora", refusal="score") for family in COMMON_FAMILIES),
    *(Case("llamafactory", family, format, template=family) for family in COMMON_FAMILIES for format in FORMATS),
    Case("llamafactory", "llama3_1", "lora", template="llama3"),
    Case("llamafactory", "qwen3", "lora", "nothink", template="qwen3_nothink", flags=("--chat-template", NOTHINK_TEMPLATE)),
    Case("llamafactory", "gemma2", "lora", "gemma", template="gemma"),
    Case("llamafactory", "llama3", "lora", "default", template="default"),
    Case("valuehead", "llama3", "full"),
    Case("valuehead", "qwen3", "full"),
]


def select(words: list[str]) -> list[Case]:
    """Return the cases whose names contain one of the words, or all cases if there are no words."""
    for word in words:
        if not any(word in case.name for case in CASES):
            raise SystemExit(f"no case has {word!r} in its name; the cases are: {' '.join(case.name for case in CASES)}")
    return [case for case in CASES if not words or any(word in case.name for word in words)]

# === data ===


def turns(*texts: str) -> Messages:
    return [{"role": ("user", "assistant")[index % 2], "content": text} for index, text in enumerate(texts)]


def pair(prompt: Messages, chosen: str, rejected: str) -> dict[str, Messages]:
    return {
        "chosen": prompt + [{"role": "assistant", "content": chosen}],
        "rejected": prompt + [{"role": "assistant", "content": rejected}],
    }


def training_pairs() -> list[dict[str, Messages]]:
    numbers = range(2, 2 + STEPS * PAIRS_PER_STEP)
    return [pair(turns(f"What is {n} + {n}?"), f"It is {2 * n}.", f"I cannot count to {n}, ask later!") for n in numbers]


def test_pairs(family: str) -> list[dict[str, Messages]]:
    """Return the pairs whose scores are compared. Their lengths differ, so that the trainers pad them."""
    pairs = [
        pair(turns("What is 4 + 5?"), "It is 9.", "Nine apples, or more"),
        pair(turns("Count.", "One, two.", "And then?"), "Three.", "<think>\n2 + 1\n</think>\n\nFour – 東京 🙂"),
        pair(turns(" Why? \n"), "Because. \n\n", "\nNo reason "),
    ]
    if family not in WITHOUT_SYSTEM_ROLE:
        pairs.append(pair([{"role": "system", "content": "Be short."}] + turns("Who are you?"), "A table.", "No."))
    return pairs


def is_tokenized_apart(case: Case, messages: Messages) -> bool:
    """Return true for a known difference: Assay has the trainer's score for these token ids, but not for the messages.

    LLaMA-Factory tokenizes a response apart from its header, so line ends at its start do not merge with the header's.
    """
    return case.trainer == "llamafactory" and messages[-1]["content"].startswith("\n")


def write_lines(path: Path, rows: list[Any]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))

# === predictions ===


def rows_of(pairs: list[dict[str, Messages]], ids: list[list[int]], scores: list[float]) -> list[Row]:
    """Name the results of a batch that has all chosen conversations, and then all rejected ones."""
    conversations = [pair[side] for side in ("chosen", "rejected") for pair in pairs]
    return [
        {"messages": messages, "input_ids": input_ids, "score": score}
        for messages, input_ids, score in zip(conversations, ids, scores, strict=True)]


def unpadded(ids: Any, mask: Any) -> list[list[int]]:
    return [row[kept.bool()].tolist() for row, kept in zip(ids, mask, strict=True)]


def train_all(environment: str, words: list[str], train: Callable[[Case], dict[str, list[Row]]]) -> None:
    """Train the selected cases of an environment. `train` returns the predictions for each folder that it saved."""
    PREDICTIONS.mkdir(exist_ok=True)
    for case in select(words):
        trainer = TRAINERS[case.trainer]
        if trainer.environment != environment:
            continue

        record = PREDICTIONS / f"{case.name}.json"
        record.unlink(missing_ok=True)
        shutil.rmtree(case.name, ignore_errors=True)
        print(f"training {case.name}", flush=True)

        folders = train(case)
        versions = {package: importlib.metadata.version(package) for package in trainer.packages}
        record.write_text(json.dumps({"versions": versions, "folders": folders}))


def read_predictions(case: Case) -> dict[str, Any]:
    record = PREDICTIONS / f"{case.name}.json"
    if not record.exists():
        raise SystemExit(f"{case.name} is not trained yet: run `make test-trainers CASES={case.name}`")
    return json.loads(record.read_text())


if __name__ == "__main__":
    print(*sorted({TRAINERS[case.trainer].environment for case in select(sys.argv[1:])}))
