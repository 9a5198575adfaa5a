"""Worker processes, which run a function for each task of a queue."""

import contextlib
import hmac
import logging
import multiprocessing
import multiprocessing.connection
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from multiprocessing.process import BaseProcess
from typing import Any

from . import _data, _exceptions
from ._blocking import Claim, connect
from ._values import Finished, items
from .errors import Error, LeaseLostError, MalformedError

Config = str | os.PathLike[str] | None

_log = logging.getLogger("bts")
# Seconds before `Pool.wait` replaces a dead worker.
_RESTART_PAUSE = 1.0
# A pool gives up if one of its workers fails to start this often in a row.
_FAILED_STARTS_MAX = 3
# A worker stores this in `Pool._starts` when the queue is done. The exit code cannot show that, because a task may call exit.
_DONE = -1
# The members of a task, with their types. Only an executor adds a ticket and an HMAC.
_MEMBERS = {"function": str, "args": list, "kwargs": dict, "ticket": str, "hmac": str}


@dataclass
class Worker:
    """The settings of a worker. `find` returns the function with a name, or raises if tasks may not call it."""

    config: Config
    space: str
    queue: str
    heartbeat_timeout: float
    retries: int
    find: Callable[[str], Callable[..., Any]]
    secret: bytes | None = None
    """If present, the worker runs only the tasks that `authenticate` has marked with this secret."""
    initializer: Callable[[], object] | None = None

    def run(self, on_ready: Callable[[], object] = lambda: None) -> None:
        """Run tasks until the queue is closed and all tasks are done."""
        if self.initializer:
            self.initializer()
        with connect(self.config) as client:
            queue = client.space(self.space).queue(self.queue, heartbeat_timeout=self.heartbeat_timeout, retries=self.retries)
            on_ready()
            while claim := queue.claim():
                try:
                    self._execute(claim)
                except (LeaseLostError, MalformedError) as error:
                    _log.warning("%s", error)
                finally:
                    claim.abandon()

    def _execute(self, claim: Claim) -> None:
        task: dict[str, Any] = {}
        try:
            if self.secret and not _is_authentic(claim.task, self.secret):
                raise PermissionError("the executor has not submitted this task")
            task = _read_task(claim.task)
            result = _data.dumps(self.find(task["function"])(*task.get("args", ()), **task.get("kwargs", {})))
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            _log.warning("task %s has failed", claim.id, exc_info=True)
            claim.fail(_exceptions.dumps(error) if "ticket" in task else _exceptions.describe(error))
        else:
            claim.deliver(result)


class Pool:
    """Processes that run a `Worker`. They end with this process."""

    def __init__(self, worker: Worker, processes: int | None, context: Any = None) -> None:
        count = (os.cpu_count() or 1) if processes is None else processes
        # Other start methods cannot find the functions of a notebook.
        is_interactive = not hasattr(sys.modules["__main__"], "__file__")
        self._context = context or multiprocessing.get_context("fork" if is_interactive else None)
        self._worker = worker
        # The number of starts of each worker since it was last ready. The worker resets it.
        self._starts = self._context.RawArray("i", count)
        self._processes = [self._start(index) for index in range(count)]

    def replace_dead(self) -> None:
        """Replace the processes that have crashed or were killed."""
        for index, process in enumerate(self._processes):
            if process.exitcode is not None and self._starts[index] != _DONE:
                if self._starts[index] >= _FAILED_STARTS_MAX:
                    raise Error(
                        "the workers cannot start: see their errors above. "
                        'A script must start them below `if __name__ == "__main__":`'
                    )
                _log.warning("worker %s has ended with code %s; starting another", process.pid, process.exitcode)
                self._processes[index] = self._start(index)

    def wait(self) -> None:
        """Keep the processes running until the queue is done."""
        while running := [it for it, starts in zip(self._processes, self._starts) if starts != _DONE or it.is_alive()]:
            multiprocessing.connection.wait([it.sentinel for it in running])
            time.sleep(0.01 if _DONE in self._starts else _RESTART_PAUSE)
            self.replace_dead()

    def stop(self) -> None:
        """End the processes. Their tasks return to the queue after at least `heartbeat_timeout` seconds."""
        for process in self._processes:
            process.terminate()
        for process in self._processes:
            process.join(5)
            process.kill()

    def _start(self, index: int) -> BaseProcess:
        self._starts[index] += 1
        arguments = self._worker, self._starts, index
        process: BaseProcess = self._context.Process(target=_run_in_child, args=arguments, name="bts-worker")
        process.start()
        return process


def _run_in_child(worker: Worker, starts: Any, index: int) -> None:
    # The parent handles Ctrl-C, and then terminates its workers.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    # A forked process has joblib's pool of processes without its threads, so a call that used the pool would hang.
    # The variable keeps the pool alive, because its finalizer uses locks and pipes of the parent.
    if loky := sys.modules.get("joblib.externals.loky.reusable_executor"):
        _inherited, vars(loky)["_executor"] = vars(loky).get("_executor"), None
    threading.Thread(target=_end_with_parent, daemon=True).start()
    worker.run(on_ready=lambda: starts.__setitem__(index, 0))
    starts[index] = _DONE


def _end_with_parent() -> None:
    if parent := multiprocessing.parent_process():
        parent.join()
        os._exit(1)


def task_of(function: str, args: Any, kwargs: Any, **more: Any) -> str:
    """Return the task that calls a function."""
    return _data.dumps({"function": function, "args": items(args), "kwargs": kwargs, **more})


def decode(finished: Finished) -> Finished:
    """Decode a task and its result. An invalid task stays as it is, and an invalid result becomes a failure."""
    with contextlib.suppress(ValueError):
        finished = replace(finished, task=_read_task(finished.task))
    try:
        return finished if finished.errors else replace(finished, value=_data.loads(finished.value))
    except ValueError as error:
        return replace(finished, value=None, errors=[f"its result is not plain data as JSON text ({error}): {finished.value!r}"])


def _read_task(field: Any) -> dict[str, Any]:
    task = _data.loads(field)
    if type(task) is not dict or "function" not in task or any(type(it) is not _MEMBERS.get(name) for name, it in task.items()):
        raise ValueError('a task must be the JSON text {"function": NAME, "args": [...], "kwargs": {...}}')
    return task


def authenticate(task: str, secret: bytes) -> str:
    """Add an HMAC of the task to it, as the first member of its JSON object."""
    return f'{{"hmac":"{hmac.new(secret, task.encode(), "sha256").hexdigest()}",{task[1:]}'


def _is_authentic(task: Any, secret: bytes) -> bool:
    original = "{" + str(task).partition(",")[2]
    return hmac.compare_digest(str(task).encode(), authenticate(original, secret).encode())
