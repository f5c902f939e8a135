"""The errors of calls. A mistake in the arguments is a `ValueError` or `TypeError` instead, and nothing is sent."""

from dataclasses import dataclass, field
from typing import Any, Self

from ._codes import Code

# With these, a proxy redirects or refuses a request before passing it on. Its other statuses prove nothing.
NOT_PASSED_ON = {301, 302, 307, 308, *range(400, 408), *range(410, 418), 421, 422, 426, 431}
# With these, it has no route to a gateway.
NO_ROUTE = {301, 302, 303, 307, 308, 404, 405, 410, 421}


@dataclass(frozen=True)
class Problem:
    """A problem document, or what is known about the answer of a proxy, which has no `code`."""

    status: int
    detail: str
    retry: bool
    """True if the same request may succeed later."""
    outcome: str
    """`unknown`, `not-applied` or `settled`. The class of the error also covers earlier attempts."""
    code: str = ""
    reason: str = ""
    trace_id: str = ""
    current_version: int | None = None
    errors: list[dict[str, str]] = field(default_factory=list)
    """The `pointer` and `detail` of each place in the body that breaks its schema."""
    time: str | None = None
    """With `history-changed`: the events up to this time have survived."""
    resume: str | None = None
    """With `history-changed`: the cursor to continue with."""
    retry_after: float = 0
    forgotten: list[str] = field(default_factory=list)
    """With `history-changed`: the kinds in which the reader may have missed deletions that are now forgotten."""

    @classmethod
    def of(cls, status: int, document: Any, retry_after: float = 0) -> Self:
        known = document if isinstance(document, dict) else {}
        errors, forgotten = known.get("errors"), known.get("forgotten")
        return cls(
            status=status,
            detail=str(known.get("detail", "the answer does not come from a gateway's API; check the client's URL and any proxy")),
            retry=known.get("retry", status >= 500 or status in (408, 425, 429)) is True,
            outcome=str(known.get("outcome", "not-applied" if status in NOT_PASSED_ON else "unknown")),
            code=str(known.get("code", "")),
            reason=str(known.get("reason", "")),
            trace_id=str(known.get("traceId", "")),
            current_version=known.get("currentVersion"),
            errors=[error for error in errors if isinstance(error, dict)] if isinstance(errors, list) else [],
            time=known.get("time"),
            resume=known.get("resume"),
            retry_after=retry_after,
            forgotten=[str(kind) for kind in forgotten] if isinstance(forgotten, list) else [],
        )

    def __str__(self) -> str:
        head = " ".join(filter(None, [str(self.status), self.code, self.reason and f"({self.reason})"]))
        return f"{head}: {self.detail}" + "".join(f"; at {error.get('pointer')!r}: {error.get('detail')}" for error in self.errors)


class Error(Exception):
    """The base of all errors. After all but `UnknownOutcome`, the call has changed nothing."""

    is_retryable: bool = False
    """True if the same call may succeed later, and false if the request, the program or its settings must change."""
    # True if a stream that has worked waits for this to pass, as it does for a proxy that has lost its route.
    _may_pass = False


class Rejected(Error):
    """The kind has rejected the command. `reason` is its own code."""

    def __init__(self, problem: Problem) -> None:
        super().__init__(problem)
        self.problem, self.reason = problem, problem.reason


class Refused(Error):
    """The cluster or a proxy has refused the request. `code` says why."""

    def __init__(self, problem: Problem) -> None:
        super().__init__(problem)
        self.problem, self.code = problem, problem.code

    @property
    def is_absent(self) -> bool:
        """True if the entity does not exist, or is deleted."""
        return _is_absent(self.problem)


class NotFound(Refused):
    """The entity does not exist, or is deleted."""


class Conflict(Refused):
    """The entity does not meet `if_version` or `if_exists`. Read it again before you decide on another command."""


class Unavailable(Error):
    """No gateway has answered before the deadline. Try later, unless it is `Misconfigured` or `ClientClosed`."""

    is_retryable = True


class TemporarilyRefused(Refused, Unavailable):
    """Until the deadline, the cluster or a proxy has only asked to try later, for example because it is overloaded or has no nodes."""

    is_retryable = True


class Misconfigured(Unavailable):
    """No URL leads to a gateway whose certificate the client trusts, and whose answers it can read."""

    is_retryable = False


class ClientClosed(Unavailable):
    """The client was closed before the call ended."""

    is_retryable = False


class UnknownOutcome(Error):
    """The command may have been applied. Send it again with `idempotency_key`, or with its sequence number if that is None."""

    is_retryable = True

    def __init__(self, idempotency_key: str | None, last: str) -> None:
        super().__init__(idempotency_key, last)
        self.idempotency_key = idempotency_key

    def __str__(self) -> str:
        remedy = f"the idempotency key {self.idempotency_key}" if self.idempotency_key else "the same sequence number"
        return f"the command may have been applied ({self.args[1]}); send it again with {remedy} to get its outcome"


@dataclass(frozen=True)
class Failure:
    """How an attempt has ended without a result."""

    message: str
    retry: bool = True
    is_unknown: bool = False
    problem: Problem | None = None
    is_astray: bool = False
    """The request has reached something that is no gateway, or cannot prove it."""
    is_closed: bool = False
    cause: BaseException | None = None

    @classmethod
    def of(cls, problem: Problem) -> Self:
        is_astray = not problem.code and problem.status in NO_ROUTE
        return cls(str(problem), problem.retry or is_astray, problem.outcome not in ("not-applied", "settled"), problem, is_astray)

    def error(self) -> Error:
        """The error of a call that has changed nothing."""
        error: Error
        if self.problem:
            error = _refusal(self.problem)
        elif self.is_closed:
            error = ClientClosed(self.message)
        elif self.is_astray or not self.retry:
            error = Misconfigured(self.message)
        else:
            error = Unavailable(self.message)
        error._may_pass = self.retry
        error.__cause__ = self.cause
        return error


def _refusal(problem: Problem) -> Error:
    if problem.code == Code.REJECTED:
        return Rejected(problem)
    if problem.code == Code.VERSION_MISMATCH:
        return Conflict(problem)
    if _is_absent(problem):
        return NotFound(problem)
    return TemporarilyRefused(problem) if problem.retry else Refused(problem)


def _is_absent(problem: Problem) -> bool:
    # The code alone also stands for an unknown path.
    return problem.code == Code.DELETED or (problem.code == Code.NOT_FOUND and not problem.detail.startswith("nothing is served"))
