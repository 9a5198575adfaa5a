"""The executor ``snakemake --executor bts``. Each job of Snakemake is one task of BTS.

| module | runs on | contents |
|---|---|---|
| `executor` | the submitter | pushes the tasks, and tells Snakemake how they have ended |
| `plan`, `sources` | the submitter | what a job needs and returns, and which files make up the workflow |
| `run` | the submitter | the files of the executor in `.snakemake/bts` |
| `worker` | a worker | the command ``bts-snakemake-worker`` |
| `job`, `spawned` | a worker | the program of each task, and the Snakemake that it starts |
| `unnamed` | a worker | finds the files that a job would lose |
| `comparison` | both | checks that the worker means the same job as the submitter |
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
    config: Optional[str] = _setting(None, "The settings of the client. The default is $BTS_CONFIG, or those of `bts join`.")
    space: str = _setting("default", "The space of the queue.")
    queue: str = _setting(QUEUE, "The queue that the workers serve.")
    workers: Optional[str] = _setting(None, "The only clients that may read and run the jobs, separated by commas. By default, all clients of the space may.")
    send: Optional[str] = _setting(None, "Files or directories that each job gets although its rule does not name them, separated by commas.")
    discard: Optional[str] = _setting(None, "Patterns of files that may be lost if a job writes them although its rule does not name them, separated by commas.")
    lease: int = _setting(120, "The seconds, up to 600, after which the jobs stop if this Snakemake is dead or cut off. It submits them again when it is back.")


common_settings = CommonSettings(
    non_local_exec=True,
    implies_no_shared_fs=False,
    job_deploy_sources=False,
    can_transfer_local_files=True,
    pass_envvar_declarations_to_cmd=False,
    auto_deploy_default_storage_provider=False,
)
