"""Clients that never retry, and compare each score with those of the checkpoints, bit for bit."""
import http.client
import itertools
import json
import select
import ssl
import threading
import time
from collections import Counter
from dataclasses import dataclass

from checkpoints import ROWS, Scores
from commands import until

PAUSE_SECONDS = 0.2
MAX_REQUEST_SECONDS = 120


@dataclass(frozen=True)
class Client:
    """A client of one model at a release's Service."""

    host: str
    key: str
    scores: Scores
    tls: ssl.SSLContext | None
    model: str = "demo"
    # like the usual HTTP libraries, notice that the server has closed an idle connection
    checks_connection: bool = True

    def connect(self) -> http.client.HTTPConnection:
        if self.tls:
            return http.client.HTTPSConnection(self.host, 7600, timeout=MAX_REQUEST_SECONDS, context=self.tls)
        return http.client.HTTPConnection(self.host, 7600, timeout=MAX_REQUEST_SECONDS)

    def ask(self, connection: http.client.HTTPConnection, row: int) -> str:
        """Scores a row. Returns the name of the checkpoint with these scores, or what went wrong.

        "unavailable" is a refusal of the request, or of its conversations if the weights changed while they waited.
        """
        if self.checks_connection and connection.sock and select.select([connection.sock], [], [], 0)[0]:
            connection.close()

        request = json.dumps({"options": {"model": self.model}, "items": [ROWS[row]]})
        headers = {"content-type": "application/json", "authorization": f"Bearer {self.key}"}
        try:
            connection.request("POST", "/assay/v1/score", request, headers)
            response = connection.getresponse()
            body = response.read()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            return repr(error)

        if response.status != 200:
            return "unavailable" if response.status == 503 else str(response.status)
        results = json.loads(body)["items"][0]["results"]
        if all(result["status"] == "unavailable" for result in results):
            return "unavailable"
        scores = [result.get("score") for result in results]
        return next((name for name, known in self.scores.items() if known[row] == scores), f"wrong: {body!r}")

    def ask_once(self, row: int = 0) -> str:
        """Scores a row over a new connection."""
        connection = self.connect()
        outcome = self.ask(connection, row)
        connection.close()
        return outcome

    def outcomes(self) -> set[str]:
        """Scores all rows over new connections, which reach all gateways."""
        return {self.ask_once(row) for row in range(len(ROWS))}


class Load:
    """Sends requests for the duration of a `with` block: over one connection, and over a new one for each request.

    At the end, exactly the expected outcomes must have occurred.
    """

    def __init__(self, client: Client, *expected: str) -> None:
        self.client = client
        self.expected = set(expected)
        self.outcomes: list[str] = []
        self.stopped = threading.Event()
        self.threads = [threading.Thread(target=self.send, args=(keeps,), daemon=True) for keeps in (True, False)]

    def __enter__(self) -> "Load":
        for thread in self.threads:
            thread.start()
        self.wait_for_more()
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        if error:
            self.stopped.set()
            print("outcomes of the load:", Counter(self.outcomes))
            return

        self.wait_for_more()
        assert all(thread.is_alive() for thread in self.threads)
        self.stopped.set()
        for thread in self.threads:
            thread.join()
        print("outcomes of the load:", Counter(self.outcomes))
        assert set(self.outcomes) == self.expected, f"expected {self.expected}, got {Counter(self.outcomes)}"

    def wait_for_more(self) -> None:
        """Waits for some more responses."""
        count = len(self.outcomes) + 4
        until(lambda: len(self.outcomes) >= count)

    def send(self, keeps_connection: bool) -> None:
        connection = self.client.connect()
        for row in itertools.cycle(range(len(ROWS))):
            if self.stopped.is_set():
                break
            self.outcomes.append(self.client.ask(connection, row) if keeps_connection else self.client.ask_once(row))
            time.sleep(PAUSE_SECONDS)
        connection.close()
