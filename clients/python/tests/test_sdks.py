"""Tests clients of other servers against `assay up`. They must get the same scores as this client."""

from __future__ import annotations

import asyncio
import multiprocessing
import struct
import subprocess
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

from assay_reward import Client
from served import LANGUAGE_MODEL, MODEL, Assay, binary

QUESTION, ANSWERS = "What is 2 + 2?", ["5", "4", "four"]
TEXTS = ["<bos>2 + 2 is 4", "<bos>2 + 2 is 5"]


def exact(scores: Iterable[float]) -> list[float]:
    """Rounds scores to f32: some clients receive four bytes, others decimal digits."""
    return [struct.unpack("f", struct.pack("f", score))[0] for score in scores]


def expected(assay: Assay, **row: Any) -> list[float]:
    with Client(assay.url) as client:
        [scored] = client.score_many([row])
    return exact(scored.scores)


def of_texts(assay: Assay) -> list[float]:
    return [score for text in TEXTS for score in expected(assay, text=text)]


def test_openai(assay: Assay) -> None:
    openai = pytest.importorskip("openai", reason="NOT TESTED WITH OPENAI: it is not installed")
    client = openai.OpenAI(base_url=f"{assay.url}/vllm/v1", api_key="none")
    assert [model.id for model in client.models.list()] == [MODEL.name]
    found = client.embeddings.create(model=MODEL.name, input=TEXTS)
    assert exact(entry.embedding[0] for entry in found.data) == of_texts(assay)
    with pytest.raises(openai.BadRequestError, match="text is empty"):
        client.embeddings.create(model=MODEL.name, input="")
    turns = [{"role": "user", "content": QUESTION}, {"role": "assistant", "content": ANSWERS[0]}]
    said = openai.OpenAI(base_url=f"{assay.url}/nim/v1", api_key="none").chat.completions.create(
        model=MODEL.name, messages=turns
    )
    name, score = said.choices[0].message.content.split(":")
    assert (name, exact([float(score)])) == ("reward", expected(assay, messages=turns))
    assert exact(token.logprob for token in said.choices[0].logprobs.content) == expected(assay, messages=turns)


@pytest.mark.parametrize("version", ["Client", "ClientV2"])
def test_cohere(assay: Assay, version: str) -> None:
    cohere = pytest.importorskip("cohere", reason="NOT TESTED WITH COHERE: it is not installed")
    client = getattr(cohere, version)(api_key="none", base_url=assay.url)
    documents = ANSWERS if version == "ClientV2" else [{"text": answer} for answer in ANSWERS]
    found = client.rerank(model=MODEL.name, query=QUESTION, documents=documents, top_n=2).results
    scores = expected(assay, prompt=QUESTION, responses=ANSWERS)
    best = sorted(range(len(scores)), key=scores.__getitem__, reverse=True)[:2]
    assert [document.index for document in found] == best
    assert exact(document.relevance_score for document in found) == [scores[number] for number in best]
    if version == "Client":
        assert [document.document.text for document in found] == [ANSWERS[number] for number in best]


@pytest.fixture
def judge_with_key(tmp_path: Path) -> Iterator[tuple[str, str]]:
    """The URL of a judge that requires a key, and that key."""
    keys = tmp_path / "keys.toml"
    command: list[str | Path] = [binary(), "keys", "create", "--file", keys, "--tenant", "test"]
    key = subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()
    # the model gives the labels of ratings a low mass
    lenient = tmp_path / "lenient.toml"
    lenient.write_text('extends = "default"\nmin_mass = 0\n')

    assay = Assay(tmp_path / "log", model=LANGUAGE_MODEL, judge=f"lenient={lenient}", keys=keys)
    try:
        yield assay.until_ready().url, key
    finally:
        assay.kill()


def test_typesafe(judge_with_key: tuple[str, str]) -> None:
    sdk = pytest.importorskip("typesafe_sdk", reason="NOT TESTED WITH TYPESAFE-SDK: it is not installed")
    url, key = judge_with_key
    client = sdk.TypeSafeClient(base_url=f"{url}/typesafe", api_key=key, timeout=60)
    assert {model.name for model in client.models.list().models} == {LANGUAGE_MODEL.name, "lenient"}

    billing = {"billing": sdk.Noul(instructions="Is this about billing?")}
    questions = {
        **billing,
        "tone": sdk.Choice(criteria={"calm": None, "angry": "hostile"}),
        "urgency": sdk.Score(instructions="How urgent is it?", criteria=["later", "soon", "now"]),
    }
    state = {"message": "I was charged twice!"}
    found = client.system_one(state=state, questions=questions, model="lenient")
    assert found.request_id
    assert found.usage.input_tokens > 0
    tone, urgency = found.choices["tone"], found.scores["urgency"]
    assert tone.choice == max(tone.probabilities, key=tone.probabilities.get)
    assert urgency.legend == {0: "later", 1: "soon", 2: "now"}
    assert urgency.score == pytest.approx(sum(level * share for level, share in urgency.probabilities.items()))

    # the default model is the judge under the model's own name
    assert client.system_one(state=state, questions=billing).nouls == found.nouls
    with pytest.raises(sdk.TypeSafeUnprocessableEntityError, match="urgency"):
        client.system_one(state=state, questions=questions)
    with pytest.raises(sdk.TypeSafeBadRequestError, match="images are not supported"):
        client.system_one(state=sdk.Image(b"\x89PNG\r\n\x1a\n"), questions=billing)
    with pytest.raises(sdk.TypeSafeAuthenticationError):
        sdk.TypeSafeClient(base_url=url, api_key="none").system_one(state=state, questions=billing)


def test_huggingface_hub(assay: Assay) -> None:
    hub = pytest.importorskip("huggingface_hub", reason="NOT TESTED WITH HUGGINGFACE_HUB: it is not installed")
    client = hub.InferenceClient(model=f"{assay.url}/tei/predict", token="none")
    # this client returns the first class of text-embeddings-inference's response
    assert exact(client.text_classification(text).score for text in TEXTS) == of_texts(assay)


@pytest.mark.parametrize("protocol", ["http", "grpc"])
def test_tritonclient(assay: Assay, protocol: str) -> None:
    triton = pytest.importorskip(f"tritonclient.{protocol}", reason="NOT TESTED WITH TRITONCLIENT: it is not installed")
    numpy = pytest.importorskip("numpy")
    client = triton.InferenceServerClient(assay.url.removeprefix("http://"))
    assert client.is_server_live()
    assert client.is_server_ready()
    assert client.is_model_ready(MODEL.name)
    assert client.is_model_ready(MODEL.name, "1")
    tensor = triton.InferInput("text", [len(TEXTS)], "BYTES")
    tensor.set_data_from_numpy(numpy.array(TEXTS, dtype=object))
    found = client.infer(MODEL.name, [tensor]).as_numpy("score")
    assert found.tolist() == of_texts(assay)
    client.close()


async def ask_kserve(url: str, protocol: str, binary: bool) -> tuple[list[bool], list[float]]:
    """Returns whether the server is live, it is ready and its model is ready, and the scores of `TEXTS`."""
    kserve, numpy = import_module("kserve"), import_module("numpy")
    tensor = kserve.InferInput("text", [len(TEXTS)], "BYTES")
    tensor.set_data_from_numpy(numpy.array(TEXTS, dtype=object), binary_data=binary)
    request = kserve.InferRequest(MODEL.name, [tensor])
    if protocol == "http":
        client, at, model = kserve.InferenceRESTClient(kserve.RESTConfig(protocol="v2")), [url], [MODEL.name]
    else:
        client, at, model = kserve.InferenceGRPCClient(url.removeprefix("http://")), [], []
    async with client:
        live, ready = await client.is_server_live(*at), await client.is_server_ready(*at)
        states = [live, ready, await client.is_model_ready(*at, MODEL.name)]
        found = await client.infer(*at, request, *model)
    return states, found.outputs[0].as_numpy().tolist()


def in_kserve(url: str, protocol: str, binary: bool) -> tuple[list[bool], list[float]]:
    return asyncio.run(ask_kserve(url, protocol, binary))


@pytest.mark.skipif(find_spec("kserve") is None, reason="NOT TESTED WITH KSERVE: it is not installed")
@pytest.mark.parametrize(("protocol", "binary"), [("http", False), ("http", True), ("grpc", False), ("grpc", True)])
def test_kserve(assay: Assay, protocol: str, binary: bool) -> None:
    # in a process of its own, as kserve and tritonclient define the same protobuf messages
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        states, scores = pool.submit(in_kserve, assay.url, protocol, binary).result(120)
    assert states == [True, True, True]
    assert exact(scores) == of_texts(assay)
