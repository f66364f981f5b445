"""Shared fixtures: a container engine, and the program's image."""
import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from bases import runtime_base
from chart import ROOT
from engine import docker


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "containers: the test needs a container engine")


def pytest_itemcollected(item: pytest.Item) -> None:
    if "engine" in getattr(item, "fixturenames", ()):
        item.add_marker("containers")


@pytest.fixture(scope="session")
def engine(tmp_path_factory):
    """Uses the running docker daemon, or starts one if permitted. Otherwise the tests are skipped with a message."""
    os.environ["PATH"] = os.pathsep.join([client(), os.environ["PATH"]])
    if subprocess.run(["docker", "info"], capture_output=True).returncode == 0:
        yield
        return
    if os.getuid() or not shutil.which("dockerd"):
        pytest.skip("NO CONTAINERS ARE TRIED: docker's daemon does not answer, and only root can start one")
    folder = tmp_path_factory.mktemp("docker")
    socket = f"unix://{folder}/socket"
    with open(folder / "log", "w") as log:
        daemon = subprocess.Popen(
            ["dockerd", "--data-root", folder / "data", "--exec-root", folder / "exec", "--host", socket, "--pidfile", folder / "pid"],
            stdout=log, stderr=log)
    os.environ["DOCKER_HOST"] = socket
    while subprocess.run(["docker", "info"], capture_output=True).returncode:
        if daemon.poll() is not None:
            pytest.skip(f"NO CONTAINERS ARE TRIED: {(folder / 'log').read_text()[-300:]}")
        time.sleep(0.5)
    yield
    daemon.terminate()
    daemon.wait()


def client():
    """Returns the folder of a docker client that can build images; newer ones need a plugin."""
    for folder in os.get_exec_path():
        program = Path(folder, "docker")
        command = [program, "build", "--help"]
        if program.exists() and not subprocess.run(command, env={**os.environ, "DOCKER_BUILDKIT": "1"}, capture_output=True).returncode:
            return folder
    pytest.skip("NO CONTAINERS ARE TRIED: there is no docker that can build (apt: docker.io, or docker's plugin buildx)")


@pytest.fixture(scope="session")
def images(engine, tmp_path_factory):
    """Builds assay:VERSION from the shipped Dockerfile with the tested program, and assay-test-etcd:1 and
    assay-test-prometheus:1 with the programs of this machine."""
    runtime = runtime_base()
    program = ROOT / "target/images/assay"
    program.parent.mkdir(parents=True, exist_ok=True)
    subprocess.run(["strip", "-o", program, os.environ["ASSAY"]], check=True)
    subprocess.run(
        [ROOT / "deploy/images/build.sh", "--quiet", "--build-arg", "BINARY=given", "--build-arg", f"RUNTIME_IMAGE={runtime}"],
        cwd=ROOT, env={**os.environ, "TARGETS": "cpu"}, check=True, capture_output=True)
    for name in ("etcd", "prometheus"):
        context = tmp_path_factory.mktemp(name)
        shutil.copy(shutil.which(name), context)
        (context / "Dockerfile").write_text(f'FROM {runtime}\nCOPY {name} /usr/local/bin/\nENTRYPOINT ["{name}"]\n')
        docker("build", "--quiet", "--tag", f"assay-test-{name}:1", context)
