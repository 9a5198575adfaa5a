"""The plain values that blocking and asyncio code share."""

import json
import os
from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass
from types import EllipsisType
from typing import Any, Literal, NamedTuple, TypeVar

from ._native import Prefix
from .errors import TaskError

_T = TypeVar("_T")

Field = int | float | bool | str | bytes
"""A field of a tuple. Integers range from -2**63 to 2**64-1. Subclasses are rejected, because they would be read as the base type."""

Nested = Field | list[Any] | dict[str, Any] | None
"""A field of a tuple, or a value that is stored as JSON text."""

Pattern = Nested | type[list[Any]] | type[dict[str, Any]] | type[int] | type[float] | type[bool] | type[str] | type[bytes] | Prefix | EllipsisType
"""A field of a template: a value, a type, a `Prefix`, or ``...`` for anything. ``int`` matches the integers below 2**63."""

Config = str | os.PathLike[str] | None
Priority = Literal["low", "normal", "high"]
State = Literal["blocked", "scheduled", "waiting", "running", "done", "failed", "cancelled"]


@dataclass(frozen=True)
class Vote:
    """The answer of one attester. Only the submitter sees "agreed" or "differed", and only after the task has finished."""

    name: str
    key: str
    stance: Literal["agreed", "differed", "answered", "failed", "working", "silent"]
    state: str | None
    """The state of the attester's run, if the attester has not answered."""
    sha256: str | None
    files: dict[str, str]
    """The SHA-256 hash of each file that the attester returned."""
    error: str | None


@dataclass(frozen=True)
class Verdict:
    """The attesters' answers to a checked task so far. `deadline` is a Unix time, as from `time.time`."""

    agree: int
    deadline: float
    is_disputed: bool
    votes: list[Vote]
    receipt: str | None
    """The contents of a receipt file for `verify`, if the task has succeeded and this client is its submitter."""

    def names(self, stance: str) -> list[str]:
        """Return the names of the attesters with this stance."""
        return [vote.name for vote in self.votes if vote.stance == stance]


def verdict_of(native: str | None) -> Verdict | None:
    if native is None:
        return None
    fields = json.loads(native)
    receipt = fields["receipt"] and json.dumps(fields["receipt"])
    return Verdict(**fields | {"votes": [Vote(**vote) for vote in fields["votes"]], "receipt": receipt})


class Tuple(tuple[Any, ...]):
    """A tuple from a space, with its author. It is always truthy, so that ``if found := space.rdp(...)`` works."""

    author: str | None
    """The name of the client in the cluster file, or else its public key. None if the tuple was put back."""
    author_key: str | None
    """The public key of the client, in hexadecimal."""
    is_taken: bool = False
    """Whether `Space.watch` reports the removal of this tuple."""

    def __bool__(self) -> bool:
        return True


def found(native: Mapping[str, Any]) -> Tuple:
    result = Tuple(native["value"])
    result.author, result.author_key = native.get("author"), native.get("author_key")
    return result


def items(values: Iterable[_T], *, is_ordered: bool = True) -> list[_T]:
    """Return the elements of a collection. Reject a value that iteration would split, reorder or reduce to its keys."""
    if isinstance(values, (str, bytes, bytearray, memoryview, Mapping)) or (is_ordered and isinstance(values, Set)):
        raise TypeError(f"expected a list or tuple, not {type(values).__name__}: to pass one value, write [value]")
    return list(values)


def at_least(minimum: float, **settings: float | None) -> None:
    """Raise `ValueError` if a setting is below `minimum`."""
    for name, value in settings.items():
        if value is not None and value < minimum:
            raise ValueError(f"{name} must be at least {minimum}, not {value}")


class Versioned(NamedTuple("Versioned", [("value", Any), ("version", int)])):
    """The value of a key, or None if it has none, and the number of changes so far."""

    author: str | None = None
    """The client that has set the value, as in `Tuple`. Only `Key.get` provides it."""
    author_key: str | None = None


class Progress(NamedTuple):
    """How many inputs of a map have succeeded, and how many have failed permanently."""

    done: int
    failed: int


class JobPlan(NamedTuple):
    """What a run of a job does with its inputs. Each input counts in exactly one of the fields from `done` to `missing`."""

    done: int
    """Inputs whose successful results are reused."""
    unfinished: int
    """Inputs whose tasks still wait or run."""
    new: int
    """Inputs that run because the job has no task for them."""
    repeated: int
    """Inputs whose tasks are replaced: failed or cancelled tasks, and unfinished tasks with different settings."""
    missing: int
    """Inputs that have not succeeded and do not run, because this client only collects results."""
    unused: int
    """Inputs of the job that are not in this run. Their tasks are kept."""


def plan_of(native: str | None) -> JobPlan | None:
    return None if native is None else JobPlan(**json.loads(native))


class SpaceInfo(NamedTuple):
    """The size of a space. `keys` includes deleted keys, locks and the values of logs."""

    name: str
    tuples: int
    keys: int
    bytes: int
    clients: dict[str, int]
    """The bytes that are charged to this client. Operators see all clients."""


class KeyInfo(NamedTuple):
    """A key that has a value, and the client that has set it."""

    name: str
    version: int
    author: str | None


class KeyEvent(NamedTuple):
    """An item of `Space.watch_keys`.

    "set" has all fields, and "deleted" only the name. "synced" means that the events so far describe all keys with the prefix.
    """

    kind: Literal["set", "deleted", "synced"]
    name: str
    value: Field | None
    version: int | None
    author: str | None


class LockInfo(NamedTuple):
    """One holder of a lock. `kind` is "exclusive", "shared", "semaphore" or "election"."""

    name: str
    kind: str
    holder: str


class LogPart(NamedTuple):
    """A part of a task's log. `omitted` is the number of bytes cut just before this part. `worker` is the worker's client name."""

    worker: str
    attempt: int
    omitted: int
    text: str


class QueueInfo(NamedTuple):
    """The number of a queue's workers, and of its tasks in each state."""

    name: str
    workers: int
    blocked: int
    scheduled: int
    waiting: int
    running: int
    done: int
    failed: int
    cancelled: int
    jobs: dict[str, dict[State, int]]
    """The number of tasks of each job, by state."""


def queue_info(view: dict[str, Any]) -> QueueInfo:
    return from_view(QueueInfo, view | {"jobs": {job.pop("name"): job for job in view["jobs"]}})


def from_view(record: type[_T], view: dict[str, Any]) -> _T:
    """Return the named tuple with its members of a JSON view. A named tuple must not gain members, because programs unpack it."""
    return record(**{name: view[name] for name in vars(record)["_fields"]})


class WorkerInfo(NamedTuple):
    """A worker's self-reported status, with the numbers of its successful calls and failed attempts."""

    queue: str
    name: str
    host: str
    slots: int
    finished: int
    failed: int
    full_for: list[str]
    """The submitters whose tasks the worker skips, because their stored results and retries fill their share of the worker's quota."""
    memory: int | None
    """The total bytes of memory that the worker's tasks may require, if there is a limit."""


class Worked(NamedTuple):
    """The totals of a worker: successful calls, failed attempts, and tasks or tuples that were cancelled or reassigned to other workers."""

    finished: int
    failed: int
    lost: int


@dataclass(frozen=True)
class TaskInfo:
    """The status of a task, as its submitter and its workers reported it. Durations are in seconds, and dates are Unix times."""

    id: str
    task: Any
    """The value that was pushed, or None if it is large. For a batch of `map`, its first input."""
    state: State
    reason: str | None
    """Why the task failed, as in `TaskError.reason`."""
    priority: Priority
    job: str | None
    inputs: int
    """1, except for a batch of `map`."""
    submitter: str
    attempts: int
    """The attempts that have failed, have succeeded, or are running."""
    lost_claims: int
    """How often a worker stopped responding while it had the task."""
    worker: str | None
    """The self-reported, unverified name of the latest worker: CLIENT@HOST:PID/NUMBER."""
    author: str | None
    """The client that claimed, finished or cancelled the task. This field cannot be forged."""
    workers: list[str] | None
    """The only clients that may change the task, if it names its workers."""
    pushed: float
    due: float | None
    """When a scheduled task becomes ready to run."""
    duration: float | None
    """How long the latest attempt took, or has taken so far."""
    errors: list[str]
    """The errors of the last ten attempts, oldest first."""
    report: str
    """The end of a program's error output, or why a worker has declined the task."""
    after: list[str]
    """The dependencies of a blocked task that are not known to be done, unless there are dozens."""
    verdict: Verdict | None
    """The attesters' answers so far, if the task is checked."""


@dataclass(frozen=True)
class Finished:
    """A finished task, with its result or its errors."""

    id: str
    task: Any
    value: Any
    """The result. If the task has failed, this is `TaskError.output`, which is usually None."""
    errors: list[str]
    """The latest errors, at most 10, if the task has failed. Otherwise empty."""
    verdict: Verdict | None = None
    """The attesters' answers, if this client pushed the task as a checked task. Otherwise the result is unchecked."""
    reason: str | None = None
    """Why the task failed, as in `TaskError.reason`."""

    def result(self) -> Any:
        """Return the result.

        Raises:
            TaskError: the task failed or was cancelled.
        """
        if self.reason:
            raise failure(f"task {self.id}", self.reason, self.errors, self.value)
        return self.value


class Codec:
    """Decodes the fields of a queue into the values that the program sees. `result` may raise `ValueError`."""

    def task(self, field: Any) -> Any:
        return field

    def result(self, field: Any) -> Any:
        return field

    def finished(self, id: str, task: Any, outcome: Field | dict[str, Any], verdict: str | None = None) -> Finished:
        """`outcome` is the result, or else has the arguments of `failure`."""
        if not isinstance(outcome, dict):
            try:
                return Finished(id, task, self.result(outcome), [], verdict_of(verdict))
            except ValueError as error:
                outcome = unreadable(error)
        return Finished(id, task, outcome["output"], outcome["errors"] or ["no reason given"], verdict_of(verdict), outcome["reason"])

    def info(self, native: tuple[Any, str]) -> TaskInfo:
        task, fields = native[0], json.loads(native[1])
        verdict = verdict_of(fields["verdict"] and json.dumps(fields["verdict"]))
        return TaskInfo(**fields | {"task": self.task(task), "verdict": verdict})


def unreadable(error: ValueError) -> dict[str, Any]:
    """Return the outcome of a task whose result cannot be decoded."""
    return {"reason": "invalid", "errors": [str(error)], "output": None}


def failure(name: str, reason: str, errors: list[str], output: object) -> TaskError:
    error = TaskError(f"{name} failed: {errors[-1] if errors else 'no reason given'}")
    error.reason = reason
    error.errors = errors
    error.output = output
    return error
