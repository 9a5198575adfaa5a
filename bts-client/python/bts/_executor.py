"""A `concurrent.futures` executor that runs its calls as tasks."""

import concurrent.futures
import functools
import multiprocessing
import operator
import secrets
import weakref
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from typing import Any, ParamSpec, TypeVar

from . import _native, _pickles
from ._dispatcher import Dispatcher, QueueAddress
from ._values import Config, items
from ._workers import Processes

_P = ParamSpec("_P")
_T = TypeVar("_T")


class Executor(concurrent.futures.Executor):
    """A replacement for `concurrent.futures.ProcessPoolExecutor` that can use other hosts, and survives the death of workers.

        with bts.Executor(4, config="bts-data/alice.toml") as executor:
            print(list(executor.map(lambda n: n * n, range(10))))

    The executor starts `max_workers` processes on this machine, by default one for each processor. The other settings are:

    config: the path of the client's settings, by default ``$BTS_CONFIG``.
    queue, space: the queue that remote workers serve with ``python -m bts worker QUEUE --trust SUBMITTER``. With a queue,
        `max_workers` is 0 by default. Local processes run only the calls of this executor.
    workers: the clients of the remote workers, as names or public keys. No other client can run or answer a call. Results are
        pickles, so these clients can run any code in this process.

    Calls, results and exceptions are pickled with cloudpickle. Functions of ``__main__`` are sent with a copy of the globals that
    they use, except the globals that the initializer uses. Workers import other modules themselves. A worker declines a call if a
    module is missing, if its versions differ from the submitter's, or if the function raises `Declined`.

    A call is retried if its process dies, so it may run more than once. Its future raises `BrokenProcessPool` after three such
    deaths, if the call cannot be unpickled, or if no worker accepts the call. The executor continues with other calls.

    Raises:
        ValueError: a setting is out of range or contradicts another one, or a name in `workers` is not in the cluster file.
        bts.Error: as for `connect`.
    """

    def __init__(
        self,
        max_workers: int | None = None,
        mp_context: Any = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        *,
        max_tasks_per_child: int | None = None,
        config: Config = None,
        queue: str | None = None,
        space: str = "default",
        workers: Iterable[str] = (),
    ) -> None:
        if max_workers is None:
            max_workers = 0 if queue else _native.processors()
        if max_workers < (0 if queue else 1):
            raise ValueError("max_workers must be greater than 0, unless other hosts work on `queue`")
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")
        if max_tasks_per_child is not None:
            if type(max_tasks_per_child) is not int:
                raise TypeError("max_tasks_per_child must be an integer")
            if max_tasks_per_child < 1:
                raise ValueError("max_tasks_per_child must be at least 1")
            if mp_context and mp_context.get_start_method() == "fork":
                raise ValueError("max_tasks_per_child is incompatible with the start method fork: pass another mp_context")
            mp_context = mp_context or multiprocessing.get_context("spawn")
        if (named := items(workers, is_ordered=False)) and not queue:
            raise ValueError("`workers` requires `queue`: pass the queue that these clients serve")
        calls = _pickles.Calls(initializer, tuple(initargs), is_remote=bool(queue))
        self._mp_context = mp_context or multiprocessing.get_context()
        children = Processes(_pickles.run, self._mp_context, functools.partial(_pickles.start_local_process, calls.initializer), captures=False)
        address = QueueAddress(config, space, queue or f"executor-{secrets.token_hex(8)}", named, is_shared=bool(queue))
        self._dispatcher = Dispatcher(address, calls, children, max_workers, max_tasks_per_child)
        self._limits_tasks = max_tasks_per_child is not None
        weakref.finalize(self, self._dispatcher.finish).atexit = False

    def submit(self, fn: Callable[_P, _T], /, *args: _P.args, **kwargs: _P.kwargs) -> Future[_T]:
        """Schedule ``fn(*args, **kwargs)``, and return its future. The future can be cancelled until a worker has the call.

        In an event loop, `cancel` does not wait for the cluster: for a call that was sent, it returns False, and may still succeed.

        Raises:
            RuntimeError: the executor is shut down.
            BrokenProcessPool: the executor stopped because of an error. Errors of the call itself are raised by the future.
        """
        return self._dispatcher.submit((fn, args, kwargs))

    def map(self, fn: Callable[..., _T], *iterables: Iterable[Any], timeout: float | None = None, chunksize: int | None = None, buffersize: int | None = None) -> Iterator[_T]:
        """Iterate over the results like the built-in `map`.

        Short calls are batched, because a task costs a few milliseconds. Each call still gets its own copy of the current `fn`, and
        of its arguments as the iterables yield them. With `chunksize`, each task has that many calls, which may share `fn`. With
        `max_tasks_per_child`, the default is one call for each task. With `buffersize`, only that many calls or chunks are
        submitted ahead of the results that you have read.

        Raises:
            ValueError: `chunksize` or `buffersize` is less than 1.
            RuntimeError, BrokenProcessPool: as for `submit`.
            concurrent.futures.TimeoutError: from the iterator, if a result is missing `timeout` seconds after this call. By default, there
                is no limit. Calls that have begun continue.
            Exception: from the iterator, any exception that a call raises. The iterator then ends.
        """
        if buffersize is not None and operator.index(buffersize) < 1:
            raise ValueError("buffersize must be None or > 0")
        if chunksize is None and self._limits_tasks:
            chunksize = 1
        if chunksize is not None and chunksize < 1:
            raise ValueError("chunksize must be at least 1")
        results = self._dispatcher.map(fn, zip(*iterables), timeout, chunksize, buffersize)
        return _flatten(results) if chunksize else results

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stop the local workers when all calls have finished. `cancel_futures` cancels the calls that have not started."""
        self._dispatcher.finish()
        if cancel_futures:
            self._dispatcher.cancel_all()
        if wait:
            self._dispatcher.join()

    def terminate_workers(self) -> None:
        """Shut down at once: stop the running calls, and let all unfinished futures raise `BrokenProcessPool`."""
        self._dispatcher.abort("it was terminated")
        self._dispatcher.join()

    kill_workers = terminate_workers

    def __exit__(self, kind: type[BaseException] | None, *exception: Any) -> None:
        # Ctrl-C does not reach the workers, which have their own sessions.
        try:
            if kind is not KeyboardInterrupt:
                self.shutdown()
        finally:
            self.terminate_workers()

    @property
    def _max_workers(self) -> int:
        """Dask reads this to decide how many calls it submits at a time."""
        return self._dispatcher.capacity()

    @property
    def _broken(self) -> str | None:
        return self._dispatcher.failure


def _flatten(lists: Iterator[list[_T]]) -> Iterator[_T]:
    # Keep no reference to a value after yielding it.
    for values in lists:
        values.reverse()
        while values:
            yield values.pop()
