#!/usr/bin/env python3
"""Writes LICENSE-THIRD-PARTY for wheels, archives and images: the licenses and notices of the command's crates.

cargo-about collects the licenses. It is compiled into target/tools the first time.
"""

import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
VERSION = "0.9.3"
TOOL = ROOT / f"target/tools/cargo-about-{VERSION}/bin/cargo-about"
RULE = "=" * 80


def install_tool() -> None:
    print(f"compiling cargo-about {VERSION}, which collects licenses", file=sys.stderr)
    flags = ["--quiet", "--locked", "--debug", "--config", "profile.dev.debug=false", "--features", "cli"]
    # spdx does the comparing, which is slow without optimization
    flags += ["--config", "profile.dev.package.spdx.opt-level=2"]
    subprocess.run(["cargo", "install", *flags, "--root", TOOL.parents[1], f"cargo-about@{VERSION}"], check=True)


def policy(key: str) -> list[str]:
    """Returns the strings of all lists with this key in deny.toml. Python 3.10 has no parser of TOML."""
    lists = re.findall(rf"\b{key} = \[(.*?)\]", (ROOT / "deny.toml").read_text(), re.DOTALL)
    return re.findall(r'"(.+?)"', "".join(lists))


def collect() -> Any:
    """Returns cargo-about's report for all features and platforms, from the published crates alone."""
    subprocess.run(["cargo", "fetch", "--quiet", "--locked"], cwd=ROOT, check=True)
    settings = {
        "accepted": policy("allow"),
        "targets": policy("targets"),
        "ignore-build-dependencies": True,
        "ignore-dev-dependencies": True,
        "private.ignore": True,
        "max-depth": 1,  # otherwise every source file is compared with every known license
    }

    with tempfile.NamedTemporaryFile("w", suffix=".toml") as config:
        config.writelines(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())
        config.flush()
        flags = ["--frozen", "--fail", "--all-features", "--format", "json", "--config", config.name]
        return json.loads(subprocess.check_output([TOOL, "generate", *flags], cwd=ROOT / "services/cli"))


def section(title: str, crates: list[Any], text: str) -> str:
    lines = [f"  {crate['name']} {crate['version']}  {', '.join(crate['authors'])}".rstrip() for crate in crates]
    return "\n".join([RULE, title, *lines, RULE, "", text.strip("\n"), ""])


def sections(report: Any) -> Iterator[str]:
    yield "The command assay is built from these crates, unchanged. Their sources are at https://crates.io.\n"
    for entry in report["licenses"]:
        yield section(entry["name"], [use["crate"] for use in entry["used_by"]], entry["text"])

    # the report lacks the notices that the Apache License requires, and the licenses of bundled code such as zstd
    for entry in report["crates"]:
        crate = entry["package"]
        folder = Path(crate["manifest_path"]).parent
        for path in sorted([*folder.glob("NOTICE*"), *folder.glob("*/**/LICENSE*")]):
            if path.is_file():
                yield section(str(path.relative_to(folder)), [crate], path.read_text(encoding="utf-8"))


if __name__ == "__main__":
    if not TOOL.exists():
        install_tool()
    (ROOT / "LICENSE-THIRD-PARTY").write_text("\n".join(sections(collect())), encoding="utf-8")
