"""Fixtures: a fake gateway, the real one, and both clients with the same blocking methods."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest

from assay_reward import AsyncClient, Client, Row, Scored
from fake import Gateway
from served import Assay, binary


class Blocking:
    """An `AsyncClient` in its own event loop, with the blocking methods of a `Client`."""

    def __init__(self, client: AsyncClient) -> None:
        self.client, self.loop = client, asyncio.new_event_loop()

    def score(self, **row: Any) -> Any:
        return self.loop.run_until_complete(self.client.score(**row))

    def tokenize(self, **row: Any) -> Any:
        return self.loop.run_until_complete(self.client.tokenize(**row))

    def models(self) -> list[dict[str, Any]]:
        return self.loop.run_until_complete(self.client.models())

    def score_many(self, rows: Iterable[Row], **options: Any) -> Generator[Scored, None, None]:
        answers = self.client.score_many(rows, **options)
        end = object()

        async def following() -> Any:
            return await anext(answers, end)

        try:
            while (scored := self.loop.run_until_complete(following())) is not end:
                yield scored
        finally:
            self.loop.run_until_complete(answers.aclose())

    def close(self) -> None:
        self.loop.run_until_complete(self.client.close())
        self.loop.close()


@pytest.fixture
def gateway() -> Iterator[Gateway]:
    gateway = Gateway()
    yield gateway
    gateway.kill()


@pytest.fixture
def command(monkeypatch: pytest.MonkeyPatch) -> Path:
    """Makes `serve` use the `assay` that is tested."""
    path = binary().absolute()
    monkeypatch.setenv("ASSAY_BINARY", str(path))
    return path


@pytest.fixture(scope="session")
def assay(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Assay]:
    """The real `assay`, for tests that do not change it."""
    assay = Assay(tmp_path_factory.mktemp("assay") / "log").until_ready()
    yield assay
    assay.kill()


@pytest.fixture(params=["sync", "async"])
def connect(request: pytest.FixtureRequest) -> Iterator[Callable[..., Any]]:
    """Creates clients, synchronous or asynchronous ones."""
    clients = []

    def connect(*urls: str, **options: Any) -> Any:
        client = Client(urls, **options) if request.param == "sync" else Blocking(AsyncClient(urls, **options))
        clients.append(client)
        return client

    yield connect
    for client in clients:
        client.close()
