"""Runs the tests of CPython and joblib on BTS, and compares the values of scikit-learn and Dask.

By default, only tests run that are quick and need no quiet machine. With ``SUITES=all``, all run that can pass.
"""

import os
import subprocess
import sys
import types
from pathlib import Path

import pytest

import bts

RUNS_ALL = os.environ.get("SUITES") == "all"
DEBIAN = f"/usr/lib/python{sys.version_info.major}.{sys.version_info.minor}/test"

# These read private attributes of the standard executor.
CPYTHON_EXCLUDED = (
    "killed_child|saturation|idle_process_reuse|max_tasks_per_child$|deadlock_pickle|processes_terminate|context_manager_shutdown"
    "|del_shutdown|shutdown_no_wait"
)
CPYTHON_SLOW = "Spawn|Forkserver|WaitTest|AsCompleted|map_timeout|gh94440|gh105829|big_data"
# These expect memory maps, or limitations of loky.
JOBLIB_EXCLUDED = "memmap|separated_gc|loky-multiprocessing-True|thread_bomb"
JOBLIB_QUICK = "simple_parallel|effective_n_jobs|error_capture|dispatch_multiprocessing|batching_auto|nested_loop.loky-loky|exhausted_iterator"

# Every interpreter that the suites start runs this first.
REPLACE_EXECUTOR = f"""
import bts, concurrent.futures, test
test.__path__.append({DEBIAN!r})
concurrent.futures.ProcessPoolExecutor = type("ProcessPoolExecutor", (bts.Executor,), {{}})
"""
RUN_CPYTHON = """
import os, re, sys, unittest
from test.support import script_helper

def cases(suite):
    return [case for it in suite for case in cases(it)] if isinstance(suite, unittest.TestSuite) else [suite]

if __name__ == "__main__":
    prefix, excluded = sys.argv[1:]
    exec(prefix)
    run = script_helper.assert_python_ok
    # The processes that such a script spawns do not run the prefix, but they get its `sys.path`.
    path = f"import sys; sys.path.insert(0, {os.path.abspath('for_children')!r})\\n"
    script_helper.assert_python_ok = lambda option, code: run(option, prefix + path + code)
    found = cases(unittest.defaultTestLoader.loadTestsFromName("test.test_concurrent_futures"))
    chosen = [it for it in found if type(it).__name__.startswith("ProcessPool") and not re.search(excluded, it.id())]
    result = unittest.TextTestRunner().run(unittest.TestSuite(chosen))
    sys.exit(result.testsRun < 25 or not result.wasSuccessful())
"""
JOBLIB_PLUGIN = """
import bts.joblib, os, re

def pytest_collection_modifyitems(items):
    def replace_loky(item):
        values = item.callspec.params if hasattr(item, "callspec") else {}
        replaced = {name: "bts" for name in values if name.endswith("backend") and values[name] == "loky"}
        values.update(replaced)
        return replaced
    items[:] = [it for it in items if replace_loky(it) and re.match(os.environ["CHOSEN"], it.name)]
"""

pytestmark = pytest.mark.timeout(1800 if RUNS_ALL else 300)


def test_cpython(config, tmp_path):
    import test

    if not any(any(Path(it).glob("test_concurrent_futures*")) for it in [*test.__path__, DEBIAN]):
        (pytest.fail if os.environ.get("CI") else pytest.skip)("this Python lacks its tests; Debian has them in libpython3.X-testsuite")
    (tmp_path / "run.py").write_text(f"exec({REPLACE_EXECUTOR!r})\n{RUN_CPYTHON}")
    if not any(any(Path(it).glob("test_concurrent_futures*")) for it in test.__path__):
        (tmp_path / "for_children").mkdir()
        (tmp_path / "for_children/test").symlink_to(DEBIAN)
    excluded = CPYTHON_EXCLUDED if RUNS_ALL else f"{CPYTHON_EXCLUDED}|{CPYTHON_SLOW}"
    subprocess.run([sys.executable, "run.py", REPLACE_EXECUTOR, excluded], cwd=tmp_path, check=True)


def test_joblib_batches_short_calls_although_the_cluster_is_far_away():
    from bts.joblib import BtsBackend

    backend = BtsBackend(nesting_level=0)
    backend.parallel = types.SimpleNamespace(verbose=0)
    backend.batch_completed(1, 0.5)
    assert backend.compute_batch_size() > 1


def test_joblib(config, tmp_path):
    (tmp_path / "on_bts.py").write_text(JOBLIB_PLUGIN)
    if RUNS_ALL:
        (tmp_path / "sitecustomize.py").write_text("import bts.joblib")
    chosen = f"(?!.*({JOBLIB_EXCLUDED})).*({'' if RUNS_ALL else JOBLIB_QUICK})"
    command = [sys.executable, "-m", "pytest", "-q", "-p", "on_bts", "--pyargs", "joblib.test.test_parallel"]
    subprocess.run(command, cwd=tmp_path, env=os.environ | {"PYTHONPATH": str(tmp_path), "CHOSEN": chosen}, check=True)


def test_scikit_learn_with_a_large_array(config, client):
    import joblib
    import numpy
    from sklearn.ensemble import RandomForestClassifier
    from sklearn.linear_model import RidgeClassifier
    from sklearn.model_selection import GridSearchCV, cross_val_score

    import bts.joblib

    X = numpy.random.default_rng(0).normal(size=(10_000, 50))
    y = X[:, 0] > 0

    def values():
        search = GridSearchCV(RidgeClassifier(), {"alpha": [0.1, 1e4]}, cv=2).fit(X, y)
        forest = RandomForestClassifier(4, max_depth=2, random_state=0, n_jobs=-1).fit(X, y)
        return list(cross_val_score(RidgeClassifier(), X, y, cv=2)), list(search.cv_results_["mean_test_score"]), list(forest.predict(X))

    with joblib.parallel_config(backend="sequential"):
        expected = values()
    with joblib.parallel_config(backend="bts", n_jobs=2):
        assert values() == expected
        # The array is stored once.
        assert 0 < sum(size for _, _, size, _ in client.space("default#files").rd_all("file", ..., ..., ...)) < 2 * X.nbytes
    bts.joblib._idle = bts.joblib._Idle()


def test_dask(config):
    import dask.array
    import dask.bag

    collections = [dask.delayed(pow)(2, 10), dask.bag.from_sequence(range(10), npartitions=2).sum(), dask.array.arange(1000, chunks=500).std()]
    with bts.Executor(2) as executor:
        assert dask.compute(*collections, scheduler=executor) == dask.compute(*collections, scheduler="sync")
