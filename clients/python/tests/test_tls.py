"""Tests certificates, with the real `assay`."""

from __future__ import annotations

import pickle
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from assay_reward import Client, UnavailableError
from assay_reward.trl import RewardFunction
from served import Assay

Connect = Callable[..., Any]


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Has the CAs `lab-ca` and `other-ca`, and a certificate of each."""
    folder = tmp_path_factory.mktemp("tls")

    def create(name: str, flags: str) -> None:
        command = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.key -out {name}.pem"
        subprocess.run([*command.split(), *flags.split()], cwd=folder, check=True, capture_output=True)

    for name in ("lab", "other"):
        create(f"{name}-ca", "-addext keyUsage=critical,keyCertSign")
        extensions = "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
        create(name, f"-CA {name}-ca.pem -CAkey {name}-ca.key {extensions}")
    return folder


@pytest.fixture(scope="module")
def url(folder: Path) -> Iterator[str]:
    """The address of a server that requires a certificate of `lab-ca`."""
    files = {"certificate": "lab.pem", "key": "lab.key", "client_ca": "lab-ca.pem"}
    config = folder / "tls.toml"
    config.write_text("[tls]\n" + "".join(f'{key} = "{folder / name}"\n' for key, name in files.items()))
    assay = Assay(folder / "log", config=config).until_ready()
    yield assay.url.replace("http:", "https:")
    assay.kill()


def transport_of(folder: Path, name: str, path_type: Callable[[Path], object] = str) -> dict[str, Any]:
    cert = (path_type(folder / f"{name}.pem"), path_type(folder / f"{name}.key"))
    return {"verify": path_type(folder / "lab-ca.pem"), "cert": cert}


@pytest.mark.filterwarnings("error::DeprecationWarning")
@pytest.mark.parametrize("path_type", [str, Path])
def test_verify_and_cert_are_paths(
    url: str, folder: Path, connect: Connect, path_type: Callable[[Path], object]
) -> None:
    assert connect(url, transport=transport_of(folder, "lab", path_type)).score(text="a").ok


def test_a_client_with_certificates_can_be_pickled_after_a_call(url: str, folder: Path) -> None:
    transport = transport_of(folder, "lab")
    with Client(url, transport=transport) as client:
        score = client.score(prompt="a", response="b").score
        with pickle.loads(pickle.dumps(client)) as copy:
            assert copy.score(prompt="a", response="b").score == score

    function = pickle.loads(pickle.dumps(RewardFunction(url, transport=transport)))
    conversation = {"prompts": [[{"role": "user", "content": "a"}]]}
    assert function(**conversation, completions=[[{"role": "assistant", "content": "b"}]]) == [score]


@pytest.mark.parametrize(("name", "reason"), [(None, "certificate required"), ("other", "unknown ca")])
def test_a_missing_or_foreign_certificate_is_not_retried(
    url: str, folder: Path, connect: Connect, name: str | None, reason: str
) -> None:
    transport = transport_of(folder, name) if name else {"verify": folder / "lab-ca.pem"}
    # a long request is refused while it is still being sent
    for text in ("a", "a" * 2_000_000):
        with pytest.raises(UnavailableError, match=f"{reason}.*`cert` in `transport`"):
            connect(url, transport=transport, timeout=120).score(text=text)


def test_http_on_a_port_with_tls_is_not_retried(url: str, connect: Connect) -> None:
    with pytest.raises(UnavailableError, match="check the URL's scheme"):
        connect(url.replace("https", "http"), timeout=120).score(text="a")


def test_a_missing_file_is_named(url: str, folder: Path, connect: Connect) -> None:
    with pytest.raises(ValueError, match=r"absent\.pem"):
        connect(url, transport=transport_of(folder, "absent")).score(text="a")
