"""The receipts of checked tasks."""

import json
import os
from collections.abc import Iterable, Mapping

from . import _native
from ._values import Field

FilePath = str | os.PathLike[str]


def file_names(files: Iterable[FilePath], returns: Iterable[FilePath], directory: FilePath) -> dict[str, object]:
    """Convert the file names of tasks for the native module. `directory` becomes absolute, so that a later `chdir` has no effect."""
    return {"files": paths(files), "returns": paths(returns), "directory": os.path.abspath(directory)}


def paths(names: Iterable[FilePath]) -> list[str]:
    """Convert one path, or several."""
    return [os.fspath(it) for it in ([names] if isinstance(names, (str, os.PathLike)) else names)]


def verify(
    receipt: str | bytes,
    *,
    attesters: Mapping[str, str],
    agree: int | None = None,
    queue: str | None = None,
    any_queue: bool = False,
    task: Field,
    output: Field | None = None,
    files: Iterable[FilePath] = (),
    returns: Iterable[FilePath] = (),
    directory: FilePath = ".",
    **scope: str,
) -> list[str]:
    """Verify offline that enough attesters signed this `output` for `task`, and return the names of the signers.

    attesters: the name and the public key of each attester, in hexadecimal.
    agree: how many attesters must have signed. The default and the minimum is a majority.
    files, returns, directory: the input and output files of the task, as for `Space.queue`.
    queue: the queue of the task, which is required because attesters may run other programs for other queues.
    any_queue: accept a receipt of any queue instead.
    scope: the `id`, `submitter`, `space` or `cluster` that the receipt must name.

    Without `output`, only the files in `returns` are verified, which may be a subset of the task's output files. The input files
    are then verified only if `files` is not empty.

    Types must match too: 7, "7" and b"7" differ.

    Raises:
        ReceiptError: the receipt does not prove the output.
        ValueError: a key in `attesters` is not a public key in hexadecimal, `scope` is invalid, or not exactly one of `queue` and
            `any_queue` is set.
    """
    if any_queue != (queue is None):
        raise ValueError("name the queue of the task with queue=, or else accept any with any_queue=True")
    receipt = receipt.encode() if isinstance(receipt, str) else receipt
    signers = _native.verify(receipt, list(attesters.values()), agree, task, output, json.dumps({**scope, "queue": queue}), **file_names(files, returns, directory))
    return [name for name, key in attesters.items() if key in signers]
