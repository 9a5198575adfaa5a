"""Creates a *stand-in* for each file that was not sent, and finds out with inotify whether the job uses one.

A stand-in is a sparse file with the true size, mode and time. A *closed* directory lacks entries that the submitter has withheld.
All names are relative to the current directory, which is the root of the task.
"""

import ctypes
import errno
import os
import select
import struct
import subprocess
import tempfile
import threading
import time
from typing import Any

# The events of inotify(7).
_ACCESS, _CLOSE_WRITE, _CLOSE_NOWRITE, _OPEN = 0x1, 0x8, 0x10, 0x20
_MOVED_FROM, _MOVED_TO, _DELETE, _OVERFLOW, _ONESHOT = 0x40, 0x80, 0x200, 0x4000, 0x8000_0000
_EVENT = struct.Struct("iIII")
# The job may write this many of the newest stand-ins. Each needs a watch of its own to tell reading from writing, because the
# reads of a whole directory would overflow the queue.
_WRITABLE_MAX = 500
# After the first use, the job runs this much longer, so that the message names further files.
_COLLECT_SECONDS = 1
_HEAD_BYTES = 512
_BEGUN = "begun"


class StandIns:
    """`used` has the files and directories that make the run void. The job creates the file `marker` when its commands begin."""

    def __init__(self, listing: dict[str, Any], is_checked: bool) -> None:
        """Raise OSError if this host cannot create or watch the stand-ins."""
        self.used: set[str] = set()
        self.has_overflowed = False
        self.created: dict[str, os.stat_result] = {}
        self.marker = os.path.abspath(os.path.join(tempfile.mkdtemp(prefix=".snakemake-", dir="."), _BEGUN))
        self.links: list[str] = list(listing["links"])
        self._closed = set(listing["closed"])
        self._create(listing)
        # An empty stand-in is a true copy. An attester must not take it for a module, because a worker may have chosen its name.
        self._sizes = {name: it.st_size for name, it in self.created.items() if it.st_size or is_checked}
        self._inodes = {self.created[name].st_ino: name for name in self._sizes}
        self._open: set[str] = set()
        self._written: set[str] = set()
        self._reread: set[str] = set()
        self._has_begun = False
        self._watched: dict[int, str] = {}
        self._writable: set[str] = set()
        self._inotify = self._watch() if self._sizes or self._closed else None

    def observe(self, process: subprocess.Popen[bytes]) -> None:
        """Wait until the process exits. Kill it if its run is void."""
        if self._inotify is None:
            return
        exited, exits = os.pipe()
        threading.Thread(target=_close_after, args=[process, exits], daemon=True).start()
        deadline = None
        while True:
            ready = select.select([self._inotify, exited], [], [], deadline and max(deadline - time.monotonic(), 0))[0]
            self._read_events(self._inotify)
            if exited in ready:
                break
            if deadline and time.monotonic() >= deadline:
                process.kill()
            elif not deadline and (self.used or self.has_overflowed):
                deadline = time.monotonic() + _COLLECT_SECONDS
        self.used |= self._open | {it for it in self._written if self._is_misread(it)}
        self.used.update(it for it in self._sizes.keys() - self._written if self._was_linked(it))

    def check_returned(self, path: str) -> None:
        """Count a stand-in as used if this file is one, or a link to one."""
        if name := self._stand_in_at(path):
            self.used.add(name)

    def is_true(self, name: str) -> bool:
        """Return whether a file has the contents that it would have on the submitter's host."""
        return not self._stand_in_at(name)

    def _stand_in_at(self, path: str) -> str | None:
        """Return the original name of a file that still has zeros of a stand-in. A new file may reuse the inode of a removed one."""
        name = self._inodes.get(os.stat(path).st_ino) if os.path.isfile(path) else None
        return name if name and self._has_zeros(path, self.created[name].st_size) else None

    def _create(self, listing: dict[str, Any]) -> None:
        for name in listing["directories"]:
            os.makedirs(name, exist_ok=True)
        for name in filter(os.path.lexists, listing["outdated"]):
            os.remove(name)
        umask = os.umask(0)
        try:
            for name, (size, mode, modified) in listing["files"].items():
                # A file that the job could not open would cause no event.
                descriptor = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode & 0o777 | 0o400)
                os.ftruncate(descriptor, size)
                if modified is not None:
                    os.utime(descriptor, ns=(modified, modified))
                self.created[name] = os.fstat(descriptor)
                os.close(descriptor)
        finally:
            os.umask(umask)
        for name, target in listing["links"].items():
            os.symlink(target, name)

    def _watch(self) -> int:
        libc = ctypes.CDLL(None, use_errno=True)
        if not hasattr(libc, "inotify_init1"):
            raise OSError(errno.ENOSYS, "this system has no inotify")
        inotify = _checked(libc.inotify_init1(os.O_CLOEXEC | os.O_NONBLOCK), "max_user_instances")
        directories = {os.path.dirname(it) or "." for it in [*self._sizes, self.marker]} | self._closed
        self._writable = set(sorted(self._sizes, key=lambda it: -self.created[it].st_mtime_ns)[:_WRITABLE_MAX])
        events = _OPEN | _CLOSE_WRITE | _CLOSE_NOWRITE | _MOVED_FROM | _MOVED_TO | _DELETE
        for names, mask in (directories, events), (self._writable, _ACCESS | _ONESHOT):
            for name in names:
                watch = libc.inotify_add_watch(inotify, os.fsencode(name), ctypes.c_uint32(mask))
                self._watched[_checked(watch, "max_user_watches")] = name
        return inotify

    def _read_events(self, inotify: int) -> None:
        while select.select([inotify], [], [], 0)[0]:
            events, offset = os.read(inotify, 1 << 20), 0
            while offset < len(events):
                watch, mask, _, length = _EVENT.unpack_from(events, offset)
                offset += _EVENT.size + length
                child = os.fsdecode(events[offset - length : offset].rstrip(b"\0"))
                if mask & _OVERFLOW:
                    self.has_overflowed = True
                elif child:
                    self._note_file(os.path.join(self._watched[watch], child).removeprefix("./"), mask)
                elif mask & _ACCESS:
                    self._note_file(self._watched[watch], mask)
                # The comparison of the jobs covers the directories that the Snakefile lists.
                elif mask & _OPEN and self._has_begun and self._watched[watch] in self._closed:
                    self.used.add(self._watched[watch])

    def _note_file(self, name: str, mask: int) -> None:
        self._has_begun |= name == self.marker
        if name not in self._sizes:
            return
        if mask & _OPEN and name not in self._writable:
            self.used.add(name)
        elif mask & _OPEN and name not in self._written:
            self._open.add(name)
        elif mask & _CLOSE_WRITE:
            self._open.discard(name)
            self._written.add(name)
        elif mask & (_ACCESS | _CLOSE_NOWRITE):
            (self._reread if name in self._written else self.used).add(name)
        elif mask & _MOVED_FROM:
            self.used.add(name)
        elif mask & (_DELETE | _MOVED_TO):
            del self._sizes[name]
            # Once the file is gone, nothing shows whether the job had truncated it.
            if name in self._reread:
                self.used.add(name)

    def _is_misread(self, name: str) -> bool:
        """Return whether the job may have read zeros in a file that it opened for writing. `mmap` causes no event."""
        return not self.is_true(name) and (name in self._reread or os.path.getsize(name) == self.created[name].st_size)

    def _was_linked(self, name: str) -> bool:
        """`ln` opens nothing, and the events of a hard link have its own name."""
        try:
            status = os.lstat(name)
        except OSError:
            return False
        return status.st_nlink > 1 or status.st_ctime_ns != self.created[name].st_ctime_ns

    @staticmethod
    def _has_zeros(path: str, original_size: int) -> bool:
        """Return whether a part of a stand-in's zeros may remain. A job that has truncated the file leaves none."""
        try:
            with open(path, "rb") as file:
                if (size := os.fstat(file.fileno()).st_size) < original_size or not original_size:
                    return False
                return not any(file.read(min(original_size, _HEAD_BYTES))) or os.lseek(file.fileno(), 0, os.SEEK_HOLE) < size
        except OSError:
            return False


def _close_after(process: subprocess.Popen[bytes], descriptor: int) -> None:
    process.wait()
    os.close(descriptor)


def _checked(result: int, limit: str) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), f"inotify failed, perhaps because fs.inotify.{limit} is too low")
    return result
