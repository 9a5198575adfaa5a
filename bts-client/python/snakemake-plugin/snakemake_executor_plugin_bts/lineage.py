"""Knows which job of the DAG produces each file, and so which files must exist when a job starts."""

import os
from collections.abc import Iterable
from typing import Any

from .listing import with_parents


class Lineage:
    """All paths are absolute. `update` replaces the attributes as a whole, because other threads read them."""

    def __init__(self, dag: Any, workdir: str) -> None:
        self._dag, self._workdir = dag, workdir
        self.planned: dict[str, Any] = {}
        """The job of each file that this run creates."""
        self.update()

    def update(self) -> None:
        """Call this after each change of the DAG."""
        self._producers = {it: job for job in self._dag.jobs for it in self.paths(job.products())}
        self.planned = self.planned | {it: job for it, job in self._producers.items() if self._dag.needrun(job)}
        inputs = {it for job in self._dag.jobs for it in self.paths(job.input)}
        self.raw_inputs = with_parents(inputs - self._producers.keys())
        """The inputs that no job creates, with their parents."""

    def paths(self, files: Iterable[Any]) -> list[str]:
        return [os.path.normpath(os.path.join(self._workdir, it)) for it in files if not getattr(it, "is_storage", False)]

    def ancestors(self, inputs: Iterable[str]) -> set[Any]:
        """Return the jobs on which these files depend. A file may be a part of a directory that a job creates."""
        producers, found = self._producers, set()
        pending = list(inputs)
        for path in pending:
            for job in filter(None, map(producers.get, with_parents([path]))):
                if job not in found:
                    found.add(job)
                    pending += self.paths(job.input)
        return found
