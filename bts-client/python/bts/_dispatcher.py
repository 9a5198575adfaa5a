"""The thread of an executor. It keeps enough calls in the queue for all workers, and completes their futures."""

import asyncio
import contextlib
import logging
import math
import multiprocessing.util
import secrets
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import CancelledError, Future, InvalidStateError, TimeoutError
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass
from typing import Any

from . import _blocking, _native, _pickles, errors
from ._batches import Mapped
from ._calls import wait, wait_async
from ._values import Config, WorkerInfo
from ._workers import Processes, Supervisor

_log = logging.getLogger("bts")
# The seconds between two checks whether the main thread has ended. Python offers no public way to wait for that.
_INTERVAL = 0.1
# The seconds between two counts of the workers, and until a warning that there are none.
_COUNT_INTERVAL, _QUIET_TIME = 1.0, 5.0
# The seconds for which an executor that ends waits for the removal of its tasks.
_CLEAN_UP_TIME = 5.0
# Limits on the number of calls that callers should keep submitted for a shared queue, which workers may join at any time.
_CAPACITY_MIN, _CAPACITY_MAX = 32, 2048
# A call fails when it has killed its process this often.
_DEATHS_MAX = 3
# After this many bytes of copies, a map reads no more inputs until its calls are sent.
_COPIED_BYTES_MAX = 256 * 1024 * 1024


@dataclass
class Place:
    """The queue of an executor, and the clients whose pickles it accepts."""

    config: Config
    space: str
    name: str
    trust: list[str]
    is_shared: bool = True

    def queue(self, client: _blocking.Client) -> _native.Queue:
        return client.space(self.space)._native.without_timeout().queue(self.name, _DEATHS_MAX, 0, None, None, self.trust)

    def slots(self, workers: list[WorkerInfo]) -> int:
        return min(sum(it.slots for it in workers if it.queue == self.name), _CAPACITY_MAX)

    def capacity(self, client: _blocking.Client) -> int:
        return max(self.slots(client.space(self.space).workers()), _CAPACITY_MIN)


class _Future(Future[Any]):
    """A future that can stay pending while its call is in the queue, because only the cluster knows whether a worker has the call."""

    def __init__(self) -> None:
        super().__init__()
        self.sent: _native.Sent | None = None
        self.is_unwanted = False
        self.sending = threading.RLock()
        # Otherwise `wait` and `as_completed` would not notice.
        self.add_done_callback(lambda it: it.cancelled() and it.set_running_or_notify_cancel())

    def cancel(self) -> bool:
        withdrawal = self.withdraw()
        return (withdrawal is None or wait(withdrawal)) and super().cancel()

    def running(self) -> bool:
        return super().running() or (not self.done() and (sent := self.sent) is not None and wait(sent.has_begun()))

    def withdraw(self) -> _native.Call | None:
        with self.sending:
            if super().running() or self.done():
                return None
            self.is_unwanted = True
            return sent.withdraw() if (sent := self.sent) else None

    def cancel_with(self, member: Future[Any]) -> None:
        """Cancel this batch if one of its calls is cancelled. A map cancels only all its remaining calls."""
        if member.cancelled() and not self.is_unwanted:
            self.cancel()

    def complete(self, value: Any, error: BaseException | None) -> None:
        with contextlib.suppress(InvalidStateError):
            self.set_result(value) if error is None else self.set_exception(error)


# The calls in a batch, each with its future.
_Members = deque[tuple[_Future, _pickles.Copy]]


class Dispatcher:
    """The state of an executor. It outlives an executor that is garbage-collected before its calls have ended."""

    def __init__(self, place: Place, calls: _pickles.Calls, children: Processes, processes: int, calls_per_child: int | None) -> None:
        self.failure: str | None = None
        self._place, self._calls, self._children = place, calls, children
        self._processes = self._slots = processes
        self._calls_per_child = calls_per_child
        self._token = secrets.randbits(64)
        self._clients = [_blocking.connect(place.config)]
        # This checks the names.
        place.queue(self._clients[0])
        self._lock = threading.RLock()
        self._unsent: deque[tuple[_Future, _pickles.Call]] = deque()
        self._all_sent = threading.Condition(self._lock)
        self._sent: set[_Future] = set()
        self._owned: _native.Queue | None = None
        self._wake: Callable[[], object] = lambda: None
        self._thread: threading.Thread | None = None
        self._is_finishing = False
        self._is_cancelling = False

    def submit(self, call: _pickles.Call) -> Future[Any]:
        with self._lock:
            if self._is_finishing or not threading.main_thread().is_alive():
                raise RuntimeError("cannot schedule new futures after shutdown")
            try:
                self._thread = self._thread or (None if self.failure else self._start())
            except RuntimeError as error:
                self.failure = str(error)
            if self.failure:
                raise BrokenProcessPool(f"the executor has stopped: {self.failure}")
            future = _Future()
            # A local process is idle, so the call has begun.
            if len(self._unsent) + len(self._sent) < self._processes and not self._place.is_shared:
                future.set_running_or_notify_cancel()
            self._unsent.append((future, call))
            if len(self._unsent) == 1:
                self._wake()
        return future

    def copier(self, function: Callable[..., Any]) -> _pickles.Copier:
        return self._calls.copier(function)

    def copies(self, function: Callable[..., Any], inputs: Iterable[tuple[Any, ...]], timeout: float | None) -> Iterator[_pickles.Copy]:
        """Copy each call of a map before the next input is read. The caller submits each copy before it asks for the next one."""
        deadline = None if timeout is None else time.monotonic() + timeout
        copier = self.copier(function)
        limit = copier.new_bytes + _COPIED_BYTES_MAX
        for args in inputs:
            if copier.new_bytes > limit:
                limit = copier.new_bytes + _COPIED_BYTES_MAX
                if not self._wait_until_sent(deadline):
                    yield _pickles.Copy(function, [], TimeoutError())
                    return
            yield copier.copy(args, {})

    def capacity(self) -> int:
        return self._place.capacity(self._clients[-1]) if self._place.is_shared else self._processes

    def finish(self) -> None:
        """End when all calls have ended."""
        with self._lock:
            self._is_finishing = True
            self._wake()

    def abort(self, why: str) -> None:
        with self._lock:
            self.failure = self.failure or why
            self._wake()

    def cancel_all(self) -> None:
        with self._lock:
            self._is_cancelling = True
            futures = [*(future for future, _ in self._unsent), *self._sent]
        # All withdrawals begin before the first one has ended.
        for future in futures:
            future.withdraw()
        for future in futures:
            future.cancel()

    def join(self) -> None:
        if not self._thread:
            self._clients[0].close()
        elif self._thread is not threading.current_thread():
            self._thread.join()

    def _wait_until_sent(self, deadline: float | None) -> bool:
        # A callback of a future runs in the thread that sends.
        if self._thread is threading.current_thread():
            return True
        with self._all_sent:
            return self._all_sent.wait_for(lambda: not self._unsent, None if deadline is None else deadline - time.monotonic())

    def _start(self) -> threading.Thread:
        with contextlib.ExitStack() as stack:
            if self._processes:
                worker = self._queue().work(self._processes, False, None, None, None, None, self._calls_per_child)
                supervisor = Supervisor(worker, self._children)
                # A fork in another thread could copy a lock that this thread holds.
                supervisor.start_children()
                stack.callback(supervisor.end)
                supervising = threading.Thread(target=self._supervise, args=(supervisor,), name="bts-supervisor")
                supervising.start()
                stack.callback(supervising.join)
                stack.callback(supervisor.abort)
            # A process of multiprocessing runs this before it ends its main thread. Any process runs it after a second Ctrl-C.
            stack.callback(multiprocessing.util.Finalize(None, self._exit, exitpriority=1).cancel)
            ending = contextlib.ExitStack()
            thread = threading.Thread(target=self._run, args=(ending,), name="bts-executor")
            thread.start()
            ending.push(stack.pop_all())
        return thread

    def _queue(self) -> _native.Queue:
        return self._place.queue(self._clients[-1]).with_local_workers(self._token)

    def _exit(self) -> None:
        self.finish() if threading.main_thread().is_alive() else self.abort("the program was interrupted")
        self.join()

    def _supervise(self, supervisor: Supervisor) -> None:
        try:
            supervisor.run()
        except Exception as error:
            self.abort(str(error))

    def _run(self, ending: contextlib.ExitStack) -> None:
        try:
            asyncio.run(self._serve())
        except BaseException as error:
            self.abort(str(error))
        finally:
            with self._lock:
                futures = [*self._sent, *(future for future, _ in self._unsent)]
                self._unsent.clear()
                self._all_sent.notify_all()
                # This ends the owner, and with it the tasks that are left.
                self._owned = None
            for future in futures:
                future.complete(None, BrokenProcessPool(f"the executor has stopped: {self.failure}"))
            ending.close()
            for client in self._clients:
                client.close()

    async def _serve(self) -> None:
        loop, changed, self._owning = asyncio.get_running_loop(), asyncio.Event(), asyncio.Lock()
        running: set[asyncio.Task[None]] = set()

        def on_end(task: "asyncio.Task[None]") -> None:
            running.discard(task)
            if not task.cancelled() and (error := task.exception()):
                self.abort(str(error))

        def start(coroutine: Any) -> None:
            running.add(task := asyncio.create_task(coroutine))
            task.add_done_callback(on_end)

        self._wake = lambda: loop.call_soon_threadsafe(changed.set)
        counting = asyncio.create_task(self._count_slots())
        try:
            while self._send(start):
                timer = loop.call_later(_INTERVAL, changed.set)
                await changed.wait()
                timer.cancel()
                changed.clear()
        finally:
            with self._lock:
                self._wake = lambda: None
            for task in [counting, *running] if self.failure else [counting]:
                task.cancel()
            await asyncio.wait([counting, *running], timeout=_CLEAN_UP_TIME)

    def _send(self, start: Callable[[Any], None]) -> bool:
        """Start as many calls as the workers need, with one more for each slot. Return whether the executor continues."""
        with self._lock:
            if not threading.main_thread().is_alive():
                self._is_finishing = True
                if isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
                    self.abort("the program was interrupted")
            while self._unsent and len(self._sent) <= 2 * self._slots and not self.failure:
                self._send_next(start)
            if not self._unsent:
                self._all_sent.notify_all()
            return not self.failure and bool(self._unsent or self._sent or not self._is_finishing)

    def _send_next(self, start: Callable[[Any], None]) -> None:
        future, call = self._unsent[0]
        function = call[0]
        if future.done():
            self._unsent.popleft()
        elif type(function) is Mapped:
            self._send_batch(start, function)
        else:
            self._sent.add(future)
            start(self._call(future, call))
            self._unsent.popleft()

    def _send_batch(self, start: Callable[[Any], None], mapped: Mapped) -> None:
        members = self._take_members(mapped)
        call = mapped.pack([copy for _, copy in members])
        batch = _Future()
        for future, _ in members:
            future.add_done_callback(batch.cancel_with)
        batch.add_done_callback(lambda _: self._on_batch_end(batch, mapped, members))
        self._sent.add(batch)
        start(self._call(batch, call))

    def _take_members(self, mapped: Mapped) -> _Members:
        # Near the end, all slots should get a part.
        share = math.ceil(len(self._unsent) / max(self._slots, 1))
        members = _Members()
        for _ in range(min(mapped.batch_size, share)):
            future, (function, args, _) = self._unsent[0]
            if function is not mapped:
                break
            members.append((future, args[0]))
            self._unsent.popleft()
        return members

    def _on_batch_end(self, batch: _Future, mapped: Mapped, members: _Members) -> None:
        error = CancelledError() if batch.cancelled() else batch.exception()
        if error is None:
            outcomes, seconds = batch.result()
            mapped.adapt_size(len(members), len(outcomes), seconds)
            while outcomes:
                future, _ = members.popleft()
                future.complete(*_pickles.loads_outcome(outcomes.pop(0)))
            self._put_back([(future, (mapped, (copy,), {})) for future, copy in members])
        elif len(members) == 1 or batch.cancelled() or self.failure is not None:
            for future, _ in members:
                future.complete(None, error)
        else:
            # Any call may be to blame.
            mapped.batch_size = 1
            self._put_back([(future, mapped.alone(copy)) for future, copy in members])
        members.clear()

    def _put_back(self, calls: list[tuple[_Future, _pickles.Call]]) -> None:
        with self._lock:
            if self._is_cancelling:
                for future, _ in calls:
                    future.complete(None, CancelledError())
            else:
                self._unsent.extendleft(reversed(calls))

    async def _call(self, future: _Future, call: _pickles.Call) -> None:
        try:
            await self._complete(future, call)
            with self._lock:
                self._sent.remove(future)
                self._wake()
        finally:
            sent, future.sent = future.sent, None
            del future, call
            if sent:
                await wait_async(sent.removed())

    async def _complete(self, future: _Future, call: _pickles.Call) -> None:
        while not future.done():
            queue = await self._own()
            try:
                parts = self._calls.dumps(call)
            except BaseException as error:
                # The frames of this thread would keep the lease alive.
                return future.complete(None, error.with_traceback(None))
            with future.sending:
                sent = future.sent = None if future.is_unwanted else queue.send(parts)
            del parts
            try:
                ended = await wait_async(sent.outcome()) if sent else None
            except (errors.TaskGoneError, errors.LeaseLostError, errors.ClosedError, errors.TimeoutError) as error:
                if isinstance(error, errors.TaskGoneError) and queue.is_owned():
                    return future.complete(None, BrokenProcessPool("another client has removed the call from the queue"))
                # After a sleep of more than an hour, the tasks have ended with their owner.
                await asyncio.sleep(_INTERVAL)
                continue
            except (errors.MalformedError, errors.UnreadableError) as error:
                return future.complete(None, BrokenProcessPool(str(error)))
            if ended is None:
                Future.cancel(future)
            elif type(ended[0]) is bytes:
                future.complete(*_pickles.loads_outcome(ended[0]))
            else:
                future.complete(None, BrokenProcessPool(f"the call has failed: {' '.join(ended[1][1][-1:] if ended[1] else [])}"))

    async def _own(self) -> _native.Queue:
        async with self._owning:
            is_stale = self._owned is not None
            while not (self._owned and self._owned.is_owned()):
                if is_stale:
                    # The client may be closed too.
                    self._clients.append(_blocking.Client(self._place.config, _waits=False)._start())
                is_stale = True
                with contextlib.suppress(errors.LeaseLostError, errors.ClosedError):
                    self._owned = await wait_async(self._queue().owned())
            return self._owned

    async def _count_slots(self) -> None:
        place, quiet_until = self._place, time.monotonic() + _QUIET_TIME
        while place.is_shared:
            if self._sent:
                with contextlib.suppress(errors.Error):
                    workers = await wait_async(self._clients[-1].space(place.space)._native.workers())
                    self._slots = max(place.slots([WorkerInfo(*it) for it in workers]), self._processes)
                    self._wake()
                if not self._slots and time.monotonic() > quiet_until:
                    quiet_until = float("inf")
                    _log.warning("queue %r has no workers: start `python -m bts worker %s --trust %s`", place.name, place.name, self._clients[-1].name)
            await asyncio.sleep(_COUNT_INTERVAL if self._sent and self._slots else _INTERVAL)
