"""Lists the keys of files, the names in results, and the routes, headers and error codes of the API."""

import re
from collections.abc import Iterator
from html import escape
from http import HTTPStatus

from names import ROOT, quoted, table

REWARD_FILE = "services/cli/src/settings/reward_file"
# each section has the fields of some structs
KEY_SECTIONS = {
    "The model of a reward, a part or a check": [
        (f"{REWARD_FILE}/model.rs", "ModelKeys"),
        ("services/cli/src/settings/model.rs", "ModelChoices"),
    ],
    "Other keys at the top of a reward file": [
        (f"{REWARD_FILE}/mod.rs", "RewardKeys"),
        ("crates/reward/src/options.rs", "RewardOptions"),
        ("crates/conversation/src/options.rs", "MessageOptions"),
    ],
    "A model's `engine`": [("services/cli/src/settings/engine_table.rs", "EngineSettings")],
    "A part": [(f"{REWARD_FILE}/members.rs", "SourceKeys"), (f"{REWARD_FILE}/members.rs", "PartKeys")],
    "A check": [(f"{REWARD_FILE}/members.rs", "SourceKeys"), (f"{REWARD_FILE}/members.rs", "CheckKeys")],
    "A judge's file": [("crates/judge/src/file.rs", "JudgeFile")],
    "A judge's prompt templates": [("crates/judge/src/file.rs", "WordingSection")],
    "A judge's `reasoning`": [("crates/judge/src/critique.rs", "CritiqueSection")],
    "A judge's `rubric`": [("crates/judge/src/rubric/format.rs", "RubricFormat")],
    "A judge's `published`": [("crates/judge/src/quotes.rs", "Publication")],
}
# a field or a variant, with the comments and attributes above it
MEMBER = re.compile(r"((?:^ {4}(?:///|#\[).*\n)*)^ {4}(?:pub\S* )?(\w+)[:,]", re.MULTILINE)
HEADER = re.compile(r'((?:^///.*\n)+).*const \w+: HeaderName = HeaderName::from_static\("([\w-]+)"\)', re.MULTILINE)


def read(path: str) -> str:
    return (ROOT / path).read_text()


def prose(lines: str) -> str:
    """Returns the text of the comments among these lines, for the cell of a table."""
    text = " ".join(re.findall(r"^ *///? (.*)", lines, re.MULTILINE))
    # a bar would end the cell
    return re.sub(r"`([^` ]*\|[^` ]*)`", lambda code: f"<code>{escape(code[1]).replace('|', '&#124;')}</code>", text)


def members(path: str, kind: str) -> Iterator[tuple[str, str]]:
    """Yields the name and the comment of each field of a struct, or each variant of an enum."""
    body = re.split(rf"(?:struct|enum) {kind} {{\n", read(path))[1].split("\n}")[0]
    for lines, name in MEMBER.findall(body):
        if "serde(flatten)" in lines:
            continue
        if not prose(lines):
            raise SystemExit(f"{path}: give {kind}.{name} a comment, because the manual shows it")
        renamed = re.search(r'rename = "(\w+)"', lines)
        yield renamed[1] if renamed else name, prose(lines)


def keys() -> Iterator[str]:
    yield "[Reward files](../rewards.md) and [Rubrics and judge files](../judges.md) explain how these keys work together."
    yield "An unknown key is an error."
    for title, structs in KEY_SECTIONS.items():
        yield f"## {title}"
        yield table("key", "meaning", [(f"`{key}`", text) for struct in structs for key, text in members(*struct)])


def named_variants(path: str, enum: str) -> list[tuple[str, str]]:
    names = dict(re.findall(r'\(Self::(\w+), "(\w+)"\)', read(path)))
    return [(f"`{names[variant]}`", text) for variant, text in members(path, enum)]


def result_names() -> Iterator[str]:
    yield "## Guesses"
    yield "A result lists a [guess](../rows.md#guesses) if Assay had to choose between several readings."
    yield table("guess", "what Assay saw, and what it did", named_variants("crates/conversation/src/guess.rs", "Guess"))
    yield "## Unread parts"
    yield "A result lists an [unread part](../rows.md#unread-parts) if some of that text did not reach the reward model."
    yield "`end_token` and `no_answer` are listed there too, although no text is lost."
    yield table("name", "text", named_variants("crates/conversation/src/unread.rs", "TextKind"))


def routes() -> Iterator[str]:
    by_dialect: dict[str, list[str]] = {}
    for method, path, dialect in re.findall(r"^(GET|POST) (\S+) (\S+)$", read("tests/surface/http.txt"), re.MULTILINE):
        by_dialect.setdefault(dialect, []).append(f"{method} {path}")
    yield "## Routes"
    yield "`assay` is [Assay's own API](../api.md#assays-own-rest-api). The other rows are [dialects](../api.md#dialects)."
    yield table("API", "routes", [(name, quoted(paths)) for name, paths in sorted(by_dialect.items())])


def headers() -> Iterator[str]:
    files = [*ROOT.glob("services/gateway/src/**/*.rs"), *ROOT.glob("crates/runtime/src/**/*.rs")]
    found = {name: prose(lines) for file in files for lines, name in HEADER.findall(file.read_text())}
    yield "## Response headers"
    yield table("header", "value", [(f"`{name}`", text) for name, text in sorted(found.items())])


def snake_case(name: str) -> str:
    return re.sub(r"(?<=.)([A-Z])", r"_\1", name).lower()


def error_codes() -> Iterator[str]:
    mapping = read("services/gateway/src/problem.rs").split("fn wire_codes")[1].split("WireCodes { grpc")[0]
    invalid = re.findall(r"let invalid = (.*);", mapping)[0]
    arms = re.findall(
        r"((?:Code::\w+[ |]+)+)=> {?\s*\(Rpc::(\w+), v1::Status::(\w+), StatusCode::(\w+)\)",
        mapping.replace("=> invalid", f"=> {invalid}"),
    )
    wire = {snake_case(code): rest for codes, *rest in arms for code in re.findall(r"::(\w+)", codes)}

    yield "## Error codes"
    yield "Each error has a `code`. If only one conversation fails, the call succeeds, and that conversation gets the status in this table."
    yield "If [the whole call fails](../api.md#errors-of-a-call), it gets the HTTP status or the gRPC code."
    rows = ["| code | meaning | status | HTTP | gRPC |", "|---|---|---|---|---|"]
    for lines, code in re.findall(r"((?:  //.*\n)+)  PROBLEM_CODE_(\w+) = [^0]", read("proto/assay/v1/reward.proto")):
        grpc, status, http = wire[code.lower()]
        number = HTTPStatus[http.replace("PAYLOAD", "REQUEST_ENTITY")].value
        rows.append(f"| `{code.lower()}` | {prose(lines)} | `{snake_case(status)}` | {number} | `{snake_case(grpc).upper()}` |")
    yield "\n".join(rows)


def api() -> Iterator[str]:
    yield from routes()
    yield from headers()
    yield from error_codes()
