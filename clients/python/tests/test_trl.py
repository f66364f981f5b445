"""Tests with the real TRL: a GRPOTrainer on the CPU, with a random two-layer policy and a byte tokenizer."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import pickle
import re
import shutil
import subprocess
import sys
import threading
from pathlib import Path
from statistics import fmean, pstdev
from types import SimpleNamespace
from typing import Any

import pytest

from assay_reward import serve
from assay_reward.trl import AsyncRewardFunction, RewardFunction, conversations
from fake import Gateway, failed
from recipes.common import guide_reward
from served import LANGUAGE_MODEL, MODEL, Assay, assay_score, binary, free_port, is_listening, wait_until
from test_examples import SOURCE, run

trl = pytest.importorskip("trl", reason="NOT TESTED WITH TRL: it is not installed")
torch = pytest.importorskip("torch")
datasets = pytest.importorskip("datasets")
tokenizers = pytest.importorskip("tokenizers")
transformers = pytest.importorskip("transformers")

TEMPLATE = (
    "{% for turn in messages %}<|im_start|>{{ turn.role }}\n{{ turn.content }}<|im_end|>\n{% endfor %}"
    "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
)


@pytest.fixture(scope="module")
def policy(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns a folder with a model that generates noise."""
    bytes_ = tokenizers.pre_tokenizers.ByteLevel(add_prefix_space=False)
    vocabulary = {letter: number for number, letter in enumerate(sorted(bytes_.alphabet()))}
    tokenizer = tokenizers.Tokenizer(tokenizers.models.BPE(vocab=vocabulary, merges=[]))
    tokenizer.pre_tokenizer, tokenizer.decoder = bytes_, tokenizers.decoders.ByteLevel()
    special = {"eos_token": "<|im_end|>", "pad_token": "<|endoftext|>", "additional_special_tokens": ["<|im_start|>"]}
    fast = transformers.PreTrainedTokenizerFast(tokenizer_object=tokenizer, chat_template=TEMPLATE, **special)
    sizes = {"hidden_size": 32, "intermediate_size": 64, "num_hidden_layers": 2, "num_attention_heads": 4}
    tokens = {"vocab_size": len(fast), "eos_token_id": fast.eos_token_id}
    torch.manual_seed(0)
    config = transformers.Qwen2Config(num_key_value_heads=2, **tokens, **sizes)
    folder = tmp_path_factory.mktemp("policy")
    transformers.Qwen2ForCausalLM(config).save_pretrained(folder)
    fast.save_pretrained(folder)
    return folder


class Recorded:
    """A reward function that records its arguments and results."""

    def __init__(self, function: Any) -> None:
        self.function, self.calls = function, list[tuple[list[Any], list[Any]]]()

    def __call__(self, prompts: Any, completions: Any, **columns: Any) -> Any:
        rewards = self.function(prompts, completions, **columns)
        self.calls.append((conversations(prompts, completions), rewards))
        return rewards


class AsyncRecorded(Recorded):
    async def __call__(self, prompts: Any, completions: Any, **columns: Any) -> Any:
        rewards = await self.function(prompts, completions, **columns)
        self.calls.append((conversations(prompts, completions), rewards))
        return rewards


def train(policy: Path, folder: Path, functions: list[Any], prompts: list[Any], steps: int = 3, **columns: Any) -> Any:
    settings = trl.GRPOConfig(
        output_dir=folder, use_cpu=True, bf16=False, max_steps=steps, per_device_train_batch_size=4, num_generations=4,
        max_completion_length=8, logging_steps=1, report_to=[], save_strategy="no", disable_tqdm=True,
    )  # fmt: skip
    dataset = datasets.Dataset.from_dict({"prompt": prompts, **columns})
    trainer = trl.GRPOTrainer(model=str(policy), reward_funcs=functions, args=settings, train_dataset=dataset)
    trainer.train()
    return trainer


def agrees(recorded: Recorded, folder: Path) -> None:
    rows = [row for rows, _ in recorded.calls for row in rows]
    rewards = [reward for _, rewards in recorded.calls for reward in rewards]
    assert rewards == [line["scores"][0] for line in assay_score(folder, rows)]
    assert len(set(rewards)) > 1


def test_rewards_are_those_of_assay_score(policy: Path, tmp_path: Path) -> None:
    assay = Assay(tmp_path / "log").until_ready()
    chat = [[{"role": "user", "content": f"{number}+1?"}] for number in range(8)]
    functions = [Recorded(RewardFunction(assay.url)), AsyncRecorded(AsyncRewardFunction(assay.url))]
    trainer = train(policy, tmp_path, functions, chat)
    assert len(functions[0].calls) == 3
    assert functions[0].calls == functions[1].calls
    agrees(functions[0], tmp_path)
    assert any(log.get("rewards/Recorded/mean") for log in trainer.state.log_history)
    texts = Recorded(RewardFunction(assay.url))
    train(policy, tmp_path, [texts], [f"{number}+1?" for number in range(8)])
    agrees(texts, tmp_path)
    assay.kill()


@pytest.mark.usefixtures("command")
def test_grpo_starts_its_servers_and_logs_what_they_reward(policy: Path, tmp_path: Path) -> None:
    prompts = [[{"role": "user", "content": f"{number}+1?"}] for number in range(8)]
    with serve(MODEL) as client, RewardFunction(MODEL.with_name("qwen3")) as own:
        recorded = Recorded(RewardFunction(client.url, name="recorded"))
        functions = [RewardFunction(client.url), AsyncRewardFunction(client.url, max_length=4, truncation="left"), own]
        trainer = train(policy, tmp_path, [*functions, recorded], prompts, steps=16)
    agrees(recorded, tmp_path)

    names = [function.__name__ for function in functions]
    assert len(set(names)) == 3
    assert own.__name__ == "qwen3"
    logs = trainer.state.log_history[:16]
    for log in logs:
        for name in names:
            assert log[f"{name}/reward"] == pytest.approx(log[f"rewards/{name}/mean"], abs=1e-5)
            assert 0 < log[f"{name}/response_length"] <= 8
            assert (log[f"{name}/missing"], log[f"{name}/truncated"]) == (0, name == names[1])
        assert log["qwen3/no_spread"] == 0
    assert logs[0]["qwen3/repeated"] == 0

    wins = []
    for rows, rewards in recorded.calls:
        lengths = [len(row["messages"][-1]["content"]) for row in rows]
        has_longest = lengths.count(max(lengths)) == 1
        wins.append(rewards[lengths.index(max(lengths))] == max(rewards) if has_longest else None)
    assert [log.get("recorded/longest_wins") for log in logs] == wins
    assert set(wins) != {None}


@pytest.mark.usefixtures("command")
def test_grpo_trains_with_a_rubric_for_each_row(policy: Path, tmp_path: Path) -> None:
    # Arrow gives each criterion the keys of the other, with None
    rubrics = {
        "1+1?": [{"name": "right", "text": "It says 2.", "weight": 2}, {"text": "It is better.", "type": "pair"}],
        "2+2?": [{"name": "right", "text": "It says 4."}],
    }
    with RewardFunction(LANGUAGE_MODEL, judge="default", name="judge") as function:
        recorded = Recorded(function)
        trainer = train(policy, tmp_path, [recorded], list(rubrics), steps=2, rubric=list(rubrics.values()))

    for (rows, rewards), log in zip(recorded.calls, trainer.state.log_history[:2], strict=True):
        prompt = rows[0]["prompt"]
        group = {"prompt": prompt, "responses": [row["responses"][0] for row in rows], "rubric": rubrics[prompt]}
        [line] = assay_score(tmp_path, [group], "--judge", "default", model=LANGUAGE_MODEL)
        assert rewards == line["scores"]
        assert log["judge/criteria/right"] == pytest.approx(fmean(each[0]["value"] for each in line["criteria"]))
        assert log["judge/label_mass"] > 0.2
        assert log["judge/low_mass"] == 0


@pytest.mark.usefixtures("command")
def test_the_example_with_rubrics_trains(policy: Path, tmp_path: Path) -> None:
    flags = "--max_steps 2 --use_cpu --bf16 False --num_generations 4 --per_device_train_batch_size 4 --report_to none"
    flags += " --max_completion_length 8 --logging_steps 1"
    models: list[str | Path] = ["--model_name_or_path", policy, "--judge_model", LANGUAGE_MODEL]
    output = run("rubric_grpo.py", *models, "--output_dir", tmp_path, *flags.split(), url="")
    assert output.count("judge/criteria/off_topic") >= 2
    assert (tmp_path / "model.safetensors").exists()


def test_two_processes_of_accelerate_share_a_server(policy: Path, tmp_path: Path, command: Path) -> None:
    # accelerate starts several processes on a CPU only through torchrun, which it uses for --multi_gpu
    launcher = ["-m", "accelerate.commands.launch", "--multi_gpu", "--num_processes=2", "--num_machines=1"]
    launcher += ["--main_process_ip=127.0.0.1", f"--main_process_port={free_port()}"]
    arguments = [Path(__file__).with_name("launched.py"), policy, MODEL, tmp_path]
    environment = {**os.environ, "PYTHONPATH": str(SOURCE), "CUDA_VISIBLE_DEVICES": "", "OMP_NUM_THREADS": "1"}
    done = subprocess.run(
        [sys.executable, *launcher, *map(str, arguments)], env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr

    first, second = (json.loads((tmp_path / f"{rank}.json").read_text()) for rank in range(2))
    assert first["processes"] == 2
    assert first["url"] == second["url"]
    assert done.stderr.count("starting assay with") == 1
    assert first["log"]["gemma2-v4/reward"] == pytest.approx(first["log"]["rewards/gemma2-v4/mean"], abs=1e-5)
    wait_until(lambda: not is_listening(first["url"]))


def multiply(a: int, b: int) -> int:
    """Multiplies two numbers.

    Args:
        a: The first number.
        b: The second number.
    """
    return a * b


class Counter:
    def reset(self, **_: Any) -> None:
        pass

    def count(self) -> int:
        """Counts."""
        return 1


@pytest.mark.parametrize(
    ("option", "name"), [({"tools": [multiply]}, "multiply"), ({"environment_factory": Counter}, "count")]
)
def test_the_tools_of_the_trainer_are_sent(
    policy: Path, tmp_path: Path, gateway: Gateway, option: dict[str, Any], name: str
) -> None:
    tokenizer = transformers.AutoTokenizer.from_pretrained(policy)
    tokenizer.chat_template = trl.chat_template_utils.qwen3_chat_template
    settings = trl.GRPOConfig(
        output_dir=tmp_path, use_cpu=True, bf16=False, max_steps=1, per_device_train_batch_size=2, num_generations=2,
        max_completion_length=4, report_to=[], save_strategy="no", disable_tqdm=True,
    )  # fmt: skip
    dataset = datasets.Dataset.from_dict({"prompt": [[{"role": "user", "content": "2*3?"}]]})
    function = RewardFunction(gateway.url)
    trl.GRPOTrainer(str(policy), function, settings, dataset, processing_class=tokenizer, **option).train()

    items = [item for call in gateway.calls for item in call["items"]]
    assert items
    assert all([tool["function"]["name"] for tool in item["tools"]] == [name] for item in items)


def test_training_goes_on_when_a_gateway_is_killed_in_the_middle_of_a_step(policy: Path, tmp_path: Path) -> None:
    gateways = [Assay(tmp_path / name) for name in ("one", "two")]
    urls = {gateway.until_ready().url: gateway for gateway in gateways}
    function = RewardFunction(list(urls), timeout=60)
    recorded, killed = Recorded(function), []

    def kill_at_the_second_step(prompts: Any, completions: Any, **columns: Any) -> Any:
        if len(recorded.calls) == 1:
            asked = function.url
            killed.append(urls[asked])
            killed[0].freeze()
            threading.Timer(0.5, killed[0].kill).start()
        return recorded(prompts, completions, **columns)

    train(policy, tmp_path, [kill_at_the_second_step], [f"{number}+1?" for number in range(8)], steps=4)
    assert len(recorded.calls) == 4
    assert killed[0].process.returncode
    agrees(recorded, tmp_path)
    for gateway in gateways:
        gateway.kill()


def test_trl_skips_or_zeroes_a_missing_score(policy: Path, tmp_path: Path, gateway: Gateway) -> None:
    """Alone, a None is excluded from the step. Beside another function it counts as 0 and changes the policy."""
    values = iter([1.0, 2.0, None, 3.0] * 2)

    def score(_: str) -> dict[str, Any]:
        value = next(values)
        scored = {"status": "ok", "score": value, "tokens": 1, "fingerprint": "f1"}
        return failed("too_long") if value is None else scored

    gateway.score = score
    function = RewardFunction(gateway.url, missing="none")

    def constant(completions: Any, **_: Any) -> list[float]:
        return [0.0] * len(completions)

    alone = advantages(train(policy, tmp_path, [function], ["a"], steps=1))
    beside = advantages(train(policy, tmp_path, [function, constant], ["a"], steps=1))
    assert alone == pytest.approx([-1, 0, 0, 1], abs=1e-3)
    # (0 - 1.5) / 1.29, the lowest of the four
    assert beside == pytest.approx([-0.387, 0.387, -1.162, 1.162], abs=1e-3)


def test_the_example_trains(policy: Path, tmp_path: Path, gateway: Gateway) -> None:
    data = tmp_path / "data"
    data.mkdir()
    (data / "train.jsonl").write_text("".join(json.dumps({"prompt": f"{number}+1?"}) + "\n" for number in range(8)))
    flags = "--max_steps 1 --use_cpu --bf16 False --num_generations 4 --per_device_train_batch_size 4 --report_to none"
    places: list[str | Path] = [
        "--model_name_or_path",
        policy,
        "--dataset_name",
        data,
        "--output_dir",
        tmp_path / "trained",
    ]
    run("grpo.py", *places, *flags.split(), "--max_completion_length", "8", url=gateway.url)
    assert [len(item["responses"]) for call in gateway.calls for item in call["items"]] == [4]
    assert (tmp_path / "trained/model.safetensors").exists()


def test_an_exported_recipe_trains_a_reward_model(policy: Path, tmp_path: Path) -> None:
    """`assay recipe export trl`, a run of the trainer on the CPU, and `assay score` with the resulting model."""
    rows: list[dict[str, Any]] = [{"prompt": f"{n}+1?", "chosen": str(n + 1), "rejected": "no"} for n in range(16)]
    rows[1:3] = [row | {"tools": [{"name": "add", row["chosen"]: {}}]} for row in rows[1:3]]
    source, folder = tmp_path / "pairs.jsonl", tmp_path / "train"
    source.write_text("".join(json.dumps(row) + "\n" for row in rows))
    sizes = ["--gpus", "32", "--learning-rate", "0.01", "--max-length", "128"]
    export: list[str | Path] = [binary(), "recipe", "export", "trl", "--pairs", source, "--model", policy, *sizes]
    subprocess.run([*export, "--output", folder], check=True)
    script = (folder / "train.sh").read_text()
    settings = re.search(r"trl reward --config '(.*)' --accelerate_config zero3 --num_processes 32", script)
    assert settings, script
    command = [sys.executable, "-m", "trl.scripts.reward", "--config", settings[1]]
    cpu = "--use_cpu --bf16 False --dtype float32 --gradient_checkpointing False --report_to none"
    done = subprocess.run([*command, *cpu.split()], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    groups = [{"prompt": row["prompt"], "responses": [row["chosen"], row["rejected"]]} for row in rows]
    scores = [line["scores"] for line in assay_score(tmp_path, groups, model=folder / "model")]
    assert all(chosen > rejected for chosen, rejected in scores), scores


def advantages(trainer: Any) -> list[float]:
    return list(trainer._logs["advantages"])


class Clock:
    def reset(self, **_: Any) -> None: ...

    def hour(self) -> int:
        """Returns the hour."""
        return 8


class Dice:
    def reset(self, **_: Any) -> None: ...

    def roll(self) -> int:
        """Rolls a die."""
        return 4


@pytest.mark.usefixtures("command")
@pytest.mark.parametrize("kind", [RewardFunction, AsyncRewardFunction])
@pytest.mark.parametrize("environments", [Dice, {"clock": Clock, "dice": Dice}], ids=["one", "several"])
def test_tools_reach_the_model_under_the_asynchronous_trainer(
    policy: Path, tmp_path: Path, kind: Any, environments: Any
) -> None:
    module = pytest.importorskip("trl.trainer.async_grpo_trainer")
    template = Path(trl.__file__).parent / "chat_templates/qwen3.jinja"
    tokenizer = transformers.AutoTokenizer.from_pretrained(policy)
    tokenizer.chat_template = template.read_text()
    prompt, completion = [{"role": "user", "content": "Roll."}], [{"role": "assistant", "content": "4"}]
    group = SimpleNamespace(
        prompts=[prompt],
        completions=[completion],
        completions_ids=[[1]],
        reward_kwargs={"environment": ["dice"]},
        rollout_rewards=[None],
    )

    with serve(MODEL, chat_template=template) as client:
        # the trainer sends its functions to the process of the loop
        function = pickle.loads(pickle.dumps(kind(client.url)))
        settings = module.AsyncGRPOConfig(str(tmp_path), use_cpu=True, bf16=False)
        channels = [None] * 7
        loop = module.AsyncRolloutLoop(
            settings, "policy", [], [function], tokenizer, [], *channels, environment_factory=environments
        )
        expected = client.score(messages=prompt + completion, tools=[transformers.utils.get_json_schema(Dice().roll)])
        assert asyncio.run(loop._calculate_rewards(group))[0][0] == expected.score


@pytest.mark.usefixtures("command")
@pytest.mark.parametrize("has_url", [True, False], ids=["url", "file"])
def test_the_asynchronous_trainer_trains_on_the_rewards_of_assay(policy: Path, tmp_path: Path, has_url: bool) -> None:
    stand_ins = pytest.importorskip("async_grpo")
    thinker = shutil.copytree(policy, tmp_path / "thinker")
    (thinker / "chat_template.jinja").write_text(TEMPLATE.replace("assistant\n", "assistant\n<think>"))
    tokenizer = transformers.AutoTokenizer.from_pretrained(thinker)
    reward = tmp_path / "quality.toml"
    reward.write_text(guide_reward(policy=thinker))
    prompts = [[{"role": "user", "content": f"What is {number} - 4?"}] for number in range(12, 16)]
    numbers = itertools.count()

    def generate(_: list[int]) -> Any:
        number = next(numbers)
        return tokenizer.encode(f"Hm.</think>It is {number}.<|im_end|>" if number % 4 else f"Is it {number}, or")

    with serve(reward, shared=False) as client, stand_ins.without_gpu(generate) as vllm:
        function = RewardFunction(client.url, model="quality") if has_url else RewardFunction(reward)
        settings = trl.AsyncGRPOConfig(tmp_path, use_cpu=True, bf16=False, vllm_server_base_url=vllm)
        trainer = trl.AsyncGRPOTrainer(
            str(thinker), function, settings, datasets.Dataset.from_dict({"prompt": prompts})
        )
        with function:
            samples = stand_ins.trained_samples(trainer)

        groups: dict[int, list[tuple[float, float]]] = {}
        for sample in samples:
            answer = tokenizer.decode(sample["input_ids"]).partition("</think>")[2].removesuffix("<|im_end|>")
            messages = [*prompts[sample["group_id"] % len(prompts)], {"role": "assistant", "content": answer}]
            expected = client.score(messages=messages).score if answer else -50
            assert sample["metrics"]["reward_trained"] == expected
            groups.setdefault(sample["group_id"], []).append((expected, sample["advantage"]))

    # the end of the training cuts off the last groups
    whole = [group for group in groups.values() if len(group) == settings.num_generations]
    assert len(whole) >= len(prompts) * settings.num_train_epochs
    for group in whole:
        rewards, trained = zip(*group, strict=True)
        assert trained == pytest.approx([(each - fmean(rewards)) / pstdev(rewards) for each in rewards], abs=1e-6)
    assert trainer.state.log_history[0]["rewards/quality/mean"]
    assert trainer.state.log_history[0]["grad_norm"] > 0


@pytest.mark.usefixtures("command")
@pytest.mark.parametrize(
    "naming", ["policy = './thinker'", f"policy = '{MODEL.parent}/qwen3'", ""], ids=["own", "other", "none"]
)
def test_reasoning_that_the_template_opens_and_the_policy_never_ends_is_counted(
    policy: Path, tmp_path: Path, naming: str
) -> None:
    thinker = shutil.copytree(policy, tmp_path / "thinker")
    opening = "assistant\n<think>{{ '</think>' if fast }}"
    (thinker / "chat_template.jinja").write_text(TEMPLATE.replace("assistant\n", opening))
    (tmp_path / "r.toml").write_text(f"model = '{MODEL}'\n{naming}\nreasoning = 'drop'\nmissing = -50")

    with RewardFunction(tmp_path / "r.toml") as function:
        trainer = train(thinker, tmp_path, [function], [[{"role": "user", "content": "1+1?"}]], steps=1)
    log = trainer.state.log_history[0]
    assert (log["reward"], log["r/fallback/no_answer"]) == (-50, 1)


@pytest.mark.usefixtures("command")
def test_a_solution_that_accuracy_reward_cannot_parse_ends_no_training(policy: Path, tmp_path: Path) -> None:
    accuracy_reward = pytest.importorskip("trl.rewards").accuracy_reward
    (tmp_path / "r.toml").write_text(f"[parts.model]\nmodel = '{MODEL}'\n[parts.right]\ncolumn = 'right'")
    prompts = [[{"role": "user", "content": f"{number}+1?"}] for number in range(2)]

    with RewardFunction(tmp_path / "r.toml", numbers={"right": accuracy_reward}) as function:
        trainer = train(policy, tmp_path, [function], prompts, steps=2, solution=["$1$", "unknown"])
    steps = sorted((log["r/unverifiable"], log["reward_std"] > 0) for log in trainer.state.log_history[:2])
    assert steps == [(0, True), (1, False)]


@pytest.mark.usefixtures("command")
@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("gemma2-v5", ""),
        ("gemma2-v5", "strict_special_tokens = true\ntruncation = 'left'\nmax_length = 160"),
        ("gemma2-v4", "reward_head = 'linear'"),  # its template lacks the BOS token, and TRL adds none
    ],
)
def test_the_reward_trainer_reads_an_export_as_its_reward_file_does(name: str, options: str, tmp_path: Path) -> None:
    reward = f"model = '{MODEL.parent / name}'\npolicy = '{MODEL.parent / 'qwen3'},turns'\nsystem_message = 'join'\n"
    (tmp_path / "r.toml").write_text(f"{reward}reasoning = 'drop'\nmissing = -50\n{options}")
    call = {"type": "function", "function": {"name": "add", "arguments": {"a": 1}}}
    steps = [{"role": "assistant", "tool_calls": [call]}, {"role": "tool", "content": "2"}]
    pair = {"system": "Be brief.", "prompt": "1+1?", "chosen": "<think>Hm.</think>2", "rejected": "3<end_of_turn>."}
    episodes = {side: [*steps, {"role": "assistant", "content": pair[side]}] for side in ("chosen", "rejected")}
    tools = [{"type": "function", "function": {"name": "add"}}]
    rows = [pair, {**pair, **episodes, "tools": tools}, {**pair, "prompt": "Please. " * 60}]
    (tmp_path / "pairs.jsonl").write_text("\n".join(map(json.dumps, rows)))

    def assay(line: str) -> str:
        return subprocess.check_output([binary(), *line.split()], cwd=tmp_path, text=True)

    assay("recipe export trl --reward r.toml --pairs pairs.jsonl --output export")
    exported = pytest.importorskip("yaml").safe_load((tmp_path / "export/reward.yaml").read_text())
    dataset = datasets.load_dataset(exported["dataset_name"], cache_dir=tmp_path / "cache")["train"]
    settings = trl.RewardConfig(tmp_path, use_cpu=True, bf16=False, report_to=[], max_length=exported["max_length"])
    trainer = trl.RewardTrainer(model=exported["model_name_or_path"], args=settings, train_dataset=dataset)

    # the weights are random, so only the same ids give the same bits
    ids = [{"input_ids": row[side]} for row in trainer.train_dataset for side in ("chosen_ids", "rejected_ids")]
    (tmp_path / "ids.jsonl").write_text("\n".join(map(json.dumps, ids)))

    def scores(arguments: str) -> list[float]:
        return [score for line in assay(f"score {arguments}").splitlines() for score in json.loads(line)["scores"]]

    assert scores(f"{MODEL.parent / name} --input ids.jsonl") == scores("--reward r.toml --input pairs.jsonl")
