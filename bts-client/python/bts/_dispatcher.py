"""The background thread of an executor. It pickles calls on demand for the Rust library's submitter, and completes their futures."""

import contextlib
import itertools
import logging
import multiprocessing.util
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import TimeoutError
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass
from typing import Any

from . import _blocking, _native, _pickles
from ._calls import wait
from ._futures import Future, MappedCall
from ._parts import Part, Pickled
from ._values import Config
from ._workers import Processes, Supervisor

_log = logging.getLogger("bts")
# Seconds between polls for the exit of the main thread. Python has no public way to wait for this exit.
_INTERVAL = 0.1
# Seconds without an outcome before an executor queries the pending reasons, and the timeout of this query.
_QUIET_TIME, _QUERY_TIMEOUT = 5.0, 1.0
# Seconds without a call before an executor drops its copies of the latest large arguments.
_KEEP_TIME = 5.0
# The maximum number of calls, and of bytes, that are pickled at a time.
_CHUNK_CALLS, _CHUNK_BYTES = 1024, 16 * 1024 * 1024
# Bounds on the capacity (calls in flight) reported for a shared queue, which workers may join at any time.
_CAPACITY_MIN, _CAPACITY_MAX = 32, 2048
# A call fails after it has killed its process this many times.
_DEATHS_MAX = 3
# Backpressure: after this many bytes of pickled calls, a map reads no more inputs until its calls are sent.
_COPIED_BYTES_MAX = 256 * 1024 * 1024


@dataclass
class QueueAddress:
    """An executor's queue, and the peers whose pickles are trusted: the workers of a submitter, or the submitters of a worker."""

    config: Config
    space: str
    name: str
    peers: list[str]
    is_shared: bool = True

    def queue(self, client: _blocking.Client) -> _native.Queue:
        space = client.space(self.space)._native.without_timeout()
        return space.queue(self.name, attempts=_DEATHS_MAX, backoff=0, workers=self.peers, trust=self.peers)

    def capacity(self, client: _blocking.Client) -> int:
        slots = sum(worker.slots for worker in client.space(self.space).workers() if worker.queue == self.name)
        return min(max(slots, _CAPACITY_MIN), _CAPACITY_MAX)


class Dispatcher:
    """The state of an executor. It outlives an executor that is garbage-collected before its calls have finished."""

    def __init__(self, address: QueueAddress, calls: _pickles.Calls, children: Processes, processes: int, calls_per_child: int | None) -> None:
        self.failure: str | None = None
        self._address, self._calls, self._children = address, calls, children
        self._processes = processes
        self._calls_per_child = calls_per_child
        self._client = _blocking.connect(address.config)
        self._queue = address.queue(self._client)
        # Notified when calls are sent, and when calls have finished.
        self._lock = threading.Condition()
        self._unsent: deque[tuple[Future | MappedCall, _pickles.Call | _pickles.MappedCopy]] = deque()
        self._sent: dict[int, Future | MappedCall] = {}
        self._lent: dict[int, list[Part]] = {}
        """Keeps the parts that each sent call may borrow."""
        self._feed: _native.Feed | None = None
        self._thread: threading.Thread | None = None
        self._is_finishing = False
        self._told: set[str] = set()

    def submit(self, call: _pickles.Call) -> Future:
        future = Future(self._lock)
        with self._lock:
            self._add(future, call)
            # A local process is idle, so the call has begun.
            if len(self._unsent) + len(self._sent) <= self._processes and not self._address.is_shared:
                future.set_running_or_notify_cancel()
        return future

    def copier(self, function: Callable[..., Any]) -> _pickles.Copier:
        return self._calls.copier(function)

    def map(self, function: Callable[..., Any], inputs: Iterator[tuple[Any, ...]], timeout: float | None, chunksize: int | None, buffersize: int | None) -> Iterator[Any]:
        """Submit a call for each input or chunk, at first only up to `buffersize` calls, and return an iterator of the results."""
        deadline = None if timeout is None else time.monotonic() + timeout
        later = self._submit_each(function, inputs, chunksize, deadline)
        return self._results(deque(itertools.islice(later, buffersize)), later, deadline)

    def capacity(self) -> int:
        return self._address.capacity(self._client) if self._address.is_shared else self._processes

    def finish(self) -> None:
        """Shut down when all calls have finished."""
        with self._lock:
            self._is_finishing = True
            self._wake()

    def abort(self, why: str) -> None:
        with self._lock:
            self.failure = self.failure or why
            self._wake()

    def cancel_all(self) -> None:
        # Start all withdrawals before waiting for the first one.
        with self._lock:
            futures = self._unfinished()
            for future in futures:
                future.withdraw()
        for future in futures:
            if type(future) is Future:
                future.cancel()

    def join(self) -> None:
        if not self._thread:
            self._client.close()
        elif self._thread is not threading.current_thread():
            self._thread.join()

    def _wake(self) -> None:
        if self._feed:
            self._feed.wake()

    def _unfinished(self) -> list[Future | MappedCall]:
        return [*(future for future, _ in self._unsent), *self._sent.values()]

    def _add(self, future: Future | MappedCall, call: _pickles.Call | _pickles.MappedCopy) -> None:
        """The caller holds the lock."""
        if self._is_finishing or not threading.main_thread().is_alive():
            raise RuntimeError("cannot schedule new futures after shutdown")
        try:
            self._thread = self._thread or (None if self.failure else self._start())
        except RuntimeError as error:
            self.failure = str(error)
        if self.failure:
            raise BrokenProcessPool(f"the executor stopped: {self.failure}")
        self._unsent.append((future, call))
        if len(self._unsent) == 1:
            self._wake()

    def _submit_mapped(self, call: _pickles.Call | _pickles.MappedCopy) -> MappedCall:
        mapped = MappedCall()
        with self._lock:
            self._add(mapped, call)
        return mapped

    def _submit_each(self, function: Callable[..., Any], inputs: Iterator[tuple[Any, ...]], chunksize: int | None, deadline: float | None) -> Iterator[MappedCall]:
        """Pickle and submit each call before the next input is read. Each chunk gets its own task."""
        copier, series = self.copier(function), _pickles.Series(self._calls, function)
        limit = copier.new_bytes + _COPIED_BYTES_MAX
        calls: Iterable[_pickles.Call | _pickles.MappedCopy]
        if chunksize:
            calls = ((chunk, (), {}) for chunk in copier.chunks(inputs, chunksize))
        else:
            calls = ((series, copier.copy(args, {})) for args in inputs)
        for call in calls:
            if copier.new_bytes > limit:
                limit = copier.new_bytes + _COPIED_BYTES_MAX
                # The sending thread must not wait for itself. It gets here if a future's callback calls `map`.
                if self._thread is not threading.current_thread() and not self._wait_for(lambda: not self._unsent, deadline):
                    yield MappedCall(TimeoutError())
                    return
            yield self._submit_mapped(call)

    def _results(self, calls: deque[MappedCall], later: Iterator[MappedCall], deadline: float | None) -> Iterator[Any]:
        try:
            while calls:
                calls.extend(itertools.islice(later, 1))
                if not (calls[0].outcome or self._wait_for(lambda: calls[0].outcome, deadline)):
                    raise TimeoutError
                yield calls.popleft().take()
        finally:
            with self._lock:
                for call in reversed(calls):
                    call.withdraw()

    def _wait_for(self, condition: Callable[[], object], deadline: float | None) -> bool:
        with self._lock:
            return bool(self._lock.wait_for(condition, None if deadline is None else deadline - time.monotonic()))

    def _start(self) -> threading.Thread:
        with contextlib.ExitStack() as stack:
            feed = self._feed = wait(self._queue.feed())
            self._calls.parts.lend = None if self._address.is_shared else feed.lend
            if self._processes:
                worker = self._queue.work(feed, slots=self._processes, calls_max=self._calls_per_child)
                supervisor = Supervisor(worker, self._children)
                # A fork in another thread could copy a lock that this thread holds.
                supervisor.start_children()
                stack.callback(supervisor.end)
                supervising = threading.Thread(target=self._supervise, args=(supervisor,), name="bts-supervisor")
                supervising.start()
                stack.callback(supervising.join)
                stack.callback(supervisor.abort)
            # A `multiprocessing` child runs this before its main thread exits. Any process runs it after a second Ctrl-C.
            stack.callback(multiprocessing.util.Finalize(None, self._exit, exitpriority=1).cancel)
            ending = contextlib.ExitStack()
            thread = threading.Thread(target=self._run, args=(feed, ending), name="bts-executor")
            thread.start()
            ending.push(stack.pop_all())
        return thread

    def _exit(self) -> None:
        self.finish() if threading.main_thread().is_alive() else self.abort("the program was interrupted")
        self.join()

    def _supervise(self, supervisor: Supervisor) -> None:
        try:
            supervisor.run()
        except Exception as error:
            self.abort(str(error))

    def _run(self, feed: _native.Feed, ending: contextlib.ExitStack) -> None:
        try:
            self._serve(feed)
        except BaseException as error:
            self.abort(str(error))
        finally:
            wait(feed.close())
            with self._lock:
                futures = self._unfinished()
                self._unsent.clear()
                self._sent.clear()
                self._lent.clear()
                self._calls.parts.latest.clear()
            for future in futures:
                future.complete(None, BrokenProcessPool(f"the executor stopped: {self.failure}"))
            with self._lock:
                self._lock.notify_all()
            ending.close()
            self._client.close()

    def _serve(self, feed: _native.Feed) -> None:
        quiet_since = idle_since = time.monotonic()
        while self._should_continue():
            outcomes, needs_calls = wait(feed.next(bool(self._unsent), _INTERVAL))
            if outcomes or not self._sent:
                quiet_since = time.monotonic()
            if needs_calls and self._unsent:
                self._send(feed)
            if self._sent:
                idle_since = time.monotonic()
            elif time.monotonic() - idle_since > _KEEP_TIME:
                self._calls.parts.latest.clear()
            self._complete(outcomes)
            with self._lock:
                self._lock.notify_all()
            if self._address.is_shared and time.monotonic() - quiet_since > _QUIET_TIME:
                self._explain(feed)
                quiet_since = time.monotonic()

    def _should_continue(self) -> bool:
        with self._lock:
            if not threading.main_thread().is_alive():
                self._is_finishing = True
                if isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
                    self.abort("the program was interrupted")
            return not self.failure and bool(self._unsent or self._sent or not self._is_finishing)

    def _send(self, feed: _native.Feed) -> None:
        """Pickle and send the next calls. They stay in `_unsent` meanwhile, so that `cancel_all` finds them."""
        with self._lock:
            chunk = list(itertools.islice(self._unsent, _CHUNK_CALLS))
        pickled = []
        count = size = 0
        for count, (future, call) in enumerate(chunk, 1):
            if not future.is_unwanted and (pickle := self._pickle(future, call)):
                pickled.append((future, pickle))
                size += pickle.new_bytes
            if size > _CHUNK_BYTES:
                break
        with self._lock:
            pickled = [(future, pickle) for future, pickle in pickled if not future.is_unwanted]
            indexes = feed.send([(pickle.parts, pickle.series) for _, pickle in pickled])
            for index, (future, pickle) in zip(indexes, pickled):
                future.sent, self._sent[index] = (feed, index), future
                if pickle.lent:
                    self._lent[index] = pickle.lent
            for _ in range(count):
                self._unsent.popleft()

    def _pickle(self, future: Future | MappedCall, call: _pickles.Call | _pickles.MappedCopy) -> Pickled | None:
        try:
            return call[0].dumps(call[1]) if len(call) == 2 else self._calls.dumps(call)
        except BaseException as error:
            # The traceback's frames would keep other calls alive.
            future.complete(None, error.with_traceback(None))
            return None

    def _complete(self, outcomes: list[tuple[int, Any]]) -> None:
        """Complete the futures, and empty the list. An outcome is a result, or else the reason and the errors of a failure."""
        ended = [index for index, _ in outcomes]
        outcomes.reverse()
        while outcomes:
            index, outcome = outcomes.pop()
            future = self._sent[index]
            if type(outcome) is bytes:
                future.complete(*_pickles.loads_outcome(outcome))
            elif type(outcome) is not dict:
                future.complete(None, BrokenProcessPool("the worker's result is not a pickle"))
            elif outcome["reason"] == "cancelled" and future.is_unwanted:
                future.complete_as_withdrawn()
            else:
                future.complete(None, BrokenProcessPool(f"the call failed: {' '.join(outcome['errors'][-1:])}"))
        with self._lock:
            for index in ended:
                self._sent.pop(index).sent = None
                self._lent.pop(index, None)

    def _explain(self, feed: _native.Feed) -> None:
        for sentence, lacks_workers in wait(feed.pending_reasons(_QUERY_TIMEOUT)):
            if lacks_workers:
                sentence += f": `python -m bts worker {self._address.name} --trust {self._client.name}`"
            if sentence not in self._told:
                self._told.add(sentence)
                _log.warning("%s", sentence)
