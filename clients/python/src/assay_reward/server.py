"""`serve`: starts `assay up` for a model, and returns a client of it."""

from __future__ import annotations

import hashlib
import inspect
import json
import os
import re
import shutil
import socket
import sysconfig
import uuid
from collections.abc import Mapping
from pathlib import Path
from typing import Any, TypeAlias

from .client import Client
from .display import Display
from .errors import ServerError
from .lease import Lease

Judge: TypeAlias = str | os.PathLike[str]

CLIENT_OPTIONS = frozenset(inspect.signature(Client).parameters) - {"url"}
DEFAULT_FLAGS = {"listen": "127.0.0.1:0", "http": "none"}
# set by torchrun, accelerate and DeepSpeed, and by the MPI launchers that accelerate uses for CPUs
RANK_VARIABLES = ("LOCAL_RANK", "OMPI_COMM_WORLD_LOCAL_RANK", "MPI_LOCALRANKID", "MV2_COMM_WORLD_LOCAL_RANK")
LAUNCH_VARIABLES = ("MASTER_ADDR", "MASTER_PORT", "TORCHELASTIC_RUN_ID", "SLURM_JOB_ID")
# the starts of the variables that change what a server loads, or where
SERVER_VARIABLES = ("ASSAY_", "CUDA_VISIBLE_DEVICES", "HF_HOME", "HF_ENDPOINT")
MODEL_SUFFIXES = (".safetensors", ".bin", ".pt", ".json", ".jinja", ".model")
REWARD_SUFFIX = ".toml"
QUOTED_VALUE = re.compile(r"""=\s*["']([^"'\n]+)""")
MAX_HASHED_BYTES = 1 << 20
# the id of a process is used again after its end
PROCESS_TOKEN = uuid.uuid4().hex
# a path, or owner/name; the host of an address has a dot or a port
MODEL_PATTERN = re.compile(r"(\.{0,2}/|~|(?!localhost/)[\w-]+/.)")


def serve(
    model: str | os.PathLike[str],
    *,
    judge: Judge | Mapping[str, Judge] | None = None,
    shared: bool | None = None,
    progress: bool = True,
    **options: Any,
) -> Client:
    """Starts a server for a model on a free loopback port, waits until it is ready, and returns a client.

    A second call with the same arguments and unchanged files reuses the server, so a notebook's cell can run again.
    If other weights were promoted on that server, the call starts a new server.
    To start a new server on the same fixed `port`, close the earlier client first.

    The server ends when its last client is closed or garbage-collected, or when this process ends in any way.
    The curves and samples on the status page are then lost.
    Forked processes and pickled clients can use the server, but do not keep it running.

    `serve` needs Linux or macOS. It runs the program that `ASSAY_BINARY` names.
    Without that variable, it looks for `assay` in the Python environment, and then on the `PATH`.

    Args:
        model: a folder, owner/name on the hub, or a reward file, whose name ends in `.toml`.
        judge: serve a language model as a judge: "default", another built-in judge, or a file. A mapping serves each
            judge under its name, for `Client(client.url, model=NAME)`.
        shared: if True, the processes of this machine that ask for the same model and flags share one server, which
            ends with the last process. That is the default under `accelerate launch`, torchrun and mpirun. Without such
            a launcher, the processes must also have the same `CUDA_VISIBLE_DEVICES`. False starts a server for this
            client alone.
        progress: show the download and the loading on standard error.
        options: options of `Client`, such as `truncation`. All others are flags of `assay up`: `device="cuda"`,
            `tensor_parallel=2`, `offline=True`.

    Raises:
        ServerError: the server cannot start. The message is the server's own.
    """
    return serve_with(model, {"judge": judge, "shared": shared, "progress": progress, **options})


def serve_with(model: str | os.PathLike[str], options: Mapping[str, Any]) -> Client:
    """Does the work of `serve`. Here, `options` can have `model`: the adapter that the client uses."""
    if os.name != "posix":
        raise ServerError("serve() needs Linux or macOS: run assay up there, and pass its address to Client")
    model = os.path.expanduser(model)
    flags, client_options = split_options(model, options)
    shared = flags.pop("shared", None)
    display = Display.on_stderr(model) if flags.pop("progress", True) else Display.hidden()

    if flags.get("port") is not None:
        flags.setdefault("listen", None)
    command = [find_binary(), "up", *command_flags({**DEFAULT_FLAGS, **flags})]
    key = server_key(command, shared)
    while True:
        lease = Lease.acquire(key, command, display)
        client = Client(lease.url, **client_options)
        client._lease = lease
        if not lease.has_joined or shared or _is_rank() or not _has_promoted(client):
            return client

        # that server no longer has the weights that were asked for
        client.close()
        key = _digest(key)


def announce_page(client: Client) -> None:
    """Prints the URL of the status page, unless an earlier client has started the server."""
    if isinstance(client._lease, Lease) and not client._lease.has_joined:
        Display.on_stderr().show_line(f"the status page of the reward is at {client.url}")


def split_options(model: str, options: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Returns the flags of the server, with its model, and the options of its client."""
    flags = {name: value for name, value in options.items() if name not in CLIENT_OPTIONS}
    client_options = {name: value for name, value in options.items() if name in CLIENT_OPTIONS}
    if model.endswith(REWARD_SUFFIX):
        further = flags.get("reward") or []
        flags["reward"] = [model, *([further] if isinstance(further, (str, os.PathLike)) else further)]
        client_options["model"] = client_options.get("model") or model_name(model)
    else:
        flags["model"] = model
        # a client can only lower the server's limit
        flags["max_length"] = client_options.pop("max_length", None)
    has_several_names = flags.get("adapters") or not isinstance(flags.get("judge") or "", (str, os.PathLike))
    if has_several_names and not client_options.get("model"):
        client_options["model"] = flags["name"] = flags.get("name") or model_name(model)
    # wrong options fail before the model is downloaded
    Client("unused", **client_options)
    return flags, client_options


def _has_promoted(client: Client) -> bool:
    return any(model["generation"] > 1 for model in client.models())


def _is_rank() -> bool:
    """True in a process of a launch, whose ranks use one server even if each sees another GPU."""
    return any(os.environ.get(name, "-1") != "-1" for name in RANK_VARIABLES)


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value).encode()).hexdigest()[:20]


def is_model(target: object) -> bool:
    """True for a folder, a name on the hub or a reward file, false for the address of a gateway."""
    if not isinstance(target, str):
        return isinstance(target, os.PathLike)
    if target.startswith(("http://", "https://")):
        return False
    if target.endswith(REWARD_SUFFIX):
        return True
    return bool(MODEL_PATTERN.match(target)) or os.path.isfile(os.path.join(target, "config.json"))


def model_name(model: str | os.PathLike[str]) -> str:
    """Returns the last part of a model's path, or the name of a reward."""
    return os.path.basename(os.path.abspath(model)).removesuffix(REWARD_SUFFIX)


def find_binary() -> str:
    """Returns the command: `ASSAY_BINARY`, the one of this Python environment, or the one on the PATH."""
    if named := os.environ.get("ASSAY_BINARY"):
        if found := shutil.which(named):
            return found
        raise ServerError(f"ASSAY_BINARY is {named}, which is not an executable file")

    # the environment need not be activated; pip also installs with --user and with --target
    folders = [
        sysconfig.get_path("scripts"),
        sysconfig.get_path("scripts", sysconfig.get_preferred_scheme("user")),
        str(Path(__file__).parents[1] / "bin"),
    ]
    if found := shutil.which("assay", path=os.pathsep.join(folders)) or shutil.which("assay"):
        return found
    raise ServerError(
        f"the command assay is neither in {folders[0]} nor on the PATH: "
        "install Assay's wheel that has the command, or set ASSAY_BINARY to its path"
    )


def command_flags(options: Mapping[str, Any]) -> list[str]:
    """Converts keyword arguments to flags. True is a switch, None and False are left out."""
    flags = []
    for name, value in sorted(options.items()):
        flag = "--" + name.replace("_", "-")
        if value is True:
            flags.append(flag)
        elif isinstance(value, Mapping):
            flags += [f"{flag}={key}={entry}" for key, entry in value.items()]
        elif isinstance(value, (list, tuple)):
            flags += [f"{flag}={entry}" for entry in value]
        elif value is not None and value is not False:
            flags.append(f"{flag}={value}")
    return flags


def server_key(command: list[str], shared: bool | None) -> str:
    """Returns a key that is equal for the calls of one process, or of one launch, that ask for the same server."""
    users: object
    if shared is False:
        users = uuid.uuid4().hex
    elif _is_rank():
        users = [os.environ.get(name) for name in LAUNCH_VARIABLES]
    elif shared:
        users = [os.environ.get(name) for name in (*LAUNCH_VARIABLES, "CUDA_VISIBLE_DEVICES")]
    else:
        variables = sorted(item for item in os.environ.items() if item[0].startswith(SERVER_VARIABLES))
        users = [os.getpid(), PROCESS_TOKEN, variables]

    inputs = [flag for flag in command[2:] if not flag.startswith("--ready-file")]
    # new weights or an edited judge need another server; a flag is --flag=PATH or --flag=NAME=PATH
    files = [_file_states(flag.split("=", parts)[-1]) for flag in inputs for parts in (1, 2)]
    rewards = [Path(flag.removeprefix("--reward=")) for flag in inputs if flag.startswith("--reward=")]
    files += [_file_states(path) for reward in rewards for path in _named_paths(reward)]
    return _digest([socket.gethostname(), users, os.getcwd(), command, files])


def _named_paths(reward: Path) -> list[str]:
    """Returns each text in a reward file as a path. Only the server reads the file, and reports its errors."""
    try:
        return [str(reward.parent / value) for value in QUOTED_VALUE.findall(reward.read_text("utf-8"))]
    except (OSError, ValueError):
        return []


def _file_states(path: str) -> list[str]:
    """Returns texts that change with a file, or with the files of a model's folder."""
    if os.path.isdir(path):
        files = sorted(file for file in Path(path).glob("*") if file.suffix in MODEL_SUFFIXES)
        return [state for file in files for state in _file_states(str(file))]
    if not os.path.isfile(path) or not os.access(path, os.R_OK):
        return []
    if os.path.getsize(path) > MAX_HASHED_BYTES:
        return [str(os.stat(path).st_mtime_ns)]
    # a cell may write the same judge again
    return [hashlib.sha256(Path(path).read_bytes()).hexdigest()]
