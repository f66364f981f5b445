"""Tests the timeouts of large steps in virtual time. `make bench-waits` does so with a real gateway."""

from __future__ import annotations

import asyncio
import itertools
import json
import math
import random
import time
from collections import Counter
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any

import pytest

from assay_reward import AssayError, MissingScoreError, UnavailableError
from assay_reward.backlog import MAX_WINDOW, Backlog, Call
from assay_reward.exchange import Gateways, Lost, Patience, Pause, Reply, Send, Steps
from assay_reward.rows import encode
from assay_reward.trl import AsyncRewardFunction, RewardFunction
from fake import Gateway, Handler, answer_of, failed, refuse, scored

TIMEOUT = 600
SMALL_REQUEST = 8
# the time of the gateway's four attempts at a stuck row
ATTEMPTS_SECONDS = 1200
TOO_LATE = Reply(504, {}, b'{"error": {"code": "deadline_exceeded", "path": "", "message": "the queue is too long"}}')
OTHER_WEIGHTS = Reply(503, {}, b'{"error": {"code": "other_weights", "path": "", "message": "a pin"}}')


@dataclass(eq=False)
class Request:
    texts: list[str]
    deadline: float
    starts_at: float
    arrives_at: float
    stall_timeout: float
    finished_rows: int = 0
    reply: Future[Reply | Lost] = field(default_factory=Future)


class Cluster:
    """A gateway with one queue and a cache, and the calls of its clients. It never scores the text `stuck`."""

    def __init__(self) -> None:
        self.now = 0
        self.scores_per_second = 5.0
        self.latency = 0
        self.group_size = 1
        self.network: random.Random | None = None
        """Decides the order of the requests that are sent in the same second."""
        self.fault_at = math.inf
        self.fault = "deadline_exceeded"
        self.refusal: Reply | None = None
        """The reply to all new requests."""
        self.proxy_timeout = math.inf
        self.max_rows = math.inf
        """The size above which a request gets 504."""
        self.queue: list[Request] = []
        self.most_rows = 0
        self.ends: dict[str, list[int]] = {}
        """The time at which each row has ended, by its status."""
        self._scored_at = -math.inf
        self._backlogs: set[Backlog] = set()
        self._credit = 0.0
        self._numbers = itertools.count()
        self._scores = Counter[str]()
        self._calls: dict[Steps[Any], Future[Any] | float] = {}

    def monotonic(self) -> float:
        return self.now

    def start(self, backlog: Backlog, calls: int, rows: int = 64, text: str = "a") -> None:
        self._backlogs.add(backlog)
        for _ in range(calls):
            prompts = [f"{text} {next(self._numbers)}" for _ in range(rows)]
            groups = [encode({"prompt": prompt, "responses": ["a"] * self.group_size}) for prompt in prompts]
            self._resume(backlog.scores(Call(backlog, groups, self.now), {}), None)

    def run(self, until: int = 0) -> None:
        while self.now < until if until else self._calls:
            assert self.now < 50 * TIMEOUT
            self.now += 1
            self._compute()
            self._report()
            for steps, wait in list(self._calls.items()):
                if wait.done() if isinstance(wait, Future) else wait <= self.now:
                    self._resume(steps, wait.result() if isinstance(wait, Future) else None)

    def restart(self, seconds: int) -> None:
        for request in self.queue:
            request.reply.set_result(Lost("ReadError"))
        self.queue.clear()
        self._scores.clear()
        self._scored_at = -math.inf
        self.fault = "error"
        self.run(until=self.now + seconds)
        self.fault = "deadline_exceeded"

    def _report(self) -> None:
        """Does the work of the watchdogs."""
        if self.fault == "error" or self.now % 2:
            return
        model: dict[str, Any] = {"name": "m", "replicas_ready": self.fault != "unavailable" or self.now < self.fault_at}
        model["seconds_since_score"] = self.now - self._scored_at
        for backlog in self._backlogs:
            backlog.progress.read([model], self.now)

    def _compute(self) -> None:
        self.most_rows = max(self.most_rows, sum(len(request.texts) for request in self.queue))
        self._credit = self._credit % 1 + (self.scores_per_second if self.now < self.fault_at else 0)
        # as in a real gateway, small requests go between the large ones
        self.queue.sort(key=lambda request: (len(request.texts) * self.group_size > SMALL_REQUEST, request.arrives_at))
        for request in list(self.queue):
            is_ready = not request.texts[0].startswith("stuck") and self.now >= request.starts_at
            while is_ready and self._credit >= 1 and request.finished_rows < len(request.texts):
                text = request.texts[request.finished_rows]
                if self._scores[text] < self.group_size:
                    self._credit -= 1
                    self._scored_at = self.now
                    self._scores[text] += 1
                request.finished_rows += self._scores[text] == self.group_size
            is_late = self.now >= max(request.deadline, self._scored_at + request.stall_timeout)
            has_failed = not is_ready and self.now >= request.starts_at + ATTEMPTS_SECONDS
            if request.finished_rows == len(request.texts) or is_late or has_failed:
                items = [
                    {"results": self._results(text, "internal" if has_failed else self.fault)} for text in request.texts
                ]
                request.reply.set_result(Reply(200, {}, json.dumps(answer_of(items)).encode()))
                self.queue.remove(request)
            elif self.now >= request.arrives_at + self.proxy_timeout:
                request.reply.set_result(Reply(504, {}, b"<html>"))
                self.queue.remove(request)

    def _results(self, text: str, status: str) -> list[dict[str, Any]]:
        return [scored("a")] * self._scores[text] + [failed(status)] * (self.group_size - self._scores[text])

    def _resume(self, steps: Steps[Any], reply: Any) -> None:
        self._calls[steps] = math.inf
        try:
            step = steps.send(reply)
        except (StopIteration, UnavailableError) as end:
            del self._calls[steps]
            for status in [each[-1].status for each in end.value] if isinstance(end, StopIteration) else ["error"]:
                self.ends.setdefault(status, []).append(self.now)
            return

        if not isinstance(step, Send):
            self._calls[steps] = self.now + step.seconds if isinstance(step, Pause) else step
        elif self.fault == "error":
            self._resume(steps, Lost("ConnectError"))
        elif self.refusal:
            self._resume(steps, self.refusal)
        elif len(json.loads(step.body or "")["items"]) > self.max_rows:
            self._resume(steps, TOO_LATE)
        else:
            texts = [item["prompt"] for item in json.loads(step.body or "")["items"]]
            deadline = self.now + float(step.headers["x-assay-timeout"])
            arrives_at = self.now + (self.network.random() if self.network else 0)
            stall_timeout = float(step.headers["x-assay-stall-timeout"])
            self.queue.append(Request(texts, deadline, self.now + self.latency, arrives_at, stall_timeout))
            self._calls[steps] = self.queue[-1].reply


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    cluster = Cluster()
    monkeypatch.setattr("assay_reward.backlog.time", cluster)
    # pauses are random, and a rare sequence of them misses a bound of these tests
    monkeypatch.setattr(Patience.__init__, "__defaults__", (time.monotonic, random.Random(1).random))
    return cluster


def limited(headers: dict[str, str]) -> Reply:
    return Reply(429, headers, b'{"error": {"code": "limited", "path": "", "message": "a limit"}}')


def worker(urls: str = "a") -> Backlog:
    return Backlog(Gateways(urls.split(), {}, {}, TIMEOUT), 100)


@pytest.mark.parametrize(
    ("workers", "calls", "rows", "speed"),
    [(1, 64, 256, 10), (8, 16, 64, 5), (1, 300, 1, 0.2), (1, 16, 64, 0.5), (1, 3, 64, 0.05), (64, 1, 64, 2)],
)
def test_a_step_of_several_timeouts_gets_all_scores_at_full_speed(
    cluster: Cluster, workers: int, calls: int, rows: int, speed: float
) -> None:
    cluster.scores_per_second = speed
    for _ in range(workers):
        cluster.start(worker(), calls, rows)
    cluster.run()
    assert cluster.ends.keys() == {"ok"}
    assert cluster.now <= 1.05 * workers * calls * rows / speed
    assert cluster.most_rows <= MAX_WINDOW


@pytest.mark.parametrize("latency", [200, 550])
@pytest.mark.parametrize("gap", [0, 30])
def test_slow_answers_of_an_idle_cluster_cost_no_score_and_no_time(cluster: Cluster, latency: int, gap: int) -> None:
    cluster.scores_per_second = 10_000
    cluster.latency = latency
    backlog = worker("a b")
    for number in range(60):
        cluster.run(until=1 + number * gap)
        cluster.start(backlog, 1)
    cluster.run()
    assert cluster.ends.keys() == {"ok"}
    assert cluster.now == 1 + 59 * gap + latency


@pytest.mark.parametrize(("workers", "speed"), [(1, 0.3), (1, 0.9), (1, 1.5), (8, 5), (8, 10)])
def test_new_calls_that_replace_finished_ones_starve_nobody(cluster: Cluster, workers: int, speed: float) -> None:
    cluster.scores_per_second = speed
    backlogs = [worker() for _ in range(workers)]
    for second in range(1, 4 * TIMEOUT):
        for backlog in backlogs:
            cluster.start(backlog, 16 - len(backlog._turns))
        cluster.run(until=second)
    cluster.run()
    assert cluster.ends.keys() == {"ok"}


def test_the_oldest_call_may_arrive_last(cluster: Cluster) -> None:
    cluster.scores_per_second = 0.5
    cluster.start(worker(), 16)
    cluster.queue.reverse()
    cluster.run()
    assert cluster.ends.keys() == {"ok"}


def test_the_oldest_call_may_arrive_behind_another_worker(cluster: Cluster) -> None:
    cluster.scores_per_second = 0.5
    cluster.start(worker(), 5)
    cluster.start(worker(), 1)
    cluster.queue.append(cluster.queue.pop(0))
    cluster.run()
    assert cluster.ends.keys() == {"ok"}


@pytest.mark.parametrize("urls", ["a", "a b"])
@pytest.mark.parametrize("group_seconds", [150, 250, 400, 550, 900])
def test_one_group_may_take_most_of_the_timeout(cluster: Cluster, urls: str, group_seconds: int) -> None:
    cluster.group_size = 64
    cluster.scores_per_second = 64 / group_seconds
    for seed in range(4):
        cluster.now = 0
        cluster.network = random.Random(seed)
        cluster.start(worker(urls), 6, rows=1)
        cluster.run()
        assert cluster.ends.keys() == {"ok"}, seed
        assert cluster.now <= 1.05 * 6 * group_seconds, seed


def test_a_fleet_gets_its_work_at_once_also_after_a_long_pause(cluster: Cluster) -> None:
    backlog = worker()
    cluster.scores_per_second = 1024
    for begin in (0, 3 * TIMEOUT):
        cluster.run(until=begin)
        cluster.start(backlog, 16)
        cluster.run()
    assert cluster.ends == {"ok": [1] * 1024 + [3 * TIMEOUT + 1] * 1024}


@pytest.mark.parametrize(
    ("fault", "fault_at"), [("error", 0), *itertools.product(["unavailable", "deadline_exceeded"], [0, 700])]
)
def test_an_outage_fails_the_whole_step_after_one_timeout(cluster: Cluster, fault: str, fault_at: int) -> None:
    cluster.fault = fault
    cluster.fault_at = fault_at
    backlog = worker()
    cluster.start(backlog, 200)
    cluster.run()
    assert cluster.ends.keys() - {"ok"} == {fault}
    assert min(cluster.ends[fault]) - fault_at >= 0.95 * TIMEOUT
    assert cluster.now - fault_at <= TIMEOUT + 5

    cluster.ends.clear()
    cluster.fault = "unavailable"
    cluster.fault_at = math.inf
    cluster.start(backlog, 2)
    cluster.run()
    assert cluster.ends.keys() == {"ok"}


@pytest.mark.parametrize("refusal", [TOO_LATE, Reply(429, {"retry-after": "1"}, b"")])
def test_expired_rows_keep_their_status_if_their_retry_is_refused(cluster: Cluster, refusal: Reply) -> None:
    cluster.fault_at = 0
    cluster.start(worker(), 16)
    cluster.refusal = refusal
    cluster.run()
    assert cluster.ends.keys() == {"deadline_exceeded"}


@pytest.mark.parametrize("seconds", [5, 500])
@pytest.mark.parametrize("refusal", [TOO_LATE, Reply(429, {"retry-after": "200"}, b"")])
def test_a_step_regains_its_speed_after_refusals(cluster: Cluster, refusal: Reply, seconds: int) -> None:
    cluster.scores_per_second = 10_000
    cluster.latency = 10
    cluster.refusal = refusal
    cluster.start(worker(), 16)
    cluster.run(until=seconds)
    cluster.refusal = None
    cluster.run()
    assert cluster.ends.keys() == {"ok"}
    assert cluster.now <= seconds + float(refusal.headers.get("retry-after", 0)) + 12 * cluster.latency


def test_a_step_gets_all_scores_if_only_single_rows_are_ever_accepted(cluster: Cluster) -> None:
    cluster.max_rows = 1
    cluster.start(worker(), 4, rows=16)
    cluster.run()
    assert cluster.ends.keys() == {"ok"}


@pytest.mark.parametrize(("fault_at", "status"), [(0, "unavailable"), (math.inf, "ok")])
def test_a_proxy_with_a_short_timeout_changes_no_status(cluster: Cluster, fault_at: float, status: str) -> None:
    cluster.proxy_timeout = 60
    cluster.scores_per_second = 1
    cluster.fault = "unavailable"
    cluster.fault_at = fault_at
    cluster.start(worker(), 16)
    cluster.run()
    assert cluster.ends.keys() == {status}


def test_a_step_outlasts_a_shorter_outage(cluster: Cluster) -> None:
    cluster.fault = "unavailable"
    cluster.fault_at = 0
    cluster.start(worker(), 16)
    cluster.run(until=TIMEOUT - 30)
    cluster.fault_at = math.inf
    cluster.run()
    assert cluster.ends.keys() == {"ok"}


@pytest.mark.parametrize("urls", ["a", "a b"])
@pytest.mark.parametrize("restart_at", [100, 590, 1500])
def test_a_restart_in_a_long_step_costs_no_score(cluster: Cluster, urls: str, restart_at: int) -> None:
    cluster.scores_per_second = 1
    for _ in range(32):
        cluster.start(worker(urls), 1)
    cluster.run(until=restart_at)
    cluster.restart(30)
    cluster.run()
    assert cluster.ends.keys() == {"ok"}


def test_a_step_behind_a_proxy_may_exceed_ten_timeouts(cluster: Cluster) -> None:
    cluster.proxy_timeout = 60
    cluster.scores_per_second = 0.01
    cluster.start(worker(), 80, rows=1)
    cluster.run()
    assert cluster.ends.keys() == {"ok"}


def test_a_call_returns_in_time_for_its_place_under_a_rate(cluster: Cluster) -> None:
    cluster.refusal = limited({"retry-after": "900"})
    cluster.start(worker(), 1, rows=1)
    cluster.refusal = None
    cluster.run()
    assert cluster.ends == {"ok": [pytest.approx(901, abs=1)]}


def test_the_scores_of_another_key_do_not_prolong_the_wait_for_a_budget(cluster: Cluster) -> None:
    cluster.scores_per_second = 0.5
    cluster.start(worker(), 16)
    cluster.refusal = limited({"retry-after": "9000", "x-assay-budget-reset-seconds": "8999"})
    cluster.start(Backlog(Gateways(["a"], {}, {}, TIMEOUT, is_for_trainer=True), 100), 1)
    cluster.run(until=TIMEOUT + 2)
    assert max(cluster.ends["error"]) >= TIMEOUT


def test_the_scores_of_another_key_do_not_prolong_the_wait_of_a_pinned_key(cluster: Cluster) -> None:
    cluster.scores_per_second = 0.5
    cluster.start(worker(), 16)
    cluster.refusal = OTHER_WEIGHTS
    cluster.start(Backlog(Gateways(["a"], {}, {}, TIMEOUT, is_for_trainer=True), 10), 1, rows=1)
    cluster.run(until=2 * TIMEOUT)
    assert cluster.ends["error"] == [pytest.approx(TIMEOUT, rel=0.1)]


@pytest.mark.parametrize("refused_at", [0, 2 * TIMEOUT])
def test_a_pinned_key_goes_on_if_its_weights_return_within_a_timeout(cluster: Cluster, refused_at: int) -> None:
    cluster.scores_per_second = 0.04
    cluster.start(worker(), 1)
    cluster.run(until=refused_at + 1)
    cluster.refusal = OTHER_WEIGHTS
    cluster.restart(TIMEOUT // 2)
    cluster.refusal = None
    cluster.run()
    assert cluster.ends.keys() == {"ok"}


@pytest.mark.parametrize(
    ("urls", "latency", "speed", "seconds_to_recover"),
    [("a", 30, 100, 0), ("a b", 15, 100, 0), ("a", 0, 0.5, TIMEOUT)],
)
def test_a_steady_flow_gets_scores_again_after_a_long_outage(
    cluster: Cluster, urls: str, latency: int, speed: float, seconds_to_recover: int
) -> None:
    cluster.scores_per_second = speed
    cluster.latency = latency
    cluster.group_size = 8
    outage_end = 1500
    backlog = worker(urls)
    for start in range(1, 2400, 10):
        cluster.fault_at = 0 if start <= outage_end else math.inf
        cluster.run(until=start)
        cluster.start(backlog, 1, rows=1)
    cluster.run()
    assert max(cluster.ends.get("deadline_exceeded", [0])) <= outage_end + seconds_to_recover + 2 * latency


@pytest.mark.parametrize("proxy_timeout", [60, math.inf])
def test_a_stuck_row_in_a_steady_flow_ends_and_delays_no_other(cluster: Cluster, proxy_timeout: float) -> None:
    cluster.proxy_timeout = proxy_timeout
    cluster.latency = 5
    backlog = worker()
    cluster.start(backlog, 1, rows=1, text="stuck")
    starts = range(1, 12 * TIMEOUT, 10)
    for start in starts:
        cluster.run(until=start)
        cluster.start(backlog, 1, rows=1)
    cluster.run()

    assert cluster.ends.pop("ok") == [start + cluster.latency for start in starts]
    [[end]] = cluster.ends.values()
    assert end <= 10.1 * TIMEOUT


@pytest.mark.parametrize("function", [RewardFunction, AsyncRewardFunction])
def test_a_batch_ends_with_its_first_timeout(gateway: Gateway, function: Any) -> None:
    gateway.score = lambda _: failed("unavailable")
    gateway.models[0]["replicas_ready"] = 0
    prompts = list(map(str, range(8000)))
    # on a busy machine, the gateway may not even answer in time
    with pytest.raises((MissingScoreError, UnavailableError)):
        asyncio.run(function(gateway.url, timeout=1)(prompts=prompts, completions=prompts))
    assert '"7999"' not in json.dumps(gateway.calls)


def test_a_large_batch_gets_its_fallback_rewards_after_one_timeout(gateway: Gateway) -> None:
    gateway.score = lambda _: failed("unavailable")
    gateway.models[0]["replicas_ready"] = 0
    prompts = list(map(str, range(8000)))
    reward = RewardFunction(gateway.url, timeout=4, missing=-9, on_outage="substitute")
    assert set(reward(prompts=prompts, completions=prompts)) == {-9}
    assert '"7999"' not in json.dumps(gateway.calls)


def test_a_call_waits_for_its_budget_while_the_admitted_ones_get_scores(cluster: Cluster) -> None:
    cluster.scores_per_second = 0.05
    backlog = Backlog(Gateways(["a"], {}, {}, TIMEOUT, is_for_trainer=True), 100)
    cluster.start(backlog, 1)
    cluster.refusal = limited({"retry-after": "9000", "x-assay-budget-reset-seconds": "8999"})
    cluster.start(backlog, 1)
    cluster.run(until=2 * TIMEOUT)
    cluster.refusal = None
    cluster.run()
    assert cluster.ends.keys() == {"ok"}


def test_a_full_queue_does_not_flood_the_log(gateway: Gateway, caplog: pytest.LogCaptureFixture) -> None:
    gateway.faults.extend([refuse(429, "queue_full", retry_after="0")] * 2)
    assert RewardFunction(gateway.url)(prompts=["a"], completions=["b"])
    assert "429" not in caplog.text


def test_the_error_names_a_proxy_that_cuts_off_every_request(gateway: Gateway) -> None:
    def cut_off(handler: Handler) -> None:
        # as a real gateway, this one answers first if the call has less time left than the proxy allows
        if float(handler.headers["x-assay-timeout"]) > 2:
            time.sleep(0.5)
            handler.answer(504, b"<html>")
        else:
            handler.answer(200, answer_of([{"results": [failed("deadline_exceeded")]}]))

    gateway.models[0]["seconds_since_score"] = None
    gateway.faults.extend([cut_off] * 100)
    with pytest.raises(AssayError, match=r"requests were cut off after about .* s: if a proxy"):
        RewardFunction(gateway.url, timeout=6)(prompts=["a"], completions=["b"])


def test_the_error_names_no_proxy_if_a_later_request_has_lasted_longer(gateway: Gateway) -> None:
    def restart(handler: Handler) -> None:
        time.sleep(0.3)
        handler.answer(502, b"<html>")

    def answer_late(handler: Handler) -> None:
        time.sleep(float(handler.headers["x-assay-timeout"]))
        handler.answer(200, answer_of([{"results": [failed("deadline_exceeded")]}]))

    gateway.models[0]["seconds_since_score"] = None
    gateway.faults.extend([restart, restart, *[answer_late] * 10])
    with pytest.raises(AssayError) as error:
        RewardFunction(gateway.url, timeout=6)(prompts=["a"], completions=["b"])
    assert "proxy" not in str(error.value)
