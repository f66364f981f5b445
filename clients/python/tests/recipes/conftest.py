"""Fixtures: each recipe runs with a reward model and with a judge."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from served import LANGUAGE_MODEL, Assay

from .common import POLICY, Scorer, reward_file

# read when the trainers are imported; datasets would report each file that it loads
os.environ["HF_HUB_OFFLINE"] = "1"

# differs from the policy's template, and shows all parts of an episode
TEMPLATE = (
    "{% for tool in tools or [] %}{{ tool.function.name }}{{ tool.function.description }}{% endfor %}"
    "{% for m in messages %}<|im_start|>{{ m.role }}: {{ m.reasoning_content or '' }}{{ m.content + '' }}"
    "{% for call in m.tool_calls or [] %}{{ call.function.name }}{{ call.function.arguments | tojson }}{% endfor %}"
    "<|im_end|>{% endfor %}"
)


@pytest.fixture(scope="session", params=["reward model", "judge"])
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Assay]:
    folder = tmp_path_factory.mktemp("server")
    if request.param == "judge":
        (folder / "judge.toml").write_text(
            'extends = "default"\nmin_mass = 0.0\n[[criteria]]\ntext = "It is polite."\n'
        )
        keys = {"model": LANGUAGE_MODEL, "judge": folder / "judge.toml"}
    else:
        shutil.copytree(POLICY, folder / "model")
        (folder / "model/chat_template.jinja").write_text(TEMPLATE)
        keys = {"model": folder / "model"}
    server = Assay(folder / "log", model=reward_file(folder / "quality.toml", policy=POLICY, **keys))
    yield server.until_ready()
    server.kill()


@pytest.fixture
def scorer(server: Assay, monkeypatch: pytest.MonkeyPatch) -> Scorer:
    monkeypatch.setenv("ASSAY_URL", server.url)
    return Scorer(server.url)


@pytest.fixture
def combined(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Scorer]:
    """A gateway whose reward has two parts. The length gives ANSWER -0.25."""
    parts = f"[parts.model]\nmodel = '{POLICY}'\n[parts.long]\nlength = {{ free = 0, limit = 4 }}"
    (tmp_path / "quality.toml").write_text(f"policy = '{POLICY}'\n{parts}")
    server = Assay(tmp_path / "log", model=tmp_path / "quality.toml").until_ready()
    monkeypatch.setenv("ASSAY_URL", server.url)
    yield Scorer(server.url)
    server.kill()
