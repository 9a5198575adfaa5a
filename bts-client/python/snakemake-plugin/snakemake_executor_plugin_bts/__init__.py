"""The Snakemake executor plugin for ``snakemake --executor bts``. Each Snakemake job is one BTS task.

| module | runs on | contents |
|---|---|---|
| `executor` | the submitter | pushes the tasks, and reports their outcomes to Snakemake |
| `plan`, `sources` | the submitter | a job's input and output files, and the workflow's source files |
| `passages` | the submitter | the words with which the sources name files |
| `lineage`, `listing` | the submitter | the jobs before a job, and the files that it sees without getting them |
| `by_products` | the submitter | saves the side files of jobs, and remembers those that did not come back |
| `resources` | the submitter | a job's queue, resource requirements and attesters |
| `receipts` | the submitter | rejects the outputs of checked rules that have no matching receipt |
| `run` | the submitter | the files of the executor in `.snakemake/bts` |
| `worker` | a worker | the command ``bts-snakemake-worker`` |
| `job`, `spawned` | a worker | the program of each task, and the Snakemake that it starts |
| `stand_ins`, `side_files` | a worker | find the undeclared files that a job reads, and those that it writes |
| `protocol` | both | the constants of a task, and the stem of a file |
| `comparison`, `hashes` | both | verifies that the worker evaluates a job as the submitter did, with the same inputs |
| `software`, `patches` | both | builds environments once, and monkey-patches Snakemake |
"""

from dataclasses import dataclass, field
from typing import Optional

from snakemake_interface_executor_plugins.settings import CommonSettings, ExecutorSettingsBase

from .executor import Executor
from .worker import QUEUE

__all__ = ["Executor", "ExecutorSettings", "common_settings"]


def _setting(default, help):
    return field(default=default, metadata={"help": help})


# Snakemake understands only `Optional`, not `| None`.
@dataclass
class ExecutorSettings(ExecutorSettingsBase):
    config: Optional[str] = _setting(None, "The settings of the client. The default is $BTS_CONFIG, or the settings from `bts cluster join`.")
    space: str = _setting("default", "The space of the queue.")
    queue: str = _setting(QUEUE, "The queue that the workers serve, unless a rule has the resource bts_queue.")
    workers: Optional[str] = _setting(None, "The only clients that may read and run the jobs, separated by commas. Each is trusted like a login on this host. The default is this client.")
    send: Optional[str] = _setting(None, "Extra files or directories to upload with each job although its rule does not name them, separated by commas.")
    hide: Optional[str] = _setting(None, "Directories in which jobs see only the inputs of the workflow, separated by commas.")
    lease: int = _setting(120, "The seconds, up to 600, after which the jobs stop if this Snakemake has died or is disconnected. Snakemake resubmits the jobs when it reconnects.")


common_settings = CommonSettings(
    non_local_exec=True,
    implies_no_shared_fs=False,
    job_deploy_sources=False,
    can_transfer_local_files=True,
    pass_envvar_declarations_to_cmd=False,
    auto_deploy_default_storage_provider=False,
)
