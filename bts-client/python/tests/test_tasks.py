"""Queues, `Tasks`, `Executor`, and workers in Rust."""

import asyncio
import concurrent.futures
import json
import math
import os
import signal
import subprocess

import pytest
from conftest import PROGRAMS

import bts

WORKER = """
    import bts, multiprocessing, os, sys, time

    tasks = bts.Tasks("rebuild", heartbeat_timeout=1, retries=1, space=sys.argv[1])

    @tasks.register
    def rebuild(package, version="1"):
        if package == "crash" and not os.path.exists("crashed"):
            open("crashed", "w").close()
            os._exit(9)
        if package == "broken":
            raise ValueError("no compiler")
        if package == "slow":
            print("started")
            time.sleep(1000)
        return {"name": f"{package}-{version}", "hash": b"\\xff"}

    if __name__ == "__main__":
        try:
            tasks.work(processes=2, mp_context=multiprocessing.get_context(sys.argv[2]))
        except KeyboardInterrupt:
            print("interrupted")
"""


def rebuild(package, version="1"): ...


def identity(value):
    return value


def crash_once(path):
    if not os.path.exists(path):
        open(path, "w").close()
        os._exit(0)
    return "survived"


def fail():
    raise asyncio.CancelledError("not built in")


@pytest.fixture
def tasks(name):
    tasks = bts.Tasks("rebuild", heartbeat_timeout=2, space=name)
    tasks.register(rebuild)
    return tasks


def test_queue_by_hand(space):
    queue = space.queue("q", retries=0, order="priority")
    low, high = queue.push(1, priority="low"), queue.push(b"x", priority="high")
    claim = queue.claim()
    assert (claim.id, claim.task) == (high, b"x")
    claim.fail("no")
    assert [(it.state, it.errors) for it in queue.tasks()] == [("waiting", []), ("failed", ["no"])]
    assert queue.retry() == 1 and queue.cancel(low)
    queue.claim().deliver(0.5)
    queue.close()
    assert queue.claim() is None
    assert {it.id: (it.value, it.errors) for it in queue.results()} == {high: (0.5, []), low: (None, ["cancelled"])}
    with pytest.raises(bts.QueueClosedError):
        queue.push(2)
    assert queue.clear() == 1


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_tasks_of_a_dead_worker_come_back(method, client, name, script, tasks):
    tasks.push_all(client, rebuild, [["crash"], ["broken"]])
    tasks.push(client, rebuild, "curl", version="8")
    tasks.queue(client).push_all(['{"function": "os:system", "args": ["touch owned"]}', b"\x80\x04."])
    tasks.queue(client).close()
    worker = script(WORKER, name, method)
    finished = sorted(tasks.results(client), key=lambda it: it.id)
    assert [it.value for it in finished] == [{"name": "crash-1", "hash": b"\xff"}, None, {"name": "curl-8", "hash": b"\xff"}, None, None]
    assert finished[1].errors == ["ValueError: no compiler"] * 2
    with pytest.raises(bts.TaskError, match="not registered"):
        finished[3].result()
    assert worker.wait() == 0


def test_ctrl_c_stops_all_workers(client, name, script, tasks):
    tasks.push(client, rebuild, "slow")
    worker = script(WORKER, name, "spawn")
    assert worker.stdout.readline() == "started\n"
    os.killpg(worker.pid, signal.SIGINT)
    assert worker.communicate()[0].endswith("interrupted\n")
    assert "slow" in tasks.queue(client).claim().task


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


def test_executor_runs_only_its_own_tasks(client, tmp_path):
    with bts.Executor(1) as executor, client.space().watch(*["result", ...] + [...] * 8) as results:
        hostile = {"hmac": "0" * 64, "function": "posix:mkdir", "args": [str(tmp_path / "owned")]}
        executor.submit(os.mkdir, str(tmp_path / "own")).result()
        executor._tasks.queue(client).push(json.dumps(hostile))
        assert any("has not submitted" in it[-1] for it in results)
    assert not (tmp_path / "owned").exists()


def test_executor_survives_the_death_of_its_worker(config, name, tmp_path):
    tasks = bts.Tasks("q", heartbeat_timeout=1, space=name)
    tasks.register(crash_once)
    with bts.Executor(1, tasks=tasks) as executor:
        assert executor.submit(crash_once, str(tmp_path / "crashed")).result() == "survived"


def test_executor_uses_other_machines(name, script, tasks):
    script(WORKER, name, "spawn")
    with bts.Executor(0, tasks=tasks) as executor:
        assert executor.submit(rebuild, "curl").result()["name"] == "curl-1"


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


def test_rust_and_python_share_tuples(space, name):
    def rust(*arguments):
        return subprocess.check_output([PROGRAMS / "bts", "--space", name, *arguments], text=True)

    space.out("é", -1, 0.5, True, b"\xff")
    assert rust("in", "(string, int, float, bool, bytes)") == '("é", -1, 0.5, true, x"ff")\n'
    rust("out", '("é", -1, 0.5, true, x"ff")')
    assert space.take(str, int, float, bool, bytes) == ("é", -1, 0.5, True, b"\xff")


def test_rust_and_python_share_tasks(client):
    """`factors` is the Rust program of the README."""
    queue = client.space("farm").queue("factors")
    with subprocess.Popen([PROGRAMS / "factors", "6"], stdout=subprocess.PIPE, text=True) as producer:
        claim = queue.claim()
        assert json.loads(claim.task) == {"number": 6}
        claim.deliver(json.dumps({"primes": [2, 3]}))
        assert producer.stdout.read() == "6: [2, 3]\n"
    queue.push(json.dumps({"number": 91}))
    queue.close()
    subprocess.run([PROGRAMS / "factors"], check=True)
    assert [json.loads(it.result()) for it in queue.results()] == [{"primes": [7, 13]}]
