"""Saves the receipts of checked jobs, and rejects each output of a checked rule that has no matching receipt.

This module verifies files, not jobs, because Snakemake accepts any file with the right name and time as an output. It verifies the
outputs that this run does not create, and the inputs that a checked rule could have created.
"""

import contextlib
import glob
import json
import os
from collections.abc import Iterable
from pathlib import Path

from snakemake.io import is_flagged
from snakemake_interface_common.exceptions import WorkflowError

import bts

from .comparison import members
from .hashes import digest, files_below, fingerprint, status_of
from .plan import Plan
from .resources import Check, check_of, check_of_rule
from .run import Run


class Receipts:
    """The store of receipts. Each output also has an index file, which names its receipt and caches the last verification."""

    def __init__(self, workflow, client: bts.aio.Client, run: Run, queue: str) -> None:
        self._dag, self._client, self._run, self._queue = workflow.dag, client, run, queue
        self._rules = [it for it in workflow.rules if "bts_attesters" in (it.resources or {})]
        self._workdir = Path.cwd()
        self._producers: dict[str, object] = {}

    def save(self, plan: Plan, receipt: str) -> str:
        """Return the path of the receipt."""
        outputs = [plan.root / it for it in plan.outputs]
        name = self._name(outputs[0])
        path = self._run.save(f"{name}.json", receipt)
        self._run.save(f"{name}.task", plan.task)
        index = {"receipt": name, "root": os.path.relpath(plan.root, self._workdir), "inputs": plan.input_hashes}
        for output in outputs:
            self._run.save(f"{self._name(output)}.index", json.dumps(index))
        return path

    def verify_all(self) -> None:
        """Verify the files of the whole DAG.

        Raises:
            WorkflowError: a file has no matching receipt, or a checked job would run on this host.
        """
        if not self._rules:
            return
        self._producers = {it: job for job in self._dag.jobs for it in job.output}
        pending = {it for job in self._dag.jobs if self._is_pending(job) for it in job.output}
        for job in self._dag.get_jobs_or_groups():
            if job.is_local and any(self._is_pending(it) and check_of(it) for it in members(job)):
                raise WorkflowError(f"The job {job.name} names attesters, but runs on this host. Remove its rules from the local rules.")
        files = {*self._producers, *(it for job in self._dag.jobs for it in _inputs_of(job))}
        self._verify_files(files, pending)

    def verify_inputs(self, jobs: Iterable) -> None:
        """Verify the inputs of jobs that are about to start, because a worker may have replaced them during this run."""
        for job in jobs if self._rules else []:
            made_inside = {it for member in members(job) for it in member.output}
            self._verify_files({it for member in members(job) for it in _inputs_of(member)}, made_inside)

    def _is_pending(self, job) -> bool:
        return (self._dag.needrun(job) and not self._dag.finished(job)) or self._dag.is_running(job)

    def _verify_files(self, files: set, pending: set) -> None:
        """A file may also be a part of a checked directory, and a directory may contain checked files."""
        names = set()
        for file in files - pending:
            parents = set(map(str, Path(file).parents[:-1]))
            if parents.isdisjoint(pending):
                names |= {file, *parents}
            if os.path.isdir(self._workdir / file) and not any(self._checks_of(file)):
                below = (Path(os.path.relpath(it, self._workdir / file)) for it in files_below(self._workdir / file))
                spellings = file, os.path.relpath(self._workdir / file, self._workdir)
                names.update(str(Path(name, part)) for it in below for part in [it, *it.parents[:-1]] for name in spellings)
        for name in names - pending:
            for rule, check in self._checks_of(name):
                self._verify(name, rule, check)

    def _checks_of(self, file: str) -> list[tuple[object, Check]]:
        """Without a job in the DAG, each matching rule counts: Snakemake treats an output as raw data if its rule's inputs are missing."""
        if job := self._producers.get(file):
            checks = [(job.rule, check_of(job))] if job.rule in self._rules else []
        else:
            outputs = ((rule, it, it.match(file)) for rule in self._rules for it in rule.output)
            fitting = ((rule, match) for rule, it, match in outputs if match and (it.is_directory or not os.path.isdir(self._workdir / file)))
            checks = [(rule, check_of_rule(rule, match.groupdict())) for rule, match in fitting]
        return [(rule, check) for rule, check in checks if check]

    def _verify(self, file, rule, check: Check) -> None:
        path = self._workdir / file
        if not getattr(file, "is_storage", False) and not os.path.lexists(path):
            return
        try:
            self._match_receipt(Path(os.path.normpath(path)), check)
        except (bts.Error, OSError, ValueError, KeyError, TypeError) as error:
            problem = "it has no receipt" if isinstance(error, FileNotFoundError) else error
            raise WorkflowError(
                f"{file} is an output of the checked rule {rule.name}, but is not verified: {problem}.\n"
                f"Recreate it with --forcerun {rule.name}. If it is raw data, exclude its name with wildcard_constraints."
            ) from None

    def _match_receipt(self, path: Path, check: Check) -> None:
        index_name = f"{self._name(path)}.index"
        index = json.loads((self._run.home / index_name).read_text())
        receipt, task = ((self._run.home / f"{index['receipt']}.{it}").read_text() for it in ("json", "task"))
        root = self._workdir / index["root"]
        attesters = {it: self._client.public_key_of(it) for it in check.attesters}
        inputs = {name: known for name, known in index["inputs"].items() if (self._workdir / name).exists()}
        queue = check.queue or self._queue
        state = digest([receipt, task, queue, attesters, check.agree, status_of(path), [status_of(self._workdir / it) for it in inputs]])
        if index.get("verified") == state:
            return
        # `verify` takes a pattern.
        pattern = glob.escape(os.path.relpath(path, root))
        bts.verify(receipt, attesters=attesters, agree=check.agree, queue=queue, task=task, returns=[pattern], directory=root)
        # A worker could return an old output with new inputs.
        if changed := next((name for name, known in inputs.items() if fingerprint(self._workdir / name) != known), None):
            raise ValueError(f"its receipt is for a different version of {changed}")
        with contextlib.suppress(OSError):
            self._run.save(index_name, json.dumps(index | {"verified": state}))

    def _name(self, output: Path) -> str:
        """Return the name below ``.snakemake/bts``, also for an output above the working directory."""
        parts = Path(os.path.relpath(output, self._workdir)).parts
        return str(Path("receipts", *("%2E%2E" if it == ".." else it for it in parts)))


def _inputs_of(job) -> list:
    """The old version of a file that a checked rule updates need not have a receipt."""
    return [it for it in job.input if not is_flagged(it, "before_update")]
