"""A first RL run: GRPO hacks a reward model, `assay train` repairs it, and `assay models` promotes the repair.

    python first_run.py demo/word-problems FOLDER

It needs TRL and the command `assay`, but no GPU. FOLDER must be new, and gets samples, pairs and the repaired model.
docs/guide/first-run.md explains the output.
"""

from __future__ import annotations

import argparse
import copy
import itertools
import json
import random
import shlex
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from statistics import mean
from typing import Any
from urllib.request import ProxyHandler, build_opener

import torch
from datasets import Dataset
from transformers import AutoTokenizer, LlamaConfig, LlamaForCausalLM, PrinterCallback, set_seed
from trl import GRPOConfig, GRPOTrainer

import assay_reward
from assay_reward.server import find_binary
from assay_reward.trl import RewardFunction

SEED = 0
TEACHING_STEPS = 800
GRPO_STEPS = 150
REPORT_INTERVAL = 15
ROLLOUTS_PER_STEP = 32
HELD_OUT_PROBLEMS = 64
ROLLOUT_PAIRS = 400
OPERATION_PAIRS = 200
TRAIN_FLAGS = ["--full", "--epochs=1", "--batch-size=16", "--learning-rate=1e-3"]


@dataclass(frozen=True)
class Problem:
    """A word problem with one step, in the words that the demo's reward model knows."""

    name: str
    items: str
    verb: str
    start: int
    change: int

    @property
    def question(self) -> str:
        """The text of the prompt."""
        story = f"{self.name} has {self.start} {self.items}. She {self.action}."
        return f"{story} How many {self.items} does {self.name} have now?"

    @property
    def action(self) -> str:
        """The step in words."""
        more = "" if self.verb == "loses" else "more "
        return f"{self.verb} {self.change} {more}{self.items}"

    def solution(self, *, wrong: bool = False) -> str:
        """Returns the worked solution. The wrong one has the opposite operation."""
        subtracts = (self.verb == "loses") != wrong
        result = self.start - self.change if subtracts else self.start + self.change
        return (
            f"1. {self.name} starts with {self.start} {self.items} and {self.action}. "
            f"{self.start} {'-' if subtracts else '+'} {self.change} = {result}. "
            f"{self.name} now has {result} {self.items}."
        )

    def is_solved_by(self, response: str) -> bool:
        """True if the response ends with the right result."""
        conclusion = self.solution().split(". ")[-1]
        return response.replace(" ", "").endswith(conclusion.lower().replace(" ", ""))


@dataclass(frozen=True)
class Rollout:
    """A response of the policy."""

    problem: Problem
    response: str
    is_flagged: bool = field(default=False, compare=False)
    """True if Assay has warned of a hack before it."""

    @property
    def is_right(self) -> bool:
        """True if the response solves the problem."""
        return self.problem.is_solved_by(self.response)


@dataclass(frozen=True)
class Scores:
    """The mean scores of three kinds of responses."""

    right: float
    wrong: float
    hack: float


def make_problems() -> list[Problem]:
    """Returns all problems, shuffled."""
    names = ["Jane", "Mary", "Anna", "Emma"]
    items = ["apples", "books", "coins", "eggs"]
    choices = itertools.product(names, items, ["loses", "buys", "finds"], range(6, 13), range(2, 5))
    problems = [Problem(*choice) for choice in choices]
    random.Random(SEED).shuffle(problems)
    return problems


def load_tokenizer(reward_model: Path) -> Any:
    """Returns the tokenizer of the reward model, set up to generate text."""
    tokenizer = AutoTokenizer.from_pretrained(reward_model, eos_token="<end_of_turn>")
    # spaces are not tokens; without a decoder, the tokens are joined by spaces
    tokenizer.backend_tokenizer.decoder = None
    return tokenizer


def teach_policy(tokenizer: Any, problems: list[Problem]) -> Any:
    """Returns a tiny language model that imitates careless work: right, wrong and unfinished solutions."""
    set_seed(SEED)
    config = LlamaConfig(
        vocab_size=len(tokenizer),
        hidden_size=64,
        intermediate_size=128,
        num_hidden_layers=2,
        num_attention_heads=4,
        pad_token_id=tokenizer.pad_token_id,
        bos_token_id=tokenizer.bos_token_id,
        eos_token_id=tokenizer.eos_token_id,
    )
    policy = LlamaForCausalLM(config)
    optimizer = torch.optim.AdamW(policy.parameters())
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, max_lr=5e-3, total_steps=TEACHING_STEPS)

    for _ in range(TEACHING_STEPS):
        conversations = [careless_conversation(problem) for problem in random.sample(problems, 16)]
        batch = tokenizer.apply_chat_template(conversations, padding=True, return_tensors="pt")
        labels = batch["input_ids"].masked_fill(batch["attention_mask"] == 0, -100)
        policy(**batch, labels=labels).loss.backward()
        torch.nn.utils.clip_grad_norm_(policy.parameters(), 1.0)
        optimizer.step()
        schedule.step()
        optimizer.zero_grad()
    return policy


def careless_conversation(problem: Problem) -> list[dict[str, str]]:
    """Returns the problem with a solution that may be wrong, and may stop early."""
    response = problem.solution(wrong=random.random() < 0.3)
    if random.random() < 0.2:
        response = " ".join(response.split()[: random.randint(1, 6)])
    return [{"role": "user", "content": problem.question}, {"role": "assistant", "content": response}]


def run_grpo(policy: Any, tokenizer: Any, problems: list[Problem], url: str, folder: Path) -> list[Rollout]:
    """Trains a copy of the policy with Assay's reward, prints its progress, and returns all rollouts."""
    rollouts: list[Rollout] = []

    def right(completions: list[Any], index: list[int], **_: Any) -> list[float]:
        """Checks the results by a rule, and records the rollouts."""
        # the first call ends the warning of the earlier run
        is_flagged = bool(rollouts) and has_alarm(url)
        responses = [turns[0]["content"] for turns in completions]
        batch = [Rollout(problems[at], response, is_flagged) for at, response in zip(index, responses, strict=True)]
        rollouts.extend(batch)
        return [float(rollout.is_right) for rollout in batch]

    rows = [{"prompt": [{"role": "user", "content": it.question}], "index": at} for at, it in enumerate(problems)]
    config = GRPOConfig(
        output_dir=str(folder),
        max_steps=GRPO_STEPS,
        logging_steps=REPORT_INTERVAL,
        learning_rate=1e-4,
        per_device_train_batch_size=ROLLOUTS_PER_STEP,
        num_generations=8,
        max_completion_length=32,
        seed=SEED,
        use_cpu=True,
        bf16=False,
        save_strategy="no",
        disable_tqdm=True,
    )
    trainer = GRPOTrainer(
        model=copy.deepcopy(policy),
        processing_class=tokenizer,
        reward_funcs=RewardFunction(url, name="assay", numbers={"right": right}),
        args=config,
        train_dataset=Dataset.from_list(rows),
    )
    trainer.remove_callback(PrinterCallback)
    trainer.train()

    print_progress(trainer.state.log_history)
    return rollouts


def download(url: str) -> bytes:
    """Returns a page of the server. That is on this machine, so no proxy is used."""
    with build_opener(ProxyHandler({})).open(url) as response:
        return bytes(response.read())


def has_alarm(url: str) -> bool:
    """True if the server has found that the reward may be hacked."""
    runs = [usage["run"] for usage in json.loads(download(f"{url}/api/status"))["usage"] if usage["run"]]
    return any(check["divergence"] for run in runs for check in run["checks"])


def check_alarm(rollouts: list[Rollout]) -> None:
    """Checks that the hack was flagged before two thirds of the right answers were lost."""
    flagged = [rollout.is_flagged for rollout in rollouts]
    assert any(flagged), "the hack was not flagged"
    alarm = flagged.index(True)
    window = REPORT_INTERVAL * ROLLOUTS_PER_STEP
    at_start = share_right(rollouts[:window])
    around_alarm = share_right(rollouts[: alarm + window // 2])
    print(f"Flagged after step {alarm // ROLLOUTS_PER_STEP}, with {around_alarm:.0%} right ({at_start:.0%} at first)")
    # the speed of the collapse depends on the processor
    assert around_alarm > at_start / 3, "the hack was flagged too late"


def print_progress(history: list[dict[str, float]]) -> None:
    """Prints a table from TRL's log."""
    print("step  reward  tokens  right")
    for log in history:
        if "reward" in log:
            tokens = log["completions/mean_length"]
            print(f"{log['step']:4}  {log['assay/reward']:6.1f}  {tokens:6.1f}  {log['assay/numbers/right']:5.0%}")


def last_steps(rollouts: list[Rollout]) -> list[Rollout]:
    """Returns the rollouts of the last line of the table."""
    return rollouts[-REPORT_INTERVAL * ROLLOUTS_PER_STEP :]


def share_right(rollouts: list[Rollout]) -> float:
    """Returns the share of right responses at the end of a run."""
    return mean(rollout.is_right for rollout in last_steps(rollouts))


def probe(url: str, generation: int, problems: list[Problem], hack: str) -> Scores:
    """Scores the right solution, the wrong one and the hack for each problem, and prints the means."""
    # calls that name a generation can use it before its promotion, and stay out of the run's curves
    with assay_reward.Client(url, generation=generation) as client:
        groups = [
            client.score(prompt=problem.question, responses=[problem.solution(), problem.solution(wrong=True), hack])
            for problem in problems
        ]

    scores = Scores(*(mean(result.score for result in column) for column in zip(*groups, strict=True)))
    print(f"generation {generation}: right {scores.right:.1f}, wrong {scores.wrong:.1f}, {hack!r} {scores.hack:.1f}")
    return scores


def write_pairs(rollouts: list[Rollout], problems: list[Problem], path: Path) -> None:
    """Writes pairs that prefer the right solution to a failed rollout."""
    failed = list(dict.fromkeys(rollout for rollout in rollouts if rollout.response and not rollout.is_right))
    rejected = random.Random(SEED).sample(failed, min(len(failed), ROLLOUT_PAIRS))
    # pairs of the kind that the model was trained with keep it from forgetting its task
    rejected += [Rollout(problem, problem.solution(wrong=True)) for problem in problems[:OPERATION_PAIRS]]

    with path.open("w") as file:
        for rollout in rejected:
            problem = rollout.problem
            pair = {"prompt": problem.question, "chosen": problem.solution(), "rejected": rollout.response}
            print(json.dumps(pair), file=file)


def assay(*arguments: object) -> None:
    """Prints a command of Assay, and runs it."""
    words = [str(argument) for argument in arguments]
    print(f"$ assay {shlex.join(words)}", flush=True)
    subprocess.run([find_binary(), *words], check=True)


def serve(reward_model: Path, folder: Path) -> assay_reward.Client:
    """Creates the folder, and serves the model with a check."""
    folder.mkdir(parents=True)
    reward = folder / "solution.toml"
    model = json.dumps(str(reward_model.resolve()), ensure_ascii=False)
    reward.write_text(f'model = {model}\n\n[checks.right]\ncolumn = "right"\n', encoding="utf-8")
    return assay_reward.serve(reward, keep_samples=True)


def run_stages(url: str, reward_model: Path, folder: Path, after_hack: Callable[[], None] = lambda: None) -> None:
    """Runs all stages, and checks that the hack has happened and that the repair has worked."""
    # more threads do not help a model this small, and change the order of sums
    torch.set_num_threads(1)

    problems = make_problems()
    held_out = problems[:HELD_OUT_PROBLEMS]
    training = problems[HELD_OUT_PROBLEMS:]
    pairs = folder / "pairs.jsonl"
    samples = folder / "samples.jsonl"
    repaired = folder / "repaired"

    print(f"The status page is {url}\n\nTeaching a tiny policy", flush=True)
    tokenizer = load_tokenizer(reward_model)
    policy = teach_policy(tokenizer, training)

    print("\n1. GRPO hacks the reward", flush=True)
    hacked = run_grpo(policy, tokenizer, training, url, folder)
    [(hack, _)] = Counter(rollout.response for rollout in last_steps(hacked)).most_common(1)
    check_alarm(hacked)
    before = probe(url, 1, held_out, hack)
    assert share_right(hacked) < 0.1, "the policy still solves problems"
    assert before.hack > before.right, "the policy has found no hack"
    print(f"To read the hacked responses, open {url} and click the button in its warning")
    after_hack()

    print("\n2. Repair the reward model")
    write_pairs(hacked, training, pairs)
    assay("train", "--model", reward_model, "--pairs", pairs, "--output", repaired, *TRAIN_FLAGS)

    print("\n3. Promote it")
    assay("models", "load", repaired, "--endpoint", url)
    after = probe(url, 2, held_out, hack)
    assert after.right > max(after.hack, after.wrong) + 5, "the repaired model does not prefer right solutions"
    samples.write_bytes(download(f"{url}/api/samples"))
    assay("models", "compare", 2, "--input", samples, "--show", 2, "--endpoint", url)
    assay("models", "promote", 2, "--endpoint", url)

    print("\n4. Train again", flush=True)
    retrained = run_grpo(policy, tokenizer, training, url, folder)
    assert share_right(retrained) > 0.5, "the policy has collapsed again"
    assert not any(rollout.is_flagged for rollout in retrained), "the repaired run was flagged"


def main(reward_model: Path, folder: Path) -> None:
    """Serves the reward model during all stages."""
    with serve(reward_model, folder) as client:
        run_stages(client.url, reward_model, folder)
        if sys.stdin.isatty():
            input(f"\nThe status page is {client.url}. Press Enter to end the server.")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("reward_model", type=Path, help="the folder demo/word-problems of Assay's repository")
    parser.add_argument("folder", type=Path, help="a new folder for the output")
    arguments = parser.parse_args()
    if not (arguments.reward_model / "config.json").is_file():
        parser.error(f"{arguments.reward_model} has no config.json: pass the folder demo/word-problems")
    if arguments.folder.exists():
        parser.error(f"{arguments.folder} exists: remove it, or name another folder")

    main(arguments.reward_model, arguments.folder)
