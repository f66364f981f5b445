"""The build backend of the wheel: maturin, with protoc and nvcc from build requirements instead of the system.

On Linux the command has the CUDA kernels, unless the config setting `cuda` is `off`. $PROTOC and $NVCC name other
compilers, and $MATURIN_PEP517_ARGS has further flags of maturin.
"""

import os
import shlex
import sys
import tempfile
from collections.abc import Mapping
from importlib import metadata
from pathlib import Path

import maturin

Settings = Mapping[str, str] | None

NVCC_REQUIREMENTS = Path("deploy/cuda/nvcc.txt")

# maturin warns if pyproject.toml names another backend
os.environ["MATURIN_NO_MISSING_BUILD_BACKEND_WARNING"] = "1"

prepare_metadata_for_build_wheel = maturin.prepare_metadata_for_build_wheel


def get_requires_for_build_wheel(config_settings: Settings = None) -> list[str]:
    """Returns maturin's requirements, and the wheels of nvcc if the build needs them."""
    requirements = list(maturin.get_requires_for_build_wheel(config_settings))
    if needs_nvcc_wheels(config_settings):
        requirements += [line for line in NVCC_REQUIREMENTS.read_text().splitlines() if not line.startswith("#")]
    return requirements


def build_wheel(wheel_directory: str, config_settings: Settings = None, metadata_directory: str | None = None) -> str:
    """Builds the wheel, and returns the name of its file."""
    flags = maturin.get_maturin_pep517_args(config_settings)
    if has_cuda(config_settings):
        flags = ["--features", "cuda", *flags]
    if needs_nvcc_wheels(config_settings):
        os.environ["NVCC"] = str(metadata.distribution("nvidia-cuda-nvcc").locate_file("nvidia/cu13/bin/nvcc"))

    with tempfile.TemporaryDirectory() as folder:
        if not os.environ.get("PROTOC"):
            os.environ["PROTOC"] = str(write_protoc(Path(folder)))
        return maturin.build_wheel(wheel_directory, {"maturin.build-args": flags}, metadata_directory)


def build_sdist(sdist_directory: str, config_settings: Settings = None) -> str:
    """Refuses, because maturin's archive would lack proto/ and this backend."""
    raise SystemExit("the command has no source distribution: build a wheel with `make dist` or `pip wheel .`")


def has_cuda(config_settings: Settings) -> bool:
    """Returns true if the command is built with the CUDA kernels."""
    setting = (config_settings or {}).get("cuda", "on")
    if setting not in ("on", "off"):
        raise SystemExit(f"the config setting cuda is {setting!r}: expected on or off")
    return setting == "on" and sys.platform == "linux"


def needs_nvcc_wheels(config_settings: Settings) -> bool:
    """Returns true if the kernels are compiled, and the caller has named no nvcc."""
    return has_cuda(config_settings) and not os.environ.get("NVCC")


def write_protoc(folder: Path) -> Path:
    """Writes a program that runs the protoc of grpcio-tools, which is a Python module, and returns its path."""
    protoc = folder / "protoc"
    protoc.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m grpc_tools.protoc "$@"\n')
    protoc.chmod(0o755)
    return protoc
