"""The futures of an executor: a full `Future` for `submit`, and a lightweight `MappedCall` for each call of a map."""

import asyncio
import concurrent.futures
import contextlib
import threading
from concurrent.futures import CancelledError, InvalidStateError
from typing import Any

from . import _native
from ._calls import wait

Sent = tuple[_native.Feed, int]
"""The feed and the index of a call, from when the call is sent until it has finished. Guarded by the executor's lock."""


class Future(concurrent.futures.Future[Any]):
    """A future that can stay pending while its call is queued, because only the cluster knows whether a worker has the call."""

    def __init__(self, lock: threading.Condition) -> None:
        super().__init__()
        self.sent: Sent | None = None
        self.is_unwanted = False
        self._lock = lock
        self._withdrawal: _native.Call | None = None
        # Otherwise `wait` and `as_completed` would not notice a cancellation.
        self.add_done_callback(lambda future: future.cancelled() and future.set_running_or_notify_cancel())

    def cancel(self) -> bool:
        with self._lock:
            self.withdraw()
            is_sent, withdrawal, self._withdrawal = self.sent is not None, self._withdrawal, None
        if is_sent and not (withdrawal and _may_block() and wait(withdrawal)):
            return self.cancelled()
        return super().cancel()

    def running(self) -> bool:
        return super().running() or (not self.done() and (sent := self.sent) is not None and _may_block() and wait(sent[0].has_begun(sent[1])))

    def withdraw(self) -> None:
        """Start to withdraw the call from the queue. The caller holds the lock."""
        if not (self.is_unwanted or super().running() or self.done()):
            self.is_unwanted = True
            self._withdrawal = self.sent[0].withdraw(self.sent[1]) if self.sent else None

    def complete(self, value: Any, error: BaseException | None) -> None:
        with contextlib.suppress(InvalidStateError):
            self.set_result(value) if error is None else self.set_exception(error)

    def complete_as_withdrawn(self) -> None:
        super().cancel()


class MappedCall:
    """A lightweight future for one call of a map. The overhead of a `Future` would exceed the run time of a short call."""

    __slots__ = "sent", "is_unwanted", "outcome"

    def __init__(self, error: BaseException | None = None) -> None:
        self.sent: Sent | None = None
        self.is_unwanted = False
        self.outcome: tuple[Any, BaseException | None] | None = (None, error) if error else None

    def withdraw(self) -> None:
        """Start to withdraw the call from the queue. The caller holds the lock."""
        if not (self.is_unwanted or self.outcome):
            self.is_unwanted = True
            self.sent[0].withdraw(self.sent[1]) if self.sent else self.complete_as_withdrawn()

    def complete(self, value: Any, error: BaseException | None) -> None:
        self.outcome = self.outcome or (value, error)

    def complete_as_withdrawn(self) -> None:
        self.complete(None, CancelledError())

    def take(self) -> Any:
        """Return the result or raise the exception, and keep no reference to either."""
        assert self.outcome
        (value, error), self.outcome = self.outcome, (None, None)
        if error is None:
            return value
        try:
            raise error
        finally:
            del error


def _may_block() -> bool:
    """asyncio cancels futures in its event loop, which must not wait for the cluster."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return True
    return False
