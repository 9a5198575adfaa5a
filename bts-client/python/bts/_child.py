"""The main loop of a worker's child: a process or thread that reads an input, calls a function, and writes the outcome.

A child has no BTS client, only a socket to the worker. src/child.rs implements the worker's end.
"""

import asyncio
import contextlib
import contextvars
import inspect
import logging
import math
import os
import select
import signal
import socket
import sys
import threading
import time
import traceback
from collections.abc import Awaitable, Callable
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from . import _native, _output

Function = Callable[[Any], Any]
"""Takes the input of a task. Returns the result as a field, or an awaitable of the result."""

_log = logging.getLogger("bts")
_LENGTH_BYTES = 8
# POSIX guarantees that a write of this many bytes to a pipe is atomic.
_ATOMIC_BYTES = 512

launched_at = math.inf
"""The Unix time at which a worker requested this process, and thus before the process imported any module."""


class Declined(Exception):
    """Raise this in a task that this worker cannot run. The task is left to other workers, and no attempt is counted."""


class GiveUp(Exception):
    """Raise this in a task to fail it permanently, without retries."""


class RetryAfter(Exception):
    """Raise this in a task to fail the attempt, and to retry after `seconds` instead of after the back-off.

    Raises:
        ValueError: `seconds` is negative or NaN.
    """

    def __init__(self, seconds: float, reason: str = "") -> None:
        if not seconds >= 0:
            raise ValueError(f"the retry delay must be at least 0 seconds, not {seconds!r}")
        super().__init__(seconds, reason)
        self.seconds = float(seconds)


class Outdated(Exception):
    """This process has loaded an outdated module. The worker passes the task to a new process."""


class Attempt:
    """The context of the running attempt (one execution of one input). Get it from `current_attempt`."""

    id: str
    """The same in every attempt. Each input of a `Queue.map` has its own id. Use `(submitter, id)` as the idempotency key of side effects."""
    submitter: str
    """The public key of the client that pushed the task. Other clients may choose the same `id`."""
    number: int
    """The number of this attempt, beginning with 1."""
    slot: int
    """The index of the task's slot or process, unique among the worker's running tasks. Use it to choose a GPU, for example."""
    slots: list[int]
    """One slot index for each of the task's `cores`, beginning with `slot`."""
    is_checked: bool
    """Whether the task is checked: several attesters run it, and must return identical bytes."""
    directory: Path | None
    """A fresh directory that contains the task's input files, if the task has files. Write the output files there."""

    def __init__(self, id: str, submitter: str, number: int, slots: list[int], is_checked: bool, directory: Path | None, connection: socket.socket) -> None:
        self.id = id
        self.submitter = submitter
        self.number = number
        self.slot = slots[0]
        self.slots = slots
        self.is_checked = is_checked
        self.directory = directory
        self._connection: socket.socket | None = connection
        self._lock = threading.RLock()

    def report(self, text: str) -> None:
        """Set a human-readable status, such as the progress. `Handle.info` shows its last line after a few seconds."""
        self._send(_native.pack_report(_storable(text)))

    def log(self, line: str) -> None:
        """Append a line to the log of this attempt without printing it. `Handle.logs` and ``bts tasks logs`` show it after about a second."""
        self._append(line + "\n")

    @property
    def is_stopped(self) -> bool:
        """Whether the attempt was stopped, so that its outcome is ignored. A function that runs in a thread should then return."""
        with self._lock:
            if not self._connection:
                return True
            # The worker sends nothing while a task runs, so a readable socket means that the worker has closed it.
            poll = select.poll()
            poll.register(self._connection, select.POLLIN)
            return bool(poll.poll(0))

    def _append(self, text: str) -> None:
        self._send(_native.pack_log(_storable(text)))

    def _borrow(self, name: str) -> bytes:
        """Return a part that the executor has lent to its local processes."""
        with self._lock:
            self._send(_native.pack_borrow(name))
            if self._connection and (data := _read_message(self._connection)):
                return data
        raise LookupError("the executor no longer waits for this call")

    def _send(self, message: bytes) -> None:
        with self._lock, contextlib.suppress(OSError):
            if self._connection:
                self._connection.sendall(message)

    def _end(self) -> None:
        with self._lock:
            self._connection = None


_attempt: contextvars.ContextVar[Attempt] = contextvars.ContextVar("attempt")


def current_attempt() -> Attempt:
    """Return the attempt that runs in this thread or coroutine.

    Raises:
        LookupError: no task runs in this thread or coroutine.
    """
    if not (attempt := _attempt.get(None)):
        raise LookupError("no BTS task runs in this thread or coroutine")
    return attempt


class Stopped(SystemExit):
    """Raised on SIGTERM. This is a `SystemExit`, because asyncio propagates only that and `KeyboardInterrupt`."""


def run_process(
    connection: socket.socket,
    outcomes: Connection,
    pipes: list[Connection],
    asked_at: float,
    function: Function,
    initializer: Callable[[], object] | None,
    worker: int,
    is_parent: bool,
) -> None:
    """Serve a worker until SIGTERM. Task output goes to `pipes`, if any. `is_parent` is false if a fork server started this process."""
    global launched_at
    launched_at = asked_at
    # The worker kills this process by its process group. A new session also blocks the terminal's signals.
    os.setsid()
    child = _Child(connection, function, outcomes=outcomes.fileno())
    # After a fork, the wakeup descriptor would deliver this process's signals to the worker's event loop.
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, child.on_sigterm)
    guard = _native.Guard(worker, is_parent)
    # The worker detects the exit of this process when the last copy of the socket is closed.
    connection.set_inheritable(False)
    os.set_inheritable(outcomes.fileno(), False)
    os.register_at_fork(after_in_child=child.on_fork)
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), 0)
    if pipes:
        _output.capture(pipes)
    # A forked process has joblib's pool of processes without its threads, so a call that used the pool would hang.
    # The variable keeps the pool alive, because its finalizer uses locks and pipes of the parent.
    if loky := sys.modules.get("joblib.externals.loky.reusable_executor"):
        _inherited, vars(loky)["_executor"] = vars(loky).get("_executor"), None
    try:
        with _output.teeing() if pipes else contextlib.nullcontext():
            if child.initialize(initializer):
                child.serve()
    finally:
        child.is_stopped = True
        connection.detach()
        _output.flush()
        guard.check()


def run_thread(connection: socket.socket, function: Function, loop: asyncio.AbstractEventLoop | None) -> None:
    """Serve a worker until it closes the socket. Coroutines run in `loop`, or else in this thread."""
    with connection:
        try:
            with _output.teeing():
                _Child(connection, function, loop).serve()
        finally:
            # The slot is busy until the worker reads EOF. Closing is not enough, because forked processes may have copies of the socket.
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


class _Child:
    def __init__(self, connection: socket.socket, function: Function, loop: asyncio.AbstractEventLoop | None = None, outcomes: int = -1) -> None:
        self.is_stopped = False
        self._outcomes = outcomes
        # Threads share the directory of their program.
        self._home = _directory() if outcomes >= 0 else None
        self._may_continue = False
        self._connection, self._function, self._shared_loop = connection, function, loop
        self._own_loop: asyncio.AbstractEventLoop | None = None
        connection.setblocking(True)

    def initialize(self, initializer: Callable[[], object] | None) -> bool:
        try:
            if initializer:
                initializer()
            return True
        except Exception as error:
            logging.getLogger("concurrent.futures").critical("Exception in initializer:", exc_info=True)
            self._connection.sendall(f"failed in its initializer:\n{traceback_of(error)}".encode())
            return False

    def serve(self) -> None:
        try:
            with contextlib.suppress(ConnectionError, EOFError):
                self._connection.sendall(b"\0")
                while not self.is_stopped:
                    self._answer(**_native.unpack_request(_read_message(self._connection)))
        finally:
            if self._own_loop:
                self._own_loop.close()

    def on_sigterm(self, number: int, frame: object) -> None:
        # A second signal must not interrupt the `finally` blocks.
        if not self.is_stopped:
            self.is_stopped = True
            raise Stopped(128 + number)

    def on_fork(self) -> None:
        # The forked process may return from the task's function too.
        self._may_continue = False
        if self._connection.fileno() >= 0:
            self._connection.close()
            signal.signal(signal.SIGTERM, signal.SIG_DFL)

    def _answer(
        self, submitter: str, number: int, slots: list[int], is_checked: bool, directory: Path | None, deadline: float, inputs: list[tuple[str, Any]]
    ) -> None:
        """Run the first input of a request, and then the pipelined inputs until the deadline."""
        inputs.reverse()
        while True:
            id, field = inputs.pop()
            attempt = Attempt(id, submitter, number, slots, is_checked, directory, self._connection)
            # Coroutines inherit these context variables, even in the event loop of another thread.
            _attempt.set(attempt)
            _output.log.set(attempt._append)
            self._may_continue = bool(inputs)
            reply = self._run(field)
            self._leave_deleted_directory()
            attempt._end()
            _output.flush()
            if self.is_stopped:
                return
            if not self._may_continue or len(reply) > _ATOMIC_BYTES or time.time() > deadline:
                return self._connection.sendall(reply)
            os.write(self._outcomes, reply)

    def _leave_deleted_directory(self) -> None:
        if self._home and not _directory():
            with contextlib.suppress(OSError):
                os.chdir(self._home)

    def _run(self, field: Any) -> bytes:
        """Return the reply to an input."""
        try:
            result = self._function(field)
            if type(result) not in (str, bytes) and inspect.isawaitable(result):
                result = self._wait(result)
        except Outdated:
            self._may_continue = False
            return _native.pack_outdated()
        except Declined as declined:
            self._may_continue = False
            return _native.pack_declined(_storable(str(declined)))
        except BaseException as error:
            if self.is_stopped:
                if type(error) is Stopped:
                    raise
                return b""
            text = traceback_of(error)
            _log.warning("a task failed:\n%s", _native.escape(text))
            return _native.pack_failure(text, isinstance(error, GiveUp), error.seconds if isinstance(error, RetryAfter) else None)
        return _native.pack_result("" if result is None else result)

    def _wait(self, awaitable: Awaitable[Any]) -> Any:
        running = self._until_closed(awaitable)
        if self._shared_loop:
            return asyncio.run_coroutine_threadsafe(running, self._shared_loop).result()
        # All tasks share one loop, so that they can share connections.
        loop = self._own_loop = self._own_loop or asyncio.new_event_loop()
        task = loop.create_task(running)
        try:
            return loop.run_until_complete(task)
        finally:
            # SIGTERM has interrupted the loop.
            if task.cancel():
                loop.run_until_complete(asyncio.wait([task]))

    async def _until_closed(self, awaitable: Awaitable[Any]) -> Any:
        loop, task = asyncio.get_running_loop(), asyncio.current_task()

        def cancel() -> None:
            loop.remove_reader(self._connection)
            self.is_stopped = True
            if task:
                task.cancel()

        # The worker sends nothing while a task runs, so a readable socket means that the worker has closed it.
        loop.add_reader(self._connection, cancel)
        try:
            return await awaitable
        finally:
            loop.remove_reader(self._connection)


def _directory() -> str | None:
    try:
        return os.getcwd()
    except OSError:
        return None


def _read_message(connection: socket.socket) -> bytes:
    return _read_exact(connection, int.from_bytes(_read_exact(connection, _LENGTH_BYTES), "little"))


def _read_exact(connection: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        if not (part := connection.recv(size - len(data), socket.MSG_WAITALL)):
            raise EOFError
        data += part
    return data


def traceback_of(error: BaseException) -> str:
    """Return the traceback of an exception, without the frames above the task's function."""
    frames = error.__traceback__
    while frames and frames.tb_frame.f_globals.get("__name__", "").startswith(("bts.", "asyncio.", "concurrent.")):
        frames = frames.tb_next
    return _storable("".join(traceback.format_exception(type(error), error, frames)).rstrip())


def _storable(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()
