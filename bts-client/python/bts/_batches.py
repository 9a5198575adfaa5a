"""The batches that `Executor.map` forms from short calls. Their size follows the rule of bts-client/src/tasks/map/batches.rs."""

import functools
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from . import _pickles
from ._child import Declined
from ._pickles import Batch, Call, Copy

# The seconds that a batch should take: several round trips between distant sites.
_TARGET_TIME = 0.3
# A batch ends after this many seconds, so that other workers can share its remaining calls.
BATCH_TIME = 1.0
_CALLS_MAX = 1024
# The limit on the arguments of a batch, and on its outcomes. One call may exceed it.
_BYTES_MAX = 256 * 1024


@dataclass
class Mapped:
    """Stands for the function of one map. Consecutive calls of this object may share a task. Each has a `Copy` as its argument."""

    batch_size: int = 1

    def __call__(self, copy: Copy) -> list[Any]:
        """Return the result in a list. The iterator empties the list, so that the future does not keep the result alive."""
        return [copy()]

    def alone(self, copy: Copy) -> Call:
        """Return an equivalent call that gets a task of its own."""
        return Batch([(copy, (), {})]), (), {}

    def pack(self, copies: list[Copy]) -> Call:
        """Return a call that makes the first of these calls, and as many others as the limits allow. See `_run` for its result."""
        calls: list[Call] = [(copy, (), {}) for copy in copies[: _count_fitting(copies)]]
        return Batch(calls, functools.partial(_run, calls)), (), {}

    def adapt_size(self, planned: int, ran: int, seconds: float) -> None:
        """Learn from a batch that has run this many of its calls."""
        fitting = int(ran * _TARGET_TIME / max(seconds, 1e-6))
        grown = ran if ran < planned else max(self.batch_size, 4 * ran)
        self.batch_size = max(min(fitting, grown, _CALLS_MAX), 1)


def _count_fitting(copies: list[Copy]) -> int:
    """Return the length of the longest prefix that adds at most `_BYTES_MAX` to the first call. A call that cannot be pickled stays alone."""
    parts = {id(part) for part in copies[0].parts}
    size = 0
    for count, copy in enumerate(copies):
        size += sum(len(part.data) for part in copy.parts if id(part) not in parts)
        parts.update(map(id, copy.parts))
        if size > _BYTES_MAX or copy.error is not None:
            return max(count, 1)
    return len(copies)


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
