"""The blocking client. generate.py derives this file from aio.py: do not edit it."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, BinaryIO, Literal, TypeVar, cast

from . import _calls, _native
from ._calls import wait
from ._checked import FilePath, file_names, paths
from ._tuples import ClaimInfo, Handler, Removal, Template, handler
from ._tuples import fields as _stored
from ._values import Codec, Field, Finished, Nested, Pattern, Priority, Progress, QueueInfo, State, TaskInfo, Tuple, Verdict, Versioned, Worked, WorkerInfo, queue_info, verdict_of
from ._values import JobPlan, KeyEvent, KeyInfo, LockInfo, LogPart, SpaceInfo, at_least, failure, found, from_view, items, plan_of, unreadable
from ._workers import Stopper, Supervisor, Threads, stopping_on_signals
from .errors import ClosedError, Error, MissedEventsError

__all__ = ["Claim", "Client", "Handle", "Key", "Lease", "Log", "Map", "Queue", "Space", "SealingKey", "Stream", "TaskSet", "connect"]

_T = TypeVar("_T")
_Claimed = tuple[Tuple, _native.Claim]
_FIELDS = Codec()
# A map reads at most this many inputs at once, for at most this many seconds.
_CHUNK, _CHUNK_TIME = 1024, 0.01


def connect(config: str | os.PathLike[str] | None = None) -> Client:
    """Connect to a quorum of the replicas. `config` is the path of the client's settings. The default is ``$BTS_CONFIG``, or else
    the settings that ``bts cluster join`` created.

    Use the client in ``with``, or close it. Threads and tasks can share a client, but each process needs its own.

    Raises:
        ConfigError: the settings, or a file that they name, cannot be used.
        NoQuorumError: too few replicas answered within `connect_ms` of the settings, by default 10 seconds.
        RefusedError: the cluster does not admit this client.
    """
    return Client(config)._begin()


class Client:
    """A connection to all replicas of a cluster. Create it with `connect`."""

    def __init__(self, config: str | os.PathLike[str] | None = None, *, _waits: bool = True) -> None:
        self._config = config or _native.default_settings()
        self._waits = _waits
        self._native: _native.Client | None = None

    @property
    def name(self) -> str:
        """The name under which other clients see this client as an author."""
        return self._connected().name()

    def public_key_of(self, client: str) -> str:
        """Return the public key of a client in hexadecimal, as `bts.verify` needs it. `client` is a name or a public key.

        Raises:
            ValueError: the name is not in the cluster file.
        """
        return self._connected().public_key_of(client)

    def space(
        self,
        name: str = "default",
        *,
        timeout: float | None = None,
        ttl: float | None = None,
        readers: Sequence[str] | Literal["all"] | None = None,
        takers: Sequence[str] | Literal["all"] | None = None,
        size_limit: int | None = None,
    ) -> Space:
        """Return the space with this name. You need not create it.

        timeout: the timeout of each operation, in seconds. By default, the wait for a match is unlimited, and the rest of an
            operation may take `operation_ms` of the settings, or else 30 seconds. The timeout also applies to `Handle.result`, but
            not to workers and maps.
        ttl: the time to live, in seconds, of the tuples and key values that this handle writes. `Key.once`, logs, barriers and
            leases ignore it. By default, nothing expires.
        readers, takers: the only clients that may read or take the tuples that this handle writes, as names or public keys.
            This client is always included, unless `takers` is empty, which makes tuples permanent. By default, a swap, a commit and
            a write of a key keep the lists of what they replace. ``"all"`` drops them.
        size_limit: the maximum size in bytes of a tuple, task or result that this handle reads. The default is 1 GiB.

        Raises:
            ValueError: `name` is invalid, a time is out of range, or a name in `readers` or `takers` is not in the cluster file.
            ClosedError: the client has not connected yet.
        """
        readers, takers = (["all"] if names == "all" else names for names in (readers, takers))
        return Space(self._connected().space(name, timeout, ttl, readers, takers, size_limit))

    def spaces(self) -> list[SpaceInfo]:
        """Return all spaces that this client may read and that use any storage, sorted by name. Operators see all spaces.

        Raises:
            bts.Error: as for any read.
        """
        return [SpaceInfo(**it) for it in wait(self._connected().spaces())]

    def close(self) -> None:
        """Put back the tuples of cancelled takes, and disconnect.

        Raises:
            ForkedError: the client belongs to the parent process.
        """
        if self._native:
            wait(self._native.close())

    def __enter__(self) -> Client:
        return self._start()

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _begin(self) -> Client:
        return self._start()

    def _start(self) -> Client:
        if not self._native:
            self._native = wait(_native.connect(_calls.runtime(), self._config, self._waits))
        return self

    def _connected(self) -> _native.Client:
        if not self._native:
            raise ClosedError("the client is not connected: await it first")
        return self._native


class Space:
    """A namespace for tuples, keys and queues, with its own permissions. Get it from `Client.space`.

    A field of a tuple is a 64-bit int, a float, bool, str or bytes. Subclasses of these types are rejected. A list, a dict and
    None are stored as JSON text, as in Rust.

    A template matches tuples of the same length. In a template, a value matches itself, a type matches all values of
    this type, and ``...`` matches anything. As an exception, ``int`` matches only the integers below 2**63. ``list`` and ``dict``
    match any text, and return it decoded if it is a list, a dict or None. ``str`` and ``...`` return the text itself.
    """

    def __init__(self, native: _native.Space) -> None:
        self._native = native

    def out(self, *fields: Nested) -> None:
        """Write a tuple. Once this returns, the tuple is visible to every client that may read it, until it is taken or expires.

        Raises:
            bts.Error: as for any write. A retry may write a duplicate.
        """
        self.out_all([fields])

    def out_all(self, tuples: Iterable[Sequence[Nested]]) -> None:
        """Write many tuples, several at a time.

        Raises:
            bts.Error: as for any write. Some of the tuples may be in the space.
        """
        batch = [_stored(it) for it in tuples]
        wait(self._native.out_all(batch))

    def out_file(self, *fields: Nested, file: FilePath | BinaryIO) -> None:
        """Write a tuple, with the contents of a file of any size as an additional last field. This needs little memory.

        file: a path, or an object whose method ``read`` returns bytes. An interrupted upload resumes, even in a second call soon after.

        Raises:
            TimeoutError: the upload stalled, or the replicas have no capacity for the file.
            bts.Error: as for any write. If `file` cannot be read, the exception is `bts.Error` itself, not `OSError`.
        """
        if isinstance(file, (str, os.PathLike)):
            wait(self._native.out_file(_stored(fields), file))
        else:
            wait(self._native.out_stream(_stored(fields), file))

    def rd_stream(self, *template: Pattern) -> tuple[list[Field], Stream[bytes]]:
        """Wait for a matching tuple. Return its other fields, and a stream of its last field, which must be text or bytes of any size.

        Raises:
            TimeoutError: nothing matched within the `timeout` of the space.
            MalformedError: from the stream, if another client removes the tuple long before the download ends.
            bts.Error: as for any read.
        """
        return self._stream(template, False)

    def take_stream(self, *template: Pattern) -> tuple[list[Field], Stream[bytes]]:
        """Remove a tuple, and return it like `rd_stream`. If you close the stream before its end, the client puts the tuple back.

        Raises:
            TimeoutError: nothing matched within the `timeout` of the space.
            bts.Error: as for `inp`.
        """
        return self._stream(template, True)

    def _stream(self, template: Sequence[Pattern], takes: bool) -> tuple[list[Field], Stream[bytes]]:
        fields, call = wait(self._native.stream(Template(template).stored, takes))
        return list(Template(template[:-1]).found({"value": fields})), Stream(lambda: call, bytes)._begin()

    def rd(self, *template: Pattern) -> Tuple:
        """Wait for a matching tuple, and return it without removing it.

        Raises:
            TimeoutError: nothing matched within the `timeout` of the space.
            bts.Error: as for any read.
        """
        query = Template(template)
        return query.found(wait(self._native.read(query.stored, True)))

    def rdp(self, *template: Pattern) -> Tuple | None:
        """Return a matching tuple, or None if nothing matched at some instant during the call.

        Raises:
            bts.Error: as for any read.
        """
        query = Template(template)
        return query.maybe(wait(self._native.read(query.stored, False)))

    def take(self, *template: Pattern) -> Tuple:
        """Wait for a matching tuple, and remove and return it. No other take gets the same tuple. Linda calls this ``in``.

        Raises:
            TimeoutError: nothing matched within the `timeout` of the space.
            bts.Error: as for `inp`.
        """
        query = Template(template)
        return query.found(wait(self._native.take(query.stored, True)))

    def inp(self, *template: Pattern) -> Tuple | None:
        """Remove and return a matching tuple, or return None like `rdp`.

        Raises:
            bts.Error: as for any write. If the failed take still removes a tuple, the client tries to put the tuple back.
        """
        query = Template(template)
        return query.maybe(wait(self._native.take(query.stored, False)))

    def swap(self, template: Sequence[Pattern], replace: Callable[[Tuple], Sequence[Nested]]) -> Tuple:
        """Wait for a matching tuple, atomically replace it by ``replace(old)``, and return the old tuple.

        If another client takes the tuple first, `replace` is called again with another match.

        Raises:
            TimeoutError: nothing matched within the `timeout` of the space.
            bts.Error: as for `swapp`.
            Exception: any exception that `replace` raises. The tuple is not changed.
        """
        query = Template(template)
        return query.found(wait(self._native.swap(query.stored, lambda old: _stored(replace(query.found(old))), True)))

    def swapp(self, template: Sequence[Pattern], replace: Callable[[Tuple], Sequence[Nested]]) -> Tuple | None:
        """Replace a matching tuple like `swap`, or return None like `rdp`.

        Raises:
            bts.Error: as for any write. A retry may replace a second tuple.
            Exception: any exception that `replace` raises. The tuple is not changed.
        """
        query = Template(template)
        return query.maybe(wait(self._native.swap(query.stored, lambda old: _stored(replace(query.found(old))), False)))

    def claim(self, *template: Pattern, lease: float = 15) -> Claim:
        """Return a claim (a lease that hides a tuple), to enter with ``with``. Entering waits for a match, and hides it.

        Unlike `take`, a claim never loses a tuple: leaving the block without a `Claim.commit` puts the tuple back.

        lease: the seconds after which the tuple reappears if this process dies, between 1 and 600.

        Raises:
            bts.Error: when you enter or leave the block, see `Claim`.
        """
        query = Template(template)
        return Claim(lambda: self._native.claim(query.stored, lease), query)

    def work(
        self,
        template: Sequence[Pattern],
        function: Handler,
        *,
        slots: int | None = None,
        attempts: int | None = None,
        backoff: float | None = None,
        time_limit: float | None = None,
        expand_for: float | None = None,
        until_empty: bool = False,
        grace: float | None = None,
        claim_ttl: float | None = None,
        stopper: Stopper | None = None,
    ) -> Worked:
        """Replace each matching tuple by the tuples that ``function(tuple)`` returns or yields, in threads of this process.

        slots: how many tuples are handled at a time. The default is the number of processors that this process may use.
        attempts: the number of failed attempts after which a tuple becomes a dead letter. The default is 3.
        backoff: the seconds before the first retry. The default is 3. The back-off doubles with each failure, up to ten minutes.
        time_limit: the seconds after which a call fails. By default, there is no limit.
        expand_for: lazy task creation. For these seconds, a slot handles the new tuples that match `template` in memory, and then
            commits only the rest. `function` must depend only on its tuple.
        until_empty: return like `wait_none`, when no tuple matches.
        grace: the seconds for which running calls may continue after the first stop. The default is 25.
        claim_ttl: the seconds without a renewal after which this worker loses its tuples, from 1 to 600. The default is 15.

        The up to 256 new tuples appear exactly once, but `function` may run more than once. An exception fails the attempt; see also
        `GiveUp`, `RetryAfter` and `Declined`. If a call is stopped, a coroutine is cancelled, but a synchronous function keeps its
        slot until it returns.

        With `bts.aio`, coroutines run in the current event loop, cancelling the call puts the running tuples back, and the
        worker handles no signals. A blocking call in the main thread treats SIGTERM and Ctrl-C like `Stopper.stop`, and raises
        `KeyboardInterrupt` after Ctrl-C.

        Raises:
            ValueError: a setting is out of range.
            DeadLetterError: with `until_empty`, a worker has given up on a matching tuple.
            RefusedError: the client does not have a right that a worker needs.
            ClosedError: the client is closed. An outage of the cluster only delays the worker.
        """
        at_least(1, slots=slots, attempts=attempts)
        at_least(0.001, time_limit=time_limit)
        settings = {"slots": slots, "attempts": attempts, "backoff": backoff, "time_limit": time_limit, "expand_for": expand_for}
        query = Template(template)
        handle = handler(function, query, None)
        worker = self._native.worker(query.stored, handle, settings | {"until_empty": until_empty, "grace": grace, "claim_ttl": claim_ttl})
        if stopper:
            stopper._add(worker)
        with stopping_on_signals(worker):
            try:
                return Worked(**wait(worker.run()))
            finally:
                worker.stop()
                worker.stop()
                with contextlib.suppress(Error):
                    wait(worker.run())

    def claims(self, *template: Pattern) -> list[ClaimInfo]:
        """Return the matching tuples that are claimed or delayed, and then their dead letters.

        Raises:
            bts.Error: as for any read.
        """
        query = Template(template)
        return [ClaimInfo(**it | {"tuple": query.found({"value": it["tuple"]})}) for it in wait(self._native.claims(query.stored))]

    def break_claims(self, *template: Pattern) -> Removal:
        """Make the matching claimed and delayed tuples visible at once. Their holders can then no longer commit.

        Raises:
            bts.Error: as for any write. Some of the claims may be broken.
        """
        return Removal(**wait(self._native.break_claims(Template(template).stored)))

    def retry_dead_letters(self, *template: Pattern) -> Removal:
        """Turn the dead letters of the matching tuples back into these tuples.

        Raises:
            bts.Error: as for any write. It is safe to retry.
        """
        return Removal(**wait(self._native.retry_dead_letters(Template(template).stored)))

    def discard_dead_letters(self, *template: Pattern) -> Removal:
        """Remove the dead letters of the matching tuples.

        Raises:
            bts.Error: as for any write. It is safe to retry.
        """
        return Removal(**wait(self._native.discard_dead_letters(Template(template).stored)))

    def remove_all(self, *template: Pattern) -> Removal:
        """Remove all matching tuples, one by one. Leave those that are claimed or held, or that this client may not take.

        Raises:
            bts.Error: as for any write. It is safe to retry.
        """
        return Removal(**wait(self._native.remove_all(Template(template).stored)))

    def wait_none(self, *template: Pattern) -> None:
        """Wait until no tuple matches. A claimed tuple counts as a match until all tuples of its commit have appeared.

        Use this for termination detection, if processing a tuple spawns more matching tuples. Write the first tuple before you wait.

        Raises:
            DeadLetterError: no tuple matches, but a worker has given up on one.
            TimeoutError: tuples still matched after the `timeout` of the space.
            bts.Error: as for any read.
        """
        wait(self._native.wait_none(Template(template).stored))

    def take_up_to(self, limit: int, *template: Pattern) -> list[Tuple]:
        """Remove and return up to `limit` matching tuples, without waiting for matches.

        Raises:
            bts.Error: as for `inp`. Once the call has taken a tuple, it returns fewer tuples instead of raising.
        """
        query = Template(template)
        return [query.found(it) for it in wait(self._native.take_up_to(limit, query.stored))]

    def count(self, *template: Pattern) -> int:
        """Return the number of matching tuples. The call takes longer the more tuples match.

        Raises:
            bts.Error: as for any read.
        """
        return cast(int, wait(self._native.count(Template(template).stored)))

    def purge(self, *template: Pattern) -> int:
        """Remove the matching tuples that are damaged, and return their number. Tuples that are only too large are kept.

        Raises:
            bts.Error: as for any write. Some of the tuples may be removed. It is safe to retry.
        """
        return cast(int, wait(self._native.purge(Template(template).stored)))

    def rd_all(self, *template: Pattern) -> Stream[Tuple]:
        """Iterate over all matching tuples. This is not a snapshot: tuples written, taken or swapped meanwhile may be missing.

        Raises:
            UnreadableError: from the stream, after all other tuples, for each match that is damaged or too large. You can continue to read.
            bts.Error: from the stream, see `Stream`.
        """
        query = Template(template)
        return Stream(lambda: self._native.rd_all(query.stored), query.found)._begin()

    def watch(self, *template: Pattern, existing: bool = False, taken: bool = False) -> Stream[Tuple]:
        """Iterate over the matching tuples that are written from now on, even if other clients take them at once.

        existing: first yield the tuples that already exist.
        taken: also yield tuples that are taken, are replaced, or expire, with `Tuple.is_taken` set.

        Raises:
            MissedEventsError: from the stream, if it may have skipped tuples. You can continue to read.
            UnreadableError: as for `rd_all`.
            bts.Error: from the stream, see `Stream`.
        """
        query = Template(template)
        return Stream(lambda: self._native.watch(query.stored, existing, taken), lambda it: _event(query, it))._begin()

    def queue(
        self,
        name: str,
        *,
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
        files: Iterable[FilePath] = (),
        returns: Iterable[FilePath] = (),
        returns_optional: Iterable[FilePath] = (),
        directory: FilePath = ".",
        results: FilePath | None = None,
        overwrite: bool = False,
        command: str | None = None,
        program: FilePath | None = None,
    ) -> Queue:
        """Return a task queue, which Rust programs and ``bts tasks`` can share. To run functions, see `bts.Tasks`.

        A task keeps the settings with which it was pushed. The worker's settings apply where the task has none.

        attempts: the number of failed attempts after which a task fails permanently. The default is 3.
        backoff: the seconds before the first retry. The default is 3. The back-off doubles with each failure, and has jitter.
        time_limit: the seconds after which an attempt fails. By default, there is no limit.
        keep_results: the seconds for which finished tasks are kept. By default, they stay until they are read, and then for 24
            hours. With 0, only failed tasks are kept.
        cores: how many slots of its worker each task occupies. The default is 1.
        memory: the bytes of memory that each task requires. Workers use this for scheduling, but do not enforce it. The default is 0.
        workers: the only clients besides this one that may run, cancel or remove new tasks. Every reader verifies their signatures.
            The default, and ``"any"``, is all clients of the space.
        readers: the clients that may read new tasks, besides this one and the `workers` or `attesters`, or ``"all"``. By default,
            a task that names its workers or attesters is private to them.
        trust: the only submitters besides this client whose tasks `Queue.work` runs. `Queue.results` lists their tasks too.
            This list does not protect results, so a push then also needs `workers` or `attesters`.
        attesters: push checked tasks: each of these clients runs each task, and signs its result. Only this client can read the results.
        agree: how many of the `attesters` must return identical results. The default and the minimum is a majority.
        deadline: the seconds after which a checked task without agreement fails as disputed. The default is a week.
        files: the input files and directories that are uploaded into each task's `Attempt.directory`, as relative paths. As in GNU
            parallel, ``{}`` is replaced by the task, and ``{.}``, ``{/}``, ``{//}`` and ``{/.}`` by parts of the task.
        returns: the outputs that each task must create in its directory. Reading the result downloads each output, and replaces the
            local one as a whole. Outputs must not overlap each other, `files` or `program`.
        returns_optional: outputs that a task need not create. Reading a result without such an output removes the copy saved earlier.
        directory: the local directory to which these paths are relative.
        results: save each task's outputs in its own subdirectory of this directory instead, like ``bts tasks map --results``. Then
            `returns` may have any names, including wildcards.
        overwrite: let an output replace anything except a directory that BTS did not save. By default, an output replaces only what
            BTS saved under its name, if that is unchanged. Otherwise the task fails with the reason "file_exists".
        command: identifies the code of the workers, for example by a version. Only workers with the same `command` run the tasks of
            a map, and a resume checks that it is unchanged.
        program: the local file of the program. Its bytes are compared in the same way.

        Raises:
            ValueError: a setting is out of range, or a name in `workers`, `trust` or `attesters` is not in the cluster file.
            MalformedError: `attesters` and `agree` are inconsistent.
            TypeError: this handle is `sealed`.
        """
        at_least(1, attempts=attempts, agree=agree, cores=cores)
        at_least(0, memory=memory)
        at_least(0.001, time_limit=time_limit, deadline=deadline)
        lists = {"workers": None if workers == "any" else workers, "trust": trust, "attesters": attesters}
        lists["readers"] = ["all"] if readers == "all" else readers
        native = self._native.queue(
            name,
            attempts=attempts,
            backoff=backoff,
            time_limit=time_limit,
            keep_results=keep_results,
            cores=cores,
            memory=memory,
            allows_any_worker=workers == "any",
            agree=agree,
            deadline=deadline,
            returns_optional=paths(returns_optional),
            results=results,
            overwrite=overwrite,
            command=command,
            program=program,
            **{setting: items(names, is_ordered=False) for setting, names in lists.items() if names is not None},
            **file_names(files, returns, directory),
        )
        return Queue(native)

    def queues(self) -> list[QueueInfo]:
        """Return the queues that have tasks or workers, sorted by name.

        Raises:
            bts.Error: as for any read.
        """
        return [queue_info(it) for it in json.loads(wait(self._native.queues()))]

    def workers(self) -> list[WorkerInfo]:
        """Return the workers of all queues.

        Raises:
            bts.Error: as for any read.
        """
        return [from_view(WorkerInfo, it) for it in json.loads(wait(self._native.workers()))]

    def key(self, name: str) -> Key:
        """Return the key (an entry of the key-value store) with this name. Templates never match keys.

        Raises:
            TypeError: this handle is `sealed`.
        """
        return Key(self._native.keys(), name)

    def keys(self, prefix: str = "") -> list[KeyInfo]:
        """Return the keys that have a value and whose names begin with `prefix`, sorted by name.

        Raises:
            bts.Error: as for any read.
        """
        return [KeyInfo(**it) for it in wait(self._native.keys().names(prefix))]

    def delete_keys(self, prefix: str) -> Removal:
        """Delete the keys whose names begin with `prefix`, one by one. Leave those that are permanent, held or write-protected.

        Raises:
            bts.Error: as for any write. It is safe to retry.
        """
        return Removal(**wait(self._native.keys().delete_all(prefix)))

    def watch_keys(self, prefix: str = "") -> Stream[KeyEvent]:
        """Iterate over the current values of the keys whose names begin with `prefix`, and then over each change and deletion.

        If the watch misses events, it lists the keys again, and yields the differences. It may therefore skip intermediate values,
        but always reaches the current values.

        Raises:
            bts.Error: from the stream, see `Stream`.
        """
        return Stream(lambda: self._native.keys().watch_prefix(prefix), lambda it: KeyEvent(**it))._begin()

    def locks(self) -> list[LockInfo]:
        """Return the holders of all locks, semaphores and elections, sorted by name.

        Raises:
            bts.Error: as for any read.
        """
        return [LockInfo(**it) for it in wait(self._native.keys().locks())]

    def log(self, name: str) -> Log:
        """Return the append-only log with this name.

        Raises:
            TypeError: this handle is `sealed`.
        """
        return Log(self._native.keys().log(name))

    def lock(self, name: str, *, shared: bool = False, lease: float = 15) -> Lease:
        """Return a lock to enter with ``with``. Several processes can hold a `shared` lock at once.

        Raises:
            bts.Error: when you enter or leave the block, see `Lease`.
        """
        return Lease(lambda: self._native.keys().lock(name, shared, lease))

    def semaphore(self, name: str, permits: int, *, lease: float = 15) -> Lease:
        """Return a permit of a counting semaphore, to enter with ``with``. All processes must pass the same `permits`.

        Raises:
            bts.Error: when you enter or leave the block, see `Lease`.
        """
        return Lease(lambda: self._native.keys().semaphore(name, permits, lease))

    def try_lock(self, name: str, *, shared: bool = False, lease: float = 15) -> Lease | None:
        """Acquire a lock if it is free, and otherwise return None. Use the lock in ``with`` to release it.

        Raises:
            ValueError: `lease` is not between 1 and 600 seconds.
            LeaseLostError: the cluster is too slow for such a short `lease`.
            bts.Error: as for any write. The lock may then stay held until its lease expires.
        """
        held = wait(self._native.keys().try_lock(name, shared, lease))
        return self.lock(name, shared=shared, lease=lease)._holding(held) if held else None

    def try_semaphore(self, name: str, permits: int, *, lease: float = 15) -> Lease | None:
        """Acquire a permit if one is free, and otherwise return None. Use the permit in ``with`` to release it.

        Raises:
            ValueError: `lease` is not between 1 and 600 seconds.
            bts.Error: as for `try_lock`.
        """
        held = wait(self._native.keys().try_semaphore(name, permits, lease))
        return self.semaphore(name, permits, lease=lease)._holding(held) if held else None

    def hold(self, *fields: Nested, lease: float = 15) -> Lease:
        """Keep a tuple in the space during ``with``.

        Raises:
            MalformedError: when you enter the block, if the tuple exceeds 64 KiB.
            bts.Error: when you enter or leave the block, see `Lease`.
        """
        return Lease(lambda: self._native.keys().hold_tuple(_stored(fields), lease))

    def elect(self, name: str, value: Field, *, lease: float = 15) -> Lease:
        """Join a leader election. Be the leader during ``with``, and publish a value such as an address.

        Raises:
            bts.Error: when you enter or leave the block, see `Lease`.
        """
        return Lease(lambda: self._native.keys().campaign(name, value, lease))

    def leader(self, name: str) -> Any:
        """Return the value that the leader has published, or None if there is no leader.

        Raises:
            bts.Error: as for any read.
        """
        return wait(self._native.keys().leader(name))

    def watch_leader(self, name: str) -> Stream[Any]:
        """Iterate over the current `leader` and each change. A slow reader may miss leaders, but gets the latest leader.

        Raises:
            bts.Error: from the stream, see `Stream`.
        """
        return Stream(lambda: self._native.keys().watch_leader(name), lambda it: it[0] if it else None)._begin()

    def barrier(self, name: str, parties: int) -> int:
        """Wait at a barrier until `parties` processes have arrived, and return the number of the round.

        Raises:
            ValueError: `parties` is less than 1.
            TimeoutError: too few processes arrived within the `timeout` of the space.
            bts.Error: as for any write. The client withdraws its arrival, as it does if you cancel the call. With
                `may_take_effect`, the arrival may still count.
        """
        if parties < 1:
            raise ValueError(f"parties must be at least 1, not {parties}")
        return cast(int, wait(self._native.keys().barrier(name, parties)))

    def create_sealing_key(self, layout: Sequence[Literal["open", "matchable", "secret"]], members: Sequence[str] = ()) -> SealingKey:
        """Create a sealing (encryption) key, and share it with the `members`. `layout` covers the first fields; the rest are secret.

        Raises:
            ValueError: `layout` has an unknown word, or a member is unknown or invalid.
            RefusedError: this client has already created a sealing key here. Use `load_sealing_key`.
            bts.Error: as for any write.
        """
        return SealingKey(wait(self._native.create_sealing_key(layout, members)))

    def load_sealing_key(self, founder: str) -> SealingKey:
        """Return the sealing key that the client `founder` has created for this space.

        Raises:
            ValueError: the cluster file has no client named `founder`.
            RefusedError: `founder` has created no sealing key here, or this client is not a member.
            bts.Error: as for any read.
        """
        return SealingKey(wait(self._native.load_sealing_key(founder)))

    def is_sealed(self) -> bool:
        """Return whether the policy seals the space, or this client has used a sealing key here. Unencrypted writes then fail.

        Raises:
            bts.Error: as for any read.
        """
        return cast(bool, wait(self._native.is_sealed()))

    def sealed(self, key: SealingKey) -> Space:
        """Return a handle that encrypts its tuples, to hide them from the replicas. It has no queues, keys, logs or locks."""
        return Space(self._native.sealed(key._native))


class Stream(Iterator[_T]):
    """An iterator over results from the cluster. It ends on `close`, or when it is garbage-collected.

    Raises:
        bts.Error: as for any read, when the stream starts or while you read it. After `UnreadableError` and `MissedEventsError`,
            you can continue to read. After a timeout, an outage or a refusal, create a new stream.
    """

    def __init__(self, start: Callable[[], _native.Call], convert: Callable[[Any], _T]) -> None:
        self._call: Callable[[], _native.Call] | None = start
        self._native: Any = None
        self._convert = convert

    def close(self) -> None:
        """End the stream."""
        self._call = self._native = None

    def __next__(self) -> _T:
        self._start()
        if not self._native or (item := wait(self._native.next())) is None:
            raise StopIteration
        return self._convert(item)

    def __enter__(self) -> Stream[_T]:
        return self._start()

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _begin(self) -> Stream[_T]:
        return self._start()

    def _start(self) -> Stream[_T]:
        if self._call:
            self._native, self._call = wait(self._call()), None
        return self


class Queue:
    """A task queue with at-least-once execution. Get it from `Space.queue`.

    Each task ends with exactly one result or failure, unless a client retries it. A task may run more than once.

    Tasks and results are fields. Rust programs store their structs as JSON text, so use the module `json` to exchange structs.
    """

    def __init__(self, native: _native.Queue, codec: Codec = _FIELDS) -> None:
        self._native, self._codec = native, codec

    def push(
        self,
        task: Field,
        *,
        id: str | None = None,
        delay: float = 0,
        priority: Priority = "normal",
        after: Iterable[str | Handle] = (),
        cores: int | None = None,
        memory: int | None = None,
        files: Iterable[FilePath] = (),
        returns: Iterable[FilePath] = (),
        returns_optional: Iterable[FilePath] = (),
        archives: Iterable[FilePath] = (),
    ) -> Handle:
        """Add a task, and return its handle.

        id: deduplicates pushes. While the queue has a task with this id, even a finished task, the push adds nothing. It fails if
            that task has another input or other files.
        delay: the seconds before the task may start.
        priority: workers take tasks by priority, and then roughly the oldest first.
        after: the dependencies: tasks of this queue that must succeed first, as handles or ids. If one fails, this task fails too.
        cores, memory: the resource requirements of this task, instead of the settings of `Space.queue`.
        files, returns, returns_optional: the input and output files of this task, in addition to those of `Space.queue`. These
            names are literal, without placeholders or wildcards. Only the handle that this push returns saves the outputs.
        archives: further input files, into which you have packed public ones. They may be private without making the outputs private.

        Raises:
            ValueError: `delay`, `priority`, `cores` or `memory` is invalid.
            MalformedError: the name of the queue, the id, a file name or a dependency is invalid, or a different task has the id.
            TaskGoneError: a task in `after` is not in the queue.
            LeaseLostError: the queue is `ephemeral`, and its tasks have expired.
            bts.Error: as for any write. A retry is always safe only with an `id`.
        """
        at_least(1, cores=cores)
        at_least(0, memory=memory)
        names = {"files": paths(files), "returns": paths(returns), "returns_optional": paths(returns_optional), "archives": paths(archives)}
        return (self._push([task], after, id=id, delay=delay, priority=priority, cores=cores, memory=memory, **names))[0]

    def push_all(
        self, tasks: Iterable[Field], *, id: str | None = None, delay: float = 0, priority: Priority = "normal", after: Iterable[str | Handle] = ()
    ) -> list[Handle]:
        """Add many tasks like `push`, and return their handles. An id can name only one task.

        Raises:
            MalformedError: there are several tasks for one `id`, or an output overlaps another name.
            bts.Error: as for `push`. Some of the tasks may be in the queue.
        """
        return self._push(items(tasks, is_ordered=False), after, id=id, delay=delay, priority=priority)

    def _push(self, batch: Sequence[Field], after: Iterable[str | Handle], **options: object) -> list[Handle]:
        dependencies = [getattr(it, "_native", None) or self._native.task(cast(str, getattr(it, "id", it))) for it in items(after, is_ordered=False)]
        pushed = wait(self._native.push_all(batch, dependencies, **options))
        return [Handle(self, it) for it in pushed]

    def map(self, inputs: Iterable[Field], *, job: str | None = None, resume: bool = False, keep_done: bool = False, return_exceptions: bool = False) -> Map:
        """Run a task for each input, and iterate over the results in the order of the inputs.

        job: store the tasks and their results under this name, so that they outlive this process. The map submits all inputs when
            it starts. Results stay until a week after they are read, unless `keep_results` is set. The cluster deletes output files once this client
            has saved them.
        resume: if the job exists, reuse its successful results, and run the other inputs. `Map.plan` has the numbers. A resume
            compares the queue's `command`, `program` and `files`.
        keep_done: reuse successful results even if `command`, `program` or `files` changed.

        Raises:
            ValueError: `resume` is set without a `job`, or `keep_done` without `resume`.
            MalformedError: the job exists and `resume` is not set, or something has changed and `keep_done` is not set. Or the name of
                the queue or job is invalid, or an output of the job overlaps another name.
            TaskError: from the map, for an input that failed. You can continue to read. With `return_exceptions`, the map yields the error.
            bts.Error: see `Map`.
        """
        inputs = _iterator(inputs)
        if (resume and job is None) or (keep_done and not resume):
            raise ValueError("resume needs a job, and keep_done needs resume")
        start_job = None if job is None else lambda: self._native.map_job(job, list(inputs), resume, keep_done)
        return Map(self, inputs, start_job, return_exceptions)._begin()

    def collect(self, job: str, *, return_exceptions: bool = False) -> Map:
        """Iterate over the results of this client's job, or of the job ``CLIENT/NAME``. This needs no inputs, and pushes no tasks.

        Raises:
            MalformedError: there is no such job, or its latest run was interrupted before it had pushed all its inputs.
            TaskError: as for `map`.
            bts.Error: see `Map`.
        """
        return Map(self, iter(()), lambda: self._native.collect_job(job), return_exceptions)._begin()

    def remove_job(self, job: str) -> int:
        """Remove the tasks and results of this client's job, or of ``CLIENT/NAME``, and return their number. Workers stop the running tasks.

        Raises:
            MalformedError: ``CLIENT`` is unknown.
            bts.Error: as for any write. Some of the tasks may be removed. It is safe to retry.
        """
        return cast(int, wait(self._native.remove_job(job)))

    def task(self, id: str) -> Handle:
        """Return the handle of this client's task with this id, or of ``CLIENT/ID``, without checking that it exists."""
        return Handle(self, self._native.task(id))

    def ephemeral(self, ttl: float | None = None) -> Queue:
        """Return a queue whose tasks are tied to this process, like ephemeral nodes in ZooKeeper. `results` omits these tasks.

        The tasks expire when the returned queue and its handles are deleted, when the client closes, or `ttl` seconds after the
        client died or stopped responding. `ttl` is from 1 to 600. Without `ttl`, the time is 75 minutes.

        Raises:
            ValueError: `ttl` is out of range.
            bts.Error: as for any write. It is safe to retry.
        """
        return Queue(wait(self._native.ephemeral(ttl)), self._codec)

    def results(self, *, follow: bool = False) -> Stream[Finished]:
        """Iterate over the finished tasks of this client and of the clients in `trust`, roughly oldest first.

        The tasks stay in the queue. With `follow`, wait for more tasks to finish.

        Raises:
            bts.Error: from the stream, see `Stream`. A failed task raises only in `Finished.result`.
        """
        codec = self._codec
        return Stream(lambda: self._native.results(follow), lambda it: codec.finished(**it | {"task": codec.task(it["task"])}))._begin()

    def tasks(self, state: State | None = None) -> Stream[TaskInfo]:
        """Iterate over the tasks in `state`, or else over all tasks, state by state. Waiting tasks are in the order in which they will run.

        Raises:
            ValueError: when the stream starts, if `state` is unknown.
            bts.Error: from the stream, see `Stream`.
        """
        return Stream(lambda: self._native.list(state), self._codec.info)._begin()

    def info(self) -> QueueInfo:
        """Count the tasks and workers. The duration of the call does not depend on their number.

        Raises:
            bts.Error: as for any read.
        """
        return queue_info(json.loads(wait(self._native.counts())))

    def pending_reasons(self) -> list[str]:
        """Return why tasks are pending, as one sentence for each reason: no worker, a decline, a full quota, a dependency or a delay.

        Raises:
            bts.Error: as for any read.
        """
        return cast("list[str]", wait(self._native.pending_reasons()))

    def hint(self) -> str | None:
        """Return a hint such as ``did you mean "hashes"?``, if a similarly named queue has the tasks or workers that are missing here.

        Raises:
            ForkedError: the client belongs to the parent process. After any other error, the call returns None.
        """
        return cast("str | None", wait(self._native.hint()))

    def retry_failed(self) -> int:
        """Requeue all failed tasks, but no cancelled tasks, and return their number.

        Raises:
            bts.Error: as for any write. Some of the tasks may be back in the queue.
        """
        return cast(int, wait(self._native.retry_failed()))

    def clear(self, *, all: bool = False) -> int:
        """Remove the tasks and results of this client, and return their number. Workers stop the running tasks.

        all: also remove the tasks and the unread results of other clients.

        Raises:
            bts.Error: as for any write. Some of the tasks may be removed. It is safe to retry.
        """
        return cast(int, wait(self._native.clear(all)))

    def work(
        self,
        function: Callable[[Any], Any],
        *,
        slots: int | None = None,
        memory: int | None = None,
        until_empty: bool = False,
        idle_timeout: float | None = None,
        grace: float | None = None,
        claim_ttl: float | None = None,
        results_max: int | None = None,
        files_from_anybody: bool = False,
        stopper: Stopper | None = None,
    ) -> Worked:
        """Call ``function(task)`` for each task, in threads of this process. `function` returns a field, or None for empty text.

        slots: how many single-core tasks run at a time. The default is the number of processors that this process may use.
        memory: the total bytes that the running tasks may require. The default is what the host, its container and Slurm allow.
        until_empty: return when all tasks of the queue have finished.
        idle_timeout: return when this worker has run no task for these seconds. By default, there is no limit.
        grace: the seconds for which running tasks may continue after the first stop. The default is 25.
        claim_ttl: the seconds without a renewal after which this worker loses its tasks, from 1 to 600. The default is 15. Tasks
            may run longer. The worker notices a cancellation within a quarter of this time.
        results_max: about how many finished tasks this client keeps, if their results were read or are empty. The default is 100,000.
        files_from_anybody: run tasks with files from any client. This often lets any client run its own code here. By default, the
            worker declines a task with files unless this client or a client in `trust` pushed it.

        An exception fails the attempt; see also `GiveUp`, `RetryAfter` and `Declined`. If a task is stopped, a coroutine is
        cancelled, but a synchronous function keeps its slot until it returns.

        With asyncio, coroutines run in the current event loop, cancelling the call returns the running tasks to the queue, and the
        worker handles no signals. A blocking call in the main thread treats SIGTERM and Ctrl-C like `Stopper.stop`, and raises
        `KeyboardInterrupt` after Ctrl-C.

        Raises:
            ValueError: a setting is out of range.
            RefusedError: the client does not have a right that a worker needs.
            ClosedError: the client is closed. An outage of the cluster only delays the worker.
        """
        at_least(1, slots=slots, results_max=results_max)
        at_least(0, memory=memory)
        if not callable(function):
            raise TypeError(f"{function!r} is not a function")
        threads = Threads(function)
        worker = self._native.work(
            slots=slots, memory=memory, until_empty=until_empty, idle_timeout=idle_timeout, grace=grace, claim_ttl=claim_ttl, results_max=results_max, files_from_anybody=files_from_anybody
        )
        supervisor = Supervisor(worker, threads, stopper)
        return supervisor.run()


class Handle:
    """A handle to a task in a queue.

    The handle of a new task refers only to the task of that push. If a later push reuses the id, the task counts as gone.
    """

    id: str
    """With this id, any process can get another handle from `Queue.task`."""
    is_new: bool
    """Whether the push that returned this handle added the task. Otherwise a task with this id existed already."""

    def __init__(self, queue: Queue, native: _native.Handle) -> None:
        self.id = native.id()
        self.is_new = native.is_new()
        self._native = native
        self._codec = queue._codec
        # The tasks of an ephemeral queue expire when the queue is garbage-collected.
        self._queue = queue

    def result(self, timeout: float | None = None) -> Any:
        """Wait until the task has finished, and return its result, which stays in the queue.

        timeout: the seconds to wait. The default is the `timeout` of the space, or else no limit.

        Once a checked task has finished, `info` has the verdict and the receipt.

        Raises:
            TaskError: the task failed, was cancelled, or is disputed. Also if the task returns files that this handle does not save.
            UnfinishedError: the task did not finish in time. It stays in the queue.
            TaskGoneError: the queue does not have the task.
            RefusedError: the task is a checked task of another client.
            bts.Error: as for any read. Without a timeout, the call waits through outages.
        """
        return self._codec.finished(self.id, None, wait(self._native.result(timeout))).result()

    def info(self) -> TaskInfo:
        """Return the state of the task, its attempts, its worker and its errors.

        Raises:
            TaskGoneError: the queue does not have the task.
            bts.Error: as for any read.
        """
        return self._codec.info(wait(self._native.info()))

    def pending_reasons(self) -> list[str]:
        """Return why this task is pending, like `Queue.pending_reasons`.

        Raises:
            TaskGoneError: the queue does not have the task.
            bts.Error: as for any read.
        """
        return cast("list[str]", wait(self._native.pending_reasons()))

    def logs(self, *, follow: bool = False) -> Stream[LogPart]:
        """Iterate over the latest attempt's log: its first 32 KiB and last 96 KiB. With `follow`, continue until the task has finished.

        Raises:
            TaskGoneError: when the stream starts, if the queue does not have the task.
            RefusedError: the task is a checked task of another client.
            bts.Error: from the stream, see `Stream`.
        """
        return Stream(lambda: self._native.logs(follow), lambda it: LogPart(**it))._begin()

    def save_partial_output(self, names: Iterable[FilePath]) -> list[str]:
        """Download partial output, such as logs, from the last attempt of a failed task. Return those of `names` that were saved.

        A failed task keeps up to 16 MiB of its output files, unless the task is checked.

        Raises:
            TaskGoneError: the queue does not have the task.
            TaskError: the files cannot be saved.
            bts.Error: as for any read.
        """
        return cast("list[str]", wait(self._native.save_partial_output(paths(names))))

    def cancel(self) -> bool:
        """Cancel the task, unless it has finished. Return whether it was cancelled. Its worker stops it within a few seconds.

        Raises:
            TaskGoneError: the queue does not have the task.
            RefusedError: the task is a checked task of another client.
            bts.Error: as for any write.
        """
        return cast(bool, wait(self._native.cancel()))

    def retry(self) -> bool:
        """Requeue a failed or cancelled task, with its full number of attempts. Return whether the task was requeued.

        Raises:
            TaskGoneError: the queue does not have the task.
            RefusedError: the task is a checked task of another client.
            bts.Error: as for any write.
        """
        return cast(bool, wait(self._native.retry()))

    def remove(self) -> bool:
        """Remove the task if it has finished, which frees its id. Return whether this call removed it, so False if the task is gone.

        Raises:
            RefusedError: the task is a checked task of another client.
            bts.Error: as for any write.
        """
        return cast(bool, wait(self._native.remove()))

    def __repr__(self) -> str:
        return f"<task {self.id}>"


class TaskSet(Iterator[Handle]):
    """A set of tasks from any queues that yields them in completion order, like `as_completed`. It does not poll the replicas.

    The iteration ends when the set is empty. You can add tasks meanwhile. A task that no longer exists is yielded too, so call
    `Handle.result`.
    """

    def __init__(self, handles: Iterable[Handle] = ()) -> None:
        self._native = _native.TaskSet(_calls.runtime())
        self._numbers = itertools.count()
        self._handles: dict[int, Handle] = {}
        for handle in handles:
            self.add(handle)

    def add(self, handle: Handle) -> None:
        """Add a task."""
        number = next(self._numbers)
        self._handles[number] = handle
        self._native.add(number, handle._native)

    def __len__(self) -> int:
        return len(self._handles)

    def __next__(self) -> Handle:
        if (number := wait(self._native.next())) is None:
            raise StopIteration
        return self._handles.pop(number)


def _iterator(inputs: Iterable[Field]) -> Iterator[Field]:
    if isinstance(inputs, (str, bytes)):
        raise TypeError(f"expected a list or tuple, or another iterable, not {type(inputs).__name__}")
    return iter(inputs)


class Map(Iterator[Any]):
    """An iterator over the results of `Queue.map`. While you read, it consumes inputs as workers need them, and batches short tasks.

    `close`, an interrupted read and garbage collection each end the map, and remove its tasks, unless the tasks belong to a job.

    Raises:
        Exception: any exception that the inputs raise, after the results of the earlier inputs. A job raises it at once.
        bts.Error: as for any write. Any error but `TaskError` ends the map. Once the map has started, an outage only delays the results.
    """

    progress = Progress(0, 0)
    """The progress at the latest read. Inputs finish in any order."""
    verdict: Verdict | None = None
    """The attesters' answers for the latest result, if the tasks are checked."""
    plan: JobPlan | None = None
    """How many results a job has kept, and how many inputs it runs, once the map has started."""

    def __init__(self, queue: Queue, inputs: Iterator[Field], start_job: Callable[[], _native.Call] | None, return_exceptions: bool) -> None:
        self._queue: _native.Queue | None = queue._native
        self._native: _native.Map | None = None
        self._start_job = start_job
        self._inputs, self._decode, self._returns_exceptions = inputs, queue._codec.result, return_exceptions
        self._results: deque[Any] = deque()
        self._verdicts: dict[int, str] = {}
        self._position = -1
        self._error_of_inputs: Exception | None = None

    def close(self) -> None:
        """End the map, and remove its tasks. The tasks of a job are kept.

        Raises:
            ForkedError: the client belongs to the parent process.
        """
        native, self._native, self._queue = self._native, None, None
        self._results.clear()
        if native:
            wait(native.close())

    def __next__(self) -> Any:
        if not self._results and not self._read():
            error, self._error_of_inputs = self._error_of_inputs, None
            raise error or StopIteration
        self._position += 1
        self.verdict = verdict_of(self._verdicts.pop(self._position, None))
        if type(result := self._results.popleft()) is not dict:
            try:
                return self._decode(result)
            except ValueError as invalid:
                result = unreadable(invalid)
        failed = failure(f"input {self._position}", **result)
        if self._returns_exceptions:
            return failed
        raise failed

    def __enter__(self) -> Map:
        return self._start()

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _begin(self) -> Map:
        return self._start()

    def _start(self) -> Map:
        if self._queue:
            native = wait(self._start_job() if self._start_job else self._queue.map())
            self._native, self.plan = native, plan_of(native.plan)
            self._queue = None
        return self

    def _read(self) -> bool:
        """Wait for results, and supply inputs meanwhile. Return False at the end."""
        try:
            self._start()
            while (native := self._native) and (step := wait(native.next())):
                self._verdicts = {self._position + 1 + index: verdict for index, verdict in step["verdicts"].items()}
                self.progress = Progress(step["done"], step["failed"])
                self._results.extend(step["results"])
                if step["wants_inputs"]:
                    self._feed(native)
                if step["results"]:
                    return True
        except BaseException:
            self.close()
            raise
        self.close()
        return False

    def _feed(self, native: _native.Map) -> None:
        chunk, end, is_last = [], time.monotonic() + _CHUNK_TIME, True
        try:
            for field in self._inputs:
                chunk.append(field)
                if len(chunk) == _CHUNK or time.monotonic() > end:
                    is_last = False
                    break
        except Exception as error:
            self._error_of_inputs = error
        self._error_of_inputs = native.feed(chunk, is_last) or self._error_of_inputs


class Key:
    """A versioned entry of the key-value store, with a value of at most 64 KiB. Get it from `Space.key`."""

    def __init__(self, keys: _native.Keys, name: str) -> None:
        self._keys, self._name = keys, name

    def get(self) -> Versioned:
        """Return the value and the version, with the author.

        Raises:
            bts.Error: as for any read.
        """
        native = wait(self._keys.get(self._name))
        versioned = Versioned(*native["value"])
        versioned.author, versioned.author_key = native["author"], native["author_key"]
        return versioned

    def set(self, value: Field) -> int:
        """Set the value, and return the new version.

        Raises:
            MalformedError: the value is too large.
            RefusedError: the key is permanent, or only other clients may change it.
            bts.Error: as for any write.
        """
        return cast(int, wait(self._keys.set(self._name, value)))

    def compare_and_set(self, version: int, value: Field) -> bool:
        """Set the value only if the key has this version. Return whether the value was set.

        Raises:
            bts.Error: as for `set`. If the failed call takes effect, a retry returns False.
        """
        return cast(bool, wait(self._keys.compare_and_set(self._name, version, value)))

    def once(self, value: Field) -> Any:
        """Set a permanent (write-once) value, unless the key already has one. Return the permanent value.

        Raises:
            MalformedError: the value is too large.
            RefusedError: only other clients may change the current value.
            bts.Error: as for any write. It is safe to retry.
        """
        return wait(self._keys.once(self._name, value))

    def set_if_absent(self, value: Field) -> Any:
        """Set the value unless the key has one. Return the value that the key then has, which can expire and be deleted.

        Raises:
            bts.Error: as for `set`. It is safe to retry.
        """
        return wait(self._keys.set_if_absent(self._name, value))

    def add(self, amount: int = 1) -> int:
        """Use the key as a counter: add a number atomically, and return the new count.

        Raises:
            MalformedError: the value is not an integer, or the sum overflows a signed 64-bit integer. The count is not changed.
            RefusedError: the key is permanent, or only other clients may change it.
            bts.Error: as for any write. A retry may add the amount twice.
        """
        return cast(int, wait(self._keys.add(self._name, amount)))

    def delete(self) -> bool:
        """Delete the value, and return whether there was one.

        Raises:
            RefusedError: the key is permanent, or only other clients may change it.
            bts.Error: as for any write.
        """
        return cast(bool, wait(self._keys.delete(self._name)))

    def watch(self) -> Stream[Versioned]:
        """Iterate over the versions, starting with the current version. A slow reader may skip versions.

        Raises:
            bts.Error: from the stream, see `Stream`.
        """
        return Stream(lambda: self._keys.watch(self._name), lambda it: Versioned(*it))._begin()

    def hold(self, value: Field, *, lease: float = 15) -> Lease:
        """Wait until the key has no value, and keep it set to `value` during ``with``.

        Raises:
            bts.Error: when you enter or leave the block, see `Lease`.
        """
        return Lease(lambda: self._keys.hold_key(self._name, value, lease))


class Log:
    """An append-only log: a list of values in an order on which all clients agree. Get it from `Space.log`."""

    def __init__(self, native: _native.Log) -> None:
        self._native = native

    def append(self, value: Field) -> int:
        """Append a value, and return its index.

        Raises:
            MalformedError: the value is too large.
            bts.Error: as for any write. A retry may append the value twice.
        """
        return cast(int, wait(self._native.append(value)))

    def next_index(self) -> int:
        """Return the index of the next value, which is the length of the log.

        Raises:
            bts.Error: as for any read.
        """
        return cast(int, wait(self._native.next_index()))

    def read(self, start: int = 0, *, follow: bool = False) -> Stream[Tuple]:
        """Iterate over pairs of index and value, each with its `Tuple.author`. With `follow`, wait for further values.

        Raises:
            bts.Error: from the stream, see `Stream`.
        """
        return Stream(lambda: self._native.read(start, follow), found)._begin()


class Claim:
    """A lease that hides a tuple from other clients during ``with``. Get it from `Space.claim`.

    A background thread renews the claim. If the process dies, the tuple reappears without its author. A tuple may therefore be
    processed more than once, even concurrently, but at most one commit takes effect.

    Raises:
        ValueError: on entering, if `lease` is out of range.
        TimeoutError: on entering, if nothing matched within the `timeout` of the space.
        bts.Error: as for any write. The tuple then reappears after `lease` seconds at the latest.
    """

    def __init__(self, acquire: Callable[[], _native.Call], template: Template) -> None:
        self._acquire, self._template = acquire, template
        self._held: _Claimed | None = None

    def commit(self, tuples: Iterable[Sequence[Nested]] = ()) -> None:
        """Remove the claimed tuple, and write up to 256 new tuples. Each appears exactly once, even if this process dies.

        Raises:
            LeaseLostError: the claim is lost. The commit had no effect, and another worker gets the tuple.
            MalformedError: there are too many tuples, or the claim is already committed. Or there are several tuples, and the `readers`
                or `takers` of the space exclude a client that may take the claimed tuple.
            bts.Error: as for any write. Without `may_take_effect`, the claim is still held. Otherwise the commit takes effect completely
                or not at all.
        """
        wait(self._entered()[1].commit([_stored(it) for it in tuples]))

    def put_back(self) -> None:
        """Release the claim without counting a delivery. Leaving the block after Ctrl-C or a cancellation does the same.

        Raises:
            bts.Error: as for any write.
        """
        wait(self._entered()[1].release(None))

    def release_after(self, seconds: float) -> None:
        """Release the claim, but keep the tuple hidden for at most 600 seconds, for example as a back-off.

        Raises:
            MalformedError: the delay is too long.
            bts.Error: as for any write.
        """
        wait(self._entered()[1].release(seconds))

    def give_up(self, reason: str) -> None:
        """Replace the tuple by a dead letter, which makes `Space.wait_none` fail.

        Raises:
            bts.Error: as for `commit`.
        """
        wait(self._entered()[1].give_up(reason))

    def lost(self) -> None:
        """Wait until the claim is lost or released. After a commit, this waits forever.

        Raises:
            ForkedError: the client belongs to the parent process. The loss of the claim raises nothing here.
        """
        wait(self._entered()[1].lost())

    def __enter__(self) -> Claim:
        claimed, native = wait(self._acquire())
        self._held = self._template.found(claimed), native
        return self

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        is_interrupted = isinstance(error, KeyboardInterrupt)
        (self.put_back() if is_interrupted else self.release_after(0))

    def _entered(self) -> _Claimed:
        if not self._held:
            raise ClosedError("nothing is claimed yet: use the claim in `with`")
        return self._held

    @property
    def deliveries(self) -> int:
        """How often the tuple has been claimed, including this claim. Use it to detect a poison message, which crashes its workers."""
        return self._entered()[1].deliveries

    @property
    def tuple(self) -> Tuple:
        """The claimed tuple."""
        return self._entered()[0]


class Lease:
    """A lease on a lock, permit, leadership, key or tuple, held during ``with``. Use it in one block at a time.

    A background thread renews the lease. If the process dies, the lease expires after `lease` seconds, which must be between 1 and 600.

    Raises:
        ValueError: on entering, if `lease` is out of range.
        TimeoutError: on entering, if other holders had the lease throughout the `timeout` of the space.
        LeaseLostError: on leaving, if the lease may have expired meanwhile. On entering, if the cluster is too slow for `lease`.
        bts.Error: as for any write. The lease may then stay held until it expires.
    """

    def __init__(self, acquire: Callable[[], _native.Call]) -> None:
        self._acquire = acquire
        self._native: _native.Lease | None = None
        self._is_acquired_early = False

    def _holding(self, native: _native.Lease) -> Lease:
        self._native = native
        self._is_acquired_early = True
        return self

    @property
    def token(self) -> int | None:
        """The fencing token, which is higher for each later holder. None if several processes can hold the lease."""
        return self._native.token if self._native else None

    @property
    def is_held(self) -> bool:
        """Whether the lease is certainly still held."""
        return bool(self._native and self._native.is_held())

    def lost(self) -> None:
        """Wait until the lease is lost or released. Unless this process is suspended, the call returns before another process gets
        the lease.

        Raises:
            ForkedError: the client belongs to the parent process. The loss of the lease raises nothing here.
        """
        if self._native:
            wait(self._native.lost())

    def __enter__(self) -> Lease:
        if not self._is_acquired_early:
            self._native = wait(self._acquire())
        self._is_acquired_early = False
        return self

    def __exit__(self, *exception: object) -> None:
        if self._native:
            wait(self._native.release())


class SealingKey:
    """The key that encrypts the tuples of a sealed space. Get it from `Space.create_sealing_key` or `Space.load_sealing_key`."""

    def __init__(self, native: _native.SealingKey) -> None:
        self._native = native

    def replace(self, *, add: Sequence[str] = (), remove: Sequence[str] = ()) -> None:
        """Rotate the sealing key, and change the members. Removed members cannot read later tuples.

        Raises:
            ValueError: a client is unknown or invalid, or a client in `remove` is not a member.
            RefusedError: this client is not a member, or is in `remove`.
            bts.Error: as for any write.
        """
        wait(self._native.replace(add, remove))

    def members(self) -> list[str]:
        """Return the names or public keys of the members.

        Raises:
            bts.Error: as for any read.
        """
        return cast("list[str]", wait(self._native.members()))


def _event(template: Template, native: Any) -> Tuple:
    if native[1] is None:
        raise MissedEventsError("the watch may have missed tuples: list them with rd_all, and continue to read the watch")
    event = template.found(native[1])
    event.is_taken = native[0]
    return event
