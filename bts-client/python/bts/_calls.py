"""Waits for the operations of the native module, either by blocking a thread or in an event loop."""

import asyncio
import atexit
import functools
import itertools
import os
import weakref
from typing import Any

from . import _native

_numbers = itertools.count()
_event_loops: "weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Waiters]" = weakref.WeakKeyDictionary()


def runtime() -> _native.Runtime:
    return _runtime_of(os.getpid())


def wait(call: _native.Call) -> Any:
    try:
        return call.wait()
    except BaseException:
        # Cancel only after an exception: `cancel` releases the GIL, and a Ctrl-C in that time would lose a result.
        call.cancel()
        raise


async def wait_async(call: _native.Call) -> Any:
    loop, number = asyncio.get_running_loop(), next(_numbers)
    waiters = _event_loops.get(loop) or _event_loops.setdefault(loop, _Waiters(loop))
    try:
        while (result := call.poll(waiters.wakeups, number)) is None:
            waiters.futures[number] = loop.create_future()
            await waiters.futures[number]
        return result[0]
    finally:
        waiters.futures.pop(number, None)
        call.cancel()


class _Waiters:
    """The pending native calls of one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.wakeups = _native.Wakeups()
        self.futures: dict[int, asyncio.Future[None]] = {}
        loop.add_reader(self.wakeups.fileno(), self._wake)

    def _wake(self) -> None:
        for number in self.wakeups.take():
            if (future := self.futures.get(number)) and not future.done():
                future.set_result(None)
        self.wakeups.log_events()


@functools.lru_cache(maxsize=1)
def _runtime_of(process: int) -> _native.Runtime:
    return _native.Runtime()


@atexit.register
def _close_clients() -> None:
    # After Ctrl-C, a client may still have to put back a tuple.
    if _runtime_of.cache_info().currsize:
        wait(runtime().close_clients())
