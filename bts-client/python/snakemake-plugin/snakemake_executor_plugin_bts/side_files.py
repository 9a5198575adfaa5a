"""Finds the *side files* of a job: the files that it creates, changes or removes although its rule does not name them.

All names are relative to the current directory, which is the root of the task.
"""

import contextlib
import os
import stat
import tarfile
from collections.abc import Collection, Iterable, Iterator

# The archive may exceed the size of the job's outputs by this much, so that forgotten temporary files do not exhaust the quota.
_EXTRA_BYTES = 256 << 20


def scan(skipped: Collection[str] = ()) -> dict[str, os.stat_result]:
    """Return each file that belongs to neither Snakemake nor Python."""
    found = {}
    directories = [""]
    for directory in directories:
        with contextlib.suppress(OSError), os.scandir(directory or ".") as entries:
            for entry in entries:
                name = directory + entry.name
                if entry.name.startswith((".snakemake", "__pycache__")) or name in skipped:
                    continue
                if entry.is_dir(follow_symlinks=False):
                    directories.append(f"{name}/")
                else:
                    found[name] = entry.stat(follow_symlinks=False)
    return found


def changes(before: dict[str, os.stat_result], declared: set[str], begun_ns: int) -> dict[str, os.stat_result | None]:
    """Return the side files, with None for a removed one. What the Snakefile wrote earlier, it also wrote on the submitter's host."""
    now = scan(declared)
    found: dict[str, os.stat_result | None] = {it: None for it in before.keys() - now.keys() if not is_within(it, declared)}
    for name, status in now.items():
        old = before.get(name)
        # Snakemake touches each output, which may be a hard link to an input.
        is_same = old and old.st_size == status.st_size and (old.st_mtime_ns == status.st_mtime_ns or status.st_nlink > old.st_nlink)
        if status.st_ctime_ns >= begun_ns and not is_same:
            found[name] = status
    return found


def is_within(name: str, others: Collection[str]) -> bool:
    return name in others or ("/" in name and is_within(os.path.dirname(name), others))


def files_in(names: Iterable[str]) -> Iterator[str]:
    """List files recursively, through symbolic links, and each directory once."""
    pending, seen = list(names), set()
    for name in pending:
        if os.path.isfile(name):
            yield name
        elif os.path.isdir(name) and (real := os.path.realpath(name)) not in seen:
            seen.add(real)
            pending.extend(os.path.join(name, it) for it in os.listdir(name))


def pack(archive: str, names: Iterable[str], output_bytes: int) -> None:
    """Pack as many of these files as the limit allows, the smallest first."""
    sizes = {it: os.path.getsize(it) for it in names if os.path.isfile(it) and os.access(it, os.R_OK)}
    if not sizes:
        return
    bytes_left = output_bytes + _EXTRA_BYTES
    os.makedirs(os.path.dirname(archive), exist_ok=True)
    with tarfile.open(archive, "w") as packed:
        for name in sorted(sizes, key=sizes.__getitem__):
            if (bytes_left := bytes_left - sizes[name]) < 0:
                break
            member = tarfile.TarInfo(name)
            member.size, member.mode = sizes[name], stat.S_IMODE(os.stat(name).st_mode)
            with open(name, "rb") as file:
                packed.addfile(member, file)
