"""Lists the files that a job does not get, so that its worker can create their stand-ins."""

import os
import stat
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

ENTRIES_MAX = 200_000
# These belong to programs that run on each host anyway.
_OMITTED = ".git", "__pycache__", ".bts-unfinished"
# A directory with one of these is a software environment or a cache.
_MARKS_OF_SOFTWARE = {"pyvenv.cfg", "conda-meta", "CACHEDIR.TAG"}


def is_private(status: os.stat_result) -> bool:
    """Return whether only the owner can read a file, or enter a directory."""
    return not status.st_mode & (0o011 if stat.S_ISDIR(status.st_mode) else 0o044)


def with_parents(paths: Iterable[str]) -> set[str]:
    found: set[str] = set()
    for path in paths:
        while path not in found:
            found.add(path)
            path = os.path.dirname(path)
    return found


@dataclass
class Scope:
    """What a listing covers. All paths are absolute."""

    root: str
    trees: set[str]
    """The workflow's directories, which are listed with all that lies below them, even if they are private."""
    neighborhoods: set[str]
    """Further directories, whose own entries are listed."""
    hidden: set[str]
    is_known: Callable[[str], bool]
    """Whether a path is listed in any directory."""
    sent: set[str]
    parents: set[str]
    """The directories that exist on the worker, because they hold sent or returned files."""
    is_omitted: Callable[[str], bool]


class Listing:
    """Raises ValueError if there are more than `ENTRIES_MAX` entries."""

    def __init__(self, scope: Scope) -> None:
        self._scope = scope
        self.directories: set[str] = set()
        self.closed: set[str] = set()
        self.files: dict[str, tuple[int, int, int | None]] = {}
        self.links: dict[str, str] = {}
        self._outdated: set[str] = set()
        # The name of each real directory in which the listing has begun.
        self._names = {os.path.realpath(scope.root): scope.root}
        self._pending_links: list[tuple[str, bool]] = []
        self._add_tree(scope.root, False)
        for path, is_in_tree in self._pending_links:
            self._add_link(path, is_in_tree)

    def replace(self, path: str, size: int | None) -> None:
        """Show a file that an earlier job has written, or removed, only on its worker."""
        parents = with_parents([os.path.dirname(path)])
        if path in self.directories or os.path.isdir(path) or any(it in self.files or it in self.links or os.path.isfile(it) for it in parents):
            return
        self.links.pop(path, None)
        self.files.pop(path, None)
        if size is not None or not self._scope.sent.isdisjoint([path, *parents]):
            self.directories.add(os.path.dirname(path))
            self.files[path] = 1 if size is None else size, 0o644, None
            self._outdated.add(path)

    def for_worker(self, has_times: bool) -> dict[str, Any]:
        start = len(os.path.join(self._scope.root, ""))
        groups = {"directories": self.directories, "closed": self.closed, "outdated": self._outdated}
        return {kind: sorted(it[start:] or "." for it in paths) for kind, paths in groups.items()} | {
            "files": {path[start:]: (size, mode, time if has_times else None) for path, (size, mode, time) in sorted(self.files.items())},
            "links": {path[start:]: target for path, target in sorted(self.links.items())},
        }

    def _add_tree(self, top: str, is_in_tree: bool) -> None:
        scope, pending = self._scope, [(top, is_in_tree)]
        for directory, is_in_tree in pending:
            self.directories.add(directory)
            try:
                entries = list(os.scandir(directory))
                is_withheld = directory in scope.hidden or is_private(os.stat(directory))
            except OSError:
                self.closed.add(directory)
                continue
            is_withheld |= any(it.name in _MARKS_OF_SOFTWARE for it in entries)
            is_in_tree = directory in scope.trees or (is_in_tree and not is_withheld)
            is_shown = is_in_tree or (directory in scope.neighborhoods and not is_withheld)
            for entry in entries:
                path = entry.path
                if entry.name in _OMITTED or entry.name.startswith(".snakemake") or path in scope.sent or scope.is_omitted(path):
                    continue
                if not is_shown and path not in scope.parents and not scope.is_known(path):
                    self.closed.add(directory)
                elif entry.is_symlink() and path not in scope.parents:
                    self._pending_links.append((path, is_in_tree))
                elif entry.is_dir():
                    pending.append((path, is_in_tree))
                else:
                    self._add_file(path)
            if len(self.files) + len(pending) + len(self._pending_links) > ENTRIES_MAX:
                raise ValueError(
                    f"the workflow's directories have more than {ENTRIES_MAX} files, many of them in or near {directory}: "
                    "leave out what the jobs do not need with --bts-hide"
                )

    def _add_file(self, path: str) -> None:
        try:
            status = os.stat(path)
        except OSError:
            return
        # An empty stand-in would count as a true copy.
        size = status.st_size if stat.S_ISREG(status.st_mode) else 1
        self.files[path] = size, stat.S_IMODE(status.st_mode), status.st_mtime_ns

    def _add_link(self, path: str, is_in_tree: bool) -> None:
        """Keep a link if the worker has its target. Otherwise list the target under the name of the link."""
        real = os.path.realpath(path)
        top = max(with_parents([real]) & self._names.keys(), key=len, default=None)
        target = top and os.path.normpath(os.path.join(self._names[top], os.path.relpath(real, top)))
        if target and (target in self.files or target in self.directories or self._scope.is_omitted(target) or with_parents([target]) & self._scope.sent):
            self.links[path] = os.path.relpath(target, os.path.dirname(path))
        elif not os.path.exists(real):
            self.links[path] = ".missing"
        elif not os.path.isdir(real):
            self._add_file(path)
        else:
            is_above = real in with_parents(self._names)
            self._names.setdefault(real, path)
            self._add_tree(path, is_in_tree and not is_above)
