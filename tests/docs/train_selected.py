"""Trains one step of TRL's trainers with the files of `assay select` in docs/guide/score.md, and with an episode."""

import json
import math
import subprocess

import trl
from datasets import Dataset
from transformers import AutoTokenizer

POLICY = "tests/golden/language-model"
SETTINGS = {"max_steps": 1, "use_cpu": True, "bf16": False, "report_to": "none", "save_strategy": "no"}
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
        config = getattr(trl, f"{name}Config")(output_dir="trained", **SETTINGS)
        trainer = getattr(trl, f"{name}Trainer")(model=model, args=config, train_dataset=rows)

        for column, text in texts.items():
            decoded = trainer.processing_class.decode(trainer.train_dataset[0][column])
            assert text in decoded, (name, column, decoded)
        assert math.isfinite(trainer.train().training_loss), name


# Templates test for the key `tool_calls`, so the plain messages of an episode must not gain it.
call = {"type": "function", "function": {"name": "subtract", "arguments": {"a": 12, "b": 4}}}
episode = [
    {"role": "assistant", "content": "", "tool_calls": [call]},
    {"role": "tool", "content": "8"},
    {"role": "assistant", "content": "It is 8."},
]
prompt = [{"role": "user", "content": "What is 12 - 4?"}]
scored = json.dumps({"prompt": prompt, "completion": episode, "scores": [1]})
select = ["assay", "select", "best", "-", "--unchecked", "--output", "episodes.parquet"]
subprocess.run(select, input=scored, text=True, check=True)

rows = Dataset.from_parquet("episodes.parquet", cache_dir="cache")
assert rows[0]["completion"] == episode, rows[0]
tokenizer = AutoTokenizer.from_pretrained(POLICY)
tokenizer.chat_template = (
    "{% for m in messages %}{{ m.content }}"
    "{% if 'tool_calls' in m %}{{ m.tool_calls[0].function.name }}{% endif %}{{ eos_token }}{% endfor %}"
)
config = trl.SFTConfig(output_dir="trained", **SETTINGS)
trainer = trl.SFTTrainer(model=POLICY, args=config, train_dataset=rows, processing_class=tokenizer)
decoded = tokenizer.decode(trainer.train_dataset[0]["input_ids"])
assert "subtract" in decoded and "It is 8." in decoded, decoded
assert math.isfinite(trainer.train().training_loss)
