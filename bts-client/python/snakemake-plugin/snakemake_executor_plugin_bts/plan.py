"""Converts a Snakemake job into a task: the instructions for the worker, and the files to upload and download."""

import gzip
import io
import json
import os
import shlex
import sys
import tarfile
import tempfile
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

from snakemake.checkpoints import Checkpoint
from snakemake.io import is_flagged
from snakemake.sourcecache import LocalSourceFile
from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.settings import SharedFSUsage

from . import software
from .by_products import ByProducts
from .comparison import describe, files_read_by, is_within, members, name_of, unfilled_texts_of
from .hashes import files_below, fingerprint
from .lineage import Lineage
from .listing import Listing, with_parents
from .patches import job_arguments
from .protocol import FILES_MAX, VERSION
from .resources import number_of
from .run import Run
from .sources import Sources, absolute, common_directory, companions_of_environment
from .undeclared import UndeclaredFiles

# These options name places on the submitter's host.
_LOCAL_OPTIONS = {"--directory", "--configfiles", "--shared-fs-usage", "--runtime-source-cache-path", "--scheduler-solver-path"}
_LOCAL_OPTIONS |= {"--conda-base-path", "--conda-prefix", "--apptainer-prefix"}
# The name of a checked job's listing in its archive of the sources.
_LISTING = ".snakemake-listing.json.gz"


@dataclass
class Plan:
    """A task with its files. The file names are relative to `root`."""

    task: str
    root: Path
    inputs: list[str] = field(default_factory=list)
    outputs: list[str] = field(default_factory=list)
    logs: list[str] = field(default_factory=list)
    archives: list[str] = field(default_factory=list)
    """The inputs that are private only because the executor has packed them."""
    by_products: str | None = None
    """The archive in which the worker returns side files."""
    temporary: list[Path] = field(default_factory=list)
    """The files to remove when the task has ended."""
    input_hashes: dict[str, str | None] = field(default_factory=dict)
    """The inputs for which the receipt of a checked job is valid. These names are relative to the working directory."""


class Planner:
    def __init__(self, executor, run: Run) -> None:
        self._executor, self._workflow, self._run = executor, executor.workflow, run
        self._start = Path(self._workflow.workdir_init)
        self._workdir = Path.cwd()
        self.lineage = Lineage(self._workflow.dag, str(self._workdir))
        hidden = self._executor.executor_settings.hide
        self._hidden = {str(absolute(it, self._workdir)) for it in hidden.split(",")} if hidden else set()
        if missing := [it for it in self._hidden if not os.path.isdir(it)]:
            raise WorkflowError(f"--bts-hide names {missing[0]}, which is not a directory.")

    @cached_property
    def _by_products(self) -> ByProducts:
        return ByProducts(self._run.home / "side-files", self._workdir)

    def back_up(self, job) -> dict[Path, Path]:
        """Back up the outputs that a job will update, and return the backup of each."""
        paths = (absolute(it, self._workdir) for member in members(job) for it in member.output if is_flagged(it, "update") and not it.is_storage)
        return {it: self._run.copy_of(it) for it in paths if it.exists()}

    @cached_property
    def sources(self) -> Sources:
        wanted = self._executor.executor_settings.send
        sources = Sources(self._workflow, self._workdir, wanted.split(",") if wanted else [], self._hidden, self._by_products.all_saved(), self._run.new_file(".tar"))
        listing = self._run.save("sources.txt", "".join(f"{os.path.relpath(it, self._workdir)}\n" for it in sorted(sources.files)))
        self._executor.logger.info(f"bts: each job gets the files listed in {listing}")
        return sources

    @cached_property
    def undeclared(self) -> UndeclaredFiles:
        return UndeclaredFiles(self._workdir, self._hidden, self.lineage, self.sources, self._by_products)

    def shared(self, job) -> Plan:
        """Plan a job that runs in this directory, on a shared file system. No files are transferred."""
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
        directories = [str(self._start), str(self._workdir)]
        references = self._references([it for it in files_read_by(members(job)) if not is_within(absolute(it, self._workdir), directories)])
        place = {"directory": str(self._start), "shared_directories": directories, "marker": str(self._run.marker), "python": python}
        return Plan(self._task(job, arguments, False, references=references, **place), self._workdir)

    def private(self, job, is_checked: bool, backups: dict[Path, Path]) -> Plan:
        """Plan a job that runs in a private directory. Each file keeps its path relative to the working directory."""
        outputs, logs = self._products(job, is_checked)
        # No file can be both an input and an output, so a file that the job updates is uploaded under the name of its backup.
        copies = {path: copy for path, copy in backups.items() if path in outputs}
        if directories := [it for it in copies if it.is_dir()]:
            raise WorkflowError(f"A job cannot update a directory, such as {directories[0]}, if files are transferred. Make its rule a local rule.")
        inputs = self._inputs(job)
        if not is_checked:
            inputs |= self._computed_environments(job)
        declared = set(inputs)
        inputs |= self.undeclared.sent_with(job, declared)
        inputs |= self.sources.large_files_in(text for it in members(job) for text in unfilled_texts_of(it))
        inputs = set(_without(_outermost(inputs), outputs | logs | {self._workdir / ".snakemake"}))
        root = common_directory([self.sources.base, *(it.parent for it in inputs | outputs | logs)])
        name = lambda path: str(path.relative_to(root))
        listing = self.undeclared.listing(job, root, declared, inputs | copies.keys(), outputs | logs, is_checked)
        plan = Plan("", root, [], *(sorted(map(name, it)) for it in (outputs, logs)))
        archive, listed = self._attach(listing, plan, is_checked)
        single, bundle = self._bundle(inputs, root, FILES_MAX - len(copies) - 3, is_checked)
        if bundle:
            is_public = all(os.stat(it).st_mode & 0o044 == 0o044 for it in _parts_of(inputs, root))
            (plan.archives if is_public else plan.inputs).append(name(bundle))
            plan.temporary += [] if is_checked else [bundle]
        plan.inputs += sorted(map(name, [*single, *copies.values()]))
        if not is_checked:
            plan.temporary.append(self._run.directory / f"side-files-{os.urandom(8).hex()}.tar")
            plan.by_products = name(plan.temporary[-1])
        plan.task = self._task(
            job,
            self._private_arguments(job, is_checked),
            is_checked,
            references=self._references(filter(os.path.isabs, files_read_by(members(job)))),
            directory=name(self._start),
            workdir=name(self._workdir),
            sources=name(archive),
            sources_base=name(self.sources.base),
            listing=name(listed),
            by_products=plan.by_products,
            bundle=bundle and name(bundle),
            aliases={name(copy): name(path) for path, copy in copies.items()},
            outputs=plan.outputs,
            logs=plan.logs,
            expected={name_of(it): describe(it, is_checked) for it in members(job)},
        )
        if is_checked:
            plan.input_hashes = self._input_hashes(job)
        return plan

    def check_local(self, job) -> None:
        if not job.is_norun and self._by_products.products():
            self.undeclared.check_local(job)

    def close(self) -> None:
        if "_by_products" in vars(self):
            self._by_products.remove_outdated()

    def _attach(self, listing: Listing, plan: Plan, is_checked: bool) -> tuple[Path, Path]:
        """Add the sources and the listing to a plan, and return their paths on the worker. A receipt names one archive with both."""
        encoded = gzip.compress(json.dumps(listing.for_worker(has_times=not is_checked)).encode(), 1, mtime=0)
        if is_checked:
            archive, listed = self._run.copy_of(self.sources.archive), self.sources.base / _LISTING
            member = tarfile.TarInfo(_LISTING)
            member.size = len(encoded)
            with tarfile.open(archive, "a") as packed:
                packed.addfile(member, io.BytesIO(encoded))
            archive = self._run.keep(archive, "sources")
        else:
            archive, listed = self.sources.archive, self._run.new_file(".json.gz")
            listed.write_bytes(encoded)
            plan.temporary.append(listed)
        plan.archives += [str(it.relative_to(plan.root)) for it in [archive, *plan.temporary]]
        return archive, listed

    def _input_hashes(self, job) -> dict[str, str | None]:
        # A change of an `ancient` input must not invalidate the output.
        inputs = [it for member in members(job) for it in member.input]
        ignored = set(inputs) - {it for it in inputs if not it.is_ancient and not is_flagged(it, "before_update")}
        paths = [absolute(it, self._workdir) for it in files_read_by(members(job)) if it not in ignored]
        files = {Path(file) for it in paths for file in (files_below(it) if it.is_dir() else [it])}
        products = {absolute(it, self._workdir) for member in members(job) for it in member.products()}
        return {os.path.relpath(it, self._workdir): fingerprint(it) for it in files if products.isdisjoint([it, *it.parents])}

    def _references(self, paths: Iterable[str]) -> dict[str, str | None]:
        return {it: fingerprint(absolute(it, self._workdir), self._run.home / "hashes") for it in paths}

    def _bundle(self, inputs: set[Path], root: Path, limit: int, is_checked: bool) -> tuple[set[Path], Path | None]:
        """Return the inputs to upload individually, and an archive with the other inputs if there are more than `limit`."""
        directories = [Path(parent) for it in inputs if it.is_dir() for parent, *_ in os.walk(it)]
        files = [Path(file) for it in inputs for file in (files_below(it) if it.is_dir() else [it])]
        if len(files) + len(directories) <= limit:
            return inputs, None
        files.sort(key=lambda it: (-it.stat().st_size, it))
        path = self._run.new_file(".tar")
        with tarfile.open(path, "w", dereference=True) as archive:
            for it in [*directories, *files[limit:]]:
                archive.add(it, str(it.relative_to(root)), recursive=False)
        return set(files[:limit]), self._run.keep(path, "inputs") if is_checked else path

    def _task(self, job, arguments: list[str], is_checked: bool, **place) -> str:
        precommand = self._workflow.spawned_job_args_factory.precommand(self._executor.common_settings)
        if is_checked and precommand:
            raise WorkflowError("A checked job cannot have a --precommand, because it could replace the rule. Start the attesters in their environment.")
        # Each verifier of a receipt reads the task.
        environment = {} if is_checked else {name: os.environ[name] for name in ["SNAKEMAKE_OUTPUT_CACHE"] if name in os.environ} | self._executor.envvars()
        # The console shows a task under its label.
        task = {"label": _label_of(job), "version": VERSION, "arguments": arguments, "precommand": precommand, "environment": environment}
        return json.dumps(task | {"deployment": software.methods_of(job), "runtime_minutes": number_of(job, "runtime")} | place)

    def _arguments(self, job) -> list[str]:
        # Unless the user sets a limit, Snakemake would take all cores of the worker's host.
        cores = self._workflow.resource_settings.cores
        words = job_arguments(job, max(job.threads, 1) if cores in (None, sys.maxsize) else cores)
        # A job without an environment needs no conda on its worker.
        if methods := software.methods_of(job):
            words += ["--deployment-method", *methods]
        general = shlex.split(self._workflow.spawned_job_args_factory.general_args(self._executor.common_settings))
        words += [*_without_options(general, "--deployment-method".__eq__), "--quiet", "progress", "host", "--mode", "remote"]
        # Snakemake does not forward this option.
        if self._workflow.config_settings.replace_workflow_config:
            words.append("--replace-workflow-config")
        return words

    def _private_arguments(self, job, is_checked: bool) -> list[str]:
        snakefile = str(self._workflow.main_snakefile)
        relative = lambda path: os.path.relpath(absolute(path, self._start), self._start)
        arguments = ["--snakefile", relative(snakefile) if os.path.isabs(snakefile) else snakefile, "--shared-fs-usage", "none"]
        if configs := self._workflow.overwrite_configfiles:
            arguments += ["--configfiles", *map(relative, configs)]
        # The settings of a storage may have a password, and a cache would supply unchecked outputs.
        is_unwanted = lambda option: option in _LOCAL_OPTIONS or (is_checked and option.startswith(("--storage-", "--cache")))
        return arguments + _without_options(self._arguments(job), is_unwanted)

    def _is_transferred(self, file) -> bool:
        """Return whether BTS transfers a file. It skips files of storage plugins, and absolute paths outside the workflow's directories."""
        if getattr(file, "is_storage", False):
            return False
        return not os.path.isabs(file) or any(it in absolute(file, self._workdir).parents for it in (self._workdir, self._start))

    def _products(self, job, is_checked: bool) -> tuple[set[Path], set[Path]]:
        """Return the required outputs and the logs of a job. In a checked job, a benchmark is a log, because attesters cannot agree on it."""
        unneeded = set(self._workflow.dag.get_unneeded_temp_files(job)) if job.is_group() else set()
        stays_on_worker = lambda file: file in unneeded or any(is_flagged(file, it) for it in ("pipe", "service", "nodelocal"))
        outputs = [it for member in members(job) for it in member.output if not stays_on_worker(it)]
        logs = [it for member in members(job) for it in member.log]
        (logs if is_checked else outputs).extend(member.benchmark for member in members(job) if member.benchmark)
        if is_checked and (outside := [it for it in outputs if not self._is_transferred(it)]):
            raise WorkflowError(f"Attesters cannot compare {outside[0]}, because it is in a storage or has an absolute path. Use a relative path.")
        if is_checked and (stored := [it for member in members(job) for it in member.input if it.is_storage]):
            raise WorkflowError(f"A receipt cannot cover the input {stored[0].storage_object.print_query}. Download it with a rule of its own.")
        if is_checked and (expanded := [it for member in members(job) for it in _expanded_by_julia(member)]):
            raise WorkflowError(f"Snakemake would let the Julia script of a checked rule evaluate {expanded[0]!r}. Avoid $ in names and parameters.")
        if is_checked and not outputs:
            raise WorkflowError("Attesters have nothing to compare, because the rule has no outputs.")
        outputs, logs = ({absolute(it, self._workdir) for it in files if self._is_transferred(it)} for files in (outputs, logs))
        if internal := [it for it in outputs | logs if it.is_relative_to(self._run.home) or it in self._run.home.parents]:
            raise WorkflowError(f"A worker must not return {internal[0]}, because it could replace receipts.")
        returned = _outermost(outputs | logs)
        return outputs & returned, (logs - outputs) & returned

    def _inputs(self, job) -> set[Path]:
        made_inside = {it for member in members(job) for it in member.output}
        consulted = [it for member in members(job) for it in self._checkpoint_outputs(member) if it not in made_inside]
        return {absolute(it, self._workdir) for it in [*files_read_by(members(job)), *consulted] if self._is_transferred(it)}

    def _computed_environments(self, job) -> set[Path]:
        """Return the environments that are not among the sources, because a wildcard or a function of the rule names them."""
        # A worker may have chosen a wildcard, so prevent path traversal out of the directory that the rule names.
        confined = [it for it in members(job) if not any(".." in Path(str(value)).parts for value in it.wildcards_dict.values())]
        specifications = [it.conda_env_spec for it in confined if it.conda_env_spec] if "conda" in software.methods_of(job) else []
        files = [absolute(it.file.path, self._start) for it in specifications if it.is_file and isinstance(it.file, LocalSourceFile)]
        files = [it for it in files if it.is_file() and self.sources.base in it.parents and is_within(it, [self.sources.base])]
        return {it for file in files for it in [file, *companions_of_environment(file)]} - self.sources.files

    def _checkpoint_outputs(self, job) -> list:
        """Return the outputs of the checkpoints that a job's input functions read. The worker calls these functions too."""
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


def _expanded_by_julia(job) -> list[str]:
    """Snakemake writes these values into the script without escaping their ``$``."""
    is_julia = str(job.rule.script).endswith(".jl")
    return [it for it in map(str, [*job.input, *job.products(), *job.wildcards, *job.params]) if is_julia and "$" in it]


def _without_options(words: list[str], is_unwanted: Callable[[str], bool]) -> list[str]:
    kept, option = [], ""
    for word in words:
        option = word if word.startswith("--") else option
        if not is_unwanted(option):
            kept.append(word)
    return kept


def _parts_of(inputs: set[Path], root: Path) -> set[str]:
    """Return all files of the inputs, and their directories below the root."""
    return with_parents(file for it in inputs for file in (files_below(it) if it.is_dir() else [str(it)])) - with_parents([str(root)])


def _outermost(paths: set[Path]) -> set[Path]:
    """Drop the paths within other paths, because a directory is transferred with all its contents."""
    return {it for it in paths if paths.isdisjoint(it.parents)}


def _without(inputs: Iterable[Path], excluded: set[Path]) -> Iterator[Path]:
    """No output may lie within an input, so replace an input directory that contains an excluded path by its other children."""
    for path in inputs:
        if any(path in it.parents for it in excluded):
            yield from _without(path.iterdir(), excluded)
        elif path not in excluded:
            yield path


def _label_of(job) -> str:
    """Return the rule and the wildcards of a job, or of the first job of a group."""
    first, *others = members(job)
    return name_of(first) + (f" and {len(others)} more" if others else "")
