"""The synchronous and the asynchronous client. They execute the steps that `exchange` yields."""

from __future__ import annotations

import asyncio
import contextlib
import os
import queue
import re
import threading
import time
import weakref
from collections.abc import (
    AsyncGenerator,
    AsyncIterable,
    Callable,
    Generator,
    Iterable,
    Mapping,
    Sequence,
    Sized,
)
from concurrent.futures import Future
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Literal, TypeVar, overload

from . import exchange
from .backlog import MAX_WINDOW, Backlog, Call
from .columns import KNOWN_FIELDS, is_missing
from .connections import AsyncConnections, Connections, Pool, transport_defaults
from .credentials import trim_key, without_key
from .display import Display
from .exchange import Gateways, Lost, Reply, Results, Send, Steps
from .groups import ServedModel
from .lease import ServerHandle
from .options import (
    CallOptions,
    GuessAction,
    Reasoning,
    RubricLines,
    SystemMessage,
    Truncation,
    UnreadAction,
    call_options,
    check_options,
    is_option,
)
from .results import Fingerprints, Result, ResultList, Tokenized
from .rows import Documents, Encoded, Messages, Row, Rubric, Tools, encode, placeholders, records
from .stream import END, PendingRow, Progress, Run, Scored
from .version import __version__

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")

_backlogs = weakref.WeakValueDictionary[object, Backlog]()


class _Settings:
    """The common base of both clients. Connections are opened on demand by each process and event loop, so a client can
    be pickled and used in a forked process.
    """

    def __init__(  # noqa: PLR0913
        self,
        url: str | Sequence[str] | None = None,
        *,
        key: str | None = None,
        model: str | None = None,
        max_length: int | None = None,
        truncation: Truncation = "none",
        strict_special_tokens: bool = False,
        normalize: bool = False,
        step_token: str | None = None,
        system_message: SystemMessage | None = None,
        reasoning: Reasoning | None = None,
        unread: UnreadAction | None = None,
        policy_format: str | None = None,
        guesses: GuessAction | None = None,
        rubric_lines: RubricLines | None = None,
        missing: Literal["raise", "lowest"] | float | None = None,
        min_generation: int | None = None,
        generation: int | None = None,
        run: str | int | None = None,
        is_evaluation: bool = False,
        timeout: float = 600.0,
        tenant: str | None = None,
        mixed_fingerprints: bool = False,
        transport: Mapping[str, Any] | None = None,
    ) -> None:
        """Creates a client for one gateway, or for several that serve the same models.

        Args:
            url: the gateway's address, such as `http://127.0.0.1:7600`, or a list of addresses. Each copy of the client
                picks one address from the list. The default is `ASSAY_URL`, in which commas separate the addresses.
            key: the API key; by default `ASSAY_API_KEY`.
            model: the model or the reward to use; optional if only one is served.
            max_length: the maximum number of tokens in a conversation. The default is the server's accepted length,
                or its truncation length if `truncation` is set. `models` reports both.
            truncation: the side from which to truncate a long conversation. By default the reward file decides. Without
                truncation, a conversation over the accepted length gets the status `too_long` and no score.
            strict_special_tokens: treat the text of special tokens in the content as plain text.
            normalize: normalize scores with the mean and the standard deviation in the model's config.json, which
                OpenRLHF writes; by default scores are raw.
            step_token: also read a score after each occurrence of this token, such as the end of a reasoning step.
                These scores are in `Result.steps`. Process reward models know their own token.
            system_message: what to do with a system message that the model's template refuses: `refuse` (the default),
                `join` it with the adjacent user message, or `drop` it. `omit` removes every system message.
            reasoning: `keep` (the default) or `drop` reasoning in `<think>` and in `reasoning_content`.
            unread: what to do if a part of a conversation does not reach the model: `warn` (the default), or `refuse`
                the conversation.
            policy_format: how to read prompts and responses that are strings. `literal` takes them as they are. With
                the name of a template, such as `chatml`, the gateway parses a prompt into messages and removes a
                response's end token. The default is the server's setting.
            guesses: what to do if the gateway has to guess the format of a text: `warn` (the default), or `refuse` the
                conversation.
            rubric_lines: read the lines of a rubric as `criteria`, or as the `text` of one criterion.
            missing: the fallback reward for a response that has no score through its own fault, for example because it
                is too long. Pass a number, or `lowest` for the lowest reward of the response's rubric or group. The
                fallback reward is in `Result.substitute`.
            min_generation: wait until the served weights have this generation or a later one.
            generation: score with the weights of this generation, whether or not they are served.
            run: the name of your training run. It gets curves, warnings and samples of its own, but shares the budget
                of its tenant.
            is_evaluation: keep the scores out of the run's curves, warnings and samples.
            timeout: the time limit of a call in seconds, including all retries. For `score_many` and reward functions,
                it starts again whenever the model computes a score for your tenant.
            tenant: the tenant to account the work to, if the API key does not determine it.
            mixed_fingerprints: allow scores of different weights or hardware in one group or run.
            transport: arguments of `httpx2.HTTPTransport`: `verify`, `cert`, `proxy`, ... `verify` takes the path of a
                CA's certificate, and `cert` the paths `(certificate, key)` of the client. Proxies are used only if set
                here.
        """
        given = url or os.environ.get("ASSAY_URL", "")
        urls = [_address(each) for each in (given.split(",") if isinstance(given, str) else given) if each.strip()]
        if not urls:
            raise ValueError("no gateway is given: pass its url, or set ASSAY_URL")
        if timeout <= 0:
            raise ValueError(f"timeout is {timeout}, but must be more than 0 seconds")
        reading = {
            # these two defaults leave the choice to the server and the reward's file
            "truncation": None if truncation == "none" else truncation,
            "strict_special_tokens": strict_special_tokens or None,
            "system_message": system_message,
            "reasoning": reasoning,
            "unread": unread,
            "policy_format": policy_format,
            "guesses": guesses,
            "rubric_lines": rubric_lines,
        }

        key = trim_key(key or os.environ.get("ASSAY_API_KEY", ""))
        headers = {
            "content-type": "application/json",
            "user-agent": f"assay-reward/{__version__}",
            "authorization": f"Bearer {key}" if key else "",
            "x-assay-tenant": tenant or "",
        }
        options = {
            "model": model,
            "max_length": max_length,
            **check_options(reading),
            "normalize": normalize or None,
            "step_token": step_token or None,
            "missing": missing,
            "min_generation": min_generation,
            "generation": generation,
            **check_options({"run": run}),
            "is_evaluation": is_evaluation or None,
        }
        self._gateways = Gateways(
            urls=urls,
            headers={name: text for name, text in headers.items() if text},
            options={name: value for name, value in options.items() if value is not None},
            timeout=timeout,
            process=None,
        )
        self._key = key
        self._mixed = mixed_fingerprints
        self._transport = {**transport_defaults(urls), **(transport or {})}
        self._open: dict[Any, Any] = {}
        self._lease: ServerHandle | None = None

    @property
    def url(self) -> str:
        """The address of the gateway in use. Open it in a browser to see the status page."""
        return self._gateways.url

    @property
    def urls(self) -> list[str]:
        """The addresses of all gateways. Pass them and `key` to connect another client or a reward function."""
        return list(self._gateways.urls)

    @property
    def key(self) -> str | None:
        """The API key."""
        return self._key

    def __getstate__(self) -> dict[str, Any]:
        return {**self.__dict__, "_open": {}, "_gateways": replace(self._gateways, process=None)}

    def __repr__(self) -> str:
        return f"{type(self).__name__}({', '.join(map(without_key, self._gateways.urls))})"

    def _one(self, row: Mapping[str, Any]) -> Steps[Result | list[Result]]:
        encoded, options = yield from _encode_arguments(self._gateways, "score", row)
        [results] = yield from exchange.scores(self._gateways, [encoded], options)
        Fingerprints(mixed=self._mixed).check(results)
        return ResultList(results) if encoded.is_group or len(results) > 1 else results[0]

    def _tokens(self, row: Mapping[str, Any]) -> Steps[list[Tokenized]]:
        encoded, options = yield from _encode_arguments(self._gateways, "tokenize", row)
        return (yield from exchange.tokens(self._gateways, encoded, options))

    def _check_server(self, reply: Reply | Lost) -> Reply | Lost:
        # nothing restarts a server of `serve`, so retries would only hide its error
        if self._lease and isinstance(reply, Lost):
            self._lease.check()
        return reply

    def _models(self) -> Steps[list[dict[str, Any]]]:
        return exchange.models(self._gateways, exchange.Patience(self._gateways.timeout))

    def _post(self, path: str) -> Steps[object]:
        patience = exchange.Patience(self._gateways.timeout)
        return exchange.request(self._gateways, patience, exchange.Query(path, b""), dict)

    def _backlog(self, options: Mapping[str, Any], loop: asyncio.AbstractEventLoop | None = None) -> Backlog:
        # calls must not wait for those of a parent process, of a loop that has stopped, or of other weights
        key = (self, os.getpid(), loop, *map(options.get, ("model", "generation", "min_generation")))
        if backlog := _backlogs.get(key):
            return backlog
        return _backlogs.setdefault(key, Backlog(self._gateways, self._max_requests, options.get("model")))

    @property
    def _max_requests(self) -> int:
        """The most requests that a backlog has under way."""
        return int(self._transport["limits"].max_connections or MAX_WINDOW)

    def _run(
        self,
        rows: object,
        calls: int,
        ordered: bool,
        progress: Callable[[Progress], object] | bool | None,
        rubric: Rubric | None,
    ) -> Run:
        if calls < 1:
            raise ValueError(f"calls is {calls}, but must be at least 1")
        report = progress if callable(progress) else None
        display = Display.on_stderr() if progress is True else None
        return Run(calls, ordered, Fingerprints(mixed=self._mixed), report, isinstance(rows, Sized), rubric, display)


class Client(_Settings):
    """Scores conversations. Can be used by several threads at the same time, and in forked processes.

    A pickled client can be loaded only by the same release of this package.
    """

    @overload
    def score(
        self,
        *,
        prompt: str | Messages,
        responses: Sequence[str],
        step_positions: Sequence[int] = (),
        tools: Tools | None = None,
        documents: Documents | None = None,
        chat_template_kwargs: Mapping[str, Any] | None = None,
        rubric: Rubric | None = None,
        **columns_and_options: Any,
    ) -> list[Result]: ...
    @overload
    def score(
        self,
        *,
        prompt: str | Messages,
        response: str,
        step_positions: Sequence[int] = (),
        tools: Tools | None = None,
        documents: Documents | None = None,
        chat_template_kwargs: Mapping[str, Any] | None = None,
        rubric: Rubric | None = None,
        **columns_and_options: Any,
    ) -> Result: ...
    @overload
    def score(
        self,
        *,
        prompt: str | Messages | None = None,
        chosen: str | Messages,
        rejected: str | Messages,
        step_positions: Sequence[int] = (),
        tools: Tools | None = None,
        documents: Documents | None = None,
        chat_template_kwargs: Mapping[str, Any] | None = None,
        rubric: Rubric | None = None,
        **columns_and_options: Any,
    ) -> list[Result]: ...
    @overload
    def score(
        self,
        *,
        messages: Messages,
        step_positions: Sequence[int] = (),
        tools: Tools | None = None,
        documents: Documents | None = None,
        chat_template_kwargs: Mapping[str, Any] | None = None,
        rubric: Rubric | None = None,
        **columns_and_options: Any,
    ) -> Result: ...
    @overload
    def score(
        self,
        *,
        text: str,
        step_positions: Sequence[int] = (),
        tools: Tools | None = None,
        documents: Documents | None = None,
        chat_template_kwargs: Mapping[str, Any] | None = None,
        rubric: Rubric | None = None,
        **columns_and_options: Any,
    ) -> Result: ...
    @overload
    def score(
        self,
        *,
        input_ids: Sequence[int],
        step_positions: Sequence[int] = (),
        tools: Tools | None = None,
        documents: Documents | None = None,
        chat_template_kwargs: Mapping[str, Any] | None = None,
        rubric: Rubric | None = None,
        **columns_and_options: Any,
    ) -> Result: ...
    def score(self, **row: Any) -> Result | list[Result]:
        """Scores a conversation, or each response to a prompt. Returns a list for `responses` and for a pair.

        The arguments may be any columns that Assay reads in a file, including:

        - `step_positions`: token counts after which a score is also read. These scores are in `Result.steps`.
        - `tools`, `documents` and `chat_template_kwargs`: values for the chat template.
        - `rubric`: the criteria for a judge. The judge's verdicts are in `Result.criteria`.
        - Values for a judge's placeholders, such as `reference` for `{{ reference }}`.

        An argument can also override an option of the client for this call.
        That works for the options from `model` to `is_evaluation` in the signature of `Client`.
        If a judge has a placeholder such as `{{ max_length }}`, that argument fills the placeholder instead.

        Raises:
            RefusedError: the gateway refuses the request, and a retry would not help; or there is a `rubric`, and the
                model is not a judge.
            UnavailableError: no gateway has responded before the deadline.
            FingerprintError: the responses were scored by different weights.
        """
        return self._do(self._one(row))

    def score_many(
        self,
        rows: Iterable[Row],
        *,
        ordered: bool = True,
        calls: int = 16,
        progress: Callable[[Progress], object] | bool | None = None,
        rubric: Rubric | None = None,
        **options: Unpack[CallOptions],
    ) -> Generator[Scored, None, None]:
        """Scores many rows. Yields each row with its results while others are in progress.

        Arrays are read as lists. None and NaN count as absent values.
        A row gets the status `invalid` if it is not a mapping, or if a weight or a value in its rubric is not finite.

        Keep rows with `tools` or `chat_template_kwargs` in JSON Lines, because pandas changes nested values of Parquet
        files. If an integer field is missing in some rows, pandas turns it into a float, which a template renders
        differently.

        Args:
            rows: any number of rows, a table (pandas, Polars, Arrow, Ray Data), or a batch that maps names to columns;
                they are consumed on demand, in this thread.
            ordered: yield rows in their order; otherwise as soon as they are scored.
            calls: maximum number of concurrent calls, of about 64 conversations each.
            progress: a function that is called after each call with the run's progress; True shows it on
                standard error.
            rubric: the criteria for all rows. The model must then be a judge. By default a judge reads each row's
                column `rubric`, and other models ignore that column.
            options: the options of a call, as for `score`.

        Raises:
            RefusedError, UnavailableError, FingerprintError: the same as for `score`; the run ends.
        """
        checked = check_options(options)
        run = self._run(rows, calls, ordered, progress, rubric)
        source = iter(records(rows))
        answers = queue.SimpleQueue[tuple[list[PendingRow], Any]]()
        backlog = self._backlog(checked)
        pool = self._borrow_pool()

        def call(rows: list[PendingRow], of_run: Pool | None) -> None:
            if self._gateways.has_fixed_timeout:
                steps = exchange.scores(self._gateways, [pending.encoded for pending in rows], checked)
            else:
                steps = _scores(backlog, run, rows, checked)
            try:
                answers.put((rows, self._do(steps, of_run)))
            except BaseException as error:
                answers.put((rows, error))

        try:
            while not run.is_finished:
                batch = run.next_batch()
                if batch and run.has_only_last_batch:
                    # an interrupt ends this thread's request, so it can share the connections of single calls
                    call(batch, None)
                elif batch:
                    # a daemon thread does not delay the end of the process
                    threading.Thread(target=call, args=(batch, pool), name="assay-reward", daemon=True).start()
                elif run.wants_rows and answers.empty():
                    run.add(next(source, END))
                else:
                    scored, results = answers.get()
                    if isinstance(results, BaseException):
                        raise results
                    yield from run.finish_batch(scored, results)
        finally:
            if run.in_flight:
                pool.stop()
            else:
                self._open.setdefault(os.getpid(), []).append(pool)
            run.close()

    def tokenize(self, **row: Any) -> list[Tokenized]:
        """Returns the model's input for each conversation, as text and tokens. Takes the arguments of `score`."""
        return self._do(self._tokens(row))

    def models(self) -> list[dict[str, Any]]:
        """Lists the served models: `name`, `generation`, `fingerprint` and `replicas_ready` of each.

        `max_accepted_length` is the accepted length: without truncation, a conversation with more tokens gets no score.
        `max_length` is the truncation length: with truncation, a longer conversation is cut to it.
        `judge` is set if the model is a judge.
        `compares_responses` is set if a response's score depends on the other responses in the row.
        """
        return self._do(self._models())

    def sleep(self) -> None:
        """Frees the memory of all models, for a trainer on the same GPUs. Calls wait until `wake`."""
        self._do(self._post("/vllm/sleep"))

    def wake(self) -> None:
        """Loads the models again, and waits until a replica is ready."""
        self._do(self._post("/vllm/wake_up"))

    def close(self) -> None:
        """Closes the connections. The next call opens new ones. A client of `serve` also ends its server."""
        for pool in [self._open.pop((os.getpid(), None), Pool()), *self._open.pop(os.getpid(), ())]:
            for connections in pool.by_url.values():
                connections.close()
        if self._lease:
            self._lease.release()

    def _as_async(self) -> AsyncClient:
        """Returns an asynchronous client with the same settings and server."""
        client = AsyncClient.__new__(AsyncClient)
        vars(client).update(self.__getstate__())
        return client

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _borrow_pool(self) -> Pool:
        """Returns connections for one run alone, because stopping it closes them all."""
        try:
            pool: Pool = self._open[os.getpid()].pop()
        except LookupError:
            pool = Pool()
        return pool

    def _do(self, steps: Steps[T], of_run: Pool | None = None) -> T:
        """Executes the steps of a call, until its run is stopped."""
        # a forked process does not use the connections of its parent
        pool: Pool = of_run or self._open.setdefault((os.getpid(), None), Pool())
        reply: Reply | Lost | None = None
        with contextlib.closing(steps):
            while not pool.stopped.is_set():
                try:
                    step = steps.send(reply)
                except StopIteration as end:
                    return end.value  # type: ignore[no-any-return]
                if isinstance(step, Send):
                    reply = self._send(step, pool)
                elif isinstance(step, Future):
                    step.result()
                else:
                    pool.stopped.wait(step.seconds)
        raise InterruptedError("the run has ended")

    def _send(self, send: Send, pool: Pool) -> Reply | Lost:
        if send.url not in pool.by_url:
            pool.by_url.setdefault(send.url, Connections(send.url, self._gateways, self._transport))
        return self._check_server(pool.by_url[send.url].send(send, pool.stopped))


class AsyncClient(_Settings):
    """`Client` for asyncio. Can be used in several event loops, one after another or in different threads."""

    @overload
    async def score(
        self,
        *,
        prompt: str | Messages,
        responses: Sequence[str],
        step_positions: Sequence[int] = (),
        tools: Tools | None = None,
        documents: Documents | None = None,
        chat_template_kwargs: Mapping[str, Any] | None = None,
        rubric: Rubric | None = None,
        **columns_and_options: Any,
    ) -> list[Result]: ...
    @overload
    async def score(
        self,
        *,
        prompt: str | Messages,
        response: str,
        step_positions: Sequence[int] = (),
        tools: Tools | None = None,
        documents: Documents | None = None,
        chat_template_kwargs: Mapping[str, Any] | None = None,
        rubric: Rubric | None = None,
        **columns_and_options: Any,
    ) -> Result: ...
    @overload
    async def score(
        self,
        *,
        prompt: str | Messages | None = None,
        chosen: str | Messages,
        rejected: str | Messages,
        step_positions: Sequence[int] = (),
        tools: Tools | None = None,
        documents: Documents | None = None,
        chat_template_kwargs: Mapping[str, Any] | None = None,
        rubric: Rubric | None = None,
        **columns_and_options: Any,
    ) -> list[Result]: ...
    @overload
    async def score(
        self,
        *,
        messages: Messages,
        step_positions: Sequence[int] = (),
        tools: Tools | None = None,
        documents: Documents | None = None,
        chat_template_kwargs: Mapping[str, Any] | None = None,
        rubric: Rubric | None = None,
        **columns_and_options: Any,
    ) -> Result: ...
    @overload
    async def score(
        self,
        *,
        text: str,
        step_positions: Sequence[int] = (),
        tools: Tools | None = None,
        documents: Documents | None = None,
        chat_template_kwargs: Mapping[str, Any] | None = None,
        rubric: Rubric | None = None,
        **columns_and_options: Any,
    ) -> Result: ...
    @overload
    async def score(
        self,
        *,
        input_ids: Sequence[int],
        step_positions: Sequence[int] = (),
        tools: Tools | None = None,
        documents: Documents | None = None,
        chat_template_kwargs: Mapping[str, Any] | None = None,
        rubric: Rubric | None = None,
        **columns_and_options: Any,
    ) -> Result: ...
    async def score(self, **row: Any) -> Result | list[Result]:
        """See `Client.score`."""
        return await self._do(self._one(row))

    async def score_many(
        self,
        rows: Iterable[Row] | AsyncIterable[Row],
        *,
        ordered: bool = True,
        calls: int = 16,
        progress: Callable[[Progress], object] | bool | None = None,
        rubric: Rubric | None = None,
        **options: Unpack[CallOptions],
    ) -> AsyncGenerator[Scored, None]:
        """See `Client.score_many`. `rows` can also be an asynchronous iterable."""
        checked = check_options(options)
        run, source = self._run(rows, calls, ordered, progress, rubric), _each(rows)
        backlog = self._backlog(checked, asyncio.get_running_loop())
        # the task that fetches the next row has the value None
        tasks: dict[asyncio.Future[Any], list[PendingRow] | None] = {}
        try:
            while not run.is_finished:
                if batch := run.next_batch():
                    tasks[asyncio.ensure_future(self._do(_scores(backlog, run, batch, checked)))] = batch
                    continue
                if run.wants_rows and None not in tasks.values():
                    tasks[asyncio.ensure_future(anext(source, END))] = None
                done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    rows_sent = tasks.pop(task)
                    if rows_sent is None:
                        run.add(task.result())
                        continue
                    for scored in run.finish_batch(rows_sent, task.result()):
                        yield scored
        finally:
            run.close()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await source.aclose()

    async def tokenize(self, **row: Any) -> list[Tokenized]:
        """See `Client.tokenize`."""
        return await self._do(self._tokens(row))

    async def models(self) -> list[dict[str, Any]]:
        """See `Client.models`."""
        return await self._do(self._models())

    async def sleep(self) -> None:
        """See `Client.sleep`."""
        await self._do(self._post("/vllm/sleep"))

    async def wake(self) -> None:
        """See `Client.wake`."""
        await self._do(self._post("/vllm/wake_up"))

    async def close(self) -> None:
        """Closes the connections of this event loop. The next call opens new ones."""
        for connections in self._open.pop((os.getpid(), asyncio.get_running_loop()), {}).values():
            await connections.close()

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _do(self, steps: Steps[T]) -> T:
        reply: Reply | Lost | None = None
        with contextlib.closing(steps):
            while True:
                try:
                    step = steps.send(reply)
                except StopIteration as end:
                    return end.value  # type: ignore[no-any-return]
                if isinstance(step, Send):
                    reply = await self._send(step)
                else:
                    await (asyncio.wrap_future(step) if isinstance(step, Future) else asyncio.sleep(step.seconds))

    async def _send(self, send: Send) -> Reply | Lost:
        mine = (os.getpid(), asyncio.get_running_loop())
        if mine not in self._open:
            for process, loop in list(self._open):
                if process == mine[0] and loop.is_closed():
                    del self._open[process, loop]

        by_url = self._open.setdefault(mine, {})
        if send.url not in by_url:
            by_url[send.url] = AsyncConnections(send.url, self._gateways, self._transport)
        return self._check_server(await by_url[send.url].send(send))


def _scores(
    backlog: Backlog, run: Run, batch: Sequence[PendingRow], options: Mapping[str, Any]
) -> Steps[list[Results]]:
    # an outage ends a trainer's step, whereas the later rows of a data set may find it over
    started_at = run.started_at if backlog.gateways.is_for_trainer else time.monotonic()
    return backlog.scores(Call(backlog, [pending.encoded for pending in batch], started_at), options)


async def _each(rows: Iterable[Row] | AsyncIterable[Row]) -> AsyncGenerator[Row, None]:
    if isinstance(rows, AsyncIterable):
        async for row in rows:
            yield row
    else:
        for row in records(rows):
            yield row


def _encode_arguments(
    gateways: Gateways, method: str, arguments: Mapping[str, Any]
) -> Steps[tuple[Encoded, dict[str, Any]]]:
    """Divides the arguments of a call into its row and its options."""
    options = call_options(arguments)
    named = {name for name, value in arguments.items() if is_option(name, value)}
    others = (arguments.keys() - KNOWN_FIELDS | named) - {"id", *options, *placeholders(arguments.get("rubric"))}
    if others:
        # only the gateway knows the placeholders of a judge's file
        chosen = check_options({"model": arguments["model"]}) if "model" in others else {}
        served = yield from exchange.served_model(gateways, exchange.Patience(gateways.timeout), chosen)
        if others - named - {*served.columns, *served.number_columns}:
            # the reward may have changed since the models were listed
            listing = yield from exchange.models(gateways, exchange.Patience(gateways.timeout))
            served = ServedModel.find(listing, {**gateways.options, **chosen}.get("model"))
        others -= {*served.columns, *served.number_columns}
    options |= check_options({name: arguments[name] for name in others & named})

    row = {name: value for name, value in arguments.items() if name not in options and name not in others}
    unknown = others - named
    if unknown or not row:
        raise TypeError(
            f"{method}() takes one of messages, prompt and responses, prompt and response, chosen and rejected, text, "
            "or input_ids, and step_positions, tools, documents, chat_template_kwargs, rubric and a judge's columns; "
            f"not {unknown or 'nothing'}; score_many() ignores other columns"
        )
    return replace(encode(row), needs_judge=not is_missing(row.get("rubric"))), options


def _address(url: str) -> str:
    """Returns a URL without a trailing slash or a path of Assay's API, and with http:// if it has no scheme."""
    url = re.sub(r"/assay/v1(/score)?$", "", url.strip().rstrip("/"))
    if "://" not in url and (url.endswith(".toml") or url.startswith((".", "/"))):
        raise ValueError(f"{url} is a path, and Client takes the address of a server: call assay_reward.serve({url!r})")
    return url if "://" in url else f"http://{url}"
