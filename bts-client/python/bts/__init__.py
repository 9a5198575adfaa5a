"""Byzantine fault-tolerant task queues, tuples, keys and locks: they stay correct even if some servers lie.

``python -m bts up`` starts a cluster on this machine. Then:

    with bts.connect("bts-data/alice.toml") as client:
        jobs = client.space("jobs", timeout=30)
        jobs.out("task", 17, b"payload")
        _, number, data = jobs.take("task", int, bytes)

`Space` has the operations. `Tasks` and `Executor` run functions on many machines. `bts.aio` is the client for asyncio. Operations
release the GIL while they wait, and Ctrl-C cancels them. Only `Executor` uses pickle, and its pickles are signed.
"""

from ._blocking import Claim, Client, Handle, Key, Lease, Log, Map, Queue, Space, SealingKey, Stream, TaskSet, connect
from ._checked import verify
from ._child import Attempt, Declined, GiveUp, RetryAfter, current_attempt
from ._executor import Executor
from ._native import Prefix, escape
from ._tasks import Tasks
from ._tuples import ClaimInfo, Removal
from ._values import Field, Finished, JobPlan, KeyEvent, KeyInfo, LockInfo, LogPart, Pattern, Progress, QueueInfo, SpaceInfo, TaskInfo, Tuple, Verdict, Versioned, Vote, Worked, WorkerInfo
from ._workers import Stopper
from .errors import (
    ClosedError,
    ConfigError,
    DeadLetterError,
    Error,
    ForkedError,
    LeaseLostError,
    MalformedError,
    MissedEventsError,
    NoQuorumError,
    ReceiptError,
    RefusedError,
    TaskError,
    TaskGoneError,
    TimeoutError,
    UnfinishedError,
    UnreadableError,
)

__all__ = [
    "Attempt", "Client", "ClosedError", "ConfigError", "Declined", "Error", "Executor", "Field", "Finished", "ForkedError", "Handle", "Key",
    "Lease", "LeaseLostError", "Log", "MalformedError", "Map", "MissedEventsError", "NoQuorumError", "Pattern", "Progress", "Queue",
    "QueueInfo", "RefusedError", "Space", "SealingKey", "Stopper", "Stream", "TaskError", "TaskGoneError", "TaskInfo",
    "Tasks", "TimeoutError", "Tuple", "UnfinishedError", "UnreadableError", "Versioned", "Worked", "WorkerInfo", "connect", "current_attempt",
    "KeyInfo", "LockInfo", "LogPart", "SpaceInfo", "ReceiptError", "Verdict", "Vote", "verify", "GiveUp", "RetryAfter", "JobPlan", "TaskSet",
    "Claim", "KeyEvent", "Prefix", "ClaimInfo", "DeadLetterError", "Removal", "escape",
]  # fmt: skip
