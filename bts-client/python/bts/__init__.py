"""Task queues, tuples, keys and locks that stay correct even if some servers lie.

``python -m bts up`` starts a cluster on this machine. Then:

    with bts.connect("bts-data/alice.toml") as client:
        jobs = client.space("jobs", timeout=30)
        jobs.out("task", 17, b"payload")
        _, number, data = jobs.take("task", int, bytes)

`Space` has the operations. `Tasks` and `Executor` run functions on many machines. `bts.aio` is the client for asyncio.
Operations release the GIL while they wait, and Ctrl-C cancels them. Values travel as plain data, never as pickles.
"""

from ._blocking import Claim, Client, Key, Lease, Log, Queue, Results, Space, SealingKey, Stream, connect
from ._executor import Executor
from ._tasks import Tasks
from ._values import Field, Finished, Pattern, TaskInfo, Tuple, Versioned
from .errors import (
    ClosedError,
    ConfigError,
    Error,
    ForkedError,
    LeaseLostError,
    MalformedError,
    MissedEventsError,
    NoQuorumError,
    QueueClosedError,
    RefusedError,
    SealingKeyError,
    TaskError,
    TimeoutError,
    UnreadableError,
)

__all__ = [
    "Claim", "Client", "ClosedError", "ConfigError", "Error", "Executor", "Field", "Finished", "ForkedError", "Key", "Lease",
    "LeaseLostError", "Log", "MalformedError", "MissedEventsError", "NoQuorumError", "Pattern", "Queue", "QueueClosedError",
    "RefusedError", "Results", "Space", "SealingKey", "SealingKeyError", "Stream", "TaskError", "TaskInfo", "Tasks", "TimeoutError",
    "Tuple", "UnreadableError", "Versioned", "connect",
]  # fmt: skip
