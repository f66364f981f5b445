"""Tests both clients with a gateway that fails."""

from __future__ import annotations

import asyncio
import json
import multiprocessing
import os
import pickle
import threading
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from assay_reward import (
    AssayError,
    AsyncClient,
    Client,
    FingerprintError,
    MissingScoreError,
    RefusedError,
    UnavailableError,
    __version__,
)
from fake import Gateway, cut, drop, failed, garbage, hang, number, refuse, scored, texts
from served import Assay

Connect = Callable[..., Any]
TURNS = [{"role": "user", "content": "1+1?"}, {"role": "assistant", "content": "2: größer als 1"}]


def expected(row: dict[str, Any]) -> list[float]:
    return [number(text) for text in texts(row)]


@pytest.mark.parametrize("row", [{"messages": TURNS}, {"text": "<bos>hello"}, {"input_ids": [2, 3]}])
def test_a_conversation_has_a_result(gateway: Gateway, connect: Connect, row: dict[str, Any]) -> None:
    result = connect(gateway.url).score(**row)
    assert [result.score] == expected(row)
    assert (result.status, result.ok, result.fingerprint) == ("ok", True, "f1")
    assert gateway.calls == [{"items": [row], "options": {}}]


def test_a_prompt_has_a_result_for_each_response(gateway: Gateway, connect: Connect) -> None:
    row = {"prompt": "1+1?", "responses": ["2", "3"]}
    results = connect(gateway.url).score(**row)
    assert [result.score for result in results] == expected(row)


def test_rows_are_sent_as_a_file_has_them(gateway: Gateway, connect: Connect) -> None:
    pair = {"prompt": "1+1?", "chosen": "2", "rejected": "3"}
    single = {"prompt": "1+1?", "response": "2"}
    table = [{"label": 1, "prompt": None, "response": None, "chosen": None, "rejected": None, "text": None} | row
             for row in (pair, single, {"text": "a"})]  # fmt: skip
    client = connect(gateway.url)
    answers = list(client.score_many(table))
    assert gateway.calls[0]["items"] == [pair, single, {"text": "a"}]
    assert [answer.scores for answer in answers] == [expected(row) for row in (pair, single, {"text": "a"})]
    assert [result.score for result in client.score(**pair)] == expected(pair)
    assert client.score(**single, responses=None).score == expected(single)[0]


def test_options_and_headers_are_sent(gateway: Gateway, connect: Connect) -> None:
    options = {"model": "rm", "max_length": 9, "truncation": "left", "strict_special_tokens": True}
    connect(gateway.url, key="ak_1", tenant="lab", run="a b", timeout=20, **options).score(text="a")
    [call], [headers] = gateway.calls, gateway.headers
    assert call["options"] == options
    assert (headers["authorization"], headers["x-assay-tenant"]) == ("Bearer ak_1", "lab")
    assert headers["x-assay-run"] == "a%20b"
    assert headers["user-agent"] == f"assay-reward/{__version__}"
    assert 18 < float(headers["x-assay-timeout"]) < 20


def test_url_and_key_come_from_the_environment(gateway: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ASSAY_URL", f" {gateway.url}/ ,127.0.0.1:1")
    monkeypatch.setenv("ASSAY_API_KEY", "ak_2")
    with Client() as client:
        assert client.score(text="a").ok
        assert repr(client) == f"Client({gateway.url}, http://127.0.0.1:1)"
    assert gateway.headers[0]["authorization"] == "Bearer ak_2"


def test_invalid_arguments_raise_at_once(gateway: Gateway, connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    client = connect(gateway.url)
    with pytest.raises(TypeError, match="max_tokens"):
        client.score(text="a", max_tokens=8)
    with pytest.raises(TypeError, match="nothing"):
        client.score()
    with pytest.raises(ValueError, match="timeout"):
        connect(gateway.url, timeout=0)
    monkeypatch.delenv("ASSAY_URL", raising=False)
    with pytest.raises(ValueError, match="ASSAY_URL"):
        Client()
    assert gateway.calls == []


def test_reading_a_missing_score_raises_with_the_reason(gateway: Gateway, connect: Connect) -> None:
    gateway.score = lambda _: failed("too_long")
    result = connect(gateway.url).score(text="a")
    assert (result.status, result.value, result.ok) == ("too_long", None, False)
    with pytest.raises(MissingScoreError, match=r"^too_long: messages\[0\]: no score$"):
        _ = result.score


def test_rows_that_cannot_be_encoded_as_json_are_invalid_and_not_sent(gateway: Gateway, connect: Connect) -> None:
    result = connect(gateway.url).score(text="half a pair: \ud800")
    assert (result.status, result.problem.code) == ("invalid", "wrong_type")
    assert gateway.headers == []


@pytest.mark.parametrize("fault", [refuse(503), refuse(502), refuse(429), refuse(500, "internal"), garbage, drop, cut])
def test_transient_errors_are_retried_with_the_same_request_id(gateway: Gateway, connect: Connect, fault: Any) -> None:
    gateway.faults.extend([fault, fault])
    assert connect(gateway.url, timeout=60).score(text="a").ok
    assert len(gateway.headers) == 3
    assert len({headers["x-request-id"] for headers in gateway.headers}) == 1


def test_retry_after_is_waited_for(gateway: Gateway, connect: Connect) -> None:
    gateway.faults.append(refuse(429, "queue_full", retry_after="1"))
    start = time.monotonic()
    assert connect(gateway.url).score(text="a").ok
    assert time.monotonic() - start >= 1


@pytest.mark.parametrize(
    "fault", [refuse(400, "bad_request"), refuse(404, "unknown_model"), refuse(401), refuse(429, "too_large")]
)
def test_a_refusal_is_an_error_at_once(gateway: Gateway, connect: Connect, fault: Any) -> None:
    gateway.faults.append(fault)
    with pytest.raises(RefusedError) as refused:
        connect(gateway.url).score(text="a")
    assert len(gateway.headers) == 1
    assert refused.value.status in {400, 401, 404, 429}
    assert refused.value.code in {"bad_request", "unknown_model", "too_large", ""}


def test_retries_stop_at_the_deadline(connect: Connect) -> None:
    start = time.monotonic()
    with pytest.raises(UnavailableError, match=r"127\.0\.0\.1:9: ConnectError"):
        connect("http://127.0.0.1:9", timeout=1).score(text="a")
    assert 0.3 < time.monotonic() - start < 30


def test_retry_after_beyond_the_deadline_fails_at_once(gateway: Gateway, connect: Connect) -> None:
    gateway.faults.append(refuse(429, "queue_full", retry_after="3600"))
    start = time.monotonic()
    with pytest.raises(UnavailableError, match="429: a message"):
        connect(gateway.url).score(text="a")
    assert time.monotonic() - start < 20


def test_a_call_to_a_hung_gateway_times_out_at_the_deadline(gateway: Gateway, connect: Connect) -> None:
    gateway.faults.append(hang)
    with pytest.raises(UnavailableError, match="ReadTimeout"):
        connect(gateway.url, timeout=0.5).score(text="a")


def test_another_gateway_takes_over(gateway: Gateway, connect: Connect) -> None:
    other = Gateway()
    clients = [connect(gateway.url, other.url) for _ in range(6)]
    assert all(client.score(text="a").ok for client in clients)
    other.kill()
    start = time.monotonic()
    assert all(client.score(text="b").ok for client in clients)
    assert time.monotonic() - start < 30


def test_a_call_to_a_hung_gateway_fails_over_to_another(
    gateway: Gateway, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("assay_reward.exchange.RANDOM.randrange", lambda _: 0)  # start with the first gateway
    other = Gateway()
    gateway.faults.append(hang)
    assert connect(gateway.url, other.url, timeout=6).score(text="a").ok
    assert len(other.calls) == 1
    other.kill()


def test_conversations_that_no_replica_had_time_for_are_sent_again(gateway: Gateway, connect: Connect) -> None:
    rows = [{"text": str(number)} for number in range(4)]
    seen: set[str] = set()

    def score(text: str) -> dict[str, Any]:
        first = text not in seen and "2" in text
        seen.add(text)
        return failed("unavailable") if first else scored(text)

    gateway.score = score
    answers = list(connect(gateway.url).score_many(rows))
    assert [answer.scores for answer in answers] == [expected(row) for row in rows]
    assert [len(call["items"]) for call in gateway.calls] == [4, 1]


def test_a_conversation_that_stays_unavailable_gets_status_unavailable(gateway: Gateway, connect: Connect) -> None:
    gateway.score = lambda _: failed("unavailable")
    assert connect(gateway.url, timeout=0.5).score(text="a").status == "unavailable"


def test_large_calls_are_split(gateway: Gateway, connect: Connect) -> None:
    gateway.largest = 1 << 20
    rows = [{"text": letter * 400_000} for letter in "abcdef"]
    rows.insert(2, {"text": "x" * (1 << 20)})
    answers = list(connect(gateway.url).score_many(rows, calls=1))
    assert [answer.results[0].status for answer in answers] == ["ok", "ok", "invalid", "ok", "ok", "ok", "ok"]
    assert "1048576" in str(answers[2].results[0].problem)
    gateway.faults.append(refuse(413, "too_large"))
    halves = list(connect(gateway.url).score_many([{"text": letter} for letter in "abcd"]))
    assert all(answer.results[0].ok for answer in halves)
    assert [len(call["items"]) for call in gateway.calls[-2:]] == [2, 2]


def test_models_are_listed(gateway: Gateway, connect: Connect) -> None:
    assert connect(gateway.url).models()[0]["name"] == "fake"


def test_many_threads_share_a_client(gateway: Gateway) -> None:
    found: list[float] = []
    with Client(gateway.url) as client:
        threads = [
            threading.Thread(target=lambda n=n: found.append(client.score(text=str(n)).score)) for n in range(32)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    assert sorted(found) == sorted(number(json.dumps({"text": str(n)})) for n in range(32))


# === processes and event loops ===


@pytest.mark.parametrize(
    "error",
    [
        AssayError("a"),
        RefusedError("a", status=404, code="unknown_model", path="options.model", request_id="r"),
        UnavailableError("a"),
        MissingScoreError("a"),
        FingerprintError("a"),
    ],
)
def test_errors_survive_pickling(error: AssayError) -> None:
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))
    assert copy == error
    assert copy != AssayError("b")


def _refused(url: str) -> float:
    with Client(url) as client:
        return client.score(text="a").score


def test_errors_propagate_from_a_process_pool(gateway: Gateway) -> None:
    gateway.faults.append(refuse(404, "unknown_model"))
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        with pytest.raises(RefusedError, match="a message") as refused:
            pool.submit(_refused, gateway.url).result(60)
        assert (refused.value.status, refused.value.code) == (404, "unknown_model")
        assert pool.submit(_refused, gateway.url).result(60) == number('{"text": "a"}')


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system has no fork")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_process_opens_its_own_connections(gateway: Gateway) -> None:
    client = Client(gateway.url)
    before = client.score(text="a").score
    assert len(gateway.peers) == 1
    with multiprocessing.get_context("fork").Pool(3) as pool:
        scores = pool.map(_score, [client] * 12, chunksize=1)
    assert set(scores) == {before}
    assert 2 <= len(gateway.peers) <= 13
    peers = len(gateway.peers)
    assert client.score(text="a").score == before
    assert len(gateway.peers) == peers, "the connection of this process is still good"
    client.close()


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system has no fork")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_an_inherited_client_works_in_a_forked_child(gateway: Gateway) -> None:
    client = Client(gateway.url)
    client.score(text="a")
    ours = set(gateway.peers)
    if (child := os.fork()) == 0:
        os._exit(0 if all(client.score(text="a").ok for _ in range(8)) else 1)
    for _ in range(8):
        client.score(text="a")
    assert os.waitpid(child, 0)[1] == 0
    assert len(gateway.peers - ours) == 1
    client.close()


def _score(client: Client) -> float:
    return client.score(text="a").score


def test_a_client_can_be_pickled(gateway: Gateway) -> None:
    with Client(gateway.url, model="rm") as client:
        client.score(text="a")
        with pickle.loads(pickle.dumps(client)) as copy:
            assert copy.score(text="a").ok


def test_an_async_client_works_across_event_loops(gateway: Gateway) -> None:
    client = AsyncClient(gateway.url)

    async def score() -> float:
        return (await client.score(text="a")).score

    assert len({asyncio.run(score()) for _ in range(3)}) == 1

    async def closing() -> None:
        async with client:
            await asyncio.gather(*(score() for _ in range(20)))

    asyncio.run(closing())


def test_an_event_loop_leaves_no_socket_open(assay: Assay) -> None:
    client = AsyncClient(assay.url)
    open_files = len(list(Path("/dev/fd").iterdir()))
    for _ in range(50):
        assert asyncio.run(client.score(text="a")).ok
    # the watchdogs of other tests may be asking their gateways
    assert len(list(Path("/dev/fd").iterdir())) < open_files + 5
