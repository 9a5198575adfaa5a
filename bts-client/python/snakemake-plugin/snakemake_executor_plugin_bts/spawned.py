"""The entry point of the Snakemake process that a worker starts.

The variable `EXCHANGE` has the descriptor of a file in which `job` describes what the submitter expects. This process overwrites
the file with its report. The variable is missing if Snakemake's local executor started this process.
"""

import atexit
import json
import os
import shutil
import sys
import threading
from typing import NoReturn

from snakemake import cli
from snakemake.executors.local import Executor
from snakemake.workflow import Workflow
from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.executors.base import AbstractExecutor

from . import software
from .comparison import difference, differing_reference, members, name_of
from .patches import accept_job_arguments, around
from .protocol import EXCHANGE

# One of these programs must exist for each deployment method.
_PROGRAMS = {"conda": ["conda"], "apptainer": ["apptainer", "singularity"]}


class Supervisor:
    """Lets Snakemake run only what the submitter expects, and ends this process with a report."""

    def __init__(self, descriptor: int) -> None:
        os.set_inheritable(descriptor, False)
        self._exchange = os.fdopen(descriptor, "r+")
        self._expected = json.load(self._exchange)
        self._private = self._expected.get("private")
        self._declared: dict[str, list[str]] = {"inputs": [], "products": []}
        self._timer: threading.Timer | None = None
        self._ending = threading.Lock()
        around(Workflow, "_build_dag")(self._compare_references)
        around(AbstractExecutor, "run_job_pre")(self._begin_job)
        if self._private:
            # The directive `workdir` may name an absolute path of the submitter.
            around(Workflow, "workdir")(lambda change_directory, workflow, _: change_directory(workflow, self._private["workdir"]))
        if self._expected["is_checked"]:
            # The directive `envvars` would fail, because a checked job gets no variables.
            around(Workflow, "register_envvars")(lambda *_: None)

    def require_software(self) -> None:
        methods = self._expected["deployment"]
        # If the job has a container, conda runs in the container.
        for method in ["apptainer"] if "apptainer" in methods else _PROGRAMS.keys() & methods:
            if not any(shutil.which(it) or f"BASH_FUNC_{it}%%" in os.environ for it in _PROGRAMS[method]):
                self._end(1, declined=f"the job needs {method}, which is not on the PATH of this worker")

    def finish(self, status: int) -> NoReturn:
        self._end(status, **self._declared)

    def _compare_references(self, build_dag, workflow) -> None:
        build_dag(workflow)
        expected = self._expected
        if path := differing_reference(list(workflow.dag.targetjobs), expected["references"], expected["own_directories"], expected["hashes"]):
            self._end(1, declined=f"the input {path} is missing on this worker, or differs from the submitter's file")

    def _begin_job(self, announce, executor, job) -> None:
        for member in members(job) if self._private else []:
            if why := difference(member, self._private["jobs"].get(name_of(member)), self._expected["is_checked"]):
                raise WorkflowError(
                    f"The job {name_of(member)} differs between this worker and the submitter: {why}.\n"
                    "Probably the Snakefile reads files that no rule names as inputs. Send them with --bts-send. "
                    "If the Snakefile depends on the time, the host, a variable or randomness, pass these values with --config."
                )
            for kind, files in ("inputs", member.input), ("products", member.products()):
                paths = (os.path.join(self._private["workdir"], it) for it in files if not it.is_storage)
                self._declared[kind] += [os.path.relpath(it, self._private["root"]) for it in paths]
            open(self._private["marker"], "a").close()
        # The time for building software does not count.
        if self._expected["runtime_minutes"] and not self._timer:
            self._timer = threading.Timer(60 * self._expected["runtime_minutes"], self._time_out, [job.name])
            self._timer.start()
        announce(executor, job)

    def _time_out(self, rule: str) -> NoReturn:
        print(f"the job exceeded its runtime of {self._expected['runtime_minutes']} min: raise it with --set-resources {rule}:runtime=MINUTES", file=sys.stderr)
        # The worker kills all children of a program that has failed.
        self._end(1)

    def _end(self, status: int, **report) -> NoReturn:
        self._ending.acquire()
        self._exchange.seek(0)
        self._exchange.truncate()
        json.dump(report, self._exchange)
        self._exchange.flush()
        _exit(status)


def main() -> NoReturn:
    software.patch_snakemake()
    accept_job_arguments(cli)
    around(Executor, "run_group_job")(_run_or_abandon)
    descriptor = os.environ.pop(EXCHANGE, None)
    if supervisor := descriptor and Supervisor(int(descriptor)):
        supervisor.require_software()
    try:
        cli.main()
    except SystemExit as end:
        atexit._run_exitfuncs()
        (supervisor.finish if supervisor else _exit)(int(bool(end.code)))


def _exit(status: int) -> NoReturn:
    """Exit without waiting for threads: the timers of Snakemake's scheduler, and threads that a Snakefile starts for its submitter."""
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(status)


def _run_or_abandon(run_group, executor: Executor, group) -> None:
    """If a job of a pipe fails, let Snakemake exit without waiting for the other jobs. The worker then kills these jobs.

    Snakemake kills only the jobs that have started. A later job would wait forever for the other end of its pipe.
    """
    try:
        run_group(executor, group)
    except Exception:
        executor.shutdown = lambda: executor.pool.shutdown(wait=False)
        raise


if __name__ == "__main__":
    main()
