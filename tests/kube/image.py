#!/usr/bin/env python3
"""Writes an image with programs and their shared libraries to standard output, in the format of `docker save`.

User, HOME and entry point are those of deploy/images/Dockerfile. The image has no shell.
"""
import argparse
import hashlib
import io
import json
import platform
import re
import subprocess
import sys
import tarfile
from pathlib import Path

AUTHORITIES = Path("/etc/ssl/certs/ca-certificates.crt")


def add(archive: tarfile.TarFile, name: str, data: bytes | None = None, mode: int = 0o755) -> None:
    """Adds a file, or a folder if there is no data."""
    entry = tarfile.TarInfo(name)
    entry.mode = mode
    if data is None:
        entry.type = tarfile.DIRTYPE
    else:
        entry.size = len(data)
    archive.addfile(entry, None if data is None else io.BytesIO(data))


def layer(programs: list[Path]) -> bytes:
    """Returns the root file system as a tar archive."""
    files = {AUTHORITIES: AUTHORITIES} if AUTHORITIES.exists() else {}
    for program in programs:
        linked = subprocess.run(["ldd", program], capture_output=True, text=True).stdout
        files |= {Path(path): Path(path) for path in re.findall(r"(/\S+) \(0x", linked)}
        files[Path("/usr/local/bin", program.name)] = program

    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        add(archive, "tmp", mode=0o1777)
        for folder in sorted({parent for path in files for parent in path.parents} - {Path("/")}):
            add(archive, str(folder)[1:])
        for path, source in files.items():
            add(archive, str(path)[1:], source.read_bytes())
    return buffer.getvalue()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", help="such as localhost/assay:0.14.0")
    parser.add_argument("programs", type=Path, nargs="+", help="the first one is the entry point")
    arguments = parser.parse_args()

    root = layer(arguments.programs)
    entry_point = [arguments.programs[0].name]
    config = {
        "os": "linux",
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "config": {"User": "65532:65532", "Env": ["PATH=/usr/local/bin", "HOME=/tmp"], "Entrypoint": entry_point},
        "rootfs": {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(root).hexdigest()]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [arguments.name], "Layers": ["layer.tar"]}]

    with tarfile.open(fileobj=sys.stdout.buffer, mode="w|") as archive:
        add(archive, "layer.tar", root)
        add(archive, "config.json", json.dumps(config).encode())
        add(archive, "manifest.json", json.dumps(manifest).encode())


if __name__ == "__main__":
    main()
