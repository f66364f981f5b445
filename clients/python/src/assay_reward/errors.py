"""The exceptions of this package."""

from __future__ import annotations


class AssayError(Exception):
    """Base class of all errors. They can be pickled, for process pools and Ray, and compared by their contents."""

    def __eq__(self, other: object) -> bool:
        return (
            type(self) is type(other)
            and isinstance(other, AssayError)
            and vars(self) == vars(other)
            and self.args == other.args
        )

    def __hash__(self) -> int:
        return hash((type(self), self.args))


class RefusedError(AssayError):
    """The gateway refuses the request, and a retry would not help: an invalid option, an unknown model or key."""

    # unpickling calls this with the message only, and then sets the attributes
    def __init__(self, message: str, *, status: int = 0, code: str = "", path: str = "", request_id: str = "") -> None:
        super().__init__(message)
        self.status = status
        """The HTTP status."""
        self.code = code
        """The error code, such as `unknown_model` or `bad_request`; empty if the response has none."""
        self.path = path
        """The field that is wrong, such as `options.max_length`."""
        self.request_id = request_id
        """The id of the request in the gateway's logs."""


class UnavailableError(AssayError):
    """No gateway has responded before the deadline: all were down or full, or a budget is spent."""


class MissingScoreError(AssayError):
    """A score is needed, but the conversation has none. The message has the reason."""


class FingerprintError(AssayError):
    """Scores of one run come from different weights or numerics, and cannot be compared."""


class ServerError(AssayError):
    """A server of `serve` cannot start, or has ended. The message has the server's own error."""
