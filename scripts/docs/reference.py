"""Writes the generated reference: reference.py BINARY FOLDER."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import griffe
from names import columns, fallbacks, variables
from tables import api, keys, result_names

ROOT = Path(__file__).resolve().parents[2]
METRIC_SOURCES = {"Gateways": "services/gateway", "Shards": "services/shard", "All processes": "crates/runtime"}
INTEGRATIONS = ["trl", "verl", "swift", "easyr1", "areal", "areal_workflow", "verifiers", "ray"]

LISTED_COMMAND = re.compile(r"^  (?!help)(\w+)  ", re.MULTILINE)
HEADING = re.compile(r"^([A-Z][\w ]+):$", re.MULTILINE)
# the line of a flag with the indented lines below it, and the flag's name
FLAG_ENTRY = re.compile(r"^( {2}(?:-\w,| {3}) (--[\w-]+).*\n(?: {10}.*\n|\n)+)", re.MULTILINE)


def output(binary: str, *arguments: str) -> str:
    """Runs the command without a terminal and without variables, which would both change its help."""
    call = subprocess.run(["assay", *arguments], executable=binary, env={}, input=b"", capture_output=True, check=True)
    return re.sub(r" +\n", "\n", call.stdout.decode())


def fenced(language: str, text: str) -> str:
    return f"```{language}\n{text.strip()}\n```"


def commands(binary: str) -> Iterator[str]:
    """Yields the help of each command. A flag that an earlier command has explained is only named."""
    overview = output(binary, "--help")
    yield fenced("text", overview)

    first_command: dict[str, str] = {}
    pending = LISTED_COMMAND.findall(overview)
    while pending:
        command = pending.pop(0)
        text = output(binary, *command.split(), "--help")
        listing = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
        pending[:0] = [f"{command} {name}" for name in LISTED_COMMAND.findall(listing)]

        text = re.sub(r"^  (-h, --help|-V, --version) +Print.*\n", "", text, flags=re.MULTILINE)
        shared: dict[tuple[str, str], list[str]] = {}
        for match in FLAG_ENTRY.finditer(text):
            entry, flag = match.groups()
            first = first_command.setdefault(entry.strip(), command)
            if flag in ("--help", "--version", "--log"):
                text = text.replace(entry, "")
            elif first != command:
                text = text.replace(entry, "")
                heading = HEADING.findall(match.string, 0, match.start())[-1]
                shared.setdefault((heading, first), []).append(f"`{flag}`")

        yield f"## assay {command}"
        without_empty_headings = re.sub(r"^[A-Z][\w ]+:\n(?=[A-Z]|\Z)", "", text, flags=re.MULTILINE)
        yield fenced("text", without_empty_headings)
        if shared:
            rows = ["| further flags | topic | explained under |", "|---|---|---|"]
            for (heading, first), flags in shared.items():
                rows.append(f"| {', '.join(flags)} | {heading} | [`assay {first}`](#assay-{first.replace(' ', '-')}) |")
            yield "\n".join(rows)


def settings(binary: str) -> Iterator[str]:
    yield "`--config FILE` reads these settings, and flags take precedence. An unknown key is an error."
    yield 'Durations and sizes are text with a unit, such as `"250ms"` and `"4MiB"`.'
    yield "A line such as `#key = value` is an example, and the others are defaults. `assay up` takes a gateway's file."
    for service in ("gateway", "shard"):
        text = output(binary, "config", "show", service)
        yield f"## {service.title()}"
        # this default is the machine's number of cores
        yield fenced("toml", re.sub(r"\ntokenizer_threads = \d+", "\n#tokenizer_threads = 8", text))


def metrics() -> Iterator[str]:
    """Reads the declarations, because a process exports only the series that it has recorded."""
    yield "The [admin port](../cluster.md#admin-port) exports these, and `process_*` for memory, files and CPU time."
    yield "The series of a replica disappear while its version is unloaded or sleeps. An undefined statistic is NaN."
    yield "The series of a tenant disappear 70 seconds after its last API key was revoked."
    surface = (ROOT / "tests/surface/metrics.txt").read_text()
    for title, crate in METRIC_SOURCES.items():
        source = re.sub(r"\\\n *", "", (ROOT / crate / "src/metrics.rs").read_text())
        rows = ["| metric | type | labels | meaning |", "|---|---|---|---|"]
        for kind, name, meaning in re.findall(r'Metric::(\w+)\(\s*"(\w+)",\s*"(.*?)"', source):
            labels = ", ".join(re.findall(name + r"\{(\w+)\}", surface))
            rows.append(f"| `{name}` | {kind} | {labels} | {meaning} |")
        yield f"## {title}"
        yield "\n".join(rows)


def chart() -> Iterator[str]:
    yield fenced("yaml", (ROOT / "helm/assay/values.yaml").read_text())


def python() -> Iterator[str]:
    package = griffe.load("assay_reward", search_paths=[ROOT / "clients/python/src"], allow_inspection=False)
    for name in dict.fromkeys(["serve", "Client", "AsyncClient", "Result", *map(str, package.exports or [])]):
        yield from describe(package[name], name, "##")

    # the first paragraphs of these modules are about their code
    yield "## Retries"
    yield "| event" + package["exchange"].docstring.value.split("| event")[1]
    yield "## Options of all trainers"
    yield package["rewards"].docstring.value.split("\n\n", 1)[1]

    for module in INTEGRATIONS:
        yield from describe(package[module], f"assay_reward.{module}", "##")
        for name, member in package[module].members.items():
            if not member.is_alias and member.is_public and member.docstring:
                yield from describe(member, f"{module}.{name}", "###")


def describe(item: griffe.Object, title: str, level: str) -> Iterator[str]:
    """Yields the section of a Python object, with those of a class's members."""
    yield f"{level} {title}"
    if item.is_function:
        yield signature(item.name, item)
    yield from docstring(item)
    if not item.is_class:
        return

    constructor = item.all_members.get("__init__")
    if item.name.startswith("Async"):
        yield f"It takes the arguments of `{item.name.removeprefix('Async')}`."
    elif constructor and constructor.docstring:
        yield signature(item.name, constructor)
        yield from docstring(constructor)

    members = [member for name, member in item.all_members.items() if member.docstring and not name.startswith("_")]
    attributes = [member for member in members if member.is_attribute]
    if attributes and constructor and constructor.docstring:
        yield "Attributes:"
    yield "\n".join(list_item(member.name, member.docstring.value) for member in attributes)
    for member in members:
        if member.is_function and "classmethod" not in member.labels:
            yield from describe(member, f"{title}.{member.name}", level + "#")


def signature(name: str, function: griffe.Function) -> str:
    text = function.signature(name=name).replace("(self, ", "(").replace("(self)", "()")
    if len(text) > 100:
        text = re.sub(r"(^\w+\(|,) ?(?=\*|\w+:)", r"\1\n    ", text)
    return fenced("python", text)


def docstring(item: griffe.Object) -> Iterator[str]:
    for section in item.docstring.parse("google", warnings=False) if item.docstring else []:
        if section.kind is griffe.DocstringSectionKind.parameters:
            yield "\n".join(list_item(entry.name, entry.description) for entry in section.value)
        elif section.kind is griffe.DocstringSectionKind.raises:
            yield "Raises:"
            yield "\n".join(list_item(str(entry.annotation), entry.description) for entry in section.value)
        else:
            yield section.value


def list_item(name: str, text: str) -> str:
    return f"- `{name}`: {' '.join(text.split())}"


def main(binary: str, folder: Path) -> None:
    pages = [
        ("commands", "Commands", "`--help`", commands(binary)),
        ("settings", "Settings", "`assay config show`", settings(binary)),
        ("metrics", "Metrics", "each metrics.rs", metrics()),
        ("chart", "Chart values", "helm/assay/values.yaml", chart()),
        ("python", "Python API", "the docstrings of clients/python", python()),
        ("columns", "Column names", "the tables of the readers of rows and rubrics", columns()),
        ("fallbacks", "Reasons for the fallback reward", "crates/reward/src/missing.rs", fallbacks()),
        ("keys", "Keys of reward files and judge files", "the structs that read these files", keys()),
        ("guesses", "Guesses and unread parts", "crates/conversation", result_names()),
        ("api", "Routes, headers and error codes", "the gateway and reward.proto", api()),
        ("environment", "Environment variables", "the code and scripts/docs/names.py", variables()),
    ]
    for name, title, source, paragraphs in pages:
        note = f"*Generated from {source} by `make docs-reference`.*"
        (folder / f"{name}.md").write_text("\n\n".join([f"# {title}", note, *filter(None, paragraphs)]) + "\n")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
