"""Two steps of ms-swift's GRPO, with a small random policy."""

from __future__ import annotations

import json
import shlex
import subprocess
from pathlib import Path

import pytest
import torch

from recipes.common import TRAINER_DOCS, guide_reward
from served import LANGUAGE_MODEL

from .rollouts import GROUP_SIZE, QUESTIONS, Rollout, Serve, check_step, question_in

FLAGS = f"""--model '{LANGUAGE_MODEL}' --model_type llama --template llama3 --check_model false --tuner_type full
--use_cpu true --torch_dtype float32 --bf16 false --fp16 false --dataset rows.jsonl --use_hf true
--dataloader_num_workers 0 --num_generations {GROUP_SIZE} --per_device_train_batch_size {GROUP_SIZE * len(QUESTIONS)}
--gradient_accumulation_steps 1 --max_completion_length 8 --max_steps 2 --beta 0
--logging_steps 1 --log_completions true --report_to none --output_dir out --add_version false"""


def test_the_advantages_follow_the_rewards(serve: Serve, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # ms-swift decorates a function for GPUs with this, which newer versions of torch lack
    monkeypatch.setattr(torch.jit, "script", lambda function: function, raising=False)
    from swift.pipelines.train.rlhf import rlhf_main  # noqa: PLC0415

    scorer = serve(guide_reward(policy=LANGUAGE_MODEL))
    monkeypatch.setenv("ASSAY_URL", scorer.url)
    monkeypatch.chdir(tmp_path)
    rows = [{"messages": [{"role": "user", "content": question}]} for question in QUESTIONS]
    Path("rows.jsonl").write_text("\n".join(map(json.dumps, rows)))

    [recipe] = scorer.recipes(TRAINER_DOCS, "ms-swift")
    setup, command = recipe.splitlines()
    subprocess.run(setup, shell=True, check=True)
    rlhf_main(shlex.split(command.removeprefix("swift rlhf").replace("...", FLAGS)))

    logs = [json.loads(line) for line in Path("out/completions.jsonl").read_bytes().splitlines()]
    assert {int(log["step"][0]) for log in logs} == {1, 2}
    for log in logs:
        step = list(map(Rollout, map(question_in, log["prompt"]), log["completion"], log["Assay"], log["advantages"]))
        check_step(step, [rollout.direct_reward(scorer) for rollout in step])
