"""`Executor`, and the backend for joblib."""

import asyncio
import concurrent.futures
import json
import math
import os
import signal

import pytest
from conftest import eventually, working

import bts


def identity(value):
    return value


def crash_once(path):
    if not os.path.exists(path):
        open(path, "w").close()
        os._exit(0)
    return "survived"


def append_and_fail(path):
    with open(path, "a") as file:
        file.write("x")
    raise KeyError


def fail():
    raise asyncio.CancelledError("not built in")


def test_executor_has_the_interface_of_concurrent_futures(config):
    values = [None, True, 2**80, -math.inf, "\ud800", b"\0", (1, [2]), {3}, {1: 2}, {"$bytes": "x"}, "x" * 100_000]
    with bts.Executor(2) as executor:
        assert isinstance(executor, concurrent.futures.Executor)
        assert list(executor.map(identity, values)) == values
        futures = [executor.submit(pow, 2, exp=n) for n in range(10)]
        assert sum(it.result() for it in concurrent.futures.as_completed(futures)) == 1023
        with pytest.raises(ZeroDivisionError, match="zero"):
            executor.submit(divmod, 1, 0).result()
        with pytest.raises(bts.TaskError, match="CancelledError: not built in"):
            executor.submit(fail).result()
        with pytest.raises(TypeError, match="top level"):
            executor.submit(lambda: 1)
        with pytest.raises(TypeError, match="no pickles"):
            executor.submit(identity, object())
        last = executor.submit(abs, -1)
    assert last.done() and last.result() == 1
    with pytest.raises(RuntimeError, match="shutdown"):
        executor.submit(abs, 1)


def test_executor_runs_only_its_own_tasks_and_leaves_none(client, tmp_path):
    with bts.Executor(1) as executor:
        hostile = {"hmac": "0" * 64, "function": "posix:mkdir", "args": [str(tmp_path / "owned")]}
        executor.submit(os.mkdir, str(tmp_path / "own")).result()
        queue = executor._tasks.queue(client)
        with pytest.raises(bts.TaskError, match="has not submitted"):
            queue.push(json.dumps(hostile)).result()
    assert not (tmp_path / "owned").exists() and not list(queue.tasks())


def test_executor_survives_the_death_of_its_worker(config, name, tmp_path):
    tasks = bts.Tasks("q", backoff=0, space=name)
    tasks.register(crash_once)
    for number, settings in enumerate([{"tasks": tasks}, {}]):
        with bts.Executor(1, **settings) as executor:
            assert executor.submit(crash_once, str(tmp_path / f"crashed{number}")).result() == "survived"


def test_executor_does_not_repeat_a_call_that_raises(config, tmp_path):
    with bts.Executor(1) as executor:
        assert type(executor.submit(append_and_fail, str(tmp_path / "calls")).exception()) is KeyError
    assert (tmp_path / "calls").read_text() == "x"


def test_executors_share_other_machines(client, name):
    tasks = bts.Tasks("q", attempts=1, space=name)
    tasks.register(divmod)
    with working(tasks.work, processes=0), bts.Executor(0, tasks=tasks) as first, bts.Executor(0, tasks=tasks) as second:
        futures = [it.submit(divmod, 7, n) for it, n in [(first, 2), (second, 3), (first, 0)]]
        assert [it.result() for it in futures[:2]] == [(3, 1), (2, 1)] and type(futures[2].exception()) is ZeroDivisionError
    assert not list(tasks.queue(client).tasks())


def test_interrupted_executor_leaves_no_tasks(client, name, script):
    process = script("""
        import bts, sys, time
        tasks = bts.Tasks("q", space=sys.argv[1])
        tasks.register(time.sleep)
        if __name__ == "__main__":
            with bts.Executor(1, tasks=tasks) as executor:
                list(executor.map(time.sleep, [1000] * 3))
    """, name)
    queue = client.space(name).queue("q")
    eventually(lambda: ((info := queue.info()).running, info.waiting) == (1, 2))
    process.send_signal(signal.SIGINT)
    assert process.wait() == -signal.SIGINT
    eventually(lambda: not list(queue.tasks()))


def test_script_without_shutdown_waits_for_its_calls(script):
    process = script("""
        import bts
        def square(n): return n * n
        if __name__ == "__main__":
            bts.Executor(1).submit(square, 3).add_done_callback(lambda it: print(it.result()))
    """)
    assert process.communicate()[0] == "9\n"


def test_executor_breaks_if_its_workers_cannot_start(config):
    with bts.Executor(1, initializer=os._exit, initargs=(1,)) as executor:
        with pytest.raises(concurrent.futures.BrokenExecutor, match="__main__"):
            executor.submit(abs, 1).result()


def test_joblib(config):
    import joblib

    import bts.joblib

    with joblib.parallel_config(backend="bts", n_jobs=2, config=config):
        assert joblib.Parallel()(joblib.delayed(math.sqrt)(n * n) for n in range(8)) == list(range(8))
        with pytest.raises(ValueError):
            joblib.Parallel()(joblib.delayed(math.sqrt)(n) for n in [1, -1])


def test_nested_joblib_calls_run_as_under_loky(script):
    process = script("""
        import bts.joblib, os, warnings
        from joblib import Parallel, delayed, parallel_config
        from joblib.parallel import get_active_backend

        def backends(depth):
            name = type(get_active_backend()[0]).__name__
            return [name] + (Parallel(n_jobs=2)(delayed(backends)(depth - 1) for _ in range(2))[0] if depth else [])

        def is_in_this_process(backend):
            warnings.simplefilter("ignore")
            return Parallel(n_jobs=2, backend=backend)([delayed(os.getpid)()]) == [os.getpid()]

        def below_threads(backend):
            return Parallel(n_jobs=2)([delayed(is_in_this_process)(backend)])[0]

        if __name__ == "__main__":
            # loky comes first, so that forked workers inherit its pool.
            for backend in "loky", "bts":
                with parallel_config(backend=backend, n_jobs=2):
                    print(Parallel()([delayed(backends)(2), delayed(is_in_this_process)("loky"), delayed(below_threads)(backend)]))
    """)
    expected = [["ThreadingBackend", "SequentialBackend", "SequentialBackend"], False, True]
    assert process.communicate()[0] == f"{expected}\n" * 2
