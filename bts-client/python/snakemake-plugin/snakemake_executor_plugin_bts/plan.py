"""Turns a job of Snakemake into a task: what the worker is to do, and which files travel."""

import json
import os
import shlex
import sys
import tempfile
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

from snakemake.checkpoints import Checkpoint
from snakemake.io import is_flagged
from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.settings import SharedFSUsage

from .comparison import describe, members, name_of, texts_of
from .job import VERSION
from .run import Run
from .sources import Sources, absolute, common_directory

# These options name places on the submitter's host.
_LOCAL_OPTIONS = {"--directory", "--configfiles", "--shared-fs-usage", "--runtime-source-cache-path", "--conda-base-path", "--scheduler-solver-path"}


@dataclass(frozen=True)
class Check:
    attesters: tuple[str, ...]
    agree: int | None


@dataclass
class Plan:
    """The names of the files begin in `root`."""

    task: str
    root: Path
    inputs: list[str] = field(default_factory=list)
    outputs: list[str] = field(default_factory=list)
    logs: list[str] = field(default_factory=list)
    unsent: list[str] = field(default_factory=list)
    """What the job may read, but does not get."""


def check_of(job) -> Check | None:
    """Return who is to check a job. A group runs as one task, so its rules must not name different attesters."""
    checks = set()
    for member in members(job):
        attesters, agree = member.resources.get("bts_attesters"), member.resources.get("bts_agree")
        if attesters:
            checks.add(Check(tuple(sorted(it.strip() for it in str(attesters).split(","))), None if agree is None else int(agree)))
        elif agree is not None:
            raise WorkflowError(f"The rule {member.rule.name} has the resource bts_agree, but not bts_attesters.")
    if len(checks) > 1:
        raise WorkflowError(f"The rules of the group {job.name} name different attesters. Put them into different groups.")
    return next(iter(checks), None)


class Planner:
    def __init__(self, executor, run: Run) -> None:
        self._executor, self._workflow, self._run = executor, executor.workflow, run
        self._start = Path(self._workflow.workdir_init)
        self._workdir = Path.cwd()

    def back_up(self, job) -> dict[Path, Path]:
        """Copy the outputs that a job is to update, and return the copy of each."""
        paths = (absolute(it, self._workdir) for member in members(job) for it in member.output if is_flagged(it, "update") and not it.is_storage)
        return {it: self._run.copy_of(it) for it in paths if it.exists()}

    @cached_property
    def sources(self) -> Sources:
        wanted = self._executor.executor_settings.send
        sources = Sources(self._workflow, self._workdir, wanted.split(",") if wanted else [], self._run.directory)
        listing = self._run.save("sources.txt", "".join(f"{os.path.relpath(it, self._workdir)}\n" for it in sorted(sources.files)))
        self._executor.logger.info(f"bts: each job gets the files that {listing} lists")
        if left_out := sorted(os.path.relpath(it, self._workdir) for it in sources.left_out):
            self._executor.logger.warning(
                f"bts: these large files reach only the jobs whose parameters or commands name them: {', '.join(left_out[:10])}. "
                "If a script or the Snakefile reads one, make it an input, or use --bts-send"
            )
        return sources

    def shared(self, job) -> Plan:
        """Plan a job that runs in this directory. Nothing travels."""
        arguments = ["--snakefile", str(self._workflow.main_snakefile), *self._arguments(job)]
        if self._workflow.overwrite_workdir:
            arguments += ["--directory", str(self._workdir)]
        # Another host may see a new file late.
        if awaited := job.get_wait_for_files():
            with tempfile.NamedTemporaryFile("w", dir=self._run.directory, prefix="inputs-", delete=False) as file:
                file.writelines(f"{absolute(it, self._workdir)}\n" for it in awaited)
            arguments += ["--wait-for-files-file", file.name]
        has_shared_software = SharedFSUsage.SOFTWARE_DEPLOYMENT in self._workflow.storage_settings.shared_fs_usage
        python = sys.executable if has_shared_software else None
        return Plan(self._task(arguments, directory=str(self._start), marker=str(self._run.marker), python=python), self._workdir)

    def private(self, job, is_checked: bool, backups: dict[Path, Path]) -> Plan:
        """Plan a job that runs in a directory of its own. Each file has the same place there, relative to the working directory."""
        outputs, logs = self._products(job, is_checked)
        # No file can be both an input and an output, so one that the job updates travels under the name of its backup.
        copies = {path: copy for path, copy in backups.items() if path in outputs}
        if directories := [it for it in copies if it.is_dir()]:
            raise WorkflowError(f"A job whose files travel cannot update a directory, such as {directories[0]}. Make its rule a local one.")
        expected = {name_of(it): describe(it) for it in members(job)}
        inputs = self._inputs(job)
        products = {absolute(it, self._workdir) for member in members(job) for it in member.products()}
        named = self.sources.named_by(text for it in members(job) for text in texts_of(it))
        inputs |= {it for it in named if it.is_file() and products.isdisjoint([it, *it.parents])}
        named |= self.sources.named_by(word for it in expected.values() for part in ("config", "variables") for word in it.get(part, []))
        unsent = _unrelated(named, inputs | products | self.sources.files)
        inputs = set(_without(_outermost(inputs), outputs | logs | {self._workdir / ".snakemake"}))
        archive = self._run.keep(self.sources.archive) if is_checked else self.sources.archive
        inputs |= {archive, *copies.values()}
        root = common_directory([self.sources.base, *(it.parent for it in inputs | outputs | logs)])
        name = lambda path: str(path.relative_to(root))
        discard = self._executor.executor_settings.discard
        plan = Plan("", root, sorted(map(name, inputs)), sorted(map(name, outputs)), sorted(map(name, logs)), sorted(os.path.relpath(it, self._workdir) for it in unsent))
        plan.task = self._task(
            self._private_arguments(job),
            directory=name(self._start),
            workdir=name(self._workdir),
            sources=name(archive),
            sources_base=name(self.sources.base),
            aliases={name(copy): name(path) for path, copy in copies.items()},
            discard=discard.split(",") if discard else [],
            outputs=plan.outputs,
            logs=plan.logs,
            is_checked=is_checked,
            expected=expected,
        )
        return plan

    def _task(self, arguments: list[str], **place) -> str:
        precommand = self._workflow.spawned_job_args_factory.precommand(self._executor.common_settings)
        environment = {name: os.environ[name] for name in ["SNAKEMAKE_OUTPUT_CACHE"] if name in os.environ} | self._executor.envvars()
        return json.dumps({"version": VERSION, "arguments": arguments, "precommand": precommand, "environment": environment, **place})

    def _arguments(self, job) -> list[str]:
        # Without a limit of the user, Snakemake would take all cores of the worker's host.
        cores = self._workflow.resource_settings.cores
        own = self._executor.get_job_args(job, cores=max(job.threads, 1) if cores in (None, sys.maxsize) else cores)
        general = self._workflow.spawned_job_args_factory.general_args(self._executor.common_settings)
        words = shlex.split(f"{own} {general} --quiet progress host --mode remote")
        # Snakemake forgets to pass this on.
        if self._workflow.config_settings.replace_workflow_config:
            words.append("--replace-workflow-config")
        # The submitter waits for all outputs of a single job, and then removes the temporary ones.
        return words if job.is_group() else _without_options(words, {"--unneeded-temp-files"})

    def _private_arguments(self, job) -> list[str]:
        snakefile = str(self._workflow.main_snakefile)
        relative = lambda path: os.path.relpath(absolute(path, self._start), self._start)
        arguments = ["--snakefile", relative(snakefile) if os.path.isabs(snakefile) else snakefile, "--shared-fs-usage", "none"]
        if configs := self._workflow.overwrite_configfiles:
            arguments += ["--configfiles", *map(relative, configs)]
        return arguments + _without_options(self._arguments(job), _LOCAL_OPTIONS)

    def _travels(self, file) -> bool:
        """Storage plugins move their own files. An absolute path outside the workflow's directories names a file that the hosts have."""
        if file.is_storage or is_flagged(file, "sourcecache_entry"):
            return False
        return not os.path.isabs(file) or any(it in absolute(file, self._workdir).parents for it in (self._workdir, self._start))

    def _products(self, job, is_checked: bool) -> tuple[set[Path], set[Path]]:
        """Return the outputs that the job must return, and its logs. Attesters cannot agree on a benchmark, so it is a log for them."""
        unneeded = set(self._workflow.dag.get_unneeded_temp_files(job)) if job.is_group() else set()
        stays_on_worker = lambda file: file in unneeded or any(is_flagged(file, it) for it in ("pipe", "service", "nodelocal"))
        outputs = [it for member in members(job) for it in member.output if not stays_on_worker(it)]
        logs = [it for member in members(job) for it in member.log]
        (logs if is_checked else outputs).extend(member.benchmark for member in members(job) if member.benchmark)
        if is_checked and (outside := [it for it in outputs if not self._travels(it)]):
            raise WorkflowError(f"Attesters cannot compare {outside[0]}, because it is in a storage or has an absolute path. Give it a relative one.")
        if is_checked and not outputs:
            raise WorkflowError("Attesters have nothing to compare, because the rule has no outputs.")
        outputs, logs = ({absolute(it, self._workdir) for it in files if self._travels(it)} for files in (outputs, logs))
        returned = _outermost(outputs | logs)
        return outputs & returned, (logs - outputs) & returned

    def _inputs(self, job) -> set[Path]:
        made_inside = {it for member in members(job) for it in member.output}
        files = [it for member in members(job) for it in [*member.input, *self._checkpoint_outputs(member)] if it not in made_inside]
        return {absolute(it, self._workdir) for it in files if self._travels(it)}

    def _checkpoint_outputs(self, job) -> list:
        """Return the outputs of the checkpoints at which the input functions of a job look. The worker calls these functions too."""
        if not any(it.is_checkpoint for it in self._workflow.rules):
            return []
        consulted, get = [], Checkpoint.get

        def note(checkpoint, **wildcards):
            found = get(checkpoint, **wildcards)
            consulted.extend(found.output)
            return found

        Checkpoint.get = note
        try:
            job.rule.expand_input(job.wildcards_dict, groupid=job.dag.workflow.group_settings.local_groupid)
        finally:
            Checkpoint.get = get
        return [it for it in consulted if os.path.exists(absolute(it, self._workdir))]


def _without_options(words: list[str], unwanted: set[str]) -> list[str]:
    kept, option = [], None
    for word in words:
        option = word if word.startswith("--") else option
        if option not in unwanted:
            kept.append(word)
    return kept


def _unrelated(paths: set[Path], others: set[Path]) -> set[Path]:
    """Return the paths that neither contain one of the others, nor lie within one."""
    above = {parent for it in others for parent in it.parents}
    return {it for it in paths - above if others.isdisjoint([it, *it.parents])}


def _outermost(paths: set[Path]) -> set[Path]:
    """A directory travels with all that it contains."""
    return {it for it in paths if paths.isdisjoint(it.parents)}


def _without(inputs: Iterable[Path], excluded: set[Path]) -> Iterator[Path]:
    """No output may lie within an input. So such a directory travels as its other children."""
    for path in inputs:
        if any(path in it.parents for it in excluded):
            yield from _without(path.iterdir(), excluded)
        elif path not in excluded:
            yield path
