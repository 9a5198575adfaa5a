"""Finds the files that a job writes in its private directory although they do not come back. A later job might miss them without an error."""

import os
from fnmatch import fnmatchcase


class UnnamedFiles:
    """The names of `returned` begin in `root`, and the patterns of `discarded` in `workdir`."""

    def __init__(self, workdir: str, root: str, returned: list[str], discarded: list[str]) -> None:
        self._workdir = workdir
        self._root = root
        self._returned = {os.path.join(root, it) for it in returned}
        self._discarded = discarded
        self._before: set[tuple] | None = None

    def note_start_of_job(self) -> None:
        """What the Snakefile has written until now is not lost, because it has written the same for the submitter."""
        if self._before is None:
            self._before = self._list()

    def written(self) -> list[str]:
        """Return the files that are new or changed since the first job began, and that the submitter has not given up."""
        paths = [] if self._before is None else [path for path, *_ in self._list() - self._before]
        names = (os.path.relpath(it, self._workdir) for it in paths)
        return sorted(name for name in names if not any(fnmatchcase(name, it) for it in self._discarded))

    def _list(self) -> set[tuple]:
        """Return the path, length and time of each file that does not come back, and belongs to neither Snakemake nor Python."""
        found = set()
        for directory, children, files in os.walk(self._root):
            path_of = lambda name: os.path.join(directory, name)
            is_unnamed = lambda name: not name.startswith((".snakemake", "__pycache__")) and path_of(name) not in self._returned
            children[:] = filter(is_unnamed, children)
            for path in map(path_of, filter(is_unnamed, files)):
                status = os.lstat(path)
                found.add((path, status.st_size, status.st_mtime_ns))
        return found
