"""The exceptions of BTS. They mirror the errors of the Rust client, and are also available as ``bts.NAME``."""

import builtins
from collections.abc import Sequence


class Error(Exception):
    """The base class of all exceptions of BTS.

    Any read or write can raise these, so the ``Raises:`` section of a function names them only if it has more to say:

    - `NoQuorumError` or `TimeoutError`, after the `timeout` of `Client.space`.
    - `RefusedError`, if the client lacks a right, or writes plain data to a sealed space.
    - `MalformedError`, if a name, tuple or template breaks a limit.
    - `ClosedError` or `ForkedError`, if this process cannot use the client.
    - `Error` itself, for other causes, such as a local file that the client cannot read or write.

    It is safe to repeat a failed read. A failed write, which here includes a take, may have taken effect or may still do so: check
    `may_take_effect` before you repeat it. A write that you cancel may also take effect.

    An argument of the wrong type raises the built-in `TypeError`, and an integer that does not fit raises `OverflowError`.
    """

    may_take_effect: bool
    """Whether the operation may have taken effect, or may still do so. If not, it is safe to repeat it."""

    _advice = ""

    def __init__(self, message: str, may_take_effect: bool = False) -> None:
        super().__init__(message)
        self.may_take_effect = may_take_effect

    def __str__(self) -> str:
        return f"{self.args[0]}\n{self._advice}".rstrip()


class ConfigError(Error):
    """The settings of the client, or a file that they name, cannot be used."""

    _advice = "Pass the path of a client's settings, set BTS_CONFIG, or run `python -m bts join`. `python -m bts up` creates a cluster and prints this path."


class NoQuorumError(Error, ConnectionError):
    """Too few replicas answered in time."""

    _advice = "Check that the replicas run and that UDP reaches them: `bts status` shows each one."


class TimeoutError(Error, builtins.TimeoutError):
    """The replicas answered, but the operation did not end in time.

    Usually nothing matched. Other causes are a lock that stays taken, a key that other clients keep changing, and a full quota.
    """

    _advice = "To wait longer, raise the timeout in `client.space(name, timeout=...)`."


class ReceiptError(Error):
    """A receipt does not prove an output. The message says why."""


class RefusedError(Error):
    """The cluster does not admit this client, the client lacks a right or a sealing key, or the key is permanent or write-protected."""

    _advice = "`bts admin show` prints the clients and their rights."


class MalformedError(Error, ValueError):
    """A tuple, template or value breaks a limit, or does not fit the operation."""


class UnreadableError(Error):
    """A matching tuple is damaged or too large. It stays in the space; `Space.purge` removes damaged tuples.

    `Space.rd_all` and `Space.watch` raise this. Reads, takes and swaps of one tuple skip such tuples, and log a warning.
    """


class LeaseLostError(Error):
    """A lease or a claim is lost, for example because it was not renewed in time."""


class ClosedError(Error):
    """The client is closed, or has not connected yet."""

    _advice = "If the client was closed, create a new one with `bts.connect`."


class ForkedError(Error):
    """The client belongs to the parent of this process."""

    _advice = "Call `bts.connect` in each process."


class MissedEventsError(Error):
    """A watch fell behind, and may have skipped events. You can continue to read the same stream."""


class TaskError(Error):
    """A task has failed permanently, or was cancelled. The message ends with its latest error, which is usually a traceback."""

    reason: str = "attempts"
    """One of "attempts", "time_limit", "gave_up", "lost_claims", "dependency", "declined", "disputed", "cancelled", "invalid", "removed",
    "file_exists" and "not_saved"."""
    errors: Sequence[str] = ()
    """The errors of the last ten attempts, the latest last. Long ones lack their middle."""
    output: object = None
    """The end of the standard output of a program that has failed. With "file_exists" and "not_saved", the whole result, if the task has run."""


class TaskGoneError(Error, LookupError):
    """The queue has no task with this id: its result was dropped or removed, or it was never pushed."""


class UnfinishedError(TimeoutError):
    """The task has not finished in time. It stays in the queue."""

    _advice = ""
