#!/usr/bin/env python3
"""Installs Assay as a user does, in new virtual environments outside the checkout, and scores with it.

    tests/install/check.py [wheel] [cuda] [git]      wheel by default

wheel  installs dist/*.whl without Rust on the PATH, and checks the other files of dist/
cuda   installs the extra (about 700 MB), and checks that the command loads NVIDIA's libraries from it
git    builds the last commit from a git URL, without protoc and nvcc on the PATH; $MATURIN_PEP517_ARGS can
       select a cheaper profile, and $CARGO_TARGET_DIR keeps what was compiled
"""

import os
import platform
import re
import subprocess
import sys
import tarfile
import tempfile
import time
import venv
from collections.abc import Mapping
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DIST = ROOT / "dist"
MODEL = ROOT / "demo/word-problems"
ROWS = ROOT / "docs/model-card.jsonl"
MAX_GLIBC = (2, 28)
MAX_SECONDS_TO_SCORES = 60
BUILD_TOOLS = {"cargo", "rustc", "cc", "c++", "gcc", "protoc", "nvcc", "assay"}

FIRST_SCORES = """
import sys
import assay_reward

with assay_reward.serve(sys.argv[1]) as client:
    print(*[r.score for r in client.score(prompt="2 + 2?", responses=["4", "5"])])
"""


class Environment:
    """A new virtual environment in `folder`, whose commands do not find the `hidden` programs."""

    def __init__(self, folder: Path, hidden: set[str]) -> None:
        self.folder = folder
        self.prefix = folder / "venv"
        self.assay = self.prefix / "bin/assay"
        venv.create(self.prefix, with_pip=True, symlinks=True)

        removed = ("PYTHONPATH", "LD_LIBRARY_PATH", "PROTOC", "NVCC", "CUDA_HOME", "CUDA_PATH", "ASSAY_BINARY")
        self.variables = {name: value for name, value in os.environ.items() if name not in removed}
        self.variables["PATH"] = str(link_programs(folder / "path", hidden))

    def run(self, *command: str | Path, variables: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
        """Runs a command outside the checkout."""
        variables = {**self.variables, **(variables or {})}
        return subprocess.run(command, cwd=self.folder, env=variables, capture_output=True, text=True, errors="replace")

    def output(self, *command: str | Path) -> str:
        """Runs a command that must succeed, and returns its standard output."""
        result = self.run(*command)
        assert result.returncode == 0, f"{command} failed:\n{result.stdout}{result.stderr}"
        return result.stdout

    def install(self, *requirements: str | Path) -> None:
        """Installs packages with pip."""
        self.output(self.prefix / "bin/pip", "install", "--disable-pip-version-check", *requirements)


def link_programs(folder: Path, hidden: set[str]) -> Path:
    """Fills a folder with links to the programs of the PATH, except the hidden ones, and returns it."""
    folder.mkdir()
    for directory in filter(os.path.isdir, os.get_exec_path()):
        for program in Path(directory).absolute().iterdir():
            link = folder / program.name
            if program.name not in hidden and not link.is_symlink():
                link.symlink_to(program)
    return folder


def only_file(pattern: str) -> Path:
    """Returns the one file of dist/ that matches."""
    files = list(DIST.glob(pattern))
    assert len(files) == 1, f"expected one dist/{pattern}, found {len(files)}: run `make dist`"
    return files[0]


def check_first_scores(environment: Environment) -> None:
    """Checks that the Python lines of a first try give two scores."""
    output = environment.output(environment.prefix / "bin/python", "-c", FIRST_SCORES, MODEL)
    scores = [float(score) for score in output.split()]
    assert len(set(scores)) == 2, output
    print(f"scores: {scores}")


def check_command(environment: Environment) -> None:
    """Checks that the command has the golden bits, training, and on Linux the code for GPUs."""
    print(environment.output(sys.executable, ROOT / "tests/install/bits.py", environment.assay), end="")
    assert "--rank <N>" in environment.output(environment.assay, "train", "--help")

    if sys.platform == "linux":
        result = environment.run(environment.assay, "score", "--model", MODEL, "--device", "cuda:99", "--input", ROWS)
        assert re.search("no NVIDIA driver|libcublasLt|there is no GPU 99", result.stderr), result.stderr


def check_glibc(environment: Environment) -> None:
    """Checks that the command needs no later glibc than the wheel promises, and no other library."""
    symbols = environment.output("readelf", "--wide", "--dyn-syms", environment.assay)
    needed = max((int(major), int(minor)) for major, minor in re.findall(r"@GLIBC_(\d+)\.(\d+)", symbols))
    assert needed <= MAX_GLIBC, f"the command needs glibc {needed}"

    libraries = re.findall(r"NEEDED.*\[(.+)\]", environment.output("readelf", "--dynamic", environment.assay))
    assert all(re.match(r"(lib(c|m|dl|pthread|rt|util)\.so|ld-linux)", name) for name in libraries), libraries
    print(f"glibc: {needed[0]}.{needed[1]}")


def check_licenses(environment: Environment) -> None:
    """Checks that the wheel and the archive have a license for each crate of others that the command links."""
    [installed] = environment.prefix.glob("lib/*/site-packages/assay_reward-*/licenses/LICENSE-THIRD-PARTY")
    text = installed.read_text(encoding="utf-8")
    tree = ["cargo", "tree", "--locked", "--package", "assay", "--edges", "normal", "--prefix", "none"]
    linked = re.findall(r"^(\S+) v(\S+)$", subprocess.check_output(tree, cwd=ROOT, text=True), re.MULTILINE)
    missing = [name for name, version in linked if f"\n  {name} {version}" not in text]
    assert linked and not missing, missing
    assert "Tokio Contributors" in text and "NOTICE.txt\n  parquet " in text and "zstd/LICENSE\n" in text

    with tarfile.open(only_file("*.tar.gz")) as archive:
        assert any(name.endswith("/LICENSE-THIRD-PARTY") for name in archive.getnames())


def check_wheel(folder: Path) -> None:
    """Checks the files of dist/."""
    environment = Environment(folder, BUILD_TOOLS)
    start = time.monotonic()
    environment.install(only_file("*.whl"))
    check_first_scores(environment)
    seconds = time.monotonic() - start
    print(f"from pip install to scores: {seconds:.1f} s")
    assert seconds < MAX_SECONDS_TO_SCORES

    # without an extra, the wheel has no say in the versions of torch and its libraries
    packages = environment.output(environment.prefix / "bin/pip", "freeze")
    assert not re.search("^(nvidia|cuda|torch)", packages, re.MULTILINE), packages

    check_command(environment)
    check_licenses(environment)
    if sys.platform == "linux":
        check_glibc(environment)
    if sys.platform == "linux" and platform.machine() == "x86_64":
        print(environment.output(sys.executable, ROOT / "tests/install/loops.py", environment.assay), end="")

    with tarfile.open(only_file("*.tar.gz")) as archive:
        member = next(member for member in archive if member.name.endswith("/assay"))
        content = archive.extractfile(member)
        assert member.mode & 0o111 and content and content.read() == environment.assay.read_bytes()
    with tarfile.open(only_file("*.tgz")) as chart:
        assert {"assay/Chart.yaml", "assay/values.yaml", "assay/templates/shards.yaml"} <= set(chart.getnames())

    # the client alone replaces the package, and leaves nothing of it behind
    environment.install("--force-reinstall", "--no-deps", only_file("client/*.whl"))
    environment.output(environment.prefix / "bin/python", "-c", "import assay_reward")
    assert not environment.assay.exists()


def compile_fake(source: str, library: Path, *inputs: Path) -> Path:
    """Compiles a fake of one of NVIDIA's libraries, and returns its path."""
    library.parent.mkdir(exist_ok=True)
    flags = ["-shared", "-fPIC", "-std=c++17", "-pthread", f"-I{ROOT}/crates/model/kernels", f"-Wl,-soname,{library.name}"]
    subprocess.run(["c++", *flags, ROOT / "tests/gpu/fake" / source, *inputs, "-o", library], check=True)
    return library


def loaded_libraries(environment: Environment, variables: Mapping[str, str]) -> dict[str, Path]:
    """Starts two ranks on GPUs, and returns the last library of each name that was loaded."""
    flags = ["--model", MODEL, "--device", "cuda", "--tensor-parallel", "2", "--input", ROWS]
    variables = {**variables, "FAKE_CUDA_DEVICES": "2", "LD_DEBUG": "files"}
    log = environment.run("timeout", "60", environment.assay, "score", *flags, variables=variables).stderr

    # the real libraries cannot compute with a fake driver, but the command must have accepted them
    assert not re.search("is not found|cannot be loaded|reports version", log), log
    return {Path(path).name: Path(path) for path in re.findall(r"calling init: (\S+)", log)}


def check_cuda(folder: Path) -> None:
    """Checks that the real cuBLAS and NCCL of the extra are found. The driver is a fake."""
    environment = Environment(folder, BUILD_TOOLS)
    environment.install(f"{only_file('*.whl')}[cuda]")
    driver = compile_fake("cuda.cpp", folder / "libcuda.so.1", ROOT / "crates/model/kernels/host.cpp")

    cublas = loaded_libraries(environment, {"LD_PRELOAD": str(driver)})["libcublasLt.so.13"]
    assert cublas.is_relative_to(environment.prefix), cublas

    # NCCL is loaded only after cuBLAS has worked, so cuBLAS is now a fake too, which LD_LIBRARY_PATH selects
    fake_cublas = compile_fake("cublaslt.cpp", folder / "chosen/libcublasLt.so.13", driver)
    libraries = loaded_libraries(environment, {"LD_PRELOAD": str(driver), "LD_LIBRARY_PATH": str(fake_cublas.parent)})
    assert libraries["libcublasLt.so.13"] == fake_cublas, libraries
    assert libraries["libnccl.so.2"].is_relative_to(environment.prefix), libraries
    print(f"loaded: {cublas}, {libraries['libnccl.so.2']}")

    # in a folder of this name, the fake reports an old version
    old_nccl = compile_fake("nccl.cpp", folder / "old/libnccl.so.2", driver)
    variables = {"LD_PRELOAD": str(driver), "LD_LIBRARY_PATH": f"{old_nccl.parent}:{fake_cublas.parent}"}
    nccl = loaded_libraries(environment, variables)["libnccl.so.2"]
    assert nccl.is_relative_to(environment.prefix), nccl


def check_git(folder: Path) -> None:
    """Checks the build from source."""
    environment = Environment(folder, {"protoc", "nvcc", "assay"})
    # pip makes a partial clone, for which git starts fetches without end if the source is shallow
    is_shallow = environment.output("git", "-C", ROOT, "rev-parse", "--is-shallow-repository").strip() == "true"
    assert not is_shallow, "this clone is shallow: run `git fetch --unshallow`"

    commit = environment.output("git", "-C", ROOT, "rev-parse", "HEAD").strip()
    environment.install("--no-cache-dir", f"git+{ROOT.as_uri()}@{commit}")
    check_first_scores(environment)
    check_command(environment)


CHECKS = {"wheel": check_wheel, "cuda": check_cuda, "git": check_git}

if __name__ == "__main__":
    names = sys.argv[1:] or ["wheel"]
    if not set(names) <= set(CHECKS):
        sys.exit(__doc__)

    for name in names:
        print(f"==> {name}", flush=True)
        with tempfile.TemporaryDirectory() as temporary:
            CHECKS[name](Path(temporary).resolve())
    print(f"install: {len(names)} passed, 0 failed")
