"""An executor that runs its calls as tasks."""

import asyncio
import concurrent.futures
import contextlib
import functools
import importlib
import secrets
import sys
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, ParamSpec, TypeVar

from . import _data, _exceptions, aio
from ._blocking import connect
from ._functions import Runner, authenticate, task_of
from ._tasks import Tasks
from ._values import Codec, Config
from ._workers import Processes, Supervisor
from .errors import Error, NoQuorumError, TaskError, TaskGoneError

_P = ParamSpec("_P")
_T = TypeVar("_T")

# The seconds between two checks whether the main thread has ended. Python offers no public way to wait for that.
_INTERVAL = 0.1
# Maximum number of calls in the queue. Further calls wait in this process, where they can be cancelled.
_QUEUED_MAX = 256
# A call fails when it has killed its process this often.
_DEATHS_MAX = 10


class Executor(concurrent.futures.Executor):
    """A replacement for `concurrent.futures.ProcessPoolExecutor` whose calls survive the death of a worker.

        with bts.Executor(4, config="bts-data/alice.toml") as executor:
            print(list(executor.map(pow, [2, 3], [10, 10])))

    It starts `max_workers` processes on this machine, by default one for each processor. To use other machines too,
    pass a `Tasks` with the functions, and call its method `work` there. Then `max_workers` may be 0, and the settings of
    the `Tasks` apply: a call that raises is tried again.

    A function must be defined at the top level of a module, and may run more than once. Its arguments and result must
    be plain data, as for `Tasks`. A built-in exception with plain data arrives as it was raised, except that a `Tasks`
    shortens it to 8,000 bytes. Other exceptions become `TaskError`.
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
        self._tasks = tasks or Tasks(f"executor-{secrets.token_hex(8)}", attempts=_DEATHS_MAX, backoff=0)
        with connect(config) as client:
            self._tasks.queue(client)
        # Without a `Tasks`, a task can name any function. Other clients can push tasks too, so workers demand an HMAC.
        self._secret = secrets.token_bytes(32) if self._is_private else None
        find = _import if self._is_private else self._tasks._registry.find
        start = functools.partial(initializer, *initargs) if initializer else None
        self._children = Processes(Runner(find, self._secret), mp_context, start)
        self._max_workers = max_workers
        # The functions that the workers have under these names. Workers do not see later definitions.
        self._known: dict[str, object] = {}
        self._lock = threading.Lock()
        self._unsent: deque[tuple[str, Future[Any]]] = deque()
        self._sent: set[Future[Any]] = set()
        self._wake: Callable[[], object] = lambda: None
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
            task = task_of(name, args, kwargs, executor=True)
            if self._secret:
                task = authenticate(task, self._secret)
            if not self._thread:
                self._known = _functions_of_main() if self._is_private else dict(self._tasks._registry.functions)
                self._thread = self._start()
            function = fn if self._is_private else self._tasks._registry.find(name)
            known = self._known.setdefault(name, function) if self._is_private else self._known.get(name)
            if self._max_workers != 0 and known is not function:
                raise RuntimeError(f"{name} was defined or defined again after the workers had started: create a new executor")
            self._unsent.append((task, future))
            if len(self._unsent) == 1:
                self._wake()
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stop the workers when all calls have ended. `cancel_futures` cancels the calls that are not in the queue yet."""
        with self._lock:
            self._is_shut_down = True
            cancelled = [future for _, future in self._unsent if cancel_futures]
            self._wake()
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

    def _start(self) -> threading.Thread:
        with contextlib.ExitStack() as stack:
            if self._max_workers != 0:
                client = stack.enter_context(connect(self._config))
                supervisor = Supervisor(self._tasks.queue(client)._native.work(self._max_workers, False, None, None, None, None), self._children)
                # A fork in another thread could copy a lock that this thread holds, or a later definition of a function.
                supervisor.start_children()
                supervising = threading.Thread(target=self._supervise, args=(supervisor,), name="bts-supervisor")
                supervising.start()
                stack.callback(supervising.join)
                stack.callback(supervisor.abort)
            thread = threading.Thread(target=self._run, args=(stack.pop_all(),), name="bts-executor")
        thread.start()
        return thread

    def _supervise(self, supervisor: Supervisor) -> None:
        try:
            supervisor.run()
        except Exception as error:
            self._failure = error

    def _run(self, worker: contextlib.ExitStack) -> None:
        try:
            with worker:
                asyncio.run(self._serve(worker))
        except Exception as error:
            self._failure = error
        finally:
            with self._lock:
                unsent, self._unsent = self._unsent, deque()
            started = [future for _, future in unsent if future.set_running_or_notify_cancel()]
            for future in [*started, *self._sent]:
                future.set_exception(concurrent.futures.BrokenExecutor(f"the executor has stopped: {self._failure}"))

    async def _serve(self, worker: contextlib.ExitStack) -> None:
        async with aio.connect(self._config) as client:
            queue = await self._tasks.queue(client).owned()
            queue._codec = Codec()
            await self._send(queue)
            worker.close()
            if self._is_private:
                await queue.clear()
            # This ends the lease, and with it the tasks that are left.
            del queue._native

    async def _send(self, queue: aio.Queue) -> None:
        loop, changed = asyncio.get_running_loop(), asyncio.Event()
        running: set[asyncio.Task[None]] = set()

        def on_end(call: "asyncio.Task[None]") -> None:
            running.discard(call)
            self._failure = self._failure or (None if call.cancelled() else call.exception())
            changed.set()

        self._wake = lambda: loop.call_soon_threadsafe(changed.set)
        try:
            while (calls := self._next_calls(len(running))) is not None:
                for task, future in calls:
                    running.add(call := asyncio.create_task(self._call(queue, task, future)))
                    call.add_done_callback(on_end)
                timer = loop.call_later(_INTERVAL, changed.set)
                await changed.wait()
                timer.cancel()
                changed.clear()
        finally:
            with self._lock:
                self._wake = lambda: None
            for call in running:
                call.cancel()
            await asyncio.gather(*running, return_exceptions=True)

    def _next_calls(self, running: int) -> list[tuple[str, Future[Any]]] | None:
        """Return the calls to push now, or None if the executor can end."""
        started: list[tuple[str, Future[Any]]] = []
        with self._lock:
            is_ending = self._is_shut_down or not threading.main_thread().is_alive()
            if self._failure or (is_ending and not self._unsent and not running):
                self._is_shut_down = True
                return None
            while self._unsent and running + len(started) < _QUEUED_MAX:
                if (call := self._unsent.popleft())[1].set_running_or_notify_cancel():
                    started.append(call)
                    self._sent.add(call[1])
        return started

    async def _call(self, queue: aio.Queue, task: str, future: Future[Any]) -> None:
        handle = await queue.push(task)
        try:
            value, error = _outcome_of(await _result_of(handle))
        except TaskError as failed:
            value, error = None, _exceptions.loads(failed.errors[-1])
        except TaskGoneError as gone:
            value, error = None, gone
        self._sent.remove(future)
        if error:
            future.set_exception(error)
        else:
            future.set_result(value)
        # Otherwise the task ends with the lease.
        with contextlib.suppress(Error):
            await handle.remove()


async def _result_of(handle: aio.Handle) -> Any:
    while True:
        # An outage only delays the result.
        with contextlib.suppress(NoQuorumError):
            return await handle.result()


def _outcome_of(result: Any) -> tuple[Any, Exception | None]:
    if type(result) is bytes:
        traceback, _, text = result.decode(errors="replace").partition("\0")
        raised = _exceptions.loads(text)
        raised.__cause__ = TaskError(traceback)
        return None, raised
    try:
        return _data.loads(result), None
    except ValueError as error:
        return None, TaskError(f"the result is not plain data as JSON text ({error}): {result!r}")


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
