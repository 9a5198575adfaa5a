"""Starts and reaps the children (processes or threads) of a worker. The worker's loop is in Rust, and also stops the children."""

import asyncio
import contextlib
import logging
import multiprocessing
import multiprocessing.util
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from typing import Any

from . import _child, _native, _output
from ._calls import wait, wait_async
from ._values import Worked
from .errors import Error

_Stoppable = _native.Worker | _native.TupleWorker
_log = logging.getLogger("bts")
# Held while this process has a child's end of a socket. A sibling that inherited this end would hide the child's death.
_starting = threading.Lock()
os.register_at_fork(after_in_child=lambda: globals().update(_starting=threading.Lock()))


class Stopper:
    """A handle for the graceful shutdown of the workers to which you pass it, like Ctrl-C. Any thread may use it."""

    def __init__(self) -> None:
        self._calls = 0
        self._workers: list[_Stoppable] = []
        self._lock = threading.RLock()

    def stop(self) -> None:
        """Let running tasks finish within the grace period. A second call returns them to the queue at once."""
        with self._lock:
            self._calls += 1
            for worker in self._workers:
                worker.stop()

    def _add(self, worker: _Stoppable) -> None:
        with self._lock:
            self._workers.append(worker)
            for _ in range(self._calls):
                worker.stop()


class Threads:
    """Starts children as threads. Rust cannot kill a thread, so a stopped function keeps running unless it is a coroutine."""

    captures = True

    def __init__(self, function: _child.Function, loop: asyncio.AbstractEventLoop | None = None) -> None:
        self._function, self._loop = function, loop

    def start(self, connection: socket.socket, vacancy: _native.SpawnRequest) -> int | None:
        arguments = socket.socket(fileno=connection.detach()), self._function, self._loop
        threading.Thread(target=_child.run_thread, args=arguments, name="bts-task", daemon=True).start()
        return None

    def reap(self, pid: int) -> int | None:
        return None

    def kill(self) -> None:
        pass


class Processes:
    """Starts children as processes. With `captures`, the worker reads their output. Otherwise they inherit the worker's streams."""

    def __init__(self, function: _child.Function, context: Any = None, initializer: Callable[[], object] | None = None, *, captures: bool = True) -> None:
        self.captures = captures
        # Other start methods cannot find the functions of a notebook.
        is_interactive = not hasattr(sys.modules["__main__"], "__file__")
        self._context = context or multiprocessing.get_context("fork" if is_interactive else None)
        self._arguments = function, initializer, os.getpid(), self._context.get_start_method() != "forkserver"
        self._processes: dict[int | None, BaseProcess] = {}

    def start(self, connection: socket.socket, vacancy: _native.SpawnRequest) -> int | None:
        with contextlib.ExitStack() as stack:
            outcomes = stack.enter_context(Connection(vacancy.open_outcomes(), readable=False))
            pipes = [stack.enter_context(Connection(descriptor, readable=False)) for descriptor in (vacancy.capture() if self.captures else ())]
            arguments = connection, outcomes, pipes, time.time(), *self._arguments
            process: BaseProcess = self._context.Process(target=_child.run_process, args=arguments, name="bts-worker")
            process.start()
        self._processes[process.pid] = process
        return process.pid

    def reap(self, pid: int) -> int | None:
        process = self._processes.pop(pid)
        process.join(1)
        return process.exitcode

    def kill(self) -> None:
        for process in self._processes.values():
            process.kill()
            process.join()


class Supervisor:
    """Starts a child whenever a worker asks for one."""

    def __init__(self, worker: _native.Worker, children: Threads | Processes, stopper: Stopper | None = None) -> None:
        self._worker, self._children = worker, children
        self._worked = Worked(0, 0, 0)
        self._shortage: str | None = None
        if stopper:
            stopper._add(worker)
        # At exit, multiprocessing waits for the children. This finalizer runs first, even in a process that multiprocessing started.
        self._at_exit = multiprocessing.util.Finalize(None, self.abort, exitpriority=0)

    def start_children(self) -> None:
        """Start the first children now, in this thread. Call `run` afterwards."""
        try:
            for _ in range(self._worker.slots):
                self._handle(wait(self._worker.next()))
        except BaseException:
            self.end()
            raise

    def run(self) -> Worked:
        """Return when the worker has stopped. In the main thread, SIGTERM and Ctrl-C stop the worker."""
        with self._without_blocking(), stopping_on_signals(self._worker):
            try:
                while self._handle(wait(self._worker.next())):
                    pass
            except Error as error:
                error.args = (self._shortage,) if self._shortage else error.args
                raise
            finally:
                self.end()
        return self._worked

    async def run_async(self) -> Worked:
        """Return when the worker has stopped. Cancelling returns the running tasks to the queue."""
        with self._without_blocking():
            try:
                while self._handle(await wait_async(self._worker.next())):
                    pass
            finally:
                self.abort()
                with contextlib.suppress(Error):
                    while await wait_async(self._worker.next()):
                        pass
        return self._worked

    def abort(self) -> None:
        """Stop the worker, and return its running tasks to the queue."""
        self._at_exit.cancel()
        self._worker.stop()
        self._worker.stop()

    def _handle(self, event: _native.SpawnRequest | _native.ReapRequest | str | dict[str, int] | None) -> bool:
        """Return whether the worker still runs."""
        if isinstance(event, str):
            _log.warning("%s", event)
            return True
        if isinstance(event, _native.ReapRequest):
            event.reaped(self._children.reap(event.process))
            return True
        if not isinstance(event, _native.SpawnRequest):
            self._worked = Worked(**event) if event else self._worked
            return False
        process = None
        try:
            with _starting, socket.socket(fileno=event.open()) as connection:
                process = self._children.start(connection, event)
            self._shortage = None
        except (OSError, EOFError) as error:
            # A shortage of memory or of processes may be temporary, so the worker retries. A fork server ends after one.
            self._shortage = f"cannot start a process: {error}. Use fewer processes, or raise `ulimit -n` and `ulimit -u`"
            _log.warning("%s", self._shortage)
        finally:
            event.fill(process)
        return True

    def end(self) -> None:
        """Abort, and wait until the children have exited."""
        self.abort()
        try:
            with contextlib.suppress(Error):
                # The worker continues when a request is dropped.
                while wait(self._worker.next()):
                    pass
        finally:
            self._children.kill()

    def _without_blocking(self) -> contextlib.AbstractContextManager[None]:
        """The processes of an executor share the streams of their program, as those of the standard library do."""
        return _output.without_blocking() if self._children.captures else contextlib.nullcontext()


@contextlib.contextmanager
def stopping_on_signals(worker: _Stoppable) -> Iterator[None]:
    """In the main thread, let SIGTERM and Ctrl-C stop a worker. After Ctrl-C, raise `KeyboardInterrupt` at the end."""
    received: list[int] = []
    process = os.getpid()

    def stop(number: int, frame: object) -> None:
        # A forked child inherits this handler until it sets its own.
        if os.getpid() != process:
            os._exit(128 + number)
        worker.stop()
        received.append(number)
        if len(received) == 1:
            _log.warning("stopping when the running tasks have finished. A second signal returns them")

    # Some batch systems end an allocation with these signals. Handlers set by the program or by `nohup` are kept.
    others = [signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGXCPU]
    numbers = [signal.SIGINT, signal.SIGTERM, *(number for number in others if signal.getsignal(number) is signal.SIG_DFL)]
    if threading.current_thread() is not threading.main_thread():
        numbers = []
    previous = {number: signal.signal(number, stop) for number in numbers}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)
    if signal.SIGINT in received:
        raise KeyboardInterrupt
