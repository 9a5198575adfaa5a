"""A backend for joblib. Importing this module registers it under the name "bts".

    import bts.joblib

    with joblib.parallel_config(backend="bts", n_jobs=4, config="bts-data/alice.toml"):
        joblib.Parallel()(joblib.delayed(math.sqrt)(n) for n in range(10))

It runs the calls in a `bts.Executor`, so they may use only plain data. It accepts the arguments `config` and `tasks`.
As with joblib's default backend, nested calls run in threads, and deeper ones run sequentially.
"""

import multiprocessing
import os
import warnings
from concurrent.futures import Future
from typing import Any

import joblib  # type: ignore[import-untyped, import-not-found, unused-ignore]

from ._executor import Executor


class Backend(joblib.ParallelBackendBase):  # type: ignore[misc]
    """Runs each call of joblib as one task."""

    supports_retrieve_callback = True
    default_n_jobs = -1

    def effective_n_jobs(self, n_jobs: int) -> int:
        # A daemon cannot start processes, and a pool for each thread of a nested call would multiply them.
        if multiprocessing.current_process().daemon or (self.nesting_level and not self.in_main_thread()):
            if n_jobs != 1:
                warnings.warn("the backend bts cannot be nested below threads or daemon processes, setting n_jobs=1", stacklevel=3)
            return 1
        return n_jobs if n_jobs > 0 else max(2, (os.cpu_count() or 1) + 1 + n_jobs)

    def configure(self, n_jobs: int = 1, parallel: Any = None, **options: Any) -> int:
        if parallel.batch_size not in ("auto", 1):
            raise ValueError("the backend bts runs one call per task: remove batch_size")
        n_jobs = self.effective_n_jobs(n_jobs)
        if n_jobs == 1:
            raise joblib.parallel.FallbackToBackend(joblib.parallel.SequentialBackend(nesting_level=self.nesting_level))
        own = {"initializer": None, "initargs": (), **self.backend_kwargs}
        initargs = *self.get_nested_backend(), own.pop("initializer"), own.pop("initargs")
        self._executor = Executor(n_jobs, initializer=_start_worker, initargs=initargs, **own)
        return n_jobs

    def submit(self, func: Any, callback: Any = None) -> Future[Any]:
        [(function, args, kwargs)] = func.items
        future = self._executor.submit(function, *args, **kwargs)
        future.add_done_callback(callback)
        return future

    def retrieve_result_callback(self, out: Future[Any]) -> list[Any]:
        return [out.result()]

    def terminate(self) -> None:
        self._executor.shutdown(cancel_futures=True)


def _start_worker(nested_backend: Any, n_jobs: int | None, initializer: Any, initargs: Any) -> None:
    # Without `with`, this holds for all calls that the worker runs.
    joblib.parallel_config(backend=nested_backend, n_jobs=n_jobs)
    if initializer:
        initializer(*initargs)


joblib.register_parallel_backend("bts", Backend)
