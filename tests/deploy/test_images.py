"""Tests the images' contents and, with COMPILE=1, that the shipped Dockerfile compiles both programs."""
import json
import os
import re
import shutil
import subprocess
import tomllib

import pytest

from bases import build_base, runtime_base
from chart import ROOT, VERSION
from engine import docker

pytestmark = pytest.mark.xdist_group("engine")
MODEL = ROOT / "tests/golden/gemma2-v4"


def test_the_image_has_labels_and_an_sbom_and_runs_as_non_root(images):
    about = json.loads(docker("inspect", f"assay:{VERSION}"))[0]["Config"]
    assert about["User"] == "65532:65532"
    labels = {name.removeprefix("org.opencontainers.image."): value for name, value in about["Labels"].items()}
    assert labels.pop("revision") and labels == {"title": "assay", "version": VERSION, "licenses": "Apache-2.0"}
    parts = json.loads(docker("run", "--rm", "--entrypoint", "cat", f"assay:{VERSION}", "/usr/share/sbom/assay.cdx.json"))["components"]
    locked = {(each["name"], each["version"]) for each in tomllib.loads((ROOT / "Cargo.lock").read_text())["package"]}
    assert {"assay", "pulp", "tonic"} <= {part["name"] for part in parts}
    assert {(part["name"], part["version"]) for part in parts} <= locked
    assert all(part["licenses"] for part in parts)
    assert "Tokio Contributors" in run(f"assay:{VERSION}", "/usr/share/doc/assay/LICENSE-THIRD-PARTY", program="cat").stdout


@pytest.fixture(scope="module")
def compiled(engine):
    if not os.environ.get("COMPILE"):
        pytest.skip("THE PROGRAMS ARE NOT COMPILED IN THEIR IMAGES: COMPILE=1 does it, and takes half an hour")
    build(REGISTRY="compiled")
    return f"compiled/assay:{VERSION}", f"compiled/assay-cuda:{VERSION}"


@pytest.fixture(scope="module")
def for_gpus(engine, request):
    """The GPU image, with the program of $ASSAY_CUDA if it is set."""
    program = os.environ.get("ASSAY_CUDA")
    if not program:
        return request.getfixturevalue("compiled")[1]
    (ROOT / "target/images").mkdir(exist_ok=True)
    shutil.copy(program, ROOT / "target/images/assay-cuda")
    build("--build-arg", "BINARY=given", REGISTRY="given", TARGETS="cuda")
    return f"given/assay-cuda:{VERSION}"


def build(*flags, **variables):
    runtime = runtime_base()
    bases = ["--build-arg", f"RUNTIME_IMAGE={runtime}", "--build-arg", f"BUILD_IMAGE={build_base(runtime)}"]
    subprocess.run([ROOT / "deploy/images/build.sh", *bases, *flags], cwd=ROOT, env={**os.environ, **variables}, check=True)


def run(image, *arguments, program="assay"):
    flags = ["--rm", "--read-only", "--tmpfs", "/tmp", "--cap-drop", "ALL", "--network", "none", "--entrypoint", program]
    volumes = ["--volume", f"{MODEL}:/model:ro", "--volume", f"{ROOT / 'docs/model-card.jsonl'}:/card.jsonl:ro"]
    return subprocess.run(["docker", "run", *flags, *volumes, image, *arguments], capture_output=True, text=True)


def test_programs_that_were_compiled_in_their_images_score(compiled):
    scores = [run(image, "score", "--model", "/model", "--input", "/card.jsonl").stdout for image in compiled]
    assert json.loads(scores[0])["status"] == ["ok", "ok"] and scores[0] == scores[1]


def test_the_image_for_gpus_has_all_but_the_driver(for_gpus):
    libraries = [f"/usr/local/lib/cuda/{name}" for name in ("libcublasLt.so.13", "libnvrtc.so.13", "libnccl.so.2")]
    needed = run(for_gpus, *libraries, program="ldd")
    assert needed.returncode == 0 and "not found" not in needed.stdout, needed
    assert "nvidia_nccl" in run(for_gpus, "/usr/local/lib/cuda/licenses", program="ls").stdout
    assert "mlx5.driver" in run(for_gpus, "/etc/libibverbs.d", program="ls").stdout
    without = run(for_gpus, "score", "--model", "/model", "--input", "/card.jsonl", "--device", "cuda")
    assert without.returncode == 2 and "libcuda.so" in without.stderr, without


def test_the_loader_searches_the_driver_of_gke_after_the_libraries_of_the_image() -> None:
    [path] = re.findall(r"^ENV LD_LIBRARY_PATH=(\S+)", (ROOT / "deploy/images/Dockerfile").read_text(), re.MULTILINE)
    assert path.split(":") == ["/usr/local/lib/cuda", "/usr/local/nvidia/lib64"]
