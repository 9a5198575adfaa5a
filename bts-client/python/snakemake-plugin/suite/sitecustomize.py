"""Lets Snakemake's own tests use BTS wherever they ask for the local executor. `.ci/snakemake` puts this file on their path.

BTS_SUITE is "local", "shared" or "private". BTS_SUITE_LOG gets the name of each test that runs a job.
"""

import os
import sys


def _patch(mode: str) -> None:
    from snakemake.api import DAGApi
    from snakemake.executors.local import Executor as Local
    from snakemake_interface_executor_plugins.settings import ExecMode

    from snakemake_executor_plugin_bts import ExecutorSettings

    execute, run_job = DAGApi.execute_workflow, Local.run_job

    def execute_on_bts(dag, executor="local", **settings):
        workflow = dag.workflow_api
        if executor == "local" and workflow.workflow_settings.exec_mode == ExecMode.DEFAULT:
            executor, settings["executor_settings"] = "bts", ExecutorSettings()
            workflow.resource_settings.nodes = workflow.resource_settings.cores or 1
            if mode == "private":
                workflow.storage_settings.shared_fs_usage = frozenset()
        return execute(dag, executor, **settings)

    def note(executor, job):
        with open(os.environ["BTS_SUITE_LOG"], "a") as log:
            print(os.environ["PYTEST_CURRENT_TEST"].rpartition(" ")[0].partition("::")[2], file=log)
        run_job(executor, job)

    if mode == "local":
        Local.run_job = note
    else:
        DAGApi.execute_workflow = execute_on_bts


def pytest_runtest_logstart():
    """Some Snakefiles set variables, which would break all later tests of their process."""
    for name in [it for it in os.environ if it.startswith("SNAKEMAKE_")]:
        del os.environ[name]


# The tests themselves, their processes of pytest-xdist, and the commands that they start.
if "BTS_SUITE" in os.environ and any("snakemake" in it or "pytest" in it or "sys.stdin" in it for it in sys.orig_argv[1:4] if ".snakemake" not in it):
    _patch(os.environ["BTS_SUITE"])
