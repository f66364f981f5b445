"""The rollouts of these tests, their right rewards, and the recipes as the docs print them."""

from __future__ import annotations

import re
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from assay_reward import Client
from served import ROOT

TRAINER_DOCS = ROOT / "docs/guide/trainers.md"
VERL_DOCS = ROOT / "docs/guide/verl.md"
OPENRLHF_DOCS = ROOT / "docs/guide/openrlhf.md"
AGENT_DOCS = ROOT / "docs/guide/agents.md"
PARTS_DOCS = ROOT / "docs/guide/parts.md"
OPENRLHF_SECTION = (OPENRLHF_DOCS, "2. Give OpenRLHF the URL")
POLICY = ROOT / "tests/golden/qwen3"

QUESTION = {"role": "user", "content": "2 + 2?"}
ANSWER = {"role": "assistant", "content": "4"}
REASONING = {"role": "assistant", "content": "", "reasoning_content": "Let me"}
FUNCTION = {"name": "add", "description": "Adds.", "parameters": {"type": "object"}}
TOOLS = [{"type": "function", "function": FUNCTION}]
CALL = {"type": "function", "function": {"name": "add", "arguments": {"a": 2}}}
EPISODE = [
    QUESTION,
    {"role": "assistant", "content": "", "tool_calls": [CALL]},
    {"role": "tool", "content": "4"},
    ANSWER,
]
RUBRIC = [{"text": "It is right.", "weight": 3}, {"text": "It is short.", "weight": 1}]


@dataclass(frozen=True)
class Scorer:
    """A gateway with a reward model or a judge."""

    url: str

    def reward(self, **columns: Any) -> float:
        """Returns the reward of a row in the form of chat templates; by default ANSWER to QUESTION, with RUBRIC."""
        with Client(self.url) as client:
            [scored] = client.score_many([{"messages": [QUESTION, ANSWER], "rubric": RUBRIC, **columns}])
        [result] = scored.results
        return result.score if result.substitute is None else result.substitute

    def recipes(self, page: Path, heading: str) -> list[str]:
        """Returns the code blocks of a section, with the port of this gateway."""
        section = page.read_text().split(f"# {heading}\n")[1].split("\n##")[0]
        return re.findall(r"```\w+\n(.*?)```", section.replace("7600", self.url.rpartition(":")[2]), re.DOTALL)

    def arguments(self, page: Path, heading: str) -> list[str]:
        """Returns the arguments that a shell makes of a section's last code block."""
        recipe = self.recipes(page, heading)[-1]
        command = f"printf '%s\\n' {recipe}"
        return subprocess.check_output(command, shell=True, env={"ASSAY_URL": self.url}, text=True).splitlines()

    def save_verifier(self, heading: str, folder: Path) -> None:
        """Saves a trainer's verifier from the guide for agents, under the name in its first line."""
        source = self.recipes(AGENT_DOCS, heading)[0]
        (folder / source.splitlines()[0].removeprefix("# ")).write_text(source)


def guide_reward(page: Path = TRAINER_DOCS, heading: str = "Define the reward", policy: Path = POLICY) -> str:
    """Returns the reward file of a section, with a small policy."""
    recipe = Scorer("").recipes(page, heading)[0]
    return recipe.replace("HuggingFaceTB/SmolLM2-135M-Instruct", str(policy)).replace("demo/", f"{ROOT}/demo/")


def verified_reward() -> str:
    """Returns the reward file that verl's guide makes of the shared one."""
    options = [line for line in guide_reward().splitlines() if not line.startswith(("#", "model ", "missing "))]
    return "\n".join(["# verified.toml", *options, guide_reward(VERL_DOCS, "3. Add a verifier")])


def reward_file(path: Path, **keys: object) -> Path:
    """Writes the guide's reward file, with other values for some keys."""
    [recipe] = re.findall(r"```toml\n(.*?)```", TRAINER_DOCS.read_text(), re.DOTALL)
    kept = [line for line in recipe.splitlines() if line.split()[0] not in keys]
    path.write_text("\n".join([*kept, *(f"{key} = '{value}'" for key, value in keys.items())]))
    return path


def response_ids(tokenizer: Any) -> list[int]:
    """Returns ANSWER as the policy generates it."""
    return [*tokenizer.encode(ANSWER["content"], add_special_tokens=False), tokenizer.eos_token_id]
