"""Tests API keys and their limits, with the real `assay`."""

from __future__ import annotations

import logging
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from assay_reward import Client, RefusedError, UnavailableError
from fake import Gateway, refuse
from served import MODEL, Assay, binary

Connect = Callable[..., Any]
LIMITS = {
    "free": [],
    "narrow": ["--tokens-in-flight=300"],
    "slow": ["--conversations-per-second=100"],
    "batch": ["--budget=1000/month"],
    "single": ["--budget=1000/month"],
}


@dataclass
class Lab:
    """A server with a reward file, and a key for each tenant of `LIMITS`."""

    url: str
    file: Path
    keys: dict[str, str]


def assay_keys(file: Path, *arguments: str) -> str:
    return subprocess.check_output([str(binary()), "keys", *arguments, f"--file={file}"], text=True).strip()


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    folder = tmp_path_factory.mktemp("lab")
    file = folder / "keys.toml"
    keys = {name: assay_keys(file, "create", f"--tenant={name}", f"--id={name}", *LIMITS[name]) for name in LIMITS}
    (folder / "quality.toml").write_text(f'model = "{MODEL}"')
    assay = Assay(folder / "log", model=folder / "quality.toml", keys=file).until_ready()
    yield Lab(assay.url, file, keys)
    assay.kill()


@pytest.mark.parametrize("saved", ["{}\n", "\ufeff{}\r\n", " {} "])
def test_a_key_is_trimmed(lab: Lab, connect: Connect, saved: str, monkeypatch: pytest.MonkeyPatch) -> None:
    key = saved.format(lab.keys["free"])
    assert connect(lab.url, key=key, timeout=20).score(text="a").ok
    monkeypatch.setenv("ASSAY_API_KEY", key)
    assert Client(lab.url).key == lab.keys["free"]


@pytest.mark.parametrize("key", ["ak_1_secret\nak_2_secret", "“ak_1_secret”"])
def test_an_invalid_key_is_an_error_that_does_not_show_it(key: str) -> None:
    with pytest.raises(ValueError, match="pass only the key") as error:
        Client("127.0.0.1:9", key=key)
    assert "secret" not in str(error.value)


@pytest.mark.parametrize("user", ["assay:{}", "{}", "assay:{}\n"])
def test_a_key_in_a_url_works_and_is_in_no_log(
    lab: Lab, gateway: Gateway, connect: Connect, user: str, caplog: pytest.LogCaptureFixture
) -> None:
    def with_key(url: str) -> str:
        return url.replace("://", f"://{user.format(lab.keys['free'])}@")

    caplog.set_level(logging.DEBUG)
    assert connect(*Client(with_key(lab.url)).urls).score(text="a").ok
    with pytest.raises(RefusedError, match="not the address of a gateway") as refused:
        connect(with_key(lab.url) + "/wrong").score(text="a")
    gateway.faults.extend([refuse(500)] * 3)
    with pytest.raises(UnavailableError) as unavailable:
        connect(with_key(gateway.url)).score(text="a")

    assert f"trying {gateway.url}" in caplog.text
    assert lab.keys["free"] not in f"{caplog.text} {refused.value} {unavailable.value} {Client(with_key(lab.url))}"


@pytest.mark.parametrize("scheme", ["grpc", "https"])
def test_a_wrong_scheme_ends_a_call_unless_another_url_may_work(
    lab: Lab, gateway: Gateway, connect: Connect, scheme: str
) -> None:
    wrong = lab.url.replace("http", scheme)
    with pytest.raises(UnavailableError, match="check the URL's scheme"):
        connect(wrong, timeout=20).score(text="a")

    gateway.faults.extend([refuse(503)] * 2)
    assert connect(wrong, gateway.url).score(text="a").ok
