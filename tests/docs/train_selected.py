"""Trains one step of TRL's trainers with the files that `assay select` writes in docs/guide/score.md."""

import math

import trl
from datasets import Dataset

POLICY = "tests/golden/language-model"
# each trainer with its model, its file, and the text that each of its columns of tokens must contain
TRAINERS = [
    ("SFT", POLICY, "best", {"input_ids": "It is 8."}),
    ("DPO", POLICY, "pairs", {"prompt_ids": "12 - 4", "chosen_ids": "It is 8.", "rejected_ids": "It is 16."}),
    # its tokenizer has neither spaces nor capitals
    ("Reward", "demo/word-problems", "pairs", {"chosen_ids": "itis8.", "rejected_ids": "itis16."}),
]

for name, model, file, texts in TRAINERS:
    for extension, load in [("jsonl", Dataset.from_json), ("parquet", Dataset.from_parquet)]:
        rows = load(f"{file}.{extension}", cache_dir="cache")
        config = getattr(trl, f"{name}Config")(
            output_dir="trained", max_steps=1, use_cpu=True, bf16=False, report_to="none", save_strategy="no"
        )
        trainer = getattr(trl, f"{name}Trainer")(model=model, args=config, train_dataset=rows)

        for column, text in texts.items():
            decoded = trainer.processing_class.decode(trainer.train_dataset[0][column])
            assert text in decoded, (name, column, decoded)
        assert math.isfinite(trainer.train().training_loss), name
