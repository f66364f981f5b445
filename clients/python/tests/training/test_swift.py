"""Two steps of ms-swift's GRPO with a small random policy, and the texts on which it trains reward models."""

from __future__ import annotations

import json
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest
import torch

from recipes.common import TRAINER_DOCS, guide_reward
from served import LANGUAGE_MODEL, ROOT, binary

from .rollouts import GROUP_SIZE, QUESTIONS, Rollout, Serve, check_step, question_in

FLAGS = f"""--model '{LANGUAGE_MODEL}' --model_type llama --template llama3 --check_model false --tuner_type full
--use_cpu true --torch_dtype float32 --bf16 false --fp16 false --dataset rows.jsonl --use_hf true
--dataloader_num_workers 0 --num_generations {GROUP_SIZE} --per_device_train_batch_size {GROUP_SIZE * len(QUESTIONS)}
--gradient_accumulation_steps 1 --max_completion_length 8 --max_steps 2 --beta 0
--logging_steps 1 --log_completions true --report_to none --output_dir out --add_version false"""


@pytest.fixture(autouse=True)
def old_torch(monkeypatch: pytest.MonkeyPatch) -> None:
    # ms-swift decorates a function for GPUs with this, which newer versions of torch lack
    monkeypatch.setattr(torch.jit, "script", lambda function: function, raising=False)


def test_the_advantages_follow_the_rewards(serve: Serve, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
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


@pytest.mark.parametrize(
    ("golden", "template", "saved", "loss_scale"),
    [
        ("gemma2-v5", "gemma", "ms-swift/gemma", "default"),
        ("gemma3", "gemma3_text", "ms-swift/gemma3_text", "default"),
        ("llama-eos-pad", "llama3", "ms-swift/llama3", "default"),
        ("qwen3", "qwen3_nothinking", "llama-factory/qwen3_nothink", "default"),
        ("qwen3", "qwen3", None, "last_round"),
        ("qwen3", "qwen3", None, "default"),
    ],
)
def test_a_checkpoint_gets_the_ids_of_its_training_or_a_warning(
    golden: str, template: str, saved: str | None, loss_scale: str, tmp_path: Path
) -> None:
    from swift.model import get_processor  # noqa: PLC0415
    from swift.template import get_template  # noqa: PLC0415

    model = shutil.copytree(ROOT / "tests/golden" / golden, tmp_path / "model")
    if saved:
        source = (ROOT / f"docs/templates/{saved}.jinja").read_text()
        (model / "chat_template.jinja").write_text(source.replace("message.content", "(message.content | trim)"))
    arguments = {"swift_version": "4.6.0", "task_type": "seq_cls", "template": template, "loss_scale": loss_scale}
    (model / "args.json").write_text(json.dumps(arguments))

    turns = zip(["user", "assistant"] * 2, [" Why?", "So.", "And?\n", " No.\n"], strict=True)
    row = json.dumps({"messages": [{"role": role, "content": text} for role, text in turns], "label": 1})
    processor = get_processor(str(model), model_type="llama")
    encoder = get_template(processor, template_type=template, loss_scale=loss_scale)
    encoder.task_type = "seq_cls"
    encoder.set_mode("train")

    command = [str(binary()), "inspect", str(model), "--input=-", "--json"]
    done = subprocess.run(command, input=row, capture_output=True, text=True, check=True)
    is_equal = json.loads(done.stdout)["input_ids"] == encoder.encode(json.loads(row))["input_ids"]
    assert is_equal == (saved is not None or loss_scale == "last_round")
    assert ("ms-swift" in done.stderr) != is_equal
