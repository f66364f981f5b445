"""Tests `serve` with the real `assay` and real processes: the server lives exactly as long as it has a user."""

from __future__ import annotations

import asyncio
import copy
import gc
import os
import pickle
import signal
import socket
import subprocess
import sys
import tempfile
import textwrap
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from assay_reward import Client, FingerprintError, ServerError, serve
from assay_reward.server import command_flags, find_binary, is_model
from assay_reward.trl import AsyncRewardFunction, RewardFunction
from hub import Hub
from served import LANGUAGE_MODEL, MODEL, ROOT, assay_score, free_port, is_listening, wait_until

pytestmark = pytest.mark.usefixtures("command")

ROW = {"prompt": "2 + 2?", "responses": ["4", "5"]}
Launch = Callable[..., "subprocess.Popen[str]"]


@pytest.fixture
def launch() -> Iterator[Launch]:
    """Starts scripts that print the URL of their `client`, and end when their standard input is closed."""
    processes: list[subprocess.Popen[str]] = []

    def launch(code: str = "client = serve(MODEL)", **variables: str) -> subprocess.Popen[str]:
        lines = ["import os, sys", "from assay_reward import serve", f"MODEL = {str(MODEL)!r}", textwrap.dedent(code)]
        lines += ["print(client.url, flush=True)", "sys.stdin.read()", "client.score(text='a').score"]
        environment = {**os.environ, "PYTHONPATH": str(ROOT / "clients/python/src"), **variables}
        command = [sys.executable, "-c", "\n".join(lines)]
        pipe = subprocess.PIPE
        processes.append(subprocess.Popen(command, env=environment, stdin=pipe, stdout=pipe, text=True))
        return processes[-1]

    yield launch
    for process in processes:
        with process:
            process.kill()


def url_of(process: subprocess.Popen[str]) -> str:
    assert process.stdout
    url: str = process.stdout.readline().strip()
    assert is_listening(url)
    return url


def script(path: Path, code: str) -> Path:
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!/bin/sh\n{code}\n")
    path.chmod(0o755)
    return path


@pytest.fixture
def process_ids(command: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[], list[int]]:
    """Returns the ids of the server and of its supervisor, which a wrapper of the command records."""
    ids = tmp_path / "ids"
    record = f'[ "$2" = --help ] || {{ echo $$ $PPID >"{ids}.new"; mv "{ids}.new" "{ids}"; }}'
    wrapper = script(tmp_path / "assay", f'{record}; exec "{command}" "$@"')
    monkeypatch.setenv("ASSAY_BINARY", str(wrapper))

    def read() -> list[int]:
        wait_until(ids.exists)
        return list(map(int, ids.read_text().split()))

    return read


def is_running(process_id: int) -> bool:
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(process_id)], capture_output=True, text=True, check=False)
    return state.stdout.strip()[:1] not in ("", "Z")


# === start ===


def test_scores_are_those_of_assay_score(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with serve(MODEL) as client:
        scores = [result.score for result in client.score(prompt="2 + 2?", responses=["4", "5"])]
    assert scores == assay_score(tmp_path, [ROW])[0]["scores"]
    assert client.url.startswith("http://127.0.0.1:")
    assert not is_listening(client.url)
    assert f"starting assay with {MODEL}" in capsys.readouterr().err
    with pytest.raises(ServerError, match="closed"):
        client.score(text="a")


def test_options_go_to_the_client_or_to_the_server(capsys: pytest.CaptureFixture[str]) -> None:
    with serve(MODEL, name="tiny", max_length=8, truncation="left", offline=True, progress=False) as client:
        assert [(model["name"], model["max_length"]) for model in client.models()] == [("tiny", 8)]
        assert client.score(input_ids=[7] * 20).status == "truncated"
    assert capsys.readouterr().err == ""
    options = {"tensor_parallel": 2, "offline": True, "no": False, "none": None, "adapters": {"a": Path("b")}, "n": 0}
    assert command_flags(options) == ["--adapters=a=b", "--n=0", "--offline", "--tensor-parallel=2"]


def test_a_reward_function_prints_the_url_of_its_own_page_once(capsys: pytest.CaptureFixture[str]) -> None:
    with RewardFunction(MODEL), RewardFunction(MODEL), serve(MODEL) as client, RewardFunction(client.url):
        assert capsys.readouterr().err.count(f"the status page of the reward is at {client.url}") == 1


def test_the_client_of_a_model_with_adapters_uses_the_model() -> None:
    model = MODEL.with_name("qwen3")
    with serve(model, adapters={"lora": MODEL.with_name("adapters") / "qwen3-lora"}) as client, serve(model) as plain:
        assert client.score(text="a").score == plain.score(text="a").score
        with Client(client.url, model="lora") as adapted:
            assert adapted.score(text="a").score != plain.score(text="a").score


def test_servers_that_start_at_once_get_ports_of_their_own() -> None:
    with ThreadPoolExecutor(4) as pool:
        clients = list(pool.map(lambda _: serve(MODEL, shared=False, progress=False), range(4)))
    # the threads that started them have ended
    assert len({client.url for client in clients}) == 4
    for client in clients:
        with client:
            assert client.score(text="a").ok


def test_a_server_that_cannot_start_raises_its_own_error(tmp_path: Path) -> None:
    with pytest.raises(ServerError, match=r"config\.json"):
        serve(tmp_path)
    with pytest.raises(ServerError, match="unexpected argument '--devise'"):
        serve(MODEL, devise="cpu")
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(ServerError, match="in use"):
        serve(MODEL, listen=f"127.0.0.1:{taken.getsockname()[1]}")
    with pytest.raises(ValueError, match="truncation is True"):
        serve(tmp_path, truncation=True)


def test_a_download_shows_its_progress(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with Hub(MODEL) as hub, serve("lab/tiny", hub_endpoint=hub.url, cache_dir=tmp_path) as client:
        assert client.score(text="a").ok
    lines = capsys.readouterr().err.splitlines()
    # a log gets the first state of the bar that is read, which may be that at 0 B
    assert any("] " in line and "B/s" in line for line in lines), lines
    assert not any("\x1b" in line for line in lines)


def test_the_command_is_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ASSAY_BINARY", str(tmp_path / "nothing"))
    with pytest.raises(ServerError, match="ASSAY_BINARY is"):
        serve(MODEL)
    monkeypatch.delenv("ASSAY_BINARY")
    monkeypatch.setenv("PATH", str(tmp_path / "path"))
    monkeypatch.setattr("sysconfig.get_path", lambda *_: str(tmp_path / "scripts"))
    with pytest.raises(ServerError, match="nor on the PATH"):
        serve(MODEL)

    for folder in ("path", "scripts"):
        expected = script(tmp_path / folder / "assay", "")
        assert find_binary() == str(expected)
    monkeypatch.setenv("ASSAY_BINARY", str(script(tmp_path / "named", "")))
    assert find_binary() == str(tmp_path / "named")


def test_a_folder_for_sockets_that_others_can_write_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    with tempfile.TemporaryDirectory(dir="/tmp") as parent:
        monkeypatch.setattr(tempfile, "tempdir", parent)
        folder = Path(parent, f"assay-reward-{os.getuid()}")
        folder.mkdir()
        folder.chmod(0o777)
        with pytest.raises(ServerError, match="not a private folder"):
            serve(MODEL)


# === end ===


@pytest.mark.parametrize("ending", [signal.SIGKILL, signal.SIGTERM, None])
def test_the_server_ends_with_its_parent(
    launch: Launch, process_ids: Callable[[], list[int]], ending: signal.Signals | None
) -> None:
    parent = launch()
    url_of(parent)
    if ending:
        parent.send_signal(ending)
    else:
        parent.communicate()
    wait_until(lambda: not any(map(is_running, process_ids())))


def test_the_server_ends_with_a_parent_that_is_killed_during_the_download(
    launch: Launch, process_ids: Callable[[], list[int]], tmp_path: Path
) -> None:
    with Hub(MODEL, pause=60) as hub:
        parent = launch(f"serve('lab/tiny', hub_endpoint={hub.url!r}, cache_dir={str(tmp_path)!r})")
        assert hub.is_sending.wait(60)
        parent.kill()
        wait_until(lambda: not any(map(is_running, process_ids())))


def test_a_forked_worker_neither_keeps_nor_ends_the_server(launch: Launch) -> None:
    parent = launch("""
        client = serve(MODEL)
        if os.fork() == 0:
            client.close()
            os._exit(0)
        os.wait()
        client.score(text="a").score
        if os.fork() == 0:
            sys.stdin.read()
            os._exit(0)
    """)
    url = url_of(parent)
    parent.kill()
    wait_until(lambda: not is_listening(url))


def test_an_interrupt_of_the_process_group_leaves_the_server_running(launch: Launch) -> None:
    parent = launch("""
        import signal, time
        os.setsid()
        client = serve(MODEL)
        signal.signal(signal.SIGINT, lambda *_: None)
        os.killpg(0, signal.SIGINT)
        time.sleep(1)
    """)
    url_of(parent)
    parent.communicate()
    assert parent.returncode == 0


def test_the_server_ends_with_its_supervisor(command: Path, process_ids: Callable[[], list[int]]) -> None:
    if b"--exit-with-stdin" not in subprocess.check_output([command, "up", "--help"]):
        pytest.skip("NOT TESTED: this assay has no --exit-with-stdin")
    with serve(MODEL) as client:
        server, supervisor = process_ids()
        os.kill(supervisor, signal.SIGKILL)
        wait_until(lambda: not is_running(server))
        with pytest.raises(ServerError, match="supervises"):
            client.score(text="a")


def test_a_killed_server_is_an_error_long_before_the_timeout(process_ids: Callable[[], list[int]]) -> None:
    with serve(MODEL, timeout=60) as client:
        os.kill(process_ids()[0], signal.SIGKILL)
        with pytest.raises(ServerError, match="killed by signal 9"):
            client.score(text="a")


def test_the_server_ends_with_the_last_reference_to_its_client() -> None:
    client = serve(MODEL)
    url = client.url
    with pickle.loads(pickle.dumps(client)) as unpickled:
        assert unpickled.score(text="a").ok
    copied = copy.deepcopy(client)
    del client
    gc.collect()
    assert copied.score(text="a").ok

    del copied
    gc.collect()
    wait_until(lambda: not is_listening(url))


# === sharing ===


def test_the_processes_of_a_launch_share_a_server_until_the_last_has_ended(launch: Launch) -> None:
    port = str(os.getpid())
    first = launch(LOCAL_RANK="0", MASTER_PORT=port)
    url = url_of(first)
    second, third = (launch(LOCAL_RANK=rank, MASTER_PORT=port, CUDA_VISIBLE_DEVICES=rank) for rank in "12")
    other_launch = launch(LOCAL_RANK="0", MASTER_PORT=f"{port}1")
    other_flags = launch("client = serve(MODEL, max_length=8)", LOCAL_RANK="3", MASTER_PORT=port)
    assert url_of(second) == url_of(third) == url
    assert len({url, url_of(other_launch), url_of(other_flags)}) == 3

    first.kill()
    first.wait()
    second.communicate()
    time.sleep(0.5)
    third.communicate()
    assert (second.returncode, third.returncode) == (0, 0)
    wait_until(lambda: not is_listening(url))


def test_other_gpus_or_another_job_get_another_shared_server(launch: Launch) -> None:
    places = [("0", "1"), ("0", "1"), ("1", "1"), ("0", "2")]
    code = "client = serve(MODEL, shared=True)"
    urls = [url_of(launch(code, CUDA_VISIBLE_DEVICES=gpu, SLURM_JOB_ID=job)) for gpu, job in places]
    assert urls[0] == urls[1]
    assert len(set(urls)) == 3


def test_a_cell_that_runs_again_keeps_its_server_and_its_name(tmp_path: Path) -> None:
    def cell(criterion: str) -> RewardFunction:
        judge = tmp_path / "judge.toml"
        judge.write_text(f"extends = 'default'\ncriteria = ['{criterion}']")
        return RewardFunction(LANGUAGE_MODEL, judge=judge, threads=1)

    with cell("It is short.") as first, cell("It is short.") as again, cell("It is long.") as edited:
        assert first.url == again.url != edited.url
        assert first.__name__ == again.__name__ == edited.__name__
        first.close()
        assert again(["a"], ["b"]) != edited(["a"], ["b"])
    assert not is_listening(again.url)


def test_a_server_with_promoted_weights_is_not_reused(command: str) -> None:
    with serve(MODEL) as first:
        subprocess.run([command, "models", "load", "--endpoint", first.url, MODEL, "--promote"], check=True)
        with serve(MODEL) as second, serve(MODEL) as third:
            assert first.url != second.url == third.url


def test_users_that_come_and_go_always_get_a_server() -> None:
    def use(number: int) -> bool:
        time.sleep(number % 3 * 0.05)
        with serve(MODEL, shared=True, progress=False) as client:
            return client.score(text="a").ok

    with ThreadPoolExecutor(3) as pool:
        assert all(pool.map(use, range(18)))


def test_all_users_of_a_shared_server_get_its_error(tmp_path: Path) -> None:
    with ThreadPoolExecutor(3) as pool:
        attempts = [pool.submit(serve, tmp_path, shared=True) for _ in range(3)]
    assert all("config.json" in str(attempt.exception()) for attempt in attempts)


# === reward functions ===


def test_a_reward_function_takes_a_model(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("ASSAY_URL", raising=False)
    expected = assay_score(tmp_path, [ROW])[0]["scores"]
    with RewardFunction(str(MODEL), threads=1) as function, AsyncRewardFunction(model=MODEL) as other:
        assert function(["2 + 2?"] * 2, ["4", "5"]) == expected
        assert asyncio.run(other(["2 + 2?"] * 2, ["4", "5"])) == expected
        assert (function.__name__, other.__name__) == ("gemma2-v4", "gemma2-v4_2")
    assert not is_listening(function.url)
    assert not is_listening(other.url)


def test_a_run_goes_on_after_a_promotion_only_if_it_allows_that(command: Path) -> None:
    with RewardFunction(MODEL.with_name("qwen3"), mixed_fingerprints=True) as function:
        strict = RewardFunction(function.url)
        before = function(["a"], ["b"])
        assert strict(["a"], ["b"]) == before

        adapter = MODEL.with_name("adapters") / "qwen3-lora"
        subprocess.run(
            [command, "models", "load", "--endpoint", function.url, "--adapter", adapter, "--promote"], check=True
        )
        assert function(["a"], ["b"]) != before
        with pytest.raises(FingerprintError):
            strict(["a"], ["b"])


def test_models_are_told_from_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(MODEL.parent)
    models = [
        "Skywork/Skywork-Reward-V2-Qwen3-0.6B",
        "/models/rm",
        "./rm",
        "../rm",
        "~/rm",
        "out/run/1",
        "qwen3",
        Path(),
    ]
    assert all(map(is_model, models))
    addresses = ["http://a/b", "gateway", "gateway/", "a:7600/rm", "a.example/rm", "localhost/rm", "a:1,b:2", "heads"]
    assert not any(map(is_model, [*addresses, ["a/b"], None]))


def test_the_port_can_be_chosen() -> None:
    port = free_port()
    with serve(MODEL, port=port, progress=False) as client:
        assert client.url == f"http://127.0.0.1:{port}"
        assert client.score(text="a").ok


def test_a_model_sleeps_and_wakes() -> None:
    with serve(MODEL, shared=False, progress=False) as client:
        client.sleep()
        wait_until(lambda: client.models()[0]["replicas_ready"] == 0)
        client.wake()
        assert client.score(text="a").ok
