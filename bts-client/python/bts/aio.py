"""The client for asyncio. It has the same names as the blocking client.

    async with bts.aio.connect("bts-data/alice.toml") as client:
        jobs = client.space("jobs")
        await jobs.out("task", 17)
        _, number = await jobs.take("task", int)

If you cancel an operation that has taken a tuple, the client puts the tuple back, which needs the right to insert.
A client connects when you await or enter it. A stream starts when you await, enter or first read it.
"""

# generate.py derives _blocking.py from this file. Run it after each change.

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from collections.abc import Generator  # asyncio only
from typing import Any, Literal, TypeVar, cast

from . import _calls, _native
from ._calls import wait_async
from ._values import Field, Finished, Pattern, TaskInfo, Tuple, Versioned, found, items
from .errors import ClosedError, Error, MissedEventsError

__all__ = ["Claim", "Client", "Key", "Lease", "Log", "Queue", "Results", "Space", "SealingKey", "Stream", "connect"]

_T = TypeVar("_T")


def connect(config: str | os.PathLike[str] | None = None) -> Client:
    """Connect to a quorum of the replicas. `config` is the path of the client's settings, by default ``$BTS_CONFIG``.

    Use the client in ``async with``, or close it. Threads and tasks can share it, but each process needs its own.
    """
    return Client(config)._begin()


class Client:
    """A connection to all replicas of a cluster. Create it with `connect`."""

    def __init__(self, config: str | os.PathLike[str] | None = None) -> None:
        self._config = config or os.environ.get("BTS_CONFIG", "client.toml")
        self._native: _native.Client | None = None

    @property
    def name(self) -> str:
        """The name under which others see this client as an author."""
        return self._connected().name()

    def space(
        self,
        name: str = "default",
        *,
        timeout: float | None = None,
        ttl: float | None = None,
        readers: Sequence[str] | None = None,
        takers: Sequence[str] | None = None,
    ) -> Space:
        """Return the space with this name. You need not create it.

        timeout: the seconds that each operation may take. By default, the wait for a match is unlimited.
            It does not limit the waits for tasks and results.
        ttl: the seconds after which the tuples and values of keys that this handle writes expire. `Key.once`, logs,
            barriers and leases ignore it.
        readers, takers: the only clients that may read or take the tuples that this handle writes, as names or public keys.
        """
        return Space(self._connected().space(name, timeout, ttl, readers, takers))

    async def close(self) -> None:
        """Put back the tuples of cancelled takes, and disconnect."""
        if self._native:
            await wait_async(self._native.close())
        _calls.open_clients.pop(self, None)

    async def __aenter__(self) -> Client:
        return await self._start()

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    def __await__(self) -> Generator[Any, None, Client]:  # asyncio only
        return self._start().__await__()  # asyncio only

    def _begin(self) -> Client:
        return self  # blocking: return self._start()

    async def _start(self) -> Client:
        if not self._native:
            self._native = _calls.open_clients[self] = await wait_async(_native.connect(_calls.runtime(), self._config))
        return self

    def _connected(self) -> _native.Client:
        if not self._native:
            raise ClosedError("the client is not connected: await it first")
        return self._native


class Space:
    """A separate set of tuples, keys and queues. Get it from `Client.space`.

    A field of a tuple is a 64-bit int, a float, bool, str or bytes, and not of a subclass. Readers accept up to 1 GiB per tuple.

    A template matches tuples of the same length. In a template, a value matches itself, a type matches all values of
    this type, and ``...`` matches anything. As an exception, ``int`` matches only the integers below 2**63.
    """

    def __init__(self, native: _native.Space) -> None:
        self._native = native

    async def out(self, *fields: Field) -> None:
        """Write a tuple. Once this returns, every client that may read it finds it, until it is taken or expires."""
        await self.out_all([fields])

    async def out_all(self, tuples: Iterable[Sequence[Field]]) -> None:
        """Write many tuples, several at a time. After an error, some of them may be in the space."""
        batch = [items(it) for it in tuples]
        await _write_all(self._native.out_all(batch), len(batch))

    async def rd(self, *template: Pattern) -> Tuple:
        """Wait for a matching tuple, and return it. It stays in the space."""
        return found(await wait_async(self._native.read(template, True)))

    async def rdp(self, *template: Pattern) -> Tuple | None:
        """Return a matching tuple, or None if nothing matched at some instant during the call."""
        return _maybe(await wait_async(self._native.read(template, False)))

    async def take(self, *template: Pattern) -> Tuple:
        """Wait for a matching tuple, and remove and return it. No other take gets it. Linda calls this ``in``."""
        return found(await wait_async(self._native.take(template, True)))

    async def inp(self, *template: Pattern) -> Tuple | None:
        """Remove and return a matching tuple, or return None like `rdp`."""
        return _maybe(await wait_async(self._native.take(template, False)))

    async def swap(self, template: Sequence[Pattern], replace: Callable[[Tuple], Sequence[Field]]) -> Tuple:
        """Wait for a matching tuple, replace it by ``replace(old)`` in one atomic step, and return the old one.

        If another client is faster, `replace` is called again with another match. If it raises, the tuple stays.
        """
        return found(await wait_async(self._native.swap(items(template), lambda old: items(replace(found(old))), True)))

    async def swapp(self, template: Sequence[Pattern], replace: Callable[[Tuple], Sequence[Field]]) -> Tuple | None:
        """Replace a matching tuple like `swap`, or return None like `rdp`."""
        return _maybe(await wait_async(self._native.swap(items(template), lambda old: items(replace(found(old))), False)))

    async def take_up_to(self, limit: int, *template: Pattern) -> list[Tuple]:
        """Remove and return up to `limit` matching tuples, without waiting for matches."""
        return [found(it) for it in await wait_async(self._native.take_up_to(limit, template))]

    async def count(self, *template: Pattern) -> int:
        """Return the number of matching tuples. The time grows with this number."""
        return cast(int, await wait_async(self._native.count(template)))

    async def purge(self, *template: Pattern) -> int:
        """Remove the matching tuples that are damaged, and return their number. Tuples that are only too large stay."""
        return cast(int, await wait_async(self._native.purge(template)))

    def rd_all(self, *template: Pattern) -> Stream[Tuple]:
        """Iterate over all matching tuples. Those that are written, taken or swapped meanwhile may be missing."""
        return Stream(lambda: self._native.rd_all(template), found)._begin()

    def watch(self, *template: Pattern, existing: bool = False, taken: bool = False) -> Stream[Tuple]:
        """Iterate over the matching tuples that clients write from now on, even if others take them at once.

        existing: first yield the tuples that already exist.
        taken: also yield tuples that are taken, are replaced, or expire, with `Tuple.is_taken` set.

        The stream raises `MissedEventsError` if it may have skipped tuples.
        """
        return Stream(lambda: self._native.watch(template, existing, taken), _event)._begin()

    def queue(
        self,
        name: str,
        *,
        heartbeat_timeout: float = 30,
        retries: int = 2,
        order: Literal["any", "priority", "oldest"] = "any",
    ) -> Queue:
        """Return a task queue, which Rust programs and ``bts tasks`` can share. To run functions, see `bts.Tasks`.

        heartbeat_timeout: the seconds without a heartbeat after which a task goes to another worker.
        retries: the maximum number of retries of a failed task.
        order: which task this handle claims next.
        """
        if not 0.05 <= heartbeat_timeout <= 86400:
            raise ValueError(f"heartbeat_timeout must be between 0.05 and 86400 seconds, not {heartbeat_timeout}")
        if retries < 0:
            raise ValueError(f"retries must be at least 0, not {retries}")
        return Queue(self._native.queue(name, heartbeat_timeout, retries + 1, order))

    def key(self, name: str) -> Key:
        """Return the key with this name. No template matches keys."""
        return Key(self._native.keys(), name)

    def log(self, name: str) -> Log:
        """Return the append-only log with this name."""
        return Log(self._native.keys().log(name))

    def lock(self, name: str, *, shared: bool = False, lease: float = 15) -> Lease:
        """Return a lock to enter with ``async with``. Several processes can hold a `shared` lock at once."""
        return Lease(lambda: self._native.keys().lock(name, shared, lease))

    def semaphore(self, name: str, permits: int, *, lease: float = 15) -> Lease:
        """Return one of several permits, to enter with ``async with``. All processes must pass the same number."""
        return Lease(lambda: self._native.keys().semaphore(name, permits, lease))

    def hold(self, *fields: Field, lease: float = 15) -> Lease:
        """Keep a tuple in the space during ``async with``."""
        return Lease(lambda: self._native.keys().hold_tuple(fields, lease))

    def elect(self, name: str, value: Field, *, lease: float = 15) -> Lease:
        """Be the leader during ``async with``, and publish a value such as an address."""
        return Lease(lambda: self._native.keys().campaign(name, value, lease))

    async def leader(self, name: str) -> Any:
        """Return the value that the leader has published, or None if there is no leader."""
        return await wait_async(self._native.keys().leader(name))

    async def barrier(self, name: str, parties: int) -> int:
        """Wait until this many processes have arrived, and return the number of the round."""
        if parties < 1:
            raise ValueError(f"parties must be at least 1, not {parties}")
        return cast(int, await wait_async(self._native.keys().barrier(name, parties)))

    async def create_sealing_key(self, layout: Sequence[Literal["open", "matchable", "secret"]], members: Sequence[str] = ()) -> SealingKey:
        """Create a sealing key, and share it with the `members`. `layout` protects the first fields; others are secret."""
        return SealingKey(await wait_async(self._native.create_sealing_key(layout, members)))

    async def load_sealing_key(self, founder: str) -> SealingKey:
        """Return the sealing key that the client `founder` has created for this space."""
        return SealingKey(await wait_async(self._native.load_sealing_key(founder)))

    async def is_sealed(self) -> bool:
        """Return whether the space is marked as sealed. Any writer can change this mark, and can still write plain tuples."""
        return cast(bool, await wait_async(self._native.is_sealed()))

    def sealed(self, key: SealingKey) -> Space:
        """Return a handle that hides its tuples from the replicas. It has no queues, keys, logs or locks."""
        return Space(self._native.sealed(key._native))


class Stream(AsyncIterator[_T]):
    """An iterator over results from the cluster. `close` or the garbage collector ends it."""

    def __init__(self, start: Callable[[], _native.Call], convert: Callable[[Any], _T]) -> None:
        self._call: Callable[[], _native.Call] | None = start
        self._native: Any = None
        self._convert = convert

    async def close(self) -> None:
        """End the stream."""
        self._call = self._native = None

    async def __anext__(self) -> _T:
        await self._start()
        if not self._native or (item := await wait_async(self._native.next())) is None:
            raise StopAsyncIteration
        return self._convert(item)

    async def __aenter__(self) -> Stream[_T]:
        return await self._start()

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    def __await__(self) -> Generator[Any, None, Stream[_T]]:  # asyncio only
        return self._start().__await__()  # asyncio only

    def _begin(self) -> Stream[_T]:
        return self  # blocking: return self._start()

    async def _start(self) -> Stream[_T]:
        if self._call:
            self._native, self._call = await wait_async(self._call()), None
        return self


class Results(Stream[Finished]):
    """The results of a queue, in no order. Ends when the queue is closed and all results are confirmed.

    Reading a result confirms the previous one, and `close` confirms the last one. An unconfirmed result is delivered
    again, so use ``async with`` if you stop early. An exception in its block leaves the last result unconfirmed.
    """

    async def close(self, confirm: bool = True) -> None:
        """End the stream, and confirm the last result unless `confirm` is false."""
        if self._native:
            await wait_async(self._native.close(confirm))
        await super().close()

    async def __aexit__(self, *exception: object) -> None:
        await self.close(confirm=exception[0] is None)


class Queue:
    """A queue that loses no task. Get it from `Space.queue`.

    Each task ends with exactly one result or failure, unless a client retries it. A task may run more than once.

    Tasks and results are fields. Rust programs store their structs as JSON text, so use the module `json` for those.
    """

    def __init__(self, native: _native.Queue) -> None:
        self._native = native

    async def push(self, task: Field, *, priority: Literal["low", "normal", "high"] = "normal", after: Sequence[str] = ()) -> str:
        """Add a task, and return its id. It starts only when the tasks with the ids `after` have finished."""
        return (await self.push_all([task], priority=priority, after=after))[0]

    async def push_all(
        self, tasks: Iterable[Field], *, priority: Literal["low", "normal", "high"] = "normal", after: Sequence[str] = ()
    ) -> list[str]:
        """Add many tasks like `push`, and return their ids."""
        batch = items(tasks, is_ordered=False)
        return cast("list[str]", await _write_all(self._native.push_all(batch, priority, after), len(batch)))

    async def claim(self) -> Claim | None:
        """Wait for a task, without a timeout. Return None if the queue is closed and all tasks are done."""
        claimed = await wait_async(self._native.claim())
        return Claim(*claimed) if claimed else None

    def results(self) -> Results:
        """Iterate over the results. Readers share them: each goes to one reader, which need not have pushed the task."""
        return Results(lambda: self._native.results(), lambda it: Finished(*it))

    async def tasks(self) -> list[TaskInfo]:
        """Return all tasks whose results are not confirmed, and the failed ones. The oldest comes first."""
        return [TaskInfo(*it) for it in await wait_async(self._native.list())]

    async def retry(self, *ids: str) -> int:
        """Return these failed tasks to the queue, or all failed tasks if there are no ids. Return their number."""
        return cast(int, await wait_async(self._native.retry(ids)))

    async def cancel(self, id: str) -> bool:
        """Cancel a task, which then fails. Return False if the task is unknown, has ended, or kept changing during the call."""
        return cast(bool, await wait_async(self._native.cancel(id)))

    async def close(self) -> None:
        """Accept no more tasks, so that workers and readers end when all are done."""
        await wait_async(self._native.close())

    async def clear(self) -> int:
        """Remove all tasks and results, return their number, and open the queue again. Stop the workers first."""
        return cast(int, await wait_async(self._native.clear()))


class Claim:
    """A task that this process works on. A background thread sends heartbeats, even while your code holds the GIL."""

    def __init__(self, id: str, task: Any, native: _native.Claim) -> None:
        self.id = id
        self.task = task
        self._native = native

    async def deliver(self, result: Field) -> None:
        """Deliver the result. Raise `LeaseLostError` if the task was cancelled, or given to another worker."""
        await wait_async(self._native.deliver(result))

    async def fail(self, error: str) -> None:
        """Report a failure. The task is tried again, unless it has no retries left."""
        await wait_async(self._native.fail(error))

    def abandon(self) -> None:
        """Stop the heartbeats, so that another worker gets the task after at least `heartbeat_timeout` seconds."""
        self._native.abandon()


class Key:
    """A named value of at most 64 KiB, with a version. Get it from `Space.key`."""

    def __init__(self, keys: _native.Keys, name: str) -> None:
        self._keys, self._name = keys, name

    async def get(self) -> Versioned:
        """Return the value and the version."""
        return Versioned(*await wait_async(self._keys.get(self._name)))

    async def set(self, value: Field) -> int:
        """Set the value, and return the new version."""
        return cast(int, await wait_async(self._keys.set(self._name, value)))

    async def compare_and_set(self, version: int, value: Field) -> bool:
        """Set the value only if the key has this version. Return whether the value was set."""
        return cast(bool, await wait_async(self._keys.compare_and_set(self._name, version, value)))

    async def once(self, value: Field) -> Any:
        """Set a permanent value, unless the key already has a permanent one. Return the permanent value."""
        return await wait_async(self._keys.once(self._name, value))

    async def add(self, amount: int = 1) -> int:
        """Use the key as a counter: add a number atomically, and return the new count."""
        return cast(int, await wait_async(self._keys.add(self._name, amount)))

    async def delete(self) -> bool:
        """Delete the value, and return whether there was one."""
        return cast(bool, await wait_async(self._keys.delete(self._name)))

    def watch(self) -> Stream[Versioned]:
        """Iterate over the versions, from the current one. A slow reader sees gaps in their numbers."""
        return Stream(lambda: self._keys.watch(self._name), lambda it: Versioned(*it))._begin()

    def hold(self, value: Field, *, lease: float = 15) -> Lease:
        """Wait until the key has no value, and keep it set to `value` during ``async with``."""
        return Lease(lambda: self._keys.hold_key(self._name, value, lease))


class Log:
    """A list of values in an order on which all clients agree. Get it from `Space.log`."""

    def __init__(self, native: _native.Log) -> None:
        self._native = native

    async def append(self, value: Field) -> int:
        """Append a value, and return its index."""
        return cast(int, await wait_async(self._native.append(value)))

    def read(self, start: int = 0, *, follow: bool = False) -> Stream[tuple[int, Any]]:
        """Iterate over pairs of index and value. With `follow`, wait for further values."""
        return Stream(lambda: self._native.read(start, follow), lambda it: it)


class Lease:
    """A lock, permit, leadership, key or tuple that this process holds during ``async with``. Use it in one block at a time.

    A background thread renews the lease. If the process dies, the lease expires after `lease` seconds, which must be between 1 and 600.
    Leaving the block raises `LeaseLostError` if the lease may have expired meanwhile.
    """

    def __init__(self, acquire: Callable[[], _native.Call]) -> None:
        self._acquire = acquire
        self._native: _native.Lease | None = None

    @property
    def token(self) -> int | None:
        """The fencing token, which is higher for each later holder. None if several processes can hold the lease."""
        return self._native.token if self._native else None

    @property
    def is_held(self) -> bool:
        """Whether the lease is certainly still held."""
        return bool(self._native and self._native.is_held())

    async def __aenter__(self) -> Lease:
        self._native = await wait_async(self._acquire())
        return self

    async def __aexit__(self, *exception: object) -> None:
        if self._native:
            await wait_async(self._native.release())


class SealingKey:
    """The sealing key of a space. Get it from `Space.create_sealing_key` or `Space.load_sealing_key`."""

    def __init__(self, native: _native.SealingKey) -> None:
        self._native = native

    async def replace(self, *, add: Sequence[str] = (), remove: Sequence[str] = ()) -> None:
        """Replace the sealing key, and change the members. Removed members cannot read later tuples."""
        await wait_async(self._native.replace(add, remove))

    async def members(self) -> list[str]:
        """Return the names or public keys of the members."""
        return cast("list[str]", await wait_async(self._native.members()))


async def _write_all(call: _native.Call, count: int) -> Any:
    try:
        return await wait_async(call)
    except Error as error:
        # The error is that of one write. Others may have succeeded.
        error.may_take_effect |= count > 1
        raise


def _maybe(native: Any) -> Tuple | None:
    return found(native) if native else None


def _event(native: Any) -> Tuple:
    if native[1] is None:
        raise MissedEventsError("the watch may have left out tuples: list them with rd_all, and continue to read the watch")
    event = found(native[1])
    event.is_taken = native[0]
    return event
