"""The exceptions of BTS. They mirror the errors of the Rust client, and are also available as ``bts.NAME``."""

import builtins
from collections.abc import Sequence

from ._native import escape


class Error(Exception):
    """The base class of all exceptions of BTS.

    Any read or write can raise the following, so the ``Raises:`` section of a function lists them only to add details:

    - `NoQuorumError` or `TimeoutError`, after the `timeout` of `Client.space`.
    - `RefusedError`, if the client does not have a right, or writes unencrypted data to a sealed space.
    - `MalformedError`, if a name, tuple or template exceeds a limit.
    - `ClosedError` or `ForkedError`, if this process cannot use the client.
    - `Error` itself, for other causes, such as a local file that the client cannot read or write.

    It is safe to retry a failed read. A failed write, which here includes a take, may have taken effect or may still do so: check
    `may_take_effect` before you retry. A write that you cancel may also take effect.

    An argument of the wrong type raises the built-in `TypeError`, and an integer that does not fit raises `OverflowError`.
    """

    may_take_effect: bool
    """Whether the operation may have taken effect, or may still do so. If not, it is safe to retry."""

    _advice = ""

    def __init__(self, message: str, may_take_effect: bool = False) -> None:
        super().__init__(message)
        self.may_take_effect = may_take_effect

    def __str__(self) -> str:
        return escape(f"{self.args[0]}\n{self._advice}".rstrip())


class ConfigError(Error):
    """The settings of the client, or a file that they name, cannot be used."""

    _advice = "Pass the path of a client's settings, set BTS_CONFIG, or run `python -m bts cluster join`. `python -m bts up` creates a cluster and prints this path."


class NoQuorumError(Error, ConnectionError):
    """Too few replicas answered in time."""

    _advice = "Check that the replicas run and that UDP reaches them: `bts cluster status` shows each replica."


class TimeoutError(Error, builtins.TimeoutError):
    """The replicas answered, but the operation did not complete in time.

    Usually nothing matched. Other causes are a lock that stays held, a key that other clients keep changing, and a full quota.
    """

    _advice = "To wait longer, raise the timeout in `client.space(name, timeout=...)`."


class ReceiptError(Error):
    """A receipt does not prove an output. The message says why."""


class RefusedError(Error):
    """The cluster does not admit this client, a right or a sealing key is missing, or the key is permanent or write-protected."""

    _advice = "`bts cluster show` prints the clients and their rights."


class MalformedError(Error, ValueError):
    """A tuple, template or value exceeds a limit, or is invalid for the operation."""


class UnreadableError(Error):
    """A matching tuple is damaged or too large. It stays in the space; `Space.purge` removes damaged tuples.

    `Space.rd_all` and `Space.watch` raise this. Reads, takes and swaps of one tuple skip unreadable tuples, and log a warning.
    """


class LeaseLostError(Error):
    """A lease or a claim is lost, for example because it was not renewed in time."""


class DeadLetterError(Error):
    """A worker has given up on a tuple, so the work is incomplete. The message names the tuple and the reason."""

    _advice = "`Space.claims` lists all dead letters, and `Space.retry_dead_letters` runs them again."


class ClosedError(Error):
    """The client is closed, or has not connected yet."""

    _advice = "If the client was closed, create a new one with `bts.connect`."


class ForkedError(Error):
    """The client belongs to the parent of this process."""

    _advice = "Call `bts.connect` in each process."


class MissedEventsError(Error):
    """A watch fell behind, and may have skipped events. You can continue to read the same stream."""


class TaskError(Error):
    """A task failed permanently, or was cancelled. The message ends with the latest error, which is usually a traceback."""

    reason: str = "attempts"
    """One of "attempts", "time_limit", "gave_up", "lost_claims", "dependency", "declined", "disputed", "cancelled", "invalid", "removed",
    "file_exists" and "not_saved"."""
    errors: Sequence[str] = ()
    """The errors of the last ten attempts, oldest first. Long errors are truncated in the middle."""
    output: object = None
    """The end of a failed program's standard output. With "file_exists" and "not_saved", the whole result, if the task has run."""


class TaskGoneError(Error, LookupError):
    """The queue has no task with this id: it was removed, its result has expired, or the task was never pushed."""


class UnfinishedError(TimeoutError):
    """The task did not finish in time. It stays in the queue."""

    _advice = ""
