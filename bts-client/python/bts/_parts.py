"""Splits the pickles of calls into parts, so that bytes which many calls share are copied, hashed and stored only once.

If only local processes run the calls, a large part that an earlier call has used is *lent*: the call only names it, in a line of JSON
before its pickles. A process borrows the part from the executor, and keeps it while its next calls name it too.
"""

import io
import json
import pickle
import secrets
import weakref
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, BinaryIO, NamedTuple

from . import _native
from ._child import current_attempt

Pieces = Sequence[bytes | memoryview]
"""Bytes that are not concatenated."""

# A longer write of a pickler is not a frame, but the data of one array or string. Copying a shorter part costs little.
_LARGE_BYTES = 160 * 1024
# Shorter parts of a call are concatenated.
_PART_BYTES_MIN = 16 * 1024
# The number of bytes by which the index finds a part that may be equal to a new one.
_SAMPLE_BYTES = 256


@dataclass(eq=False)
class Part:
    """Bytes of a pickle that several calls may share."""

    data: bytes
    has_opcodes: bool = True
    """False for the data of one array or string."""
    native: _native.Part | None = None
    loan: str | None = None


class Pickled(NamedTuple):
    """A call in the form that `Feed.send` takes."""

    parts: list[_native.Part]
    series: int | None
    """Calls with the same number may share a task."""
    new_bytes: int
    """The memory that the feed needs for this call, excluding the parts shared with earlier calls."""
    lent: list[Part]
    """These parts must be kept until the call has finished."""


class SharedParts:
    """An index of the parts that an executor has in memory."""

    def __init__(self) -> None:
        self.lend: Callable[[str, _native.Part], None] | None = None
        self.latest: list[Part] = []
        """Keeps the large parts of the latest call that had any, because the next call often has them too."""
        self._by_sample = weakref.WeakValueDictionary[tuple[int, bytes], Part]()
        self._by_data = weakref.WeakValueDictionary[bytes, Part]()

    def find_or_add(self, view: memoryview, has_opcodes: bool) -> tuple[Part, bool]:
        """Return a part with the current bytes of a buffer, and whether it is new. A comparison is much faster than a copy or a hash."""
        # An odd stride samples each byte of an array's items.
        sample = len(view), view[:: len(view) // _SAMPLE_BYTES | 1].tobytes()
        similar = self._by_sample.get(sample)
        if similar and similar.has_opcodes >= has_opcodes and (similar.data is view.obj or similar.data.startswith(view)):
            return similar, False
        new = Part(view.obj if type(view.obj) is bytes and len(view.obj) == len(view) else view.tobytes(), has_opcodes)
        part = self._by_sample[sample] = self._by_data.setdefault(new.data, new) if similar else new
        part.has_opcodes |= has_opcodes
        return part, part is new

    def pack(self, head: list[Part], body: list[Part], series: int | None) -> Pickled:
        """Prepare a call for the feed. `unpack` returns the bytes of `body`."""
        if large := [part for part in body if len(part.data) > _LARGE_BYTES]:
            self.latest = large
        lent = [part for part in large if part.native is not None] if self.lend else []
        if lent:
            body = self._replace_by_loans(body, lent)
        natives, new_bytes = [], 0
        for part in head + body:
            if part.native is None:
                part.native = _native.Part(part.data)
                new_bytes += len(part.data)
            natives.append(part.native)
        return Pickled(natives, series, new_bytes, lent)

    def _replace_by_loans(self, body: list[Part], lent: list[Part]) -> list[Part]:
        loans, rest, offset, is_lent = [], [], 0, set(lent).__contains__
        for part in body:
            if not is_lent(part):
                rest.append(part)
                offset += len(part.data)
                continue
            if not part.loan and self.lend and part.native is not None:
                part.loan = secrets.token_hex(16)
                self.lend(part.loan, part.native)
            loans.append((offset, part.loan))
        return [Part(json.dumps(loans).encode() + b"\n"), *rest]


class PartWriter:
    """A file for a pickler. The data of each large array and each large argument become parts of their own."""

    def __init__(self, shared: SharedParts) -> None:
        self._shared = shared
        self._found: list[tuple[Part, bool]] = []
        self._frames = bytearray()

    def dump(self, pickler: Any, values: list[Any]) -> tuple[list[Part], int]:
        """Pickle each value into parts of its own. Also return the size of the new parts. `pickler` writes to this file."""
        for value in {id(it): it for it in values}.values():
            pickler.dump(value)
            self._end_part()
        found, self._found = self._found, []
        return [part for part, _ in found], sum(len(part.data) for part, is_new in found if is_new)

    def write(self, data: Any) -> None:
        view = memoryview(data) if type(data) is bytes else pickle.PickleBuffer(data).raw()
        if len(view) > _LARGE_BYTES:
            self._end_part()
            self._found.append(self._shared.find_or_add(view, has_opcodes=False))
        else:
            self._frames += view

    def _end_part(self) -> None:
        if self._frames:
            frames, self._frames = self._frames, bytearray()
            self._found.append(self._shared.find_or_add(memoryview(frames), has_opcodes=True))


def join_short(parts: list[Part]) -> list[Part]:
    joined: list[Part] = []
    for part in parts:
        if joined and max(len(part.data), len(joined[-1].data)) < _PART_BYTES_MIN // 2:
            joined[-1] = Part(joined[-1].data + part.data)
        else:
            joined.append(part)
    return joined


# The parts that the latest call of this process has borrowed.
_borrowed: dict[str, bytes] = {}


def unpack(task: bytes, start: int) -> Pieces:
    """Return the pickles of the running call, which begin at the offset `start` of its task."""
    if not task.startswith(b"[", start):
        _borrowed.clear()
        return [memoryview(task)[start:]]
    end = task.index(b"\n", start) + 1
    loans, rest = json.loads(task[start:end]), memoryview(task)[end:]
    for name in _borrowed.keys() - {name for _, name in loans}:
        del _borrowed[name]
    pieces: list[bytes | memoryview] = []
    done = 0
    for offset, name in loans:
        if name not in _borrowed:
            _borrowed[name] = current_attempt()._borrow(name)
        pieces += rest[done:offset], _borrowed[name]
        done = offset
    return [*pieces, rest[done:]]


def open_joined(pieces: Pieces) -> BinaryIO:
    """Return a file with the concatenation of the pieces. Large pieces are copied only by the reader."""
    return io.BufferedReader(_Joined(pieces)) if sum(map(len, pieces)) > _LARGE_BYTES else io.BytesIO(b"".join(pieces))


class _Joined(io.RawIOBase):
    def __init__(self, pieces: Pieces) -> None:
        self._pieces, self._position = deque(memoryview(it) for it in pieces if it), 0

    def readable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._position

    def readinto(self, buffer: Any) -> int:
        if not self._pieces:
            return 0
        piece = self._pieces.popleft()
        size = min(len(buffer), len(piece))
        buffer[:size] = piece[:size]
        if size < len(piece):
            self._pieces.appendleft(piece[size:])
        self._position += size
        return size
