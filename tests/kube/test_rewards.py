"""Tests a reward with parts and a policy on offline gateways. One of its models has a chat template of its own."""
from dataclasses import replace
from pathlib import Path

import pytest

from checkpoints import HUB_MODEL, score_rows
from commands import Failed, until
from load import Client, Load
from release import WAIT, Release, Values

TEMPLATE = "{% for message in messages %}{{ message.role }}: {{ message.content }}\n{% endfor %}"
TEMPLATE_SETTING = 'chat_template = "/etc/assay/config/rewards/demo/plain.jinja"'
WEIGHTS = {"old": 0.5, "new": 2.0}


def reward(version: str, first: object = "demo", second: object = "plain", policy: object = HUB_MODEL) -> str:
    """Returns a version of the reward file, by default with the names that the cluster knows."""
    return f"""
        policy = "{policy}"

        [parts.first]
        model = "{first}"

        [parts.second]
        model = "{second}"
        chat_template = "plain.jinja"
        weight = {WEIGHTS[version]}

        [parts.length]
        length = {{ free = 1, limit = 5 }}
    """


VALUES: Values = {
    "etcd.replicas": 1,
    "gateway.env": [{"name": "HF_HUB_OFFLINE", "value": "1"}],
    "models.demo.rewards.mix": reward("old"),
    "models.demo.rewardFiles": {"plain.jinja": TEMPLATE},
    "models.plain": {
        "model": "/models/plain/b",
        "volume": {"persistentVolumeClaim": {"claimName": "models"}},
        "config": TEMPLATE_SETTING,
        "gatewayConfig": TEMPLATE_SETTING,
    },
}


@pytest.fixture
def client(release: Release, models: Path, tmp_path: Path) -> Client:
    """A client of the reward that knows the scores of both versions from `assay score`."""
    (tmp_path / "plain.jinja").write_text(TEMPLATE)
    scores = {}
    for version in WEIGHTS:
        (tmp_path / "mix.toml").write_text(reward(version, models / "a", models / "b", models / "c"))
        scores[version] = score_rows("--reward", tmp_path / "mix.toml")
    return replace(release.client("mix"), scores=scores)


def test_a_reward_changes_under_load_and_replaces_no_shard(release: Release, client: Client, tmp_path: Path) -> None:
    file = tmp_path / "new.toml"
    file.write_text(reward("new"))
    assert client.outcomes() == {"old"}
    shards = release.uids("shards")

    with Load(client, "old", "new"):
        release.deploy(None, "--set-file", f"models.demo.rewards.mix={file}", *WAIT)
        until(lambda: client.outcomes() == {"new"})

        release.roll_back()
        until(lambda: client.outcomes() == {"old"})
    assert release.uids("shards") == shards


def test_a_reward_that_no_shards_compute_changes_nothing(release: Release) -> None:
    revision = release.revision()
    with pytest.raises(Failed, match="cannot choose chat_template"):
        release.deploy({"models.demo.rewards.mix": reward("new", second="demo")})
    assert release.revision() == revision
