"""Pushes a task for each job, and reports its outcome to Snakemake. One thread waits for all tasks, without polling."""

import asyncio
import contextlib
import json
import logging
import os
import re
import shutil
import sys
import threading
from pathlib import Path

from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.executors.base import SubmittedJobInfo
from snakemake_interface_executor_plugins.executors.real import RealExecutor
from snakemake_interface_executor_plugins.settings import ExecMode, SharedFSUsage

import bts
import bts.aio

from . import software
from .comparison import members
from .patches import around
from .plan import Plan, Planner
from .protocol import LOGS_MARK, NAMES_MAX, UNSHARED
from .receipts import Receipts
from .resources import Check, check_of, check_resources, requirements_of
from .run import Run
from .worker import QUEUE

# The executor queries a task's pending reasons after this many seconds, and then with exponential back-off.
_QUIET_SECONDS, _QUIET_SECONDS_MAX = 2, 120
# The executor names silent attesters once the back-off exceeds this many seconds.
_ATTESTER_SECONDS = 8


class _Failed(Exception):
    """A job failed. The arguments are the reason, and the log files with the output of the job's workers."""


class Executor(RealExecutor):
    def __post_init__(self) -> None:
        self._refuse_impossible_settings()
        self._settings = self.executor_settings
        ignored_resources = check_resources(self.workflow)
        software.patch_snakemake()
        software.deploy_for_local_jobs(self.workflow)
        self._assumes_sharing = SharedFSUsage.INPUT_OUTPUT in self.workflow.storage_settings.shared_fs_usage
        self._is_shared = self._assumes_sharing
        self._warned: set[str] = set()
        self._queues: dict[tuple, bts.aio.Queue] = {}
        self._backups: dict[object, dict[Path, Path]] = {}
        self._jobs: set[asyncio.Task] = set()
        self._planning, self._leasing = threading.Lock(), asyncio.Lock()
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, name="bts", daemon=True).start()
        try:
            self._client = self._call(_connect(self._settings.config))
            self._workers = [it.strip() for it in self._settings.workers.split(",")] if self._settings.workers else [self._client.name]
            self._space = self._client.space(self._settings.space)
            for worker in self._workers:
                self._client.public_key_of(worker)
        except (bts.Error, ValueError) as error:
            raise WorkflowError(f"Cannot use the BTS cluster: {error}") from None
        self._warnings = _Warnings(self._warn_once)
        logging.getLogger("bts").addHandler(self._warnings)
        self._run = Run()
        try:
            self._planner = Planner(self, self._run)
            self._receipts = Receipts(self.workflow, self._client, self._run, self._settings.queue)
            self._require_receipts()
        except WorkflowError:
            self._stop()
            raise
        if ignored_resources:
            self._warn_once(f"these resources have no effect: {', '.join(ignored_resources)}; bts_queue chooses the workers of a rule")

    @property
    def cores(self):
        return self.workflow.resource_settings.cores

    def get_exec_mode(self) -> ExecMode:
        return ExecMode.REMOTE

    def get_python_executable(self) -> str:
        return sys.executable

    def run_job(self, job) -> None:
        info = SubmittedJobInfo(job)
        self.report_job_submission(info)
        self._loop.call_soon_threadsafe(self._begin, info)

    def handle_job_success(self, job) -> None:
        for copy in self._backups.pop(job, {}).values():
            shutil.rmtree(copy.parent, ignore_errors=True)

    def handle_job_error(self, job) -> None:
        # Snakemake has just removed the outputs, including those that the job only updates.
        for path, copy in self._backups.pop(job, {}).items():
            if not path.exists():
                shutil.move(copy, path)

    def shutdown(self) -> None:
        self.cancel()
        self._receipts.verify_all()

    def cancel(self) -> None:
        self._stop()
        with self._planning:
            self._planner.close()

    def _stop(self) -> None:
        """Closing the client removes all its tasks, which stops the running tasks."""
        if self._loop.is_running():
            self._call(self._close())
            self._loop.call_soon_threadsafe(self._loop.stop)
        logging.getLogger("bts").removeHandler(self._warnings)
        self._run.close()

    def _require_receipts(self) -> None:
        """Verify receipts now, after each change of the DAG, and before each job, even a local job. `shutdown` verifies a last time."""

        @around(self.dag, "postprocess_after_update")
        async def verify_after_update(postprocess) -> None:
            await postprocess()
            self._planner.lineage.update()
            self._receipts.verify_all()

        @around(self.dag, "register_running")
        def verify_before_start(register, jobs) -> None:
            self._receipts.verify_inputs(jobs)
            for member in (it for job in jobs if job.is_local for it in members(job)):
                with self._planning:
                    self._planner.check_local(member)
            register(jobs)

        self._receipts.verify_all()

    def _refuse_impossible_settings(self) -> None:
        remote = self.workflow.remote_execution_settings
        if remote.immediate_submit:
            raise WorkflowError("--immediate-submit does not work with BTS: Snakemake must keep running, because it schedules the jobs and saves their outputs.")
        if remote.jobscript:
            raise WorkflowError("--jobscript does not work with BTS. Use --precommand, or start the workers with --wrap.")

    def _call(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    def _warn_once(self, text: str, topic: str | None = None) -> None:
        """Log a warning, deduplicated across tasks, or by `topic`."""
        if (gist := topic or re.sub(r"task [\w-]+", "", text)) not in self._warned:
            self._warned.add(gist)
            self.logger.warning(f"bts: {bts.escape(text)}")

    def _begin(self, info: SubmittedJobInfo) -> None:
        running = self._loop.create_task(self._run_and_report(info))
        self._jobs.add(running)
        running.add_done_callback(self._jobs.discard)

    async def _close(self) -> None:
        for running in self._jobs:
            running.cancel()
        await asyncio.gather(*self._jobs, return_exceptions=True)
        await self._client.close()

    async def _run_and_report(self, info: SubmittedJobInfo) -> None:
        try:
            # An error here aborts the run, because Snakemake would remove the outputs if the job failed instead.
            await asyncio.to_thread(self._guard_outputs, info.job)
            try:
                handle = await self._execute(info.job)
            except (_Failed, bts.Error, WorkflowError, OSError, ValueError) as error:
                reason, logs = error.args if isinstance(error, _Failed) else (error, [])
                # Snakemake would not show the message of a group.
                self.logger.error(bts.escape(f"bts: the job {info.job.name} failed: {reason}"))
                return self.report_job_error(info, aux_logs=logs)
            self.report_job_success(info)
            await _remove(handle)
        except Exception as error:
            self.workflow.scheduler.executor_error_callback(error)

    async def _execute(self, job) -> bts.aio.Handle:
        """Return the task that has succeeded."""
        check = check_of(job)
        while True:
            is_shared = self._is_shared and not check
            plan = await asyncio.to_thread(self._prepare, job, is_shared, bool(check))
            try:
                handle, result = await self._submit(job, plan, check)
            finally:
                for path in plan.temporary:
                    path.unlink(missing_ok=True)
            if not is_shared:
                await asyncio.to_thread(self._touch_and_protect, job)
            if not is_shared or result != UNSHARED:
                return handle
            self._warn_once("a worker does not see this directory, so files are transferred from now on; use --shared-fs-usage none to skip this detection")
            self._is_shared = False
            await _remove(handle)

    def _guard_outputs(self, job) -> None:
        for member in members(job):
            self.workflow.async_run(member.check_protected_output())
        self._backups[job] = self._planner.back_up(job)

    def _prepare(self, job, is_shared: bool, is_checked: bool) -> Plan:
        """Plan a job. If files are transferred, also do locally what the worker's Snakemake does before a job."""
        with self._planning:
            if is_shared:
                return self._planner.shared(job)
            plan = self._planner.private(job, is_checked, self._backups[job])
        if is_checked and self.envvars():
            self._warn_once(f"checked jobs do not get the variables {_listed(list(self.envvars()))}, because each verifier of a receipt could read them")
        for member in members(job):
            self.workflow.async_run(member.remove_existing_output())
        return plan

    def _touch_and_protect(self, job) -> None:
        """Snakemake does this itself only if it assumes a shared file system. The worker's clock must not decide what is up to date."""
        for member in [] if self._assumes_sharing else members(job):
            for file in member.output:
                if not file.is_storage and os.path.exists(file):
                    file.touch()
                    if file in member.protected_output:
                        file.protect()

    async def _submit(self, job, plan: Plan, check: Check | None) -> tuple[bts.aio.Handle, object]:
        """Run a task, and resubmit it if the lease of this process expires. Return the handle and the result."""
        needs = requirements_of(job)
        queue_name = needs.queue or self._settings.queue
        optional = [] if check else [*plan.logs, *filter(None, [plan.by_products])]
        files = {"files": plan.inputs, "archives": plan.archives, "returns": plan.outputs, "returns_optional": optional}
        while True:
            queue = await self._queue(queue_name, plan.root, check)
            try:
                handle = await queue.push(plan.task, cores=needs.slots, memory=needs.memory, **files)
                try:
                    return handle, await self._result(job, plan, handle, queue_name, bool(check))
                except bts.TaskGoneError:
                    # This raises `LeaseLostError` if the task expired with the lease.
                    await queue.push_all([])
                    raise
            except bts.LeaseLostError:
                self._warn_once("this process did not renew its lease within --bts-lease, so it resubmits its jobs")
                self._queues = {key: it for key, it in self._queues.items() if it is not queue}

    async def _queue(self, name: str, root: Path, check: Check | None) -> bts.aio.Queue:
        async with self._leasing:
            if not (queue := self._queues.get((name, root, check))):
                judges = {"attesters": check.attesters, "agree": check.agree} if check else {"workers": self._workers}
                # Snakemake has retries of its own, and owns the names of its outputs.
                lasting = self._space.queue(name, attempts=1, directory=root, overwrite=True, **judges)
                queue = self._queues[name, root, check] = await lasting.ephemeral(self._settings.lease)
            return queue

    async def _result(self, job, plan: Plan, handle: bts.aio.Handle, queue: str, is_checked: bool) -> object:
        explaining = asyncio.create_task(self._explain(job, handle, queue, is_checked))
        try:
            result = await handle.result()
        except bts.TaskError as error:
            raise await self._failure(job, plan, handle, error, is_checked) from None
        finally:
            explaining.cancel()
        if is_checked:
            await self._save_receipt(job, plan, handle)
        if plan.archives:
            await asyncio.to_thread(self._save_side_files, job, plan, _parsed(result))
        return result

    def _save_side_files(self, job, plan: Plan, report: dict) -> None:
        with self._planning:
            lost = self._planner.undeclared.save(job, plan.root, plan.outputs, plan.by_products, report)
        if lost:
            self._warn_once(f"{job.name} changed {_listed(lost)} only on its worker, because they are code, hidden, too large, yours, or not beside an output: declare them to keep them", f"lost {job.name}")

    async def _explain(self, job, handle: bts.aio.Handle, queue: str, is_checked: bool) -> None:
        pause = _QUIET_SECONDS
        while True:
            await asyncio.sleep(pause)
            pause = min(2 * pause, _QUIET_SECONDS_MAX)
            with contextlib.suppress(bts.Error):
                for pending_reason in await handle.pending_reasons():
                    advice = await self._advice(queue, is_checked) if "has no worker" in pending_reason else ""
                    self._warn_once(pending_reason + advice)
                info = await handle.info()
                if info.lost_claims:
                    self._warn_once(f"a worker stopped responding during a job of {job.name}, so the job runs again")
                if is_checked and pause > _ATTESTER_SECONDS and (silent := info.verdict.names("silent")):
                    self._warn_once(f"{job.name} waits for attesters that have not started, because they are busy, declined the job, or have no worker: {', '.join(silent)}")

    async def _advice(self, queue: str, is_checked: bool) -> str:
        """Explain how to start a worker for a job. The advice proposes no client name, because any client can serve a queue."""
        option = "" if queue == QUEUE else f" --queue {queue}"
        start = f"bts-snakemake-worker --trust {self._client.name}{option} --sandbox"
        if is_checked:
            return f". Each attester must run: {start}"
        return f". Only {_listed(self._workers)} may run your jobs. Add --bts-workers CLIENT,... to name others, who must run: {start}"

    async def _failure(self, job, plan: Plan, handle: bts.aio.Handle, error: bts.TaskError, is_checked: bool) -> _Failed:
        """Save the logs of a failed task, and return the exception that describes the failure."""
        outputs = await _outputs_of_workers(handle)
        if is_checked:
            logs = {worker: _logs_in(text) for worker, text in outputs.items()}
            for name in plan.logs:
                _write(plan.root / name, "".join(f"[{worker}]\n{it[name]}" for worker, it in logs.items() if name in it))
        else:
            await handle.save_partial_output(plan.logs)
        info = await handle.info()
        text = "".join(f"[{worker}]\n{it.partition(LOGS_MARK)[0]}" for worker, it in outputs.items())
        path = self._run.save(f"logs/{job.name}/{handle.id}.log", text)
        reason = error.errors[-1] if error.errors else error
        if info.verdict:
            # The error of a checked task has only the exit code, because all clients can read it.
            failed = (outputs.get(it, "") for it in info.verdict.names("failed"))
            last_lines = {it.partition(LOGS_MARK)[0].strip().rpartition("\n")[2][:300] for it in failed}
            reason = "\n".join([f"{reason}{_differences(info.verdict)}", *sorted(last_lines)])
        is_verified = info.worker and info.worker.startswith(f"{info.author}@")
        where = f" on {info.worker if is_verified else info.author}" if info.author else ""
        await _remove(handle)
        return _Failed(f"{reason}\nThe full output of the job{where} is in {path}", [path])

    async def _save_receipt(self, job, plan: Plan, handle: bts.aio.Handle) -> None:
        """Save the receipt, and the logs of one agreeing attester."""
        verdict = (await handle.info()).verdict
        agreed = verdict.names("agreed")
        outputs = await _outputs_of_workers(handle)
        logs = _logs_in(outputs.get(min(agreed), ""))
        for name in plan.logs:
            _write(plan.root / name, logs.get(name, ""))
        path = self._receipts.save(plan, verdict.receipt)
        self.logger.info(f"bts: {', '.join(agreed)} agree on the outputs of {job.name}; the receipt is {path}")
        if differed := verdict.names("differed"):
            self._warn_once(f"{', '.join(differed)} returned different outputs for {job.name}")


class _Warnings(logging.Handler):
    """Forwards the warnings of the client."""

    def __init__(self, say) -> None:
        super().__init__(logging.WARNING)
        self._warn_once = say

    def emit(self, record: logging.LogRecord) -> None:
        self._warn_once(record.getMessage())


async def _connect(config: str | None) -> bts.aio.Client:
    return await bts.aio.connect(config)


async def _remove(handle: bts.aio.Handle) -> None:
    """Free the quota that the files of a task use. If this fails, the files are deleted when the run ends."""
    with contextlib.suppress(bts.Error):
        await handle.remove()


async def _outputs_of_workers(handle: bts.aio.Handle) -> dict[str, str]:
    outputs: dict[str, str] = {}
    async for part in handle.logs():
        gap = f"\n[... {part.omitted} bytes omitted ...]\n" if part.omitted else ""
        outputs[part.worker] = outputs.get(part.worker, "") + gap + part.text
    return outputs


def _parsed(text) -> dict:
    """Parse a JSON object from an untrusted worker. Return an empty one if the JSON is invalid."""
    with contextlib.suppress(ValueError, TypeError, RecursionError):
        if isinstance(value := json.loads(text), dict):
            return value
    return {}


def _logs_in(output: str) -> dict[str, str]:
    return {name: text for name, text in _parsed(output.rpartition(LOGS_MARK)[2]).items() if isinstance(text, str)}


def _listed(names: list) -> str:
    return ", ".join(str(it)[:200] for it in names[:NAMES_MAX])


def _differences(verdict: bts.Verdict) -> str:
    answers = [it for it in verdict.votes if it.files]
    names = sorted({name for it in answers for name in it.files if len({other.files.get(name) for other in answers}) > 1})
    if names:
        return f"\nThe attesters differ in {_listed(names)}. A checked rule must be deterministic."
    return "\nThe attesters differ in the names of the undeclared files that the job leaves: remove these in the rule." if len({it.sha256 for it in answers}) > 1 else ""


def _write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, errors="replace")
