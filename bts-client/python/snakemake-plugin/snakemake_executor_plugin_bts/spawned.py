"""Snakemake as a worker runs it. In a private directory, the variable `EXPECTED` names a file that says what the submitter expects."""

import atexit
import json
import os
import sys

from snakemake import cli
from snakemake.executors.local import Executor
from snakemake.workflow import Workflow
from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.executors.base import AbstractExecutor

from .comparison import difference, members, name_of
from .job import EXPECTED
from .unnamed import UnnamedFiles


def main() -> None:
    unnamed = None
    if path := os.environ.pop(EXPECTED, None):
        with open(path) as file:
            expected = json.load(file)
        unnamed = UnnamedFiles(expected["workdir"], **expected["unnamed"])
        expect(expected["workdir"], expected["jobs"], unnamed)
    abandon_failed_groups()
    try:
        cli.main()
    except SystemExit as end:
        # Python would wait for all threads: the timers of Snakemake's scheduler, and those that a Snakefile starts for its submitter.
        atexit._run_exitfuncs()
        lost = unnamed.written() if unnamed and not end.code else []
        if lost:
            print(
                f"the job has written files that would be lost, because its rule does not name them: {', '.join(lost[:10])}. "
                "Make them outputs or logs. If nothing needs them, name them in --bts-discard, or use --bts-discard '*'",
                file=sys.stderr,
            )
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(int(bool(end.code or lost)))


def abandon_failed_groups() -> None:
    """Let Snakemake end without the other jobs of a pipe that has failed. The worker then kills them.

    Snakemake kills only those that have started. A later one would wait for ever for the other end of its pipe.
    """
    run = Executor.run_group_job

    def run_or_abandon(executor, group):
        try:
            run(executor, group)
        except Exception:
            executor.shutdown = lambda: executor.pool.shutdown(wait=False)
            raise

    Executor.run_group_job = run_or_abandon


def expect(workdir: str, jobs: dict, unnamed: UnnamedFiles) -> None:
    """Let Snakemake run only these jobs, and only in this directory."""
    announce, change_directory = AbstractExecutor.run_job_pre, Workflow.workdir

    def check(executor, job):
        for member in members(job):
            if why := difference(member, jobs.get(name_of(member))):
                raise WorkflowError(
                    f"The job {name_of(member)} would differ here from what the submitter means: {why}.\n"
                    "Probably the Snakefile looks at files that no rule names as inputs. Send them with --bts-send. "
                    "If it depends on the time, the host or chance, pass these values with --config."
                )
        unnamed.note_start_of_job()
        announce(executor, job)

    AbstractExecutor.run_job_pre = check
    # The directive `workdir` may name an absolute path of the submitter.
    Workflow.workdir = lambda workflow, _: change_directory(workflow, workdir)


if __name__ == "__main__":
    main()
