"""Decides what a job sees of the files that its rule does not declare, and what becomes of those that it writes."""

import os
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from snakemake.io import is_flagged  # type: ignore[import-not-found]
from snakemake_interface_common.exceptions import WorkflowError  # type: ignore[import-not-found]

from .by_products import ByProducts
from .comparison import members, name_of
from .lineage import Lineage
from .listing import Listing, Scope, with_parents
from .protocol import stem_of
from .sources import Sources, absolute


@dataclass
class UndeclaredFiles:
    workdir: Path
    hidden: set[str]
    lineage: Lineage
    sources: Sources
    by_products: ByProducts

    def sent_with(self, job: Any, inputs: set[Path]) -> set[Path]:
        """Return the by-products of a job's inputs."""
        own = set(self._products_of(members(job)))
        return set(map(Path, self.by_products.sent_with(set(map(str, inputs))) - own - self.by_products.saved_with(own)))

    def listing(self, job: Any, root: Path, inputs: set[Path], sent: set[Path], returned: set[Path], is_checked: bool) -> Listing:
        """List the files that exist whenever this job runs. Whether the others exist depends on the order of the jobs.

        Fail if an input is outdated on this host.
        """
        planned, own = self.lineage.planned, set(self._products_of(members(job)))
        ancestors = self.lineage.ancestors(map(str, inputs))
        lost = self._lost_by(ancestors)
        if outdated := sorted(lost.keys() & map(str, inputs)):
            name = os.path.relpath(outdated[0], self.workdir)
            raise WorkflowError(f"An earlier job changed {name} only on its worker. Declare the file as an output of that job, with update() if it exists.")

        def is_omitted_product(path: str) -> bool:
            producer = planned.get(path)
            if producer is None:
                return False
            if producer in ancestors:
                return is_checked and path in self.lineage.paths(it for it in producer.output if is_flagged(it, "temp"))
            # An earlier job may have consulted a checkpoint without having its outputs as inputs.
            return is_checked or not producer.is_checkpoint

        omitted = own | self.by_products.saved_with(it for it in self.by_products.products() if it in own or is_omitted_product(it))
        # A job must not seem to fill the cache of `--cache`.
        omitted.update(self.lineage.paths(filter(None, [os.environ.get("SNAKEMAKE_OUTPUT_CACHE")])))
        parents = {str(it.parent) for it in sent | returned}
        stems = {stem_of(str(it)) for it in inputs}
        scope = Scope(
            root=str(root),
            trees=set(map(str, self.sources.origins)),
            neighborhoods=parents | {str(it.parent) for it in self.sources.files},
            hidden=self.hidden,
            is_known=lambda path: path in self.lineage.raw_inputs or path in self.sources.named_remotely or stem_of(path) in stems,
            sent=set(map(str, sent | self.sources.files)),
            parents=with_parents([*parents, *map(str, self.sources.origins), *(str(it.parent) for it in self.sources.files)]),
            is_omitted=lambda path: path in omitted or is_omitted_product(path),
        )
        listing = Listing(scope)
        if is_checked:
            # The receipt covers the listing, so it has neither the directories that other jobs create nor this run's own output.
            kept = with_parents([*listing.files, *listing.links, *listing.closed]) | scope.parents
            listing.directories -= with_parents(planned) - kept
            for stream in "/dev/stdout", "/dev/stderr":
                listing.files.pop(os.path.realpath(stream), None)
        for path, size in sorted(lost.items()):
            if path not in own and root in Path(path).parents:
                listing.replace(path, size)
        return listing

    def save(self, job: Any, root: Path, outputs: list[str], archive: str | None, report: dict[Any, Any]) -> list[str]:
        """Return the names of the side files that are lost. Fail if an output would keep the index of an earlier run."""
        directories = {str((root / it).parent) for it in outputs} or {str(self.workdir)}

        def may_save(path: str) -> bool:
            return os.path.dirname(path) in directories and path not in self.lineage.planned and not self.sources.could_run(Path(path))

        lost = self.by_products.save(self._products_of(members(job)), root, report, root / archive if archive else None, may_save)
        stems = {stem_of(str(root / it)) for it in outputs}
        paths = {str(absolute(it, self.workdir)): it for it in lost}
        of_user = self._of_user(it for it in paths if stem_of(it) in stems)
        if stale := [name for path, name in paths.items() if path in of_user]:
            raise WorkflowError(f"it wrote a new {', '.join(stale)}, but BTS replaces no file of yours. Remove the old one, or declare it as an output.")
        return lost

    def check_local(self, job: Any) -> None:
        """Nothing observes a local job. Refuse it if it could read the old version of a lost file, or if it seems to need a lost file."""
        inputs, own = self.lineage.paths(job.input), self._products_of([job])
        stems, directories = set(map(stem_of, inputs)), with_parents([*inputs, *own])
        lost = self._lost_by(self.lineage.ancestors(inputs)).keys() - own
        of_user = self._of_user(lost)
        for path in sorted(lost):
            is_named = any(Path(it) in self.sources.named_locally for it in {path} | with_parents([path]) - directories)
            if is_named or stem_of(path) in stems or path in of_user:
                advice = ", or remove your old version" if path in of_user else ""
                name = os.path.relpath(path, self.workdir)
                raise WorkflowError(f"The local job {job.name} may need {name}, which an earlier job changed only on its worker. Declare it as an output of that job{advice}.")

    def _of_user(self, paths: Iterable[str]) -> set[str]:
        """Return the files that exist on this host, and that no job has written."""
        existing = {it for it in paths if os.path.exists(it) and it not in self.lineage.planned}
        return existing and existing - self.by_products.all_saved()

    def _lost_by(self, jobs: Iterable[Any]) -> dict[str, int | None]:
        return self.by_products.lost_by(self._products_of(jobs))

    def _products_of(self, jobs: Iterable[Any]) -> list[str]:
        """A job without products gets a name for its side files."""
        return self.lineage.paths(it for job in jobs for it in job.products() or [f".snakemake/{name_of(job)}"])
