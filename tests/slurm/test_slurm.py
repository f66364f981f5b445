"""Runs the Slurm scripts of the guides on the two nodes of rig.sh. The GPUs are pretended, so CPUs compute."""

import csv
import json
import os
import re
import signal
import socket
import ssl
import subprocess
import sys
import time
from array import array
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx2
import pytest
from assay_reward import Client

ROOT = Path(__file__).resolve().parents[2]
MODEL = str(ROOT / "demo/word-problems")
OTHER_MODEL = str(ROOT / "tests/golden/gemma2-v4")
NODES = {"n1": "192.0.2.1", "n2": "192.0.2.2"}
ROWS = [{"prompt": f"What is {n} - 4?", "responses": [f"It is {n - 4}.", f"It is {n}."]} for n in range(1000)]


def run(*command: str, **variables: str) -> str:
    environment = os.environ | variables
    return subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True, check=True, timeout=180).stdout


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 180
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.2)


def submit(guide: str, *arguments: str, model: str = MODEL) -> str:
    """Submits the batch script of a guide, and returns the id of the job."""
    (script,) = re.findall(r"```sh\n(#!/bin/bash\n.*?)```", (ROOT / "docs/guide" / guide).read_text(), re.DOTALL)
    Path("job.sbatch").write_text(script.replace("--device cuda", "--prefix-cache 16MiB"))
    return run("sbatch", "--parsable", *arguments, MODEL=model).strip()


def scores_in(text: str) -> list[Any]:
    return [array("f", json.loads(line)["scores"]) for line in text.splitlines()]


def scores_of_one_process(model: str = MODEL, count: int = 20) -> list[Any]:
    Path("rows.jsonl").write_text("".join(json.dumps(row) + "\n" for row in ROWS[:count]))
    return scores_in(run("assay", "score", model, "--input", "rows.jsonl"))


def servers(node: str | None = None) -> dict[int, str]:
    """Returns the command lines of the jobs' servers by process id. The rig has its own process ids."""
    lines = (line.split(maxsplit=1) for line in run("ps", "-eww", "-o", "pid=,args=").splitlines())
    found = {int(pid): line for pid, line in lines if re.match(r"\S*assay up|.*--data-dir", line)}
    on_node = run("ip", "netns", "pids", node).split() if node else None
    return {pid: line for pid, line in found.items() if on_node is None or str(pid) in on_node}


class Job:
    """A job of the guide. By default, its trainer is the test."""

    def __init__(self, *flags: str, model: str = MODEL, trainer: Sequence[str] = ("sleep", "900")) -> None:
        self.id = submit("slurm.md", *flags, "job.sbatch", *trainer, model=model)
        self.folder = Path(f"job-{self.id}").absolute()
        self.wait(4)

    def wait(self, replicas: int) -> None:
        access = json.loads(run("assay", "wait", str(self.folder), "--json", f"--replicas={replicas}"))
        self.urls: list[str] = access["urls"]
        self.key: str = access["api_key"]

    def assay(self, *arguments: str) -> str:
        return run("assay", *arguments, "--endpoint", ",".join(self.urls), ASSAY_API_KEY=self.key)

    def scores(self) -> list[Any]:
        return scores_in(self.assay("score", "--input", "rows.jsonl"))

    def log(self) -> str:
        return Path(f"slurm-{self.id}.out").read_text()

    def create_key(self) -> str:
        """Returns a key with a budget, once all gateways accept it."""
        flags = [f"--file={self.folder}/keys.toml", "--tenant=lab", "--budget=1000000/month"]
        key = run("assay", "keys", "create", *flags).strip()
        headers = {"authorization": f"Bearer {key}"}
        wait_until(lambda: all(httpx2.get(f"{url}/v1/models", headers=headers).is_success for url in self.urls))
        return key

    def check_stored_tokens(self, expected: int) -> None:
        """Checks the budget and the usage of that key after the job has ended."""
        self.add_node("n2")
        self.wait(2)
        # the reserve of an earlier gateway would count as spent once its lease has ended
        time.sleep(14)
        keys = self.assay("keys", "list", "--file", f"{self.folder}/keys.toml")
        (spent,) = (int(line.split()[3]) for line in keys.splitlines() if line.startswith("lab "))
        usage = csv.DictReader(self.assay("usage", "--month", "--csv").splitlines())
        assert [spent, *(int(row["tokens"]) for row in usage if row["tenant"] == "lab")] == [expected, expected]

    def start_when_requeued(self) -> None:
        wait_until(lambda: run("squeue", "--noheader", "--states=PENDING") and not servers())
        run("scontrol", "update", f"jobid={self.id}", "starttime=now", "timelimit=60")

    def add_node(self, node: str) -> None:
        command = f"assay up {MODEL} --prefix-cache 16MiB --replicas 2 --advertise eth0 --cluster {self.folder}"
        run("sbatch", f"--nodelist={node}", "--cpus-per-task=2", f"--wrap=exec {command}")


@pytest.fixture(autouse=True)
def no_process_is_left(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    assert "RIG" in os.environ, "run this with make test-slurm"
    monkeypatch.chdir(tmp_path)
    yield
    cancel_jobs()
    for log in sorted(tmp_path.glob("slurm-*.out")):
        print(log.name, log.read_text()[-6000:])


def cancel_jobs() -> None:
    run("scancel", "--partition=all")
    wait_for_end()


def wait_for_end() -> None:
    wait_until(lambda: not run("squeue", "--noheader"))
    assert not servers()


def test_the_guides_job_has_the_bits_of_one_process() -> None:
    expected = scores_of_one_process()
    trainer = 'assay score --endpoint "$ASSAY_URL" --input rows.jsonl --output scores.jsonl && assay status'
    job = submit("slurm.md", "job.sbatch", "sh", "-c", f'[ "$SLURM_PROCID" != 0 ] || {{ {trainer}; }}')
    wait_for_end()

    assert scores_in(Path("scores.jsonl").read_text()) == expected
    log = Path(f"slurm-{job}.out").read_text()
    for node, ip in NODES.items():
        assert len(re.findall(rf"^{node}-\S+ .* ready .* {ip}:", log, re.MULTILINE)) == 2
    assert "WARN" not in log


@pytest.mark.parametrize("tasks", ["", "--ntasks-per-node=4 --cpus-per-task=4"])
def test_each_node_has_one_server_and_the_trainer_has_other_gpus(tasks: str) -> None:
    job = Job(*tasks.split(), trainer=["sh", "-c", "echo $CUDA_VISIBLE_DEVICES >gpus.$(hostname); sleep 900"])
    wait_until(lambda: sum(bool(file.read_text()) for file in Path().glob("gpus.*")) == 2)

    for node in NODES:
        (pid,) = (pid for pid, line in servers(node).items() if "assay up" in line)
        (gpus,) = re.findall(r"\0CUDA_VISIBLE_DEVICES=([\d,]+)", Path(f"/proc/{pid}/environ").read_text())
        assert sorted([gpus, Path(f"gpus.{node}").read_text().strip()]) == ["0,1", "2,3"]
        assert len(os.sched_getaffinity(pid)) > 1
    assert "WARN" not in job.log()


def test_the_guides_trainer_can_have_nodes_of_its_own() -> None:
    (script,) = re.findall(r"```sh\n(#SBATCH.*?)```", (ROOT / "docs/guide/slurm.md").read_text(), re.DOTALL)
    # the rig has half of the nodes
    script = re.sub(r"(nodes|ntasks|relative)=(\d)", lambda flag: f"{flag[1]}={int(flag[2]) // 2}", script)
    script = re.sub(r"--replicas \d+", "--replicas 2", script.replace("--device cuda", "--prefix-cache 16MiB"))
    Path("job.sbatch").write_text(f"#!/bin/bash\n{script}")
    Path("train.py").write_text("import os; print(os.uname().nodename, os.environ['ASSAY_URL'])")

    run("sbatch", "--output=slurm-separate.out", "job.sbatch", MODEL=MODEL)
    wait_for_end()
    log = Path("slurm-separate.out").read_text()
    assert re.search(rf"^n2 http://{NODES['n1']}:\d+$", log, re.MULTILINE)
    assert "WARN" not in log


def test_a_node_with_slurms_default_of_one_core_warns() -> None:
    log = Path("slurm-default.out")
    run("sbatch", f"--output={log}", f"--wrap=srun assay up {MODEL} --cluster job")
    wait_until(lambda: log.exists() and "too few cores: this node may use 1" in log.read_text())


def test_grpo_is_warned_saves_is_requeued_and_continues() -> None:
    trainer = f"{os.environ.get('TRL_PYTHON', sys.executable)} {ROOT}/tests/slurm/trainer.py"
    job = Job(trainer=["sh", "-c", f"until [ -s key ]; do sleep 1; done; exec {trainer}"])
    Path("key").write_text(job.create_key())
    wait_until(lambda: Path("rewards.jsonl").exists() or "Traceback" in job.log())

    # Slurm itself sends the warning
    run("scontrol", "update", f"jobid={job.id}", "endtime=now+150")
    job.start_when_requeued()
    wait_for_end()

    rewards = [json.loads(line) for line in Path("rewards.jsonl").read_text().splitlines()]
    first, second = ([each["step"] for each in rewards[::4] if each["run"] == number] for number in (0, 1))
    assert first + second == list(range(len(first) + 3))
    assert Path(f"policy/checkpoint-{len(first)}").is_dir()

    Path("rows.jsonl").write_text("".join(json.dumps(each["row"]) + "\n" for each in rewards))
    scored = run("assay", "score", MODEL, "--input", "rows.jsonl")
    assert [array("f", [each["reward"]]) for each in rewards] == scores_in(scored)
    assert len({each["reward"] for each in rewards}) > len(rewards) / 2

    assert " WARN " not in job.log()
    assert re.findall(r"runs the job's etcd address=([\d.]+)", job.log()) == [NODES["n1"]] * 2
    job.check_stored_tokens(sum(json.loads(line)["tokens"][0] for line in scored.splitlines()))


def test_a_job_at_its_time_limit_stores_its_usage() -> None:
    job = Job(trainer=["sh", "-c", "trap '' USR1; sleep 900"])
    key = job.create_key()
    tokens = 0
    for url, row in zip(job.urls, ROWS, strict=False):
        with Client(url, key=key) as client:
            tokens += sum(result.tokens for result in client.score(**row))

    run("scontrol", "update", f"jobid={job.id}", "endtime=now+1")
    wait_for_end()
    assert "DUE TO TIME LIMIT" in job.log()
    assert "WARN" not in job.log()
    job.check_stored_tokens(tokens)


@pytest.mark.parametrize("node", NODES)
def test_a_node_is_lost_under_load_and_returns(node: str) -> None:
    expected = scores_of_one_process(count=len(ROWS))
    job = Job()
    urls = job.urls
    scored = []

    def train(start: int) -> None:
        with Client(urls, key=job.key) as client:
            for index in range(start, len(ROWS), 8):
                assert array("f", [result.value for result in client.score(**ROWS[index])]) == expected[index]
                scored.append(index)

    with ThreadPoolExecutor(8) as pool:
        workers = [pool.submit(train, start) for start in range(8)]
        wait_until(lambda: len(scored) > 100 or workers[0].done())
        # the node vanishes: no peer sees its connections close
        run("ip", "link", "set", f"to{node[1]}", "down")
        try:
            (pid,) = (pid for pid, line in servers(node).items() if "assay up" in line)
            os.kill(pid, signal.SIGKILL)
            assert len(scored) < len(ROWS)
            for worker in workers:
                worker.result()
        finally:
            run("ip", "link", "set", f"to{node[1]}", "up")

    assert not servers(node)
    job.add_node(node)
    job.wait(4)
    assert job.urls == urls
    assert job.scores() == expected


def test_a_requeued_job_and_other_nodes_take_over_the_folder() -> None:
    expected = scores_of_one_process()
    job = Job()
    run("scontrol", "requeue", job.id)
    job.start_when_requeued()
    job.wait(4)
    assert job.scores() == expected

    # etcd must move for at least one of them, and the other one joins late
    for order in (["n1", "n2"], ["n2", "n1"]):
        cancel_jobs()
        for count, node in enumerate(order, 1):
            job.add_node(node)
            job.wait(2 * count)
        assert job.scores() == expected


def answers_over_tls(address: str, folder: Path | None) -> bool:
    """Tells whether a port answers a client with the certificate in a job's folder, or with none."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if folder:
        context.load_cert_chain(folder / "certificate.pem", folder / "key.pem")
    host, port = address.split(":")
    try:
        with context.wrap_socket(socket.create_connection((host, int(port)), timeout=20)) as connection:
            connection.sendall(b"GET /version HTTP/1.1\r\nHost: job\r\n\r\n")
            return connection.recv(4) == b"HTTP"
    except OSError:
        return False


def test_two_jobs_on_the_same_nodes_are_closed_to_each_other() -> None:
    job = Job()
    listeners = "".join(run("ip", "netns", "exec", node, "ss", "-Hltnp") for node in NODES)
    ports = re.findall(r'(\S+:\d+) .*"(?:assay|etcd)"', listeners)
    other = Job(model=OTHER_MODEL)
    assert scores_of_one_process() == job.scores()
    assert scores_of_one_process(OTHER_MODEL) == other.scores()

    for url in job.urls:
        for headers in ({}, {"authorization": f"Bearer {other.key}"}):
            assert httpx2.post(f"{url}/get_reward", json={"query": ["4"]}, headers=headers).status_code == 401
        rollout = {"query": ["2 + 2? 4"], "prompts": ["2 + 2?"]}
        assert httpx2.post(url.replace("//", f"//{job.key}:@") + "/get_reward", json=rollout).is_success

    inner_ports = [port for port in ports if f"http://{port}" not in job.urls and not port.startswith("127.")]
    assert len(inner_ports) == 5, "four replicas and etcd"
    for port in inner_ports:
        assert [answers_over_tls(port, folder) for folder in (job.folder, other.folder, None)] == [True, False, False]

    logs = job.log() + (job.folder / "etcd.log").read_text()
    assert job.key not in logs + run("ps", "-eww", "-o", "args=")


def test_shards_on_all_interfaces_register_their_own_nodes() -> None:
    etcd = "http://192.0.2.1:2379"
    run("sbatch", "-wn1", f"--wrap=etcd --data-dir data --listen-client-urls {etcd} --advertise-client-urls {etcd}")
    run("sbatch", "-wn1", f"--wrap=assay gateway --model {MODEL} --etcd {etcd} --listen 0.0.0.0:7600")
    for node in NODES:
        shard = f"assay shard --model {MODEL} --etcd {etcd} --listen 0.0.0.0:7610 --prefix-cache 16MiB --replica {node}"
        run("sbatch", f"-w{node}", f"--wrap={shard}")

    def ready_hosts() -> list[str]:
        return sorted(re.findall(r" ready .* (\S+):7610", subprocess.getoutput("assay status --endpoint n1:7600")))

    wait_until(lambda: ready_hosts() == list(NODES.values()))


def test_the_guides_array_scores_a_file_and_skips_finished_parts() -> None:
    expected = scores_of_one_process(count=50)
    submit("score.md", "--wait", "job.sbatch")
    parts = sorted(Path("scores").glob("part-*.jsonl"))
    written_at = parts[0].stat().st_mtime_ns

    parts[2].unlink()
    submit("score.md", "--wait", "job.sbatch")
    assert parts[0].stat().st_mtime_ns == written_at
    assert scores_in("".join(part.read_text() for part in parts)) == expected


def test_a_wrong_flag_ends_the_job_before_its_trainer_starts() -> None:
    submit("slurm.md", "job.sbatch", "touch", "trained", model="--no-such-flag")
    wait_until(lambda: not run("squeue", "--noheader"))
    assert not Path("trained").exists()
