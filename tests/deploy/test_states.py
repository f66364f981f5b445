"""One table of cluster states, with what `assay status`, `assay check` and the real alert rules say about each.

A healthy state gets no finding and no alert. A wrong one gets the same warning everywhere, and its remedy ends that.
"""

import json
import re
import shlex
import shutil
import signal
import subprocess
import time
import urllib.error
import urllib.parse
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest

from chart import ROOT
from cluster import DEMO, PROMPT, RESPONSES, Cluster, Scrape, Service, alerts_of, start_cluster, until

# Replicas of this model serve although they miss its card.
SKYWORK_V2 = "Skywork-Reward-V2-Llama-3.1-8B"
# the sections of `assay check` about the cluster, and not about this machine or its open ports
CLUSTER_SECTIONS = ("replicas", "workers", "leaders", "gateways")
VIEWS = ("outside", "gateway", "shard")
# Three scrapes outlast the longest wait of a rule.
LASTING = 3
MODEL_CARD_TOKENS = 270
# longer than the lease of a registration
PAUSE_SECONDS = 13
GATEWAYS_THAT_FILL_AN_ENTRY = 145

Story = Callable[[Cluster], Iterator[str]]
"""Brings a cluster into a state. A wrong state's story continues with the remedy for the warning that `status` shows."""


@dataclass(frozen=True)
class State:
    story: Story
    warning: str = ""
    """Words of its only warning; empty for a healthy state."""
    alert: str = ""
    model: str = "model"
    is_ready: bool = True
    found_by: tuple[str, ...] = ("outside", "gateway")
    """The views of `assay check` that have the warning. A shard knows nothing of keys and runs."""


# === what is said ===


def status_warnings(cluster: Cluster) -> list[str]:
    return re.findall(r"^WARNING.*?: (.*)", cluster.assay("status").stdout, re.MULTILINE)


def check_findings(cluster: Cluster, view: str) -> list[tuple[str, str]]:
    """Returns the text and the hint of all that is not in order. Nothing may change the exit status."""
    gateways = [each for each in cluster.gateways if each.process]
    shard = next(each.process for each in cluster.shards if each.process)
    flags = {
        "outside": ["--endpoint", ",".join(each.address for each in gateways)],
        "gateway": gateways[0].flags,
        "shard": [f"--pid={shard.pid}"],
    }
    done = cluster.assay("check", "--json", *flags[view])
    assert done.returncode == 0, done.stdout + done.stderr
    sections = [section for section in json.loads(done.stdout)["sections"] if section["about"] in CLUSTER_SECTIONS]
    return [(each["text"], each["hint"]) for section in sections for each in section["findings"] if each["mark"] != "ok"]


def has_settled(cluster: Cluster, warnings: int) -> bool:
    """True once the metrics of each running gateway show this number of warnings, and no replica in a passing state."""
    scrape = cluster.scrape()
    # these gauges lag a second behind the status, which a scrape would stretch beyond the wait of their alerts
    passing = re.compile(r'assay_gateway_replica_idle\{|assay_gateway_replicas\{.*state="(loading|failed|lost)"')
    if any(float(value) for name, value in scrape.items() if passing.match(name)):
        return False

    series = ("assay_gateway_warning{", "assay_gateway_diverging_runs{")
    found = sum(float(value) for name, value in scrape.items() if name.startswith(series))
    return found == warnings * sum(each.process is not None for each in cluster.gateways)


def look_at_healthy(cluster: Cluster, *, is_ready: bool = True) -> Scrape:
    until(lambda: has_settled(cluster, 0))
    assert status_warnings(cluster) == []
    # the exit status of `status` says whether calls get scores now
    assert cluster.assay("status").returncode == (0 if is_ready else 1)
    for view in VIEWS:
        assert check_findings(cluster, view) == [], view
    return cluster.scrape()


def look_at_wrong(cluster: Cluster, state: State) -> None:
    until(lambda: has_settled(cluster, 1))
    [warning] = status_warnings(cluster)
    assert state.warning in warning
    assert cluster.assay("status").returncode == 0
    for view in state.found_by:
        [(text, hint)] = check_findings(cluster, view)
        assert text.endswith(warning)
        assert f"docs/runbook.md#{state.alert.lower()}" in hint
    assert alerts_of([cluster.scrape()] * LASTING, cluster.folder) == {state.alert}


# === healthy states ===


def two_generations(cluster: Cluster) -> Iterator[str]:
    cluster.run("models", "load", cluster.fit("new", chosen=0))
    cluster.until_ready()
    yield "loaded"
    assert "restart" not in cluster.run("models", "promote", "2")
    yield "promoted"
    cluster.restart_shards()
    yield "restarted with the same reward file"


def train(cluster: Cluster, steps: range, *, is_hacked: bool, run: str = "") -> None:
    """Sends groups to both gateways in turn. The check agrees with the reward, or else passes only its worst response."""
    row = {"prompt": PROMPT, "responses": RESPONSES}
    [item] = json.loads(cluster.get(cluster.gateways[0], "/assay/v1/score", {"items": [row]}, {"x-assay-probe": "1"}))["items"]
    scores = [result["score"] for result in item["results"]]
    right = [int((score == min(scores)) == is_hacked) for score in scores]
    for step in steps:
        path = "/assay/v1/score?" + urllib.parse.urlencode({"run": run})
        cluster.get(cluster.gateways[step % 2], path, {"items": [{**row, "right": right}]})


def hack(cluster: Cluster) -> Iterator[str]:
    train(cluster, range(60), is_hacked=False)
    train(cluster, range(60), is_hacked=True)
    yield "wrong"


HACKED = State(hack, "may be hacked", "AssayRewardMayBeHacked")


def repair_after_hack(cluster: Cluster) -> Iterator[str]:
    next(hack(cluster))
    look_at_wrong(cluster, HACKED)
    cluster.run("models", "load", cluster.fit("repaired", chosen=0), "--promote")
    assert status_warnings(cluster) == []
    cluster.until_ready()
    yield "repaired, and the run has stopped"


def sleep(cluster: Cluster) -> Iterator[str]:
    cluster.run("models", "sleep")
    until(lambda: sum(value == "1" for name, value in cluster.scrape().items() if 'reason="asleep"' in name) == 2)
    assert "model is asleep" in cluster.assay("status").stdout
    call = {"items": [{"prompt": PROMPT, "response": "No.", "right": 1}]}
    answer = cluster.get(cluster.gateways[0], "/assay/v1/score", call, {"x-assay-timeout": "2", "x-assay-probe": "1"})
    assert "the model is asleep until `assay models wake`" in answer
    yield "asleep"


def stop_during_sleep(cluster: Cluster) -> Iterator[str]:
    cluster.run("models", "sleep")
    cluster.stop(cluster.shards.pop())
    cluster.run("models", "wake")
    cluster.until_ready()
    yield "scaled down"


def restart_during_sleep(cluster: Cluster) -> Iterator[str]:
    cluster.run("models", "sleep")
    cluster.kill(cluster.shards[0])
    cluster.start(cluster.shards[0])
    cluster.run("models", "wake")
    time.sleep(PAUSE_SECONDS)
    cluster.until_ready()
    yield "the end of the old lease has changed nothing"


def rolling_restart(cluster: Cluster) -> Iterator[str]:
    def is_gone(service: Service) -> bool:
        return service.address not in cluster.assay("status").stdout

    for service in (cluster.shards[0], cluster.gateways[0]):
        cluster.stop(service)
        until(lambda service=service: is_gone(service))  # type: ignore[misc]
        yield "one is down"
        cluster.start(service)
        cluster.until_ready()
        yield "it is back"


def refused_keys(cluster: Cluster) -> Iterator[str]:
    expired = cluster.create_key("late", "--expires=1s")
    wrong = cluster.team_key[:-1] + ("0" if cluster.team_key.endswith("1") else "1")
    until(lambda: "expired" in cluster.assay("status", key=expired).stderr)
    for key in [expired, wrong] * 3:
        assert cluster.assay("status", key=key).returncode != 0

    yield "no warning, because most keys expire on purpose"


def one_url(cluster: Cluster) -> Iterator[str]:
    first, second = (each.address for each in cluster.gateways)
    until(lambda: "1 of 2 gateways checked" in cluster.assay("check", "--endpoint", first).stdout)
    assert second in cluster.assay("check", "--endpoint", first).stdout
    assert "2 of 2 gateways checked" in cluster.assay("check", "--endpoint", f"{first},{second}").stdout
    yield "checked"


def paused_gateway(cluster: Cluster) -> Iterator[str]:
    key = cluster.create_key("large", "--budget=100000000/month")
    steady, paused = cluster.gateways
    until(lambda: all(cluster.assay("status", gateway=each, key=key).returncode == 0 for each in cluster.gateways))
    score_model_card(cluster, key, paused)

    assert paused.process
    paused.process.send_signal(signal.SIGSTOP)
    time.sleep(PAUSE_SECONDS)
    paused.process.send_signal(signal.SIGCONT)

    def spent() -> int:
        [budget] = json.loads(cluster.assay("status", "--json", gateway=steady, key=key).stdout)["budgets"]
        return int(budget["spent"])

    until(spent)
    assert spent() == MODEL_CARD_TOKENS
    cluster.until_ready()
    yield "it is back, with its reserve"


# === wrong states ===


def missed_card(cluster: Cluster) -> Iterator[str]:
    assert cluster.assay("status").stdout.count("(the model card: missed)") == 2
    yield "wrong"

    cluster.run("score", SKYWORK_V2, "--with-input", f"--input={ROOT}/docs/model-card.jsonl", "--output=mine.jsonl")
    for shard in cluster.shards:
        shard.flags.append("--known-answers=mine.jsonl")
    cluster.restart_shards()
    assert cluster.assay("status").stdout.count("(mine.jsonl: passed)") == 2
    assert "replicas that give the known answers of mine.jsonl: 2" in cluster.assay("check", *cluster.gateways[0].flags).stdout
    yield "mended"


def missed_card_until_promotion(cluster: Cluster) -> Iterator[str]:
    yield "wrong"
    cluster.run("models", "load", cluster.fit("new", chosen=0), "--promote")
    cluster.until_ready()
    yield "mended"


def missed_card_of_candidate(cluster: Cluster) -> Iterator[str]:
    shutil.copytree(DEMO, cluster.folder / SKYWORK_V2)
    cluster.run("models", "load", str(cluster.folder / SKYWORK_V2))
    cluster.until_ready()
    yield "wrong"
    cluster.run("models", "promote", "2")
    cluster.run("models", "rollback")
    yield "still loaded, but given up"


def edit_after_promotion(cluster: Cluster, *load_flags: str) -> str:
    """Promotes the second weights, and names the third in the reward file. Returns the folder of those."""
    third = cluster.fit("run3/model", chosen=1)
    cluster.run("models", "load", cluster.fit("run2/model", chosen=0), *load_flags)
    cluster.name_weights("run3/model")
    cluster.restart_shards()
    return third


def advised_command(cluster: Cluster) -> list[str]:
    [warning] = status_warnings(cluster)
    return shlex.split(re.findall(r"`assay (.*?)`", warning)[0])


def edited_reward(cluster: Cluster) -> Iterator[str]:
    edit_after_promotion(cluster, "--promote")
    yield "wrong"
    assert "generation 1 has other weights" in cluster.run(*advised_command(cluster))
    yield "mended"


def edited_reward_after_replacement(cluster: Cluster) -> Iterator[str]:
    third = edit_after_promotion(cluster, "--replace")
    assert cluster.assay("models", "load", f"{third}-mistyped", "--replace").returncode != 0
    cluster.until_ready()
    yield "wrong"
    cluster.run(*[third if word == "FOLDER" else word for word in advised_command(cluster)])
    cluster.until_ready()
    yield "mended"


def invalid_keys(cluster: Cluster) -> Iterator[str]:
    file = cluster.folder / "keys.toml"
    valid = file.read_text()
    file.write_text(f"{valid}\nbudget = lots")
    yield "wrong"
    file.write_text(valid)
    yield "mended"


def stopped_key(cluster: Cluster) -> Iterator[str]:
    digest = json.loads(cluster.assay("status", "--json").stdout)["rewards"][0]["digest"]
    cluster.create_key("expired", "--generation=1", "--expires=1s")
    key = cluster.create_key("pinned", f"--reward-digest={digest}")
    until(lambda: all(cluster.assay("status", gateway=each, key=key).returncode == 0 for each in cluster.gateways))
    look_at_healthy(cluster)

    assert "no more scores" not in cluster.run("models", "load", cluster.fit("new", chosen=0), "--promote")
    cluster.run("models", "unload", "1")
    assert "pinned" not in cluster.assay("status", key=cluster.team_key).stdout
    cluster.until_ready()
    yield "wrong"
    assert "other weights" not in cluster.run("models", "load", "--generation=1", "--promote")
    yield "mended"


def score_model_card(cluster: Cluster, key: str, gateway: Service | None = None) -> None:
    """Spends MODEL_CARD_TOKENS."""
    row = json.loads((ROOT / "docs/model-card.jsonl").read_text())
    headers = {"authorization": f"Bearer {key}", "x-assay-probe": "1"}
    cluster.get(gateway or cluster.gateways[0], "/assay/v1/score", {"items": [row]}, headers)


def early_clock(cluster: Cluster) -> Iterator[str]:
    key = cluster.create_key("daily", "--budget=100000/day")
    until(lambda: cluster.assay("status", key=key).returncode == 0)
    [library] = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    early = cluster.new_service("gateway", "--keys=keys.toml")
    cluster.start(early, f"LD_PRELOAD={library}", "FAKETIME=+24h", "FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1")
    yield "wrong"
    score_model_card(cluster, key)
    cluster.stop(early)
    yield "mended"


def full_entry(cluster: Cluster) -> Iterator[str]:
    """Writes the entry of a key as many other gateways would, which then end."""
    shared = "assay/tenants/shared"
    others = [f"{number:032x}" for number in range(1, GATEWAYS_THAT_FILL_AN_ENTRY + 1)]
    share = {"part": 0, "wants": 0, "leased": 10_000_000, "spent": 1_000_000, "took": [0, 0], "turn": 1}
    midnight = time.strftime("%Y-%m-01T00:00:00Z", time.gmtime())
    entry = {"gateways": dict.fromkeys(others, share), "freed": midnight, "since": midnight, "spent": 0}

    def etcdctl(*arguments: str) -> None:
        subprocess.run(["etcdctl", "--endpoints", cluster.etcd, *arguments], check=True, capture_output=True)

    for other in others:
        etcdctl("put", f"{shared}/gateways/{other}", f"1 {other}\n")
    etcdctl("put", f"{shared}/keys/crowded", f"1 {others[0]}\n{json.dumps(entry, separators=(',', ':'))}")
    crowded, spared = (cluster.create_key(name, "--budget=5000000000/month") for name in ("crowded", "spared"))
    until(lambda: all(cluster.assay("status", gateway=each, key=spared).returncode == 0 for each in cluster.gateways))
    yield "wrong"

    score_model_card(cluster, spared)
    assert "crowded" not in cluster.assay("status", key=spared).stdout
    with pytest.raises(urllib.error.HTTPError, match="429"):
        score_model_card(cluster, crowded)

    etcdctl("del", "--prefix", f"{shared}/gateways/{'0' * 24}")
    until(lambda: has_settled(cluster, 0))
    score_model_card(cluster, crowded)
    yield "mended"


def refused_rollouts(cluster: Cluster) -> Iterator[str]:
    rollout = {"prompt": "<|start|>user<|message|>Why?<|end|><|start|>assistant", "response": "8", "label": {"right": 1}}
    for gateway in cluster.gateways:
        with pytest.raises(urllib.error.HTTPError, match="400"):
            cluster.get(gateway, "/slime/reward", rollout)
    yield "wrong"

    # as after an edit of the reward file
    for gateway in cluster.gateways:
        cluster.stop(gateway)
        cluster.start(gateway)
    cluster.until_ready()
    yield "mended"


def low_budget(cluster: Cluster) -> Iterator[str]:
    key = cluster.create_key("small", "--budget=290/month")
    until(lambda: cluster.assay("status", key=key).returncode == 0)
    score_model_card(cluster, key)
    yield "wrong"
    cluster.run("keys", "update", "--file=keys.toml", "small", "--budget=5000/month")
    yield "mended"


def low_budget_until_revocation(cluster: Cluster) -> Iterator[str]:
    key = cluster.create_key("small")
    cluster.run("keys", "update", "--file=keys.toml", "--tenant=small", "--budget=290/month")
    until(lambda: json.loads(cluster.assay("status", "--json", key=key).stdout or "{}").get("budgets"))
    score_model_card(cluster, key)
    yield "wrong"
    cluster.run("keys", "revoke", "--file=keys.toml", "small")
    yield "mended"


STATES = [
    State(two_generations),
    State(repair_after_hack),
    State(sleep, is_ready=False),
    State(stop_during_sleep),
    State(restart_during_sleep),
    State(rolling_restart),
    State(one_url),
    State(paused_gateway),
    State(missed_card, "misses the known answers of the model card", "AssayModelMissesItsCard", SKYWORK_V2, found_by=VIEWS),
    State(missed_card_until_promotion, "misses the known answers", "AssayModelMissesItsCard", SKYWORK_V2),
    State(missed_card_of_candidate, "misses the known answers", "AssayModelMissesItsCard"),
    State(edited_reward, "the promoted generation 2 is served instead", "AssayWeightsAreIgnored", found_by=VIEWS),
    State(edited_reward_after_replacement, "the promoted generation 2 is served instead", "AssayWeightsAreIgnored", found_by=VIEWS),
    # on the gateway's machine, `assay check` reads the file itself, and calls it wrong
    State(invalid_keys, "the API keys cannot be read", "AssayKeysAreInvalid", found_by=("outside",)),
    State(stopped_key, "the key pinned of the tenant pinned gets no scores", "AssayPinnedKeyIsStopped"),
    State(early_clock, "ahead of this gateway's", "AssayClocksDiffer"),
    State(full_entry, "the limits of the key crowded is full", "AssayLimitsEntryIsFull"),
    State(refused_rollouts, "that Assay knows: name the policy", "AssayRefusesRollouts"),
    State(low_budget, "the budget of the key small has only 20 of 290 tokens left", "AssayBudgetRunsOut"),
    State(low_budget_until_revocation, "the budget of the tenant small has only 20", "AssayBudgetRunsOut"),
]


@pytest.mark.parametrize("state", STATES, ids=lambda state: state.story.__name__)
def test_status_check_and_alerts_agree(state: State, tmp_path: Path) -> None:
    with start_cluster(tmp_path, state.model) as cluster:
        story = state.story(cluster)
        if state.warning:
            assert next(story) == "wrong"
            look_at_wrong(cluster, state)

        scrapes = [look_at_healthy(cluster, is_ready=state.is_ready) for _ in story]
        assert alerts_of([*scrapes, *[scrapes[-1]] * LASTING], tmp_path) == set()


def test_a_replica_that_dies_asleep_is_lost_after_the_wake(tmp_path: Path) -> None:
    with start_cluster(tmp_path) as cluster:
        cluster.run("models", "sleep")
        cluster.kill(cluster.shards[1])
        time.sleep(PAUSE_SECONDS)
        cluster.run("models", "wake")

        until(lambda: sum(value == "1" for name, value in cluster.scrape().items() if 'state="lost"' in name) == 2)
        assert re.search(rf"b +model +lost .* {cluster.shards[1].address}", cluster.assay("status").stdout)
        until(lambda: all("ready replicas: 1; b is lost" in text for text, _ in check_findings(cluster, "outside")))
        assert len(check_findings(cluster, "outside")) == len(cluster.gateways)
        assert alerts_of([cluster.scrape()] * LASTING, tmp_path) == {"AssayReplicaIsLost"}

        cluster.run("models", "sleep")
        assert "b is lost" in check_findings(cluster, "outside")[0][0]
        cluster.run("models", "wake")
        cluster.start(cluster.shards[1])
        cluster.until_ready()
        look_at_healthy(cluster)


def test_a_killed_gateway_is_named_without_an_alert_until_it_returns(tmp_path: Path) -> None:
    with start_cluster(tmp_path) as cluster:
        killed = cluster.gateways[1]
        until(lambda: re.search(f"{killed.address} +registered", cluster.assay("status").stdout))
        cluster.kill(killed)
        until(lambda: re.search(f"{killed.address} +vanished", cluster.assay("status").stdout))

        assert cluster.assay("status").returncode == 0
        for view in ("outside", "gateway"):
            [(text, _)] = check_findings(cluster, view)
            assert f"{killed.address} has vanished" in text
        assert alerts_of([cluster.scrape()] * LASTING, tmp_path) == set()

        cluster.start(killed)
        until(lambda: "vanished" not in cluster.assay("status").stdout)
        cluster.until_ready()
        look_at_healthy(cluster)


def test_the_log_names_each_refused_key_once(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    test_status_check_and_alerts_agree(State(refused_keys), tmp_path)
    log = capfd.readouterr().err
    assert log.count("the key late of the tenant late is refused, because it expired") == 1
    assert log.count("the key team of the tenant team is refused, because its secret is wrong") == 1


def test_check_names_a_model_that_an_edit_has_renamed(tmp_path: Path) -> None:
    with start_cluster(tmp_path) as cluster:
        assert "its scores are not proven" in cluster.assay("check", *cluster.gateways[0].flags).stdout
        cluster.fit("repaired", chosen=0)
        cluster.name_weights("repaired")
        assert "has no model repaired" in cluster.assay("check", *cluster.gateways[0].flags).stdout


def test_of_two_runs_under_one_key_only_the_hacked_one_is_flagged(tmp_path: Path) -> None:
    with start_cluster(tmp_path) as cluster, ThreadPoolExecutor() as pool:
        for has_begun in (False, True):
            hacked = pool.submit(train, cluster, range(60), is_hacked=has_begun, run="hacked")
            train(cluster, range(40), is_hacked=False, run="healthy")
            hacked.result()

        def scores_by_run(gateway: Service) -> dict[str, int]:
            runs = json.loads(cluster.assay("status", "--json", gateway=gateway, key=cluster.team_key).stdout)["named_runs"]
            return {run["run_name"]: sum(point["spread"]["scores"] for point in run["curve"]) for run in runs}

        until(lambda: all(scores_by_run(each) == {"hacked": 480, "healthy": 320} for each in cluster.gateways))
        look_at_wrong(cluster, HACKED)
        assert "WARNING for tenant team, run hacked: " in cluster.assay("status").stdout
        assert alerts_of([cluster.scrape()], tmp_path, "alertname, run") == {"AssayRewardMayBeHacked hacked"}

        samples = [cluster.get(cluster.gateways[0], f"/api/samples?run={name}") for name in ("hacked", "healthy", "")]
        assert [text.count("\n") for text in samples] == [60, 40, 0]

        [line] = re.findall(r"\$ (curl .*) >samples", (ROOT / "docs/guide/train.md").read_text())
        line = line.replace("http://127.0.0.1:7600", ",".join(f"http://{each.address}" for each in cluster.gateways))
        command = [*shlex.split(line.replace("=quality", "=quality&run=hacked")), "--noproxy", "*", "--oauth2-bearer", cluster.team_key]
        assert subprocess.check_output(command, text=True).count("\n") == 120
