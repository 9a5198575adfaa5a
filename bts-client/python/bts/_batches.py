"""The batches that `Executor.map` forms from short calls. Their size follows the rule of bts-client/src/tasks/map/batches.rs."""

import functools
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from . import _pickles
from ._child import BATCH_TIME, Declined
from ._pickles import Batch, Call

# The seconds that a batch should take: several round trips between distant sites.
_TARGET_TIME = 0.3
_CALLS_MAX = 1024
# The limit on the arguments of a batch, and on its outcomes. One call may exceed it.
_BYTES_MAX = 256 * 1024


@dataclass
class Mapped:
    """The function of one map. Consecutive calls of this object may share a task."""

    function: Callable[..., Any]
    batch_size: int = 1

    def __call__(self, *args: Any) -> list[Any]:
        """Return the result in a list. The iterator empties the list, so that the future does not keep the result alive."""
        return [self.function(*args)]

    def alone(self, args: tuple[Any, ...]) -> Call:
        """Return an equivalent call that gets a task of its own."""
        return Batch([(self.function, args, {})]), (), {}

    def pack(self, arguments: list[tuple[Any, ...]]) -> Call:
        """Return a call that makes the first of these calls, and as many others as the limits allow. See `_run` for its result."""
        count = _pickles.count_fitting(arguments, _BYTES_MAX)
        calls: list[Call] = [(self.function, args, {}) for args in arguments[:count]]
        return Batch(calls, functools.partial(_run, calls)), (), {}

    def adapt_size(self, planned: int, ran: int, seconds: float) -> None:
        """Learn from a batch that has run this many of its calls."""
        fitting = int(ran * _TARGET_TIME / max(seconds, 1e-6))
        grown = ran if ran < planned else max(self.batch_size, 4 * ran)
        self.batch_size = max(min(fitting, grown, _CALLS_MAX), 1)


def _run(calls: list[Call]) -> tuple[list[bytes], float]:
    """Make calls in a worker until a limit is reached. Return their outcomes, and the seconds that they took."""
    outcomes: list[bytes] = []
    size = 0
    began = time.monotonic()
    for call in calls:
        try:
            outcomes.append(_pickles.outcome_of(Batch([call])))
        except Declined:
            # Declining the whole task would repeat the calls that have ended.
            if outcomes:
                break
            raise
        size += len(outcomes[-1])
        if size > _BYTES_MAX or time.monotonic() - began > BATCH_TIME:
            break
    return outcomes, time.monotonic() - began
