"""Functions that run as tasks."""

import functools
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, ParamSpec, TypeVar, overload

from ._blocking import Client, Queue, connect
from ._registry import Registry
from ._values import Finished
from ._workers import Config, Pool, Worker, decode, task_of

_P = ParamSpec("_P")
_F = TypeVar("_F", bound=Callable[..., Any])


class Tasks:
    """A queue of calls of registered functions. The tasks of a dead worker return to the queue, so a task may run more than once.

        tasks = bts.Tasks("rebuild", heartbeat_timeout=60, retries=3)

        @tasks.register
        def rebuild(package: str, version: str) -> str: ...

        tasks.work("bts-data/alice.toml", processes=4)      # on each worker machine
        tasks.push(client, rebuild, "curl", "8.11")    # anywhere

    Arguments and results are plain data: None, bool, int, float, str, bytes, and lists, tuples, sets and dicts of them.
    Their subclasses are refused, because they would arrive as the base type.
    A task is the JSON text ``{"function": NAME, "args": [...], "kwargs": {...}}``, and its result is JSON too.

    heartbeat_timeout: the seconds without a heartbeat after which a task goes to another worker. Tasks may take longer.
    retries: the maximum number of retries of a task that raises. A task that kills its worker fails after ten runs.
    """

    def __init__(self, name: str, *, heartbeat_timeout: float = 30, retries: int = 2, space: str = "default") -> None:
        self.name, self.heartbeat_timeout, self.retries, self.space = name, heartbeat_timeout, retries, space
        self._registry = Registry()

    @overload
    def register(self, function: _F, *, name: str | None = None) -> _F: ...
    @overload
    def register(self, *, name: str) -> Callable[[_F], _F]: ...
    def register(self, function: Any = None, *, name: str | None = None) -> Any:
        """Let tasks call this function, under `name` or its own name. Workers run no other functions.

        Raise `ValueError` if another function has this name. Running a notebook's cell again, or reloading a module,
        replaces the earlier definition.
        """
        if function is None:
            return functools.partial(self.register, name=name)
        self._registry.add(function, name)
        return function

    def push(self, client: Client, function: Callable[_P, Any], /, *args: _P.args, **kwargs: _P.kwargs) -> str:
        """Add the task ``function(*args, **kwargs)``, and return its id."""
        return self.queue(client).push(task_of(self._registry.name_of(function), args, kwargs))

    def push_all(self, client: Client, function: Callable[..., Any], arguments: Iterable[Sequence[Any]]) -> list[str]:
        """Add the task ``function(*args)`` for each list or tuple in `arguments`, and return their ids."""
        name = self._registry.name_of(function)
        return self.queue(client).push_all(task_of(name, args, {}) for args in arguments)

    def results(self, client: Client) -> Iterator[Finished]:
        """Iterate over the results like `Queue.results`. If you stop early, the last result is delivered again."""
        with self.queue(client).results() as results:
            for finished in results:
                yield decode(finished)

    def queue(self, client: Client) -> Queue:
        """Return the underlying queue, for example to close it or to list its tasks."""
        return client.space(self.space).queue(self.name, heartbeat_timeout=self.heartbeat_timeout, retries=self.retries)

    def work(self, config: Config = None, processes: int | None = None, *, mp_context: Any = None) -> None:
        """Run tasks until the queue is closed and all are done, or until Ctrl-C.

        This starts a process for each processor, or `processes` of them, and replaces those that die. With
        ``processes=0``, the tasks run in this process. As with `multiprocessing`, a script must call this below
        ``if __name__ == "__main__":``.
        """
        worker = Worker(config, self.space, self.name, self.heartbeat_timeout, self.retries, self._registry.find)
        if processes == 0:
            return worker.run()
        # Wrong settings raise once here, instead of in each restarted worker.
        with connect(config) as client:
            self.queue(client)
        pool = Pool(worker, processes, mp_context)
        try:
            pool.wait()
        finally:
            pool.stop()
