"""An executor that runs its calls as tasks."""

import asyncio
import concurrent.futures
import contextlib
import functools
import importlib
import itertools
import secrets
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, ParamSpec, TypeVar

from . import _exceptions, aio
from ._blocking import connect
from ._tasks import Tasks
from ._values import Finished
from ._workers import Config, Pool, Worker, authenticate, decode, task_of
from .errors import UnreadableError

_P = ParamSpec("_P")
_T = TypeVar("_T")

# Polling interval in seconds. Every 50th poll also replaces dead workers.
_INTERVAL = 0.02
# Maximum number of calls in the queue. Further calls wait in this process, where they can be cancelled.
_QUEUED_MAX = 256


class Executor(concurrent.futures.Executor):
    """A replacement for `concurrent.futures.ProcessPoolExecutor` whose calls survive the death of a worker.

        with bts.Executor(4, config="bts-data/alice.toml") as executor:
            print(list(executor.map(pow, [2, 3], [10, 10])))

    It starts `max_workers` processes on this machine, by default one for each processor. To use other machines too,
    pass a `Tasks` with the functions, and call its method `work` there. Then `max_workers` may be 0. Only one
    executor at a time may use the queue of a `Tasks`, because the executor reads all its results.

    A function must be defined at the top level of a module, and may run more than once. Its arguments and result must
    be plain data, as for `Tasks`. A built-in exception with plain data arrives as it was raised, except that a message
    is shortened to 500 bytes. Other exceptions become `TaskError`.
    """

    def __init__(
        self,
        max_workers: int | None = None,
        mp_context: Any = None,
        initializer: Callable[..., object] | None = None,
        initargs: tuple[Any, ...] = (),
        *,
        config: Config = None,
        tasks: Tasks | None = None,
    ) -> None:
        if max_workers is not None and max_workers < (0 if tasks else 1):
            raise ValueError("max_workers must be at least 1, or 0 if other machines work on `tasks`")
        self._config, self._is_private = config, tasks is None
        self._tasks = tasks or Tasks(f"executor-{secrets.token_hex(8)}", heartbeat_timeout=10, retries=0)
        with connect(config) as client:
            self._tasks.queue(client)
        # Without a `Tasks`, a task can name any function. Other clients can push tasks too, so workers demand an HMAC.
        self._secret = secrets.token_bytes(32) if self._is_private else None
        find = _import if self._is_private else self._tasks._registry.find
        start = functools.partial(initializer, *initargs) if initializer else None
        tasks = self._tasks
        worker = Worker(config, tasks.space, tasks.name, tasks.heartbeat_timeout, tasks.retries, find, self._secret, start)
        self._start_pool = functools.partial(Pool, worker, max_workers, mp_context)
        self._has_workers = max_workers != 0
        # The functions that the workers have under these names. Workers do not see later definitions.
        self._known: dict[str, object] = {}
        self._lock = threading.Lock()
        self._tickets = (f"{prefix}-{number}" for prefix in [secrets.token_hex(8)] for number in itertools.count())
        self._unsent: dict[str, tuple[str, Future[Any]]] = {}
        self._sent: dict[str, Future[Any]] = {}
        self._thread: threading.Thread | None = None
        self._is_shut_down = False
        self._failure: BaseException | None = None

    def submit(self, fn: Callable[_P, _T], /, *args: _P.args, **kwargs: _P.kwargs) -> Future[_T]:
        """Schedule ``fn(*args, **kwargs)``, and return its future."""
        if type(fn) is functools.partial and fn not in self._tasks._registry.functions.values():
            return self.submit(fn.func, *fn.args, *args, **{**fn.keywords, **kwargs})
        name = _name_of(fn) if self._is_private else self._tasks._registry.name_of(fn)
        future: Future[_T] = Future()
        with self._lock:
            if self._failure:
                raise concurrent.futures.BrokenExecutor(f"the executor has stopped: {self._failure}")
            if self._is_shut_down:
                raise RuntimeError("cannot schedule new futures after shutdown")
            ticket = next(self._tickets)
            task = task_of(name, args, kwargs, ticket=ticket)
            if self._secret:
                task = authenticate(task, self._secret)
            if not self._thread:
                self._known = _functions_of_main() if self._is_private else dict(self._tasks._registry.functions)
                self._thread = threading.Thread(target=self._run, args=(self._start_pool(),), name="bts-executor")
                self._thread.start()
            function = fn if self._is_private else self._tasks._registry.find(name)
            if self._has_workers and self._known.setdefault(name, function) is not function:
                raise RuntimeError(f"{name} was defined again after the workers had started: create a new executor")
            self._unsent[ticket] = task, future
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stop the workers when all calls have ended. `cancel_futures` cancels the calls that are not in the queue yet."""
        with self._lock:
            self._is_shut_down = True
            cancelled = [future for _, future in self._unsent.values() if cancel_futures]
        for future in cancelled:
            future.cancel()
        if self._thread and wait:
            self._thread.join()

    def __exit__(self, kind: type[BaseException] | None, *exception: Any) -> None:
        try:
            if kind is not KeyboardInterrupt:
                self.shutdown()
        except KeyboardInterrupt as interrupt:
            kind = type(interrupt)
            raise
        finally:
            if kind is KeyboardInterrupt:
                self._failure = KeyboardInterrupt("interrupted")
                self.shutdown()

    def _run(self, pool: Pool) -> None:
        try:
            asyncio.run(self._serve(pool))
        except Exception as error:
            self._failure = error
        finally:
            pool.stop()
            with self._lock:
                unsent, self._unsent = self._unsent, {}
            started = [future for _, future in unsent.values() if future.set_running_or_notify_cancel()]
            for future in [*started, *self._sent.values()]:
                future.set_exception(concurrent.futures.BrokenExecutor(f"the executor has stopped: {self._failure}"))

    async def _serve(self, pool: Pool) -> None:
        async with aio.connect(self._config) as client:
            queue = client.space(self._tasks.space).queue(self._tasks.name, heartbeat_timeout=self._tasks.heartbeat_timeout)
            async with queue.results() as results:
                reading = asyncio.create_task(self._read(results))
                try:
                    await self._send(queue, pool, reading)
                finally:
                    reading.cancel()
                    await asyncio.wait([reading])
            pool.stop()
            if self._is_private:
                await queue.clear()

    async def _send(self, queue: aio.Queue, pool: Pool, reading: "asyncio.Task[None]") -> None:
        for turn in itertools.count():
            if (tasks := self._next_tasks()) is None:
                return
            if tasks:
                await queue.push_all(tasks)
            if turn % 50 == 0:
                pool.replace_dead()
            if (await asyncio.wait([reading], timeout=_INTERVAL))[0]:
                raise reading.exception() or RuntimeError("another client has closed the queue")

    def _next_tasks(self) -> list[str] | None:
        """Return the tasks to push now, or None if the executor can end."""
        with self._lock:
            is_ending = self._is_shut_down or not threading.main_thread().is_alive()
            if self._failure or (is_ending and not self._unsent and not self._sent):
                self._is_shut_down = True
                return None
            tickets = list(itertools.islice(self._unsent, _QUEUED_MAX - len(self._sent)))
            calls = {ticket: self._unsent.pop(ticket) for ticket in tickets}
        started = {ticket: call for ticket, call in calls.items() if call[1].set_running_or_notify_cancel()}
        self._sent.update((ticket, future) for ticket, (_, future) in started.items())
        return [task for task, _ in started.values()]

    async def _read(self, results: aio.Stream[Finished]) -> None:
        while True:
            with contextlib.suppress(UnreadableError):
                async for encoded in results:
                    finished = decode(encoded)
                    task = finished.task
                    # Ignore duplicate results and those of earlier executors.
                    if future := self._sent.pop(str(task.get("ticket")) if isinstance(task, dict) else "", None):
                        _complete(future, finished)
                return


def _complete(future: Future[Any], finished: Finished) -> None:
    if finished.errors:
        future.set_exception(_exceptions.loads(finished.errors[-1]))
    else:
        future.set_result(finished.value)


def _functions_of_main() -> dict[str, object]:
    return {f"__main__:{name}": it for name, it in vars(sys.modules["__main__"]).copy().items() if callable(it)}


def _name_of(function: Callable[..., Any]) -> str:
    module, name = getattr(function, "__module__", None) or "", getattr(function, "__name__", "")
    if getattr(sys.modules.get(module), name, None) is not function:
        raise TypeError(f"workers cannot find {function!r} by its name: define it with `def` at the top level of a module")
    return f"{module}:{name}"


def _import(name: str) -> Callable[..., Any]:
    module, _, attribute = name.partition(":")
    function: Callable[..., Any] = getattr(importlib.import_module(module), attribute)
    return function
