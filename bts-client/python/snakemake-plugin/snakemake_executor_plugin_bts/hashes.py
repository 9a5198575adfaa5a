"""Hashes files and directories completely, and keeps each hash while its files are unchanged."""

import contextlib
import fcntl
import functools
import hashlib
import json
import os
import time
from pathlib import Path

Status = tuple[str, int, int, int, int]
# A file can change without a new time until the clock of its file system ticks.
_TICK_SECONDS, _COARSE_TICK_SECONDS = 0.02, 2


def fingerprint(path: str | Path, cache: str | Path | None = None) -> str | None:
    """Return None for a missing file. `cache` is a directory that keeps the hashes for later processes."""
    path = os.path.abspath(path)
    if not os.path.isdir(path) and not os.path.isfile(path):
        return "special" if os.path.exists(path) else None
    with contextlib.ExitStack() as stack:
        entry = None
        # The lock makes concurrent jobs wait for one hash. A cache that cannot be used only costs time.
        with contextlib.suppress(OSError):
            if cache:
                os.makedirs(cache, exist_ok=True)
                entry = stack.enter_context(open(os.path.join(cache, digest(path)), "a+", errors="replace"))
                fcntl.flock(entry, fcntl.LOCK_EX)
        status = _settled_status_of(path)
        if entry:
            entry.seek(0)
            match entry.read().split("\n"):
                case [state, known, ""] if state == digest(status):
                    return known
        hashes = [(os.path.relpath(it[0], path), _hash(it)) for it in status]
        found = digest(hashes) if os.path.isdir(path) else hashes[0][1]
        if entry:
            with contextlib.suppress(OSError):
                entry.truncate(0)
                os.write(entry.fileno(), f"{digest(status)}\n{found}\n".encode())
        return found


def digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value).encode()).hexdigest()


def status_of(path: str | Path) -> list[Status]:
    """Return a value that changes whenever a file or the contents of a directory change."""
    statuses = ((it, os.stat(it)) for it in (files_below(path) if os.path.isdir(path) else [os.fspath(path)]))
    return [(name, it.st_size, it.st_mtime_ns, it.st_ctime_ns, it.st_ino) for name, it in statuses]


def files_below(directory: str | Path) -> list[str]:
    """List files recursively. Follow symbolic links, except links to an ancestor directory."""
    found: list[str] = []
    for parent, children, files in os.walk(directory, followlinks=True):
        real = Path(os.path.realpath(parent))
        children[:] = [it for it in children if not real.is_relative_to(os.path.realpath(os.path.join(parent, it)))]
        found += filter(os.path.isfile, (os.path.join(parent, it) for it in files))
    return sorted(found)


def _settled_status_of(path: str) -> list[Status]:
    status = status_of(path)
    changed = max((it[3] for it in status), default=0)
    tick = _TICK_SECONDS if changed % 10**9 else _COARSE_TICK_SECONDS
    if 0 <= (age := time.time() - changed / 1e9) < tick:
        time.sleep(tick - age)
    return status


@functools.lru_cache(1 << 16)
def _hash(status: Status) -> str:
    with open(status[0], "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
