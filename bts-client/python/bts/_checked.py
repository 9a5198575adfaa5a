"""The verdicts and receipts of checked tasks."""

import json
import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from . import _native

if TYPE_CHECKING:
    from ._values import Field

FilePath = str | os.PathLike[str]


@dataclass(frozen=True)
class Vote:
    """What one owner has answered. Only the submitter learns whether it has "agreed" or "differed", and only once the task has ended."""

    name: str
    key: str
    stance: Literal["agreed", "differed", "answered", "failed", "silent"]
    state: str | None
    """The state of its run, if it is silent."""
    sha256: str | None
    error: str | None


@dataclass(frozen=True)
class Verdict:
    """The answers to a checked task so far. `deadline` is a date as in `time.time`."""

    agree: int
    deadline: float
    is_disputed: bool
    votes: list[Vote]
    receipt: str | None
    """The contents of a receipt file for `verify`, if the task has succeeded and this client is its submitter."""

    def names(self, stance: str) -> list[str]:
        """Return the names of the owners with this stance."""
        return [vote.name for vote in self.votes if vote.stance == stance]


def verdict_of(native: str | None) -> Verdict | None:
    if native is None:
        return None
    fields = json.loads(native)
    receipt = fields["receipt"] and json.dumps(fields["receipt"])
    return Verdict(**fields | {"votes": [Vote(**vote) for vote in fields["votes"]], "receipt": receipt})


def file_names(files: Iterable[FilePath], returns: Iterable[FilePath], directory: FilePath) -> tuple[list[str], list[str], str]:
    """Convert the files of tasks for the native module. A later change of the current directory does not affect them."""
    sent, returned = ([os.fspath(it) for it in ([names] if isinstance(names, (str, os.PathLike)) else names)] for names in (files, returns))
    return sent, returned, os.path.abspath(directory)


def verify(
    receipt: str | bytes,
    *,
    workers: Mapping[str, str],
    agree: int | None = None,
    task: "Field",
    output: "Field",
    files: Iterable[FilePath] = (),
    returns: Iterable[FilePath] = (),
    directory: FilePath = ".",
    **scope: str,
) -> list[str]:
    """Check that enough owners vouch that `task` has this `output`, and return their names. This needs no cluster.

    workers: the name and the public key of each owner, in hexadecimal.
    agree: how many of them must have signed. The default and the minimum is a majority.
    files, returns, directory: the files that the task has brought and returned, as for `Space.queue`.
    scope: the `queue`, `id`, `submitter`, `space` or `cluster` from which the receipt must come. Owners may run other programs for other queues.

    The types count too: 7, "7" and b"7" differ. Raise `ReceiptError` if the receipt does not prove the output.
    """
    receipt = receipt.encode() if isinstance(receipt, str) else receipt
    signers = _native.verify(receipt, list(workers.values()), agree, task, output, file_names(files, returns, directory), json.dumps(scope))
    return [name for name, key in workers.items() if key in signers]
