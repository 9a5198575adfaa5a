"""Converts tuples with nested fields, and calls the function of `Space.work`. The worker's loop is in Rust."""

import asyncio
import concurrent.futures
import contextlib
import inspect
import json
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Literal, NamedTuple

from . import _native
from ._child import Declined, GiveUp, RetryAfter, _storable, traceback_of
from ._values import Field, Nested, Pattern, Tuple, found, items

Handler = Callable[[Tuple], Any]
"""Takes a tuple. Returns the new tuples or None, or an awaitable of these."""

_log = logging.getLogger("bts")
_NESTED = {list, dict, type(None)}
_encode = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, allow_nan=False).encode
# The seconds between two checks whether a coroutine must be cancelled.
_STOP_INTERVAL = 0.05


class ClaimInfo(NamedTuple):
    """A tuple that no worker gets now. The times are seconds, and rely on the holder's clock."""

    tuple: Tuple
    state: Literal["held", "delayed", "committing", "dead"]
    holder: str
    """The client that holds the claim, or that has delayed the tuple or given up on it."""
    deliveries: int | None
    age: float | None
    due_in: float | None
    reason: str | None


class Removal(NamedTuple):
    """How many items a call has removed, and how many matching items it had to leave."""

    removed: int
    left: int


def fields(values: Iterable[Nested]) -> list[Field]:
    """Return the stored form of a tuple, in which lists, dicts and None are JSON text."""
    return [_encode(it) if type(it) in _NESTED else it for it in items(values)]  # type: ignore[misc]


class Template:
    """The stored form of a template, and the conversion of its matches."""

    def __init__(self, patterns: Sequence[Pattern]) -> None:
        self.stored: list[Pattern] = items(patterns)
        self._nested = [index for index, it in enumerate(self.stored) if it is list or it is dict or type(it) in _NESTED]
        for index in self._nested:
            pattern = self.stored[index]
            self.stored[index] = str if isinstance(pattern, type) else _encode(pattern)

    def found(self, native: dict[str, Any]) -> Tuple:
        for index in self._nested:
            # Replicas match any text. Raising here would lose a tuple that is already taken.
            with contextlib.suppress(ValueError, TypeError, RecursionError):
                if type(value := json.loads(native["value"][index])) in _NESTED:
                    native["value"][index] = value
        return found(native)

    def maybe(self, native: Any) -> Tuple | None:
        return None if native is None else self.found(native)


def handler(function: Handler, template: Template, loop: asyncio.AbstractEventLoop | None) -> Callable[[Any, _native.Delivery], object]:
    """Return the function that src/worker.rs calls on the thread of a slot. Coroutines run in `loop`, or else in that thread."""
    if not callable(function):
        raise TypeError(f"{function!r} is not a function")

    def handle(native: Any, delivery: _native.Delivery) -> object:
        try:
            new = function(template.found(native))
            if type(new) is not list and inspect.isawaitable(new):
                running = _until_stopped(new, delivery)
                new = asyncio.run_coroutine_threadsafe(running, loop).result() if loop else asyncio.run(running)
                if isinstance(new, SystemExit):
                    raise new
            if type(new) is tuple and new and not isinstance(new[0], (list, tuple)):
                raise TypeError(f"the function must return a list of tuples, not one tuple: write [{new!r:.100}]")
            return [] if new is None else [fields(it) for it in items(new, is_ordered=False)]
        except Declined as declined:
            return "declined", _storable(str(declined)), None
        except GiveUp as error:
            return "gave up", _storable(str(error)), None
        except (asyncio.CancelledError, concurrent.futures.CancelledError):
            return "failed", "cancelled", None
        except BaseException as error:
            text = traceback_of(error)
            _log.warning("the function of a worker failed:\n%s", _native.escape(text))
            return "failed", text, error.seconds if isinstance(error, RetryAfter) else None

    return handle


async def _until_stopped(awaitable: Awaitable[Any], delivery: _native.Delivery) -> Any:
    async def without_exit() -> Any:
        # asyncio would end the whole event loop, and the tuple would return without a failure.
        try:
            return await awaitable
        except SystemExit as error:
            return error

    task = asyncio.ensure_future(without_exit())
    while not task.done() and not delivery.is_stopped():
        await asyncio.wait([task], timeout=_STOP_INTERVAL)
    task.cancel()
    return await task
