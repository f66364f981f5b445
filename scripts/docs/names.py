"""Lists the names of columns, of the fields of rubrics, of environment variables, and of the reasons for a fallback."""

import re
from collections.abc import Iterable, Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Rust reads the environment only in the first two of these places (ARCHITECTURE.md)
VARIABLE_SOURCES = ["services/cli/src/**/*.rs", "crates/cuda/src/library/*.rs", "clients/python/src/**/*.py"]
# a name in quotes, unless it is a placeholder in help, a variable of the build or an option of sockets
VARIABLE_NAME = re.compile(r'(?<!value_name = )(?<!env!\()"(?!TCP_)([A-Z][A-Z0-9]+(?:_[A-Z0-9]+)+)"')

# `variables` fails unless these are exactly the names in the code
VARIABLES = {
    "ASSAY_URL": (
        "URLs of gateways, separated by commas: the default of `--endpoint` and of Python's `url`. "
        "`score` and `eval` use it unless they load a model, and `calibrate`, `fit` and `curate` never"
    ),
    "ASSAY_API_KEY": "API key, for commands and for Python",
    "ASSAY_LOG": "default of `--log`",
    "ASSAY_OPTIONS": "default options of Python's reward functions, as a JSON object",
    "ASSAY_BINARY": "command that Python's `serve` starts",
    "ASSAY_ETCD_PROGRAM": "etcd that `assay up --cluster` starts, by default the one on the `PATH`",
    "HF_TOKEN HUGGING_FACE_HUB_TOKEN": "token for private models on the Hugging Face hub",
    "HF_TOKEN_PATH": "file with that token, by default `$HF_HOME/token`",
    "HF_HUB_DISABLE_IMPLICIT_TOKEN": "`1` sends no token except that of `--hub-token`",
    "HF_ENDPOINT": "URL of another hub, such as a mirror",
    "HF_HUB_OFFLINE TRANSFORMERS_OFFLINE": "`1`, `on`, `yes` or `true` uses only the download cache",
    "HF_HUB_CACHE HUGGINGFACE_HUB_CACHE": "download cache, by default `$HF_HOME/hub`",
    "HF_HOME": "folder for the cache and the token, by default `$XDG_CACHE_HOME/huggingface`",
    "HF_HUB_ETAG_TIMEOUT HF_HUB_DOWNLOAD_TIMEOUT": "timeouts of the hub in seconds, for metadata and for downloads",
    "XDG_CACHE_HOME": "folder for caches, by default `~/.cache`",
    "CUDA_VISIBLE_DEVICES": "GPUs that the process may use",
    "LD_LIBRARY_PATH": "folders that are searched first for NVIDIA's libraries",
    "NCCL_NVLS_ENABLE": "set to 0 unless you set it, because Assay does not use NVLS and a wrong set-up breaks NCCL",
    "NCCL_RUNTIME_CONNECT": "set to 0 unless you set it, so that ranks connect before their first step",
    "NCCL_COMM_BLOCKING": "must not be 1, because a failed rank would block the others",
    "NCCL_CONF_FILE": "file with NCCL's settings, in which Assay also looks for these variables",
    "NODE_NAME": "name of the machine in errors of its GPUs; the host name by default",
    "POD_NAME POD_IP": "name and IP address of the pod, for `--identity statefulset`",
    "LWS_LEADER_ADDRESS LWS_GROUP_SIZE LWS_WORKER_INDEX": "position of the pod, for `--identity leaderworkerset`",
    "LOCAL_RANK OMPI_COMM_WORLD_LOCAL_RANK MPI_LOCALRANKID MV2_COMM_WORLD_LOCAL_RANK": (
        "set by launchers such as torchrun; the processes of one machine then share the server of `serve`"
    ),
    "MASTER_ADDR MASTER_PORT TORCHELASTIC_RUN_ID": "set by these launchers; they identify the launch that shares it",
    "WORLD_SIZE": "set by these launchers; above 1, a reward function may see only a part of a group",
    "SLURM_JOB_ID": "set by Slurm; two jobs never share the server of `serve`, and `assay wait` expects all nodes soon",
    "SLURM_NODEID": "set by Slurm; node 0 runs the job's etcd, unless it is late",
    "RAYON_NUM_THREADS CANDLE_NUM_THREADS": "set to 1 by `assay train`, which gives each core its own batch",
    "ETCD_UNSUPPORTED_ARCH": "the only `ETCD_*` variable that reaches a job's etcd; etcd 3.4 needs it on Arm",
    "NO_COLOR": "turns colours off",
}
# read by libraries, so their names are not in the code
LIBRARY_VARIABLES = {
    "HTTPS_PROXY HTTP_PROXY NO_PROXY": "proxy for downloads",
    "SSL_CERT_FILE": "CA certificates for gateways, downloads and engines, in place of the system's",
    "OTEL_SERVICE_NAME OTEL_RESOURCE_ATTRIBUTES": "name and attributes of the process in traces",
}


def variables() -> Iterator[str]:
    files = [file for pattern in VARIABLE_SOURCES for file in ROOT.glob(pattern)]
    sources = [file.read_text() for file in files if "tests" not in str(file.relative_to(ROOT))]
    in_code = {name for source in sources for name in VARIABLE_NAME.findall(source)}
    if difference := in_code ^ set(" ".join(VARIABLES).split()):
        raise SystemExit(f"VARIABLES in {__file__} differs from the code: add or remove {sorted(difference)}")

    yield "Flags and arguments take precedence over variables."
    meanings = VARIABLES | LIBRARY_VARIABLES
    yield table("variable", "meaning", [(quoted(names.split()), meaning) for names, meaning in meanings.items()])


def columns() -> Iterator[str]:
    source = (ROOT / "crates/conversation/src/reader/names.rs").read_text()
    placed, unplaced = constant(source, "KNOWN_COLUMNS").split("// these have no certain place")
    yield "## Columns"
    yield "[Rows](../rows.md#input-rows) explains them. Case is ignored, and earlier names take precedence."
    groups = [strings(names) for names in placed.replace("RUBRIC_FIELD", '"rubric"').split("names:")[1:]]
    yield table("column", "other names", [(quoted(names[:1]), quoted(names[1:])) for names in groups])
    yield f"A rubric is also found inside {quoted(strings(constant(source, 'RUBRIC_HOLDERS')))}."

    yield "## Other layouts"
    yield (
        "A row without a conversation under the names above is read by the first layout that fits. "
        "`prompt_end` continues the prompt on a new line, and `output_items` is the output of OpenAI's Responses API."
    )
    yield table("the row has", "reading", layouts(source))
    yield f"Outside a layout, the text of these columns is [unread](../rows.md#unread-parts): {quoted(strings(unplaced))}."

    yield "## Fields of a criterion"
    yield "[Rubrics](../judges.md#rubrics) explains them. `rubric.fields` in a judge's file gives others such a meaning."
    fields = constant((ROOT / "crates/judge/src/rubric/format.rs").read_text(), "FIELDS")
    meanings = re.findall(r"Meaning::(\w+), &\[(.*?)\]", fields, re.DOTALL)
    yield table("meaning", "names", [(meaning.lower(), quoted(strings(names))) for meaning, names in meanings])


def fallbacks() -> Iterator[str]:
    source = (ROOT / "crates/reward/src/missing.rs").read_text()
    variants = re.findall(r"((?: +///.*\n)+) +(\w+),", source.split("enum FallbackReason")[1].split("}")[0])
    names = dict(re.findall(r'\(Self::(\w+), "(\w+)"\)', source))

    yield "A response gets the [fallback reward](../../concepts/fallback.md) only for these reasons."
    rows = [(quoted([names[variant]]), " ".join(comment.replace("///", "").split())) for comment, variant in variants]
    yield table("reason", "what has happened", rows)
    yield "A result of the API has the reason in `substitute_reason`, and a scored file in `substitute_reasons`."


def layouts(source: str) -> Iterator[tuple[str, str]]:
    text = "".join(constant(source, name) for name in ("NEMO_GYM", "LAYOUTS", "RANKING_LAYOUTS"))
    for layout in text.split("signs:")[1:]:
        signs, readings = layout.split("columns:")
        pairs = re.findall(r'\("?(\w+)"?, "(.*?)"\)', readings)
        kinds = re.findall(r'"(\w+)", (\w+)', signs)
        needed = ", ".join(f"`{column}`" if kind == "ANY" else f"`{column}` ({kind.lower()})" for column, kind in kinds)
        yield needed, ", ".join(f"`{column}` as `{name.lower()}`" for name, column in pairs)


def constant(source: str, name: str) -> str:
    """Returns the text of a Rust constant."""
    return source.split(f"const {name}:")[1].split(";\n")[0]


def strings(text: str) -> list[str]:
    return re.findall(r'"(\w+)"', text)


def quoted(names: list[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def table(first: str, second: str, rows: Iterable[tuple[str, str]]) -> str:
    return "\n".join([f"| {first} | {second} |", "|---|---|", *(f"| {left} | {right} |" for left, right in rows)])
