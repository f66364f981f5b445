"""Base images: from a registry, or made of this machine's distribution if no registry can be reached."""
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from chart import ROOT
from engine import docker

# the test only checks that the program compiles, so optimisations are off
QUICK = "CARGO_PROFILE_DIST_LTO=off CARGO_PROFILE_DIST_CODEGEN_UNITS=16 CARGO_PROFILE_DIST_OPT_LEVEL=1"


def runtime_base():
    """Returns an image of this machine's distribution, which fits the program: from a registry, or made here."""
    about = dict(line.split("=", 1) for line in Path("/etc/os-release").read_text().splitlines() if "=" in line)
    codename, version = (about.get(key, "").strip('"') for key in ("VERSION_CODENAME", "VERSION_ID"))
    image = f"docker.io/library/debian:{codename}-slim" if "debian" in about["ID"] else f"docker.io/library/ubuntu:{version}"
    for command in (["docker", "image", "inspect", image], ["docker", "pull", "--quiet", image]):
        if subprocess.run(command, capture_output=True).returncode == 0:
            return image
    if os.getuid() or not shutil.which("mmdebstrap"):
        pytest.skip(f"NO CONTAINERS ARE TRIED: {image} cannot be pulled, and only root can make one with mmdebstrap")
    root = ROOT / f"target/deploy/{codename}.tar"
    if not root.exists():
        whole = root.with_suffix(".part")
        subprocess.run(["mmdebstrap", "--format=tar", "--variant=minbase", "--include=ca-certificates", codename, whole], check=True)
        whole.rename(root)
    docker("import", root, image)
    return image


def build_base(runtime):
    """Returns an image with Rust: the official one, or if it cannot be pulled, `runtime` with this machine's Rust."""
    image = "docker.io/library/rust:1.95.0-bookworm"
    if subprocess.run(["docker", "pull", "--quiet", image], capture_output=True).returncode == 0:
        container = docker("create", image)
    else:
        container = with_rust(runtime)
    docker("commit", "--change", f"ENV {QUICK}", container, "assay-test-rust:1")
    docker("rm", container)
    return "assay-test-rust:1"


def with_rust(image):
    """Creates a container with this machine's Rust and certificate authorities, and a C compiler."""
    install = "apt-get update && apt-get install --yes --no-install-recommends build-essential && update-ca-certificates"
    container = docker("create", image, "sh", "-c", install)
    rust = subprocess.run(["rustc", "--print", "sysroot"], check=True, capture_output=True, text=True).stdout.strip()
    for source, place in ((f"{rust}/bin", "/usr/local"), (f"{rust}/lib", "/usr/local"), ("/usr/local/share/ca-certificates", "/usr/local/share")):
        docker("cp", source, f"{container}:{place}/")
    docker("start", "--attach", container)
    return container
