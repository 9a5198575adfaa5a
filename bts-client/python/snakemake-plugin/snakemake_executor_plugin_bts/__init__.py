"""The executor ``snakemake --executor bts``. Each job of Snakemake is one task of BTS.

| module | runs on | contents |
|---|---|---|
| `executor` | the submitter | pushes the tasks, and tells Snakemake how they have ended |
| `plan`, `sources` | the submitter | what a job needs and returns, and which files make up the workflow |
| `resources` | the submitter | where a job runs, what it occupies, and who checks it |
| `receipts` | the submitter | refuses the outputs of checked rules that have no matching receipt |
| `run` | the submitter | the files of the executor in `.snakemake/bts` |
| `worker` | a worker | the command ``bts-snakemake-worker`` |
| `job`, `spawned` | a worker | the program of each task, and the Snakemake that it starts |
| `unnamed` | a worker | finds the files that a job writes in vain |
| `comparison` | both | checks that the worker means the same job as the submitter, with the same inputs |
| `software`, `patches` | both | builds environments once, and replaces functions of Snakemake |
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
    queue: str = _setting(QUEUE, "The queue that the workers serve, unless a rule has the resource bts_queue.")
    workers: Optional[str] = _setting(None, "The only clients that may read and run the jobs, separated by commas. Each is trusted like a login on this host. The default is this client.")
    send: Optional[str] = _setting(None, "Files or directories that each job gets although its rule does not name them, separated by commas.")
    lease: int = _setting(120, "The seconds, up to 600, after which the jobs stop if this Snakemake is dead or cut off. It submits them again when it is back.")


common_settings = CommonSettings(
    non_local_exec=True,
    implies_no_shared_fs=False,
    job_deploy_sources=False,
    can_transfer_local_files=True,
    pass_envvar_declarations_to_cmd=False,
    auto_deploy_default_storage_provider=False,
)
