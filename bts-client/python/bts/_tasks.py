"""Functions that run as tasks."""

import contextlib
import copy
import functools
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Literal, ParamSpec, TypeVar, overload

from . import _blocking, _functions, aio
from ._registry import Registry
from ._values import Config, Finished, Priority, Worked, at_least, items
from ._workers import Processes, Stopper, Supervisor, Threads
from .errors import NoQuorumError

_log = logging.getLogger("bts")
_P = ParamSpec("_P")
_F = TypeVar("_F", bound=Callable[..., Any])
_CALLS = _functions.Calls()


class Tasks:
    """A queue of calls of registered functions. The tasks of a dead worker return to the queue, so a task may run more than once.

        tasks = bts.Tasks("rebuild", attempts=5, time_limit=600)

        @tasks.register
        def rebuild(package: str, version: str) -> str: ...

        tasks.work("bts-data/alice.toml")                          # on each worker machine
        tasks.push(client, rebuild, "curl", "8.11").result()       # anywhere

    Arguments and results are plain data: None, bool, int, float, str, bytes, and lists, tuples, sets and dicts of them.
    Subclasses of these types are rejected, because they would be deserialized as the base type.
    A task is the JSON text ``{"function": NAME, "args": [...], "kwargs": {...}}``, and its result is JSON too.

    `Space.queue` explains the settings. With a client of `bts.aio`, the methods return the objects of `bts.aio`.
    """

    def __init__(
        self,
        name: str,
        *,
        space: str = "default",
        attempts: int | None = None,
        backoff: float | None = None,
        time_limit: float | None = None,
        keep_results: float | None = None,
        cores: int | None = None,
        memory: int | None = None,
        workers: Iterable[str] | Literal["any"] | None = None,
        readers: Iterable[str] | Literal["all"] | None = None,
        trust: Iterable[str] | None = None,
        attesters: Iterable[str] | None = None,
        agree: int | None = None,
        deadline: float | None = None,
        command: str | None = None,
    ) -> None:
        self.name, self.space = name, space
        self._settings: dict[str, Any] = {"attempts": attempts, "backoff": backoff, "time_limit": time_limit, "keep_results": keep_results}
        self._settings["workers"] = workers if workers is None or workers == "any" else items(workers, is_ordered=False)
        self._settings["readers"] = readers if readers is None or readers == "all" else items(readers, is_ordered=False)
        self._settings["trust"] = None if trust is None else items(trust, is_ordered=False)
        self._settings |= _check(attesters, agree, deadline) | _given(command=command, cores=cores, memory=memory)
        self._options: dict[str, Any] = {}
        self._registry = Registry()

    @overload
    def register(self, function: _F, *, name: str | None = None) -> _F: ...
    @overload
    def register(self, *, name: str) -> Callable[[_F], _F]: ...
    def register(self, function: Any = None, *, name: str | None = None) -> Any:
        """Register a function under `name`, or under its own name. It may be ``async def``. Workers run only registered functions.

        Running a notebook's cell again, or reloading a module, replaces the earlier definition.

        Raises:
            ValueError: another function has this name.
            TypeError: `function` is not callable, or has no name.
        """
        if function is None:
            return functools.partial(self.register, name=name)
        self._registry.add(function, name)
        return function

    def options(
        self,
        *,
        id: str | None = None,
        delay: float | None = None,
        priority: Priority | None = None,
        after: Iterable[str | _blocking.Handle | aio.Handle] | None = None,
        attempts: int | None = None,
        backoff: float | None = None,
        time_limit: float | None = None,
        keep_results: float | None = None,
        cores: int | None = None,
        memory: int | None = None,
        attesters: Iterable[str] | None = None,
        agree: int | None = None,
        deadline: float | None = None,
    ) -> "Tasks":
        """Return the same queue with different options for the tasks that it pushes. See `Queue.push` and `Space.queue`.

        For example: ``tasks.options(id="curl", delay=60).push(client, rebuild, "curl", "8.11")``
        """
        other = copy.copy(self)
        after = None if after is None else items(after, is_ordered=False)
        other._options = self._options | _given(id=id, delay=delay, priority=priority, after=after)
        other._settings = self._settings | _given(attempts=attempts, backoff=backoff, time_limit=time_limit, keep_results=keep_results)
        other._settings |= _check(attesters, agree, deadline) | _given(cores=cores, memory=memory)
        return other

    @overload
    def push(self, client: _blocking.Client, function: Callable[_P, Any], /, *args: _P.args, **kwargs: _P.kwargs) -> _blocking.Handle: ...
    @overload
    def push(self, client: aio.Client, function: Callable[_P, Any], /, *args: _P.args, **kwargs: _P.kwargs) -> Awaitable[aio.Handle]: ...
    def push(self, client: Any, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Add the task ``function(*args, **kwargs)``, and return its handle. All keywords are passed to the function; see `options`.

        Raises:
            LookupError: the function is not registered.
            TypeError, ValueError: an argument is not plain data. The call adds nothing.
            bts.Error: as for `Queue.push`.
        """
        return self.queue(client).push(_functions.task_of(self._registry.name_of(function), args, kwargs), **self._options)

    @overload
    def push_all(self, client: _blocking.Client, function: Callable[..., Any], arguments: Iterable[Sequence[Any]]) -> list[_blocking.Handle]: ...
    @overload
    def push_all(self, client: aio.Client, function: Callable[..., Any], arguments: Iterable[Sequence[Any]]) -> Awaitable[list[aio.Handle]]: ...
    def push_all(self, client: Any, function: Any, arguments: Any) -> Any:
        """Add the task ``function(*args)`` for each list or tuple in `arguments`, and return their handles.

        Raises:
            LookupError: the function is not registered.
            TypeError, ValueError: an argument is not plain data. The call adds nothing.
            bts.Error: as for `Queue.push_all`.
        """
        name = self._registry.name_of(function)
        return self.queue(client).push_all([_functions.task_of(name, items(args), {}) for args in arguments], **self._options)

    @overload
    def map(self, client: _blocking.Client, function: Callable[..., Any], *iterables: Iterable[Any], job: str | None = None, resume: bool = False, keep_done: bool = False, return_exceptions: bool = False) -> _blocking.Map: ...
    @overload
    def map(self, client: aio.Client, function: Callable[..., Any], *iterables: Iterable[Any], job: str | None = None, resume: bool = False, keep_done: bool = False, return_exceptions: bool = False) -> aio.Map: ...
    def map(self, client: Any, function: Any, *iterables: Any, job: str | None = None, resume: bool = False, keep_done: bool = False, return_exceptions: bool = False) -> Any:
        """Iterate over the results like the built-in `map`, while workers run the calls. See `Queue.map`.

        Only workers with the same source of `function`, and of your own definitions that it names, run the calls. A resume
        compares these sources too. The `command` of the queue, if any, is compared instead.

        Raises:
            LookupError: the function is not registered.
            TypeError: there is no iterable, or `options` has set `id`, `delay`, `priority` or `after`.
            bts.Error: as for `Queue.map`.
        """
        if not iterables or self._options:
            raise TypeError(f"map cannot use {', '.join(self._options)}: use push_all" if iterables else "map needs an iterable")
        name = self._registry.name_of(function)
        calls = map(_functions.tasks_of(name), zip(*iterables))
        queue = self.queue(client)
        if "command" not in self._settings:
            self._registry.update_workers()
            queue._native.set_functions([self._registry.version_of(name)])
        return queue.map(calls, job=job, resume=resume, keep_done=keep_done, return_exceptions=return_exceptions)

    @overload
    def task(self, client: _blocking.Client, id: str) -> _blocking.Handle: ...
    @overload
    def task(self, client: aio.Client, id: str) -> aio.Handle: ...
    def task(self, client: Any, id: str) -> Any:
        """Return the handle of the task with this id, which any process may have pushed.

        Raises:
            ValueError: as for `queue`.
        """
        return self.queue(client).task(id)

    @overload
    def results(self, client: _blocking.Client, *, follow: bool = False) -> _blocking.Stream[Finished]: ...
    @overload
    def results(self, client: aio.Client, *, follow: bool = False) -> aio.Stream[Finished]: ...
    def results(self, client: Any, *, follow: bool = False) -> Any:
        """Iterate over the finished tasks like `Queue.results`.

        Raises:
            bts.Error: as for `Queue.results`.
        """
        return self.queue(client).results(follow=follow)

    @overload
    def queue(self, client: _blocking.Client) -> _blocking.Queue: ...
    @overload
    def queue(self, client: aio.Client) -> aio.Queue: ...
    def queue(self, client: Any) -> Any:
        """Return the underlying queue, for example to count or list its tasks. It decodes the tasks and results that it reads.

        Raises:
            ValueError: a setting is invalid, as for `Client.space` and `Space.queue`. The constructor and `options` do not check
                the ranges of settings.
        """
        queue = client.space(self.space).queue(self.name, **self._settings)
        queue._codec = _CALLS
        return queue

    def work(
        self,
        config: Config = None,
        processes: int | None = None,
        *,
        memory: int | None = None,
        until_empty: bool = False,
        idle_timeout: float | None = None,
        grace: float | None = None,
        claim_ttl: float | None = None,
        results_max: int | None = None,
        stopper: Stopper | None = None,
        max_tasks_per_child: int | None = None,
        mp_context: Any = None,
    ) -> Worked:
        """Run tasks in child processes. If the cluster is not up yet, wait for it. `Queue.work` explains the signals and most settings.

        processes: by default, one for each processor that this process may use. With 0, tasks run in one thread of this process.
        max_tasks_per_child: the number of calls after which a process is replaced. By default, there is no limit.

        When a task is cancelled, reaches its time limit or returns to the queue, `SystemExit` is raised in it. Within three
        seconds, its process is killed with all its children. If a process dies during a task, the attempt fails. A task whose
        function is not registered here is left to other workers.

        As with `multiprocessing`, a script must call this below ``if __name__ == "__main__":``.

        Raises:
            ValueError: a setting is invalid, or `max_tasks_per_child` is set with ``processes=0``.
            ConfigError: as for `connect`.
            bts.Error: as for `Queue.work`.
        """
        at_least(0, processes=processes, memory=memory)
        at_least(1, max_tasks_per_child=max_tasks_per_child, results_max=results_max)
        if processes == 0 and max_tasks_per_child:
            raise ValueError("max_tasks_per_child needs child processes: remove processes=0")
        runner = _functions.Runner(self._registry.find)
        children = Threads(runner) if processes == 0 else Processes(runner, mp_context)
        lists = [self._settings.get(setting) for setting in ("workers", "trust", "attesters")]
        names = [name for listed in lists if isinstance(listed, list) for name in listed]
        with worker_client(config, names, stopper) as client, self._registry.offering(queue := self.queue(client)._native, processes == 0):
            slots = 1 if processes == 0 else processes
            worker = queue.work(
                slots=slots, memory=memory, until_empty=until_empty, idle_timeout=idle_timeout, grace=grace, claim_ttl=claim_ttl, results_max=results_max, calls_max=max_tasks_per_child
            )
            return Supervisor(worker, children, stopper).run()

    async def work_async(
        self,
        client: aio.Client,
        slots: int | None = None,
        *,
        memory: int | None = None,
        until_empty: bool = False,
        idle_timeout: float | None = None,
        grace: float | None = None,
        claim_ttl: float | None = None,
        results_max: int | None = None,
        stopper: Stopper | None = None,
    ) -> Worked:
        """Run tasks in this process like `aio.Queue.work`: coroutines in the current event loop, and other functions in threads.

        Raises:
            ValueError: a setting is invalid.
            bts.Error: as for `aio.Queue.work`.
        """
        runner = _functions.Runner(self._registry.find)
        queue = self.queue(client)
        with self._registry.offering(queue._native, True):
            return await queue.work(
                runner, slots=slots, memory=memory, until_empty=until_empty, idle_timeout=idle_timeout, grace=grace, claim_ttl=claim_ttl, results_max=results_max, stopper=stopper
            )


def worker_client(config: Config, names: list[str], stopper: Stopper | None = None) -> _blocking.Client:
    """Start a worker's client. Wait for the cluster only if one of the `names` is unknown, because operators may have added it."""
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(_blocking.Client(config, _waits=False))
        with contextlib.suppress(ValueError):
            # This checks the names.
            client.space(readers=names)
            stack.pop_all()
            return client
    has_warned = False
    while True:
        try:
            return _blocking.connect(config)
        except NoQuorumError as error:
            if stopper and stopper._calls:
                raise
            if not has_warned:
                _log.warning("waiting for the cluster: %s", error)
            has_warned = True


def _given(**options: Any) -> dict[str, Any]:
    return {name: it for name, it in options.items() if it is not None}


def _check(attesters: Iterable[str] | None, agree: int | None, deadline: float | None) -> dict[str, Any]:
    return _given(attesters=None if attesters is None else items(attesters, is_ordered=False), agree=agree, deadline=deadline)
