"""Shared fixtures. Each module has a release of its own, with the module's VALUES."""
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

import checkpoints
from commands import until
from release import Release


@pytest.fixture(scope="session")
def models(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("models")
    checkpoints.write(folder)
    return folder


@pytest.fixture(scope="module")
def prepared(request: pytest.FixtureRequest, models: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Release]:
    """A release that is not installed yet."""
    namespace = request.module.__name__.removeprefix("test_")
    release = Release(namespace, tmp_path_factory.mktemp(namespace), checkpoints.score(models), request.module.VALUES)
    release.prepare(models)
    yield release
    release.remove()


@pytest.fixture(scope="module")
def release(prepared: Release) -> Release:
    """An installed release that serves the checkpoint `a`."""
    prepared.deploy()
    until(lambda: prepared.client().ask_once() == "a")
    return prepared


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Function) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Adds the state of the pods to the report of a failure."""
    report = yield
    release = item.funcargs.get("prepared")
    if report.failed and report.when != "teardown" and isinstance(release, Release):
        report.sections.append(("pods", release.describe()))
    return report
