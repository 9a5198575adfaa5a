"""The plain values that blocking and asyncio code share."""

from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass
from types import EllipsisType
from typing import Any, Literal, NamedTuple, TypeVar

from .errors import TaskError

_T = TypeVar("_T")

Field = int | float | bool | str | bytes
"""A field of a tuple. Integers range from -2**63 to 2**64-1. Subclasses are refused, because they would arrive as the base type."""

Pattern = Field | type[int] | type[float] | type[bool] | type[str] | type[bytes] | EllipsisType
"""A field of a template: a value, a type, or ``...`` for anything. ``int`` matches the integers below 2**63."""


class Tuple(tuple[Any, ...]):
    """A tuple from a space, with its author. It is always true, so ``if found := space.rdp(...)`` works."""

    author: str | None
    """The name of the client in the cluster file, or else its public key. None if the tuple was put back or restored."""
    author_key: str | None
    """The public key of the client, in hexadecimal."""
    is_taken: bool = False
    """Whether `Space.watch` reports the removal of this tuple."""

    def __bool__(self) -> bool:
        return True


def found(native: tuple[Sequence[Field], str | None, str | None]) -> Tuple:
    result = Tuple(native[0])
    _, result.author, result.author_key = native
    return result


def items(values: Iterable[_T], *, is_ordered: bool = True) -> list[_T]:
    """Return the elements of a collection. Refuse a value that iteration would split, reorder or reduce to its keys."""
    if isinstance(values, (str, bytes, bytearray, memoryview, Mapping)) or (is_ordered and isinstance(values, Set)):
        raise TypeError(f"expected a list or tuple, not {type(values).__name__}: to pass one value, write [value]")
    return list(values)


class Versioned(NamedTuple):
    """The value of a key, or None if it has none, and the number of changes so far."""

    value: Any
    version: int


class TaskInfo(NamedTuple):
    """A task in a queue, with its latest errors, at most 10."""

    id: str
    task: Any
    state: Literal["blocked", "waiting", "running", "finished", "failed"]
    errors: list[str]


@dataclass(frozen=True)
class Finished:
    """A task that has ended."""

    id: str
    """The id that `push` returned."""
    task: Any
    value: Any
    """The result, or None if the task has failed."""
    errors: list[str]
    """The latest errors, at most 10, if the task has failed. Otherwise empty."""

    def result(self) -> Any:
        """Return the result, or raise `TaskError`."""
        if self.errors:
            raise TaskError(f"task {self.id} has failed: {self.errors[-1]}")
        return self.value
