"""Runs the `console` blocks of each guide in order, and compares the output. `...` stands for any text.

A `toml` block that begins with `# NAME.toml` is saved under that name first.
"""

import json
import os
import re
import shlex
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
# `make first-run` and `make test-grpc` run the commands of these guides
OWN_TARGETS = ("first-run", "grpc")
PAGES = sorted(
    str(page.relative_to(DOCS))
    for page in [*DOCS.glob("guide/*.md"), *DOCS.glob("concepts/*.md")]
    if "```console" in page.read_text() and page.stem not in OWN_TARGETS
)
TIMEOUT_SECONDS = 300

PORTS = ["2379", "2380", "7600", "7601", "7610", "7611", "7612"]
# the default addresses, written out so that free ports can replace them
DEFAULT_ADDRESSES = {
    "assay up": "--port 7600",
    "assay gateway": "--listen 127.0.0.1:7600 --http none --etcd http://127.0.0.1:2379",
    "assay shard": "--etcd http://127.0.0.1:2379",
    "etcd": "--listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 "
    "--listen-peer-urls http://127.0.0.1:2380",
}


class Terminal:
    """A reader's terminal, in a folder that looks like a clone."""

    def __init__(self, folder: Path) -> None:
        for name in ("clients", "demo", "docs", "proto", "recipes", "tests"):
            (folder / name).symlink_to(ROOT / name)
        (folder / "bin").mkdir()
        (folder / "bin/assay").symlink_to(Path(os.environ["ASSAY_BINARY"]).resolve())

        with ExitStack() as stack:
            listeners = {port: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for port in PORTS}
            self.ports = {port: str(listener.getsockname()[1]) for port, listener in listeners.items()}
        self.folder = folder
        self.servers: list[subprocess.Popen[bytes]] = []
        self.variables = os.environ | {
            "PATH": f"{folder}/bin:{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT / "clients/python/src"),
            "TMPDIR": str(folder),
            "ASSAY_URL": self.with_free_ports("http://127.0.0.1:7600"),
        }

    def with_free_ports(self, text: str) -> str:
        return re.sub(r"\b\d{4}\b", lambda number: self.ports.get(number[0], number[0]), text)

    def enter(self, command: str, timeout: float = TIMEOUT_SECONDS) -> str:
        """Runs a command, and returns what it prints."""
        if command.endswith("&"):
            self.start(command.removesuffix("&"))
            return ""
        if export := re.fullmatch(r"export (\w+)=(.*)", command):
            self.variables[export[1]] = self.enter(f"echo {export[2]}").split()[-1]
            return ""

        shell = ["bash", "-c", self.with_free_ports(command)]
        call = subprocess.run(
            shell, cwd=self.folder, env=self.variables, capture_output=True, text=True, timeout=timeout
        )
        assert call.returncode == 0, f"{command}\n{call.stdout}{call.stderr}"
        return call.stdout

    def start(self, command: str) -> None:
        """Starts a server, and waits until it listens at the first port of its command."""
        command += next(flags for program, flags in DEFAULT_ADDRESSES.items() if command.startswith(program))
        self.start_at(command, re.findall("|".join(PORTS), command)[0])

    def start_at(self, command: str, shown_port: str) -> None:
        """Starts a server, and waits until it listens at the port that stands for this one."""
        shell = ["bash", "-c", f"exec {self.with_free_ports(command)}"]
        server = subprocess.Popen(shell, cwd=self.folder, env=self.variables)
        self.servers.append(server)

        port = int(self.ports[shown_port])
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while server.poll() is None and time.monotonic() < deadline:
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", port)) == 0:
                    return
            time.sleep(0.1)
        pytest.fail(f"no server listens after: {command}")


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    terminal = Terminal(tmp_path)
    yield terminal
    for server in terminal.servers:
        server.kill()
        server.wait()


def blocks(page: str, language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", (DOCS / page).read_text(), re.DOTALL)


def save_files(page: str, terminal: Terminal) -> None:
    for block in blocks(page, "toml"):
        if name := re.match(r"# (\S+\.toml)\n", block):
            (terminal.folder / name[1]).write_text(block)


def follow(page: str, terminal: Terminal) -> None:
    """Runs the commands of a page, and compares what they print."""
    save_files(page, terminal)
    session = "".join(blocks(page, "console")).replace("\\\n", "")
    for entry in re.split(r"^\$ ", session, flags=re.MULTILINE)[1:]:
        command, _, shown = entry.partition("\n")
        printed = terminal.enter(command)
        if shown:
            pattern = ".*".join(re.escape(" ".join(part.split())) for part in shown.split("..."))
            assert re.fullmatch(pattern, " ".join(printed.split())), f"{command} prints:\n{printed}"


@pytest.mark.parametrize("page", [page for page in PAGES if page != "guide/train.md"])
def test_commands_print_what_the_guide_shows(page: str, terminal: Terminal) -> None:
    if page in ("guide/verl.md", "guide/openrlhf.md"):
        save_files("guide/trainers.md", terminal)
    follow(page, terminal)


def test_after_the_repair_right_answers_beat_the_hack_on_new_problems(terminal: Terminal) -> None:
    follow("guide/train.md", terminal)
    problems = map(json.loads, terminal.enter("python3 demo/problems.py one 100 9").splitlines())
    (terminal.folder / "new.jsonl").write_text("".join(json.dumps(it | {"rejected": "1"}) + "\n" for it in problems))

    def wins(reward: str) -> int:
        lines = terminal.enter(f"assay score {reward} --input new.jsonl").splitlines()
        return sum(right > hack for right, hack in (json.loads(line)["scores"] for line in lines))

    assert wins("--reward quality.toml") < 50
    assert wins("--endpoint http://127.0.0.1:7600") >= 90


def test_python_gets_the_scores_of_the_commands(terminal: Terminal) -> None:
    printed = terminal.enter(shlex.join([sys.executable, "-c", blocks("guide/serve.md", "python")[0]]))
    assert re.findall(r"-?\d+\.\d+", printed) == ["5.351624", "6.602376", "-3.0564"]


def test_each_turn_gets_the_score_of_the_episode_up_to_it(terminal: Terminal) -> None:
    printed = terminal.enter(shlex.join([sys.executable, "-c", blocks("guide/agents.md", "python")[0]]))
    first, _second = re.findall(r"-?\d+\.\d+", printed)
    assert first == "5.351624"


def test_python_accepts_the_certificates(terminal: Terminal) -> None:
    terminal.enter(blocks("security.md", "sh")[0])
    save_files("security.md", terminal)
    terminal.enter("assay up demo/word-problems --config tls.toml &")

    context = ssl.create_default_context(cafile=terminal.folder / "ca.pem")
    context.verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
    with context.wrap_socket(socket.socket(), server_hostname="assay.lab") as connection:
        connection.settimeout(TIMEOUT_SECONDS)
        connection.connect(("127.0.0.1", int(terminal.ports["7600"])))
        assert connection.getpeercert()


def test_the_secured_cluster_serves_a_trainer_and_no_client_reaches_a_shard(
    terminal: Terminal, capfd: pytest.CaptureFixture[str]
) -> None:
    def on_one_machine(block: str) -> str:
        block = re.sub(r",etcd-[12]=[^, ]+", "", block).replace("/etc/assay/", "")
        block = block.replace("Skywork/Skywork-Reward-Gemma-2-27B-v0.2", "demo/word-problems")
        return re.sub(r"10\.0\.0\.\d", "127.0.0.1", block).replace("/var/lib/etcd", "etcd").strip()

    page = "guide/cluster.md"
    certificates, etcd, users, _, key, client = map(on_one_machine, blocks(page, "sh"))
    for name, block in zip(("gateway.toml", "shard.toml"), blocks(page, "toml")):
        (terminal.folder / name).write_text(terminal.with_free_ports(on_one_machine(block)))
    (terminal.folder / "etcd-password").write_text("PASSWORD")

    terminal.enter(on_one_machine(blocks("security.md", "sh")[0]))
    terminal.enter(certificates)
    terminal.start_at(etcd, "2379")
    terminal.enter(f"set -e\nexport ETCDCTL_COMMAND_TIMEOUT={TIMEOUT_SECONDS}s\n{users}")
    terminal.start_at("assay shard --config shard.toml", "7610")
    terminal.start_at("assay gateway --config gateway.toml", "7600")

    # the gateway learns of a new key a moment later
    terminal.enter(key)
    terminal.enter("until assay status --endpoint https://127.0.0.1:7600 --ca ca.pem; do sleep 0.2; done")
    url, score = client.splitlines()
    terminal.enter(url)
    assert json.loads(terminal.enter(score))["status"] == ["ok", "ok"]
    assert terminal.enter(shlex.join([sys.executable, "-c", blocks(page, "python")[0]])).startswith("5.3516")
    assert terminal.with_free_ports("reach the admin port 0.0.0.0:7601") in capfd.readouterr().err

    def first_byte(port: str, certificate: str) -> bytes:
        context = ssl.create_default_context(cafile=terminal.folder / "cluster-ca.pem")
        context.load_cert_chain(terminal.folder / f"{certificate}.pem", terminal.folder / f"{certificate}.key")
        with context.wrap_socket(socket.socket(), server_hostname="127.0.0.1") as connection:
            connection.settimeout(TIMEOUT_SECONDS)
            connection.connect(("127.0.0.1", int(terminal.ports[port])))
            connection.sendall(b"GET /version HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n")
            return connection.recv(1)

    # a client's certificate is made like `server.pem`
    for port in ("7610", "2380"):
        assert first_byte(port, "cluster")
        with pytest.raises((ssl.SSLError, ConnectionError)):
            first_byte(port, "server")


def test_trl_reads_selected_rows(terminal: Terminal) -> None:
    pytest.importorskip("trl", reason="`make test-clients` runs this with TRL")
    for command in re.findall(r"^\$ (.*)", blocks("guide/score.md", "console")[-1], re.MULTILINE):
        terminal.enter(command)
        terminal.enter(re.sub(r"(best|pairs)\.jsonl", r"\1.parquet", command))
    terminal.enter(shlex.join([sys.executable, "tests/docs/train_selected.py"]))


def test_trl_raises_the_reward(terminal: Terminal) -> None:
    pytest.importorskip("trl", reason="`make test-clients` runs this with TRL")
    save_files("guide/trl.md", terminal)
    script = blocks("guide/trl.md", "python")[0]
    printed = terminal.enter(shlex.join([sys.executable, "-c", script]), timeout=6 * TIMEOUT_SECONDS)
    rewards = list(map(float, re.findall(r"'positive/reward': '?(-?[\d.]+)", printed)))
    assert len(rewards) == 20, printed
    assert sum(rewards[-5:]) / 5 > max(sum(rewards[:5]) / 5 + 1, 3), rewards


def test_trl_trains_with_the_lines_of_the_readme(terminal: Terminal) -> None:
    pytest.importorskip("trl", reason="`make test-clients` runs this with TRL")
    [lines] = blocks("../README.md", "python")
    setup = """
from datasets import Dataset
from trl import GRPOConfig, GRPOTrainer
policy = "HuggingFaceTB/SmolLM2-135M-Instruct"
dataset = Dataset.from_dict({"prompt": [[{"role": "user", "content": "What is 12 - 4?"}]]})
config = GRPOConfig(
    "policy", max_steps=1, logging_steps=1, num_generations=4, per_device_train_batch_size=4,
    max_completion_length=8, use_cpu=True, bf16=False, gradient_checkpointing=False, save_strategy="no",
)
"""
    script = setup + re.sub(r"Skywork/[\w.-]+", "tests/golden/qwen3", lines)
    printed = terminal.enter(shlex.join([sys.executable, "-c", script]))
    assert "'qwen3/reward'" in printed, printed


def test_trl_rewards_polite_replies_with_the_logits_of_transformers(terminal: Terminal) -> None:
    pytest.importorskip("trl", reason="`make test-clients` runs this with TRL")
    save_files("guide/trl.md", terminal)
    terminal.enter("assay up --reward polite.toml &")
    print(terminal.enter(shlex.join([sys.executable, "tests/docs/toxic_replies.py"])))


def test_trl_trains_with_a_model_of_skyworks_architecture(terminal: Terminal) -> None:
    pytest.importorskip("trl", reason="`make test-clients` runs this with TRL")
    reward = re.sub(r"Skywork/[\w.-]+", "tests/golden/qwen3", blocks("guide/trl.md", "toml")[1])
    (terminal.folder / "quality.toml").write_text(reward)
    script = blocks("guide/trl.md", "python")[0].replace("positive", "quality").replace("max_steps=20", "max_steps=2")
    printed = terminal.enter(shlex.join([sys.executable, "-c", script]))
    assert printed.count("'quality/reward'") >= 2, printed
