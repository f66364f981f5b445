"""A process of `accelerate launch`: trains for two steps, and writes what it has seen to a file of its rank."""

import json
import sys
from pathlib import Path

from datasets import Dataset
from trl import GRPOConfig, GRPOTrainer

from assay_reward.trl import RewardFunction

if __name__ == "__main__":
    policy, reward_model, folder = sys.argv[1:]
    function = RewardFunction(reward_model)
    settings = GRPOConfig(
        output_dir=folder, use_cpu=True, bf16=False, max_steps=2, per_device_train_batch_size=4, num_generations=4,
        max_completion_length=8, logging_steps=1, report_to=[], save_strategy="no", disable_tqdm=True,
    )  # fmt: skip
    trainer = GRPOTrainer(policy, function, settings, Dataset.from_dict({"prompt": [f"{n}+1?" for n in range(8)]}))
    trainer.train()

    seen = {"url": function.url, "processes": trainer.accelerator.num_processes, "log": trainer.state.log_history[0]}
    Path(folder, f"{trainer.accelerator.process_index}.json").write_text(json.dumps(seen))
