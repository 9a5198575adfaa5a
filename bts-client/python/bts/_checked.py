"""The verdicts and receipts of checked tasks."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from . import _native

if TYPE_CHECKING:
    from ._values import Field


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


def verify(receipt: str | bytes, *, workers: Mapping[str, str], agree: int | None = None, task: "Field", output: "Field", **scope: str) -> list[str]:
    """Check that enough owners vouch that `task` has this `output`, and return their names. This needs no cluster.

    workers: the name and the public key of each owner, in hexadecimal.
    agree: how many of them must have signed. The default and the minimum is a majority.
    scope: the `queue`, `id`, `submitter`, `space` or `cluster` from which the receipt must come. Owners may run other programs for other queues.

    The types count too: 7, "7" and b"7" differ. Raise `ReceiptError` if the receipt does not prove the output.
    """
    receipt = receipt.encode() if isinstance(receipt, str) else receipt
    signers = _native.verify(receipt, list(workers.values()), agree, task, output, json.dumps(scope))
    return [name for name, key in workers.items() if key in signers]
