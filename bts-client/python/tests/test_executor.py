"""`Executor` and its workers. test_suites.py has the tests of other projects."""

import asyncio
import concurrent.futures
import contextvars
import functools
import gc
import logging
import math
import multiprocessing
import os
import pickle
import signal
import socket
import subprocess
import sys
import tempfile
import time
import tracemalloc
import weakref
from concurrent.futures.process import BrokenProcessPool
from pathlib import Path

import cloudpickle
import pytest
from conftest import eventually

import bts
from bts import _child, _dispatcher, _pickles

# Workers cannot import this file.
cloudpickle.register_pickle_by_value(sys.modules[__name__])


class Refusal(OSError):
    def __init__(self, code, *, reason):
        super().__init__(code, f"refused: {reason}")
        self.reason = reason


class Evil:
    def __init__(self, path):
        self.path = path

    def __reduce__(self):
        return os.mkdir, (str(self.path),)


class Unloadable:
    def __reduce__(self):
        return int, ("x",)


class Tally(list):
    def __call__(self, step):
        return extend(self, step)

    def first_of(self, other):
        return other is self and other[0]


def extend(path, step):
    path.append(step)
    return sum(path)


def refuse(path):
    with open(path, "a") as file:
        file.write("x")
    raise Refusal(13, reason="late")


def crash_once(path):
    if not path.exists():
        path.touch()
        os._exit(0)
    return "survived"


def block(path):
    """Writes the process id to the file, and waits until the file is gone."""
    path.with_suffix(".new").write_text(str(os.getpid()))
    path.with_suffix(".new").rename(path)
    while path.exists():
        time.sleep(0.02)


def is_alive(pid):
    stat = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True).stdout
    return stat.strip()[:1] not in ("", "Z")


@pytest.fixture
def other(config):
    """The settings of the client `producer`."""
    return Path(config).with_name("producer.toml")


@pytest.fixture
def worker(bts_command, other, name):
    """Starts a worker for the queue `q` as the client `producer`."""
    started = []

    def start(*options, command=bts_command):
        started.append(subprocess.Popen([*command, "worker", "q", "-j1", "--space", name, "--config", other, *options]))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.wait()


def test_callables_values_and_exceptions_arrive_unchanged(config, tmp_path):
    shared = list(range(50_000))
    with bts.Executor(2) as executor:
        assert executor.submit(lambda a, b, c: (a is c, b[0] is a, a[-1]), shared, [shared], c=shared).result() == (True, True, 49_999)
        assert list(executor.map(str.upper, "abcde", chunksize=2)) == list("ABCDE")
        error = executor.submit(refuse, tmp_path / "calls").exception()
        assert (type(error), error.errno, error.strerror, error.reason) == (Refusal, 13, "refused: late", "late")
        assert 'raise Refusal(13, reason="late")' in str(error.__cause__)
        assert isinstance(executor.submit(exec, "class E(Exception):\n __reduce__ = lambda it: (str, ())\nraise E", {}).exception(), BrokenProcessPool)
        assert isinstance(executor.submit(id, (it for it in [])).exception(), TypeError)
    assert (tmp_path / "calls").read_text() == "x"


@pytest.fixture
def plain_parts(monkeypatch):
    """Makes each part a `bytearray`, which a test can read."""
    monkeypatch.setattr(_pickles._native, "Part", bytearray)


def large_parts(pickled):
    return [part for part in pickled.parts if len(part) >= 16 * 1024]


def test_shared_arguments_have_the_same_parts_in_all_calls(plain_parts):
    calls, table, data = _pickles.Calls(None, (), False), {str(n): n for n in range(20_000)}, bytes(200_000)
    large = [large_parts(calls.dumps((print, ("x" * n, table, {"nested": [n, data]}), {}))) for n in (1, 300)]
    assert len(large[0]) == 2 and large[0] == large[1]
    assert data in large_parts(calls.dumps((_pickles.Batch([(print, ("y", table), {}), (print, (data,), {})]), (), {})))


def test_copies_share_equal_bytes_in_memory_and_in_the_cluster(plain_parts):
    calls, table, data = _pickles.Calls(None, (), False), {str(n): n for n in range(5_000)}, bytearray(200_000)
    function = functools.partial(print, table)
    copier, series = calls.copier(function), _pickles.Series(calls, function)
    copies = [copier.copy(([n, data],), {}) for n in range(9)]
    assert copier.new_bytes < 300_000
    first, second = (series.dumps(copy) for copy in copies[:2])
    assert len(large_parts(first)) == 2 and list(map(id, large_parts(first))) == list(map(id, large_parts(second)))
    assert second.new_bytes < 1000 and b'"function": "print"' in first.parts[0]


@pytest.mark.parametrize("way", ["submit", "map", "joblib"])
def test_unchanged_array_is_copied_and_sent_once_and_each_call_gets_its_current_values(config, monkeypatch, way):
    import joblib
    import numpy

    import bts.joblib

    def spoil(array):
        """Also return the length of the task, which `_pickles.run` has received."""
        frame, total = sys._getframe(), array.sum()
        while frame.f_code is not _pickles.run.__code__:
            frame = frame.f_back
        array += 1
        return total, len(frame.f_locals["task"])

    def run():
        if way == "joblib":
            return executor(joblib.delayed(spoil)(array) for _ in range(3))
        return list(executor.map(spoil, [array] * 3)) if way == "map" else [executor.submit(spoil, array).result() for _ in range(3)]

    array, hashed, new_part = numpy.zeros(100_000), [], _pickles._native.Part
    monkeypatch.setattr(_pickles._native, "Part", lambda data: hashed.append(len(data)) or new_part(data))
    monkeypatch.setattr(_dispatcher, "_KEEP_TIME", math.inf)
    with joblib.Parallel(n_jobs=2, backend="bts") if way == "joblib" else bts.Executor(1) as executor:
        outcomes = run()
        array[54_321] = 7
        outcomes += run() + run()
    assert [total for total, _ in outcomes] == [0] * 3 + [7] * 6
    assert hashed.count(array.nbytes) == sum(length > array.nbytes for _, length in outcomes) == 2


def test_pickling_an_unchanged_array_again_allocates_no_copy():
    calls, data = _pickles.Calls(None, (), False), bytearray(1_000_000)
    for _ in range(2):
        tracemalloc.start()
        calls.dumps((print, (data,), {}))
        calls.dumps((calls.copier(print).copy((data,), {}), (), {}))
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert peak < len(data) / 2


def test_map_batches_short_calls_and_gives_each_its_own_id(config, caplog):
    caplog.set_level(logging.DEBUG, "bts")
    with bts.Executor(1) as executor:
        results = executor.map(lambda n: (n, bts.current_attempt().id), range(500))
        chunks = executor.map(lambda n: bts.current_attempt().id, range(3), chunksize=2)
    numbers, ids = zip(*results)
    assert numbers == tuple(range(500)) and len(set(ids)) == 500
    assert "the submitter pushes a batch" in caplog.text
    first, second, third = chunks
    assert first == second != third


def test_calls_of_a_map_have_their_own_copies(config):
    path, steps = [1, 2], range(5)
    with bts.Executor(1) as executor:
        assert list(executor.map(extend, [path] * 5, steps)) == [3, 4, 5, 6, 7]
        for function in functools.partial(extend, path), lambda step: extend(path, step), Tally(path), Tally(path).__call__:
            assert list(executor.map(function, steps)) == [3, 4, 5, 6, 7]
        assert all(executor.map(lambda first, second: first is second[0] is path, [path] * 5, [[path]] * 5))
        assert list(executor.map(extend, [path] * 4, steps, chunksize=2)) == [3, 4, 5, 6]
        assert list(executor.map(Tally(path), steps, chunksize=2)) == [3, 4, 5, 8, 7]


def test_simple_arguments_and_others_mix_in_one_map(config):
    word, seen = "word", []
    inputs = [(word, word), (1.5, None), ([word], word), (b"", 2**70), (word, word)]
    with bts.Executor(1) as executor:
        assert list(executor.map(lambda *args: seen.append(args) or seen, *zip(*inputs))) == [[args] for args in inputs]


@pytest.mark.parametrize("chunksize", [None, 1])
def test_map_with_a_buffer_reads_only_that_many_inputs_ahead(config, chunksize):
    inputs = iter(range(100))
    with bts.Executor(1) as executor:
        results = executor.map(abs, inputs, chunksize=chunksize, buffersize=2)
        assert [next(results) for _ in range(3)] == [0, 1, 2] and next(inputs) == 5


@pytest.mark.parametrize("chunksize, max_tasks", [(None, None), (3, None), (None, 99)])
def test_map_copies_each_input_when_it_reads_it(config, chunksize, max_tasks):
    def rows(row):
        for row[0] in range(5):
            yield row
        yield 2, 3

    with bts.Executor(1, max_tasks_per_child=max_tasks) as executor:
        assert list(executor.map(sum, rows([0]), chunksize=chunksize)) == list(range(6))


@pytest.mark.parametrize("chunksize", [None, 2])
def test_map_copies_an_argument_that_the_function_also_has(config, chunksize):
    class Settings:
        rate = 0

    class Derived(Settings):
        pass

    class Nested:
        rates = [0]

    def sweep(argument):
        for rate in 1, 2, 3:
            row[0] = large[0] = tally[0] = Settings.rate = Nested.rates[0] = module.rate = rate
            yield argument

    row, large, tally = [0], bytearray(200_000), Tally([0])
    read, module = lambda: row[0], type(os)("settings")
    cases = [
        (eval("lambda it: it is row and it[0]", {"row": row}), row),
        (lambda it: it is row and it[0], row),
        (lambda it, own=row: it is own and it[0], row),
        (functools.partial(lambda own, it: it is own and it[0], row), row),
        (lambda it: it["in"][0] is row and row[0], {"in": (row,)}),
        (lambda it: it is large and it[0], large),
        (lambda it: it is read and it(), read),
        (lambda it: it is Settings and it.rate, Settings),
        (lambda it: type(it) is Settings and it.rate, Settings()),
        (lambda it: type(it) is Derived and it.rate, Derived()),
        (lambda it: type(it) is Nested and it.rates[0], Nested()),
        (lambda it: it is module and it.rate, module),
        (tally.first_of, tally),
        (itself := lambda it: row[0], itself),
    ]
    with bts.Executor(1) as executor:
        assert [list(executor.map(function, sweep(it), chunksize=chunksize)) for function, it in cases] == [[1, 2, 3]] * len(cases)


def test_function_is_pickled_once_if_arguments_share_only_constants_with_it():
    import numpy

    class Counted:
        def __reduce__(self):
            pickled.append(self)
            return int, ()

    def values():
        return "word", numpy.ones(2), Tally(), signal.SIGINT, len, lambda: os.sep

    pickled = []
    copier = _pickles.Calls(None, (), False).copier(functools.partial(lambda *args: len(args), Counted(), values()))
    assert copier.copy(values(), {})() == 8 and len(pickled) == 1


@pytest.mark.parametrize("bad, error", [((it for it in []), TypeError), (Unloadable(), BrokenProcessPool)])
def test_call_that_cannot_be_copied_spares_the_others_of_its_map(config, tmp_path, bad, error):
    with bts.Executor(1) as executor:
        results = executor.map(lambda call: call(), [set, bad, (tmp_path / "last").touch])
        functions = executor.map(functools.partial(print, bad), range(2))
    assert next(results) == set() and os.listdir(tmp_path) == ["last"]
    pytest.raises(error, next, results)
    pytest.raises(error, next, functions)


def test_map_reads_no_more_inputs_while_its_copies_wait(config, monkeypatch, tmp_path):
    monkeypatch.setattr(bts._dispatcher, "_COPIED_BYTES_MAX", 0)
    inputs = iter([tmp_path / str(n) for n in range(9999)])
    with bts.Executor(1) as executor:
        assert list(executor.map(abs, range(9))) == list(range(9))
        pytest.raises(concurrent.futures.TimeoutError, list, executor.map(block, inputs, timeout=0.5))
        executor.terminate_workers()
    assert len(list(inputs)) > 8000


def test_each_short_call_runs_once_although_others_crash_are_declined_or_wait(config, tmp_path):
    def call(number):
        with open(tmp_path / "calls", "a") as file:
            file.write(f"{number}\n")
        if number in (700, 900) and not (tmp_path / str(number)).exists():
            (tmp_path / str(number)).touch()
            if number == 900:
                raise bts.Declined("not yet")
            os._exit(1)
        if number == 1100:
            while not (tmp_path / "next").exists():
                time.sleep(0.02)
        if number == 1101:
            (tmp_path / "next").touch()
        return number, bts.current_attempt().number, bts.current_attempt().id.partition(":")[2]

    with bts.Executor(2) as executor:
        assert list(executor.map(call, range(1500))) == [(n, 2 if n == 700 else 1, str(n)) for n in range(1500)]
    assert sorted(map(int, (tmp_path / "calls").read_text().split())) == sorted([*range(1500), 700, 900])


def test_forked_copy_of_a_call_runs_no_further_call(monkeypatch):
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    calls = []
    with socket.socket() as connection, open(os.devnull, "wb") as outcomes:
        child = _child._Child(connection, lambda field: calls.append(field) or child.on_fork(), outcomes=outcomes.fileno())
        with pytest.raises(OSError):
            contextvars.Context().run(child._answer, "submitter", 1, [0], False, None, math.inf, [("a", "first"), ("b", "second")])
    assert calls == ["first"]


def test_calls_of_a_joblib_batch_have_their_own_copies(script):
    process = script("""
        import bts.joblib, functools, sys
        from joblib import Parallel, delayed

        def extend(path, step):
            path.append(step)
            return sum(path)

        def reuse_result(step):
            result = vars(sys).setdefault("result", [0])
            result[0] = step
            return result

        path = [1, 2]
        run, bound = Parallel(n_jobs=2, backend="bts", batch_size=4), functools.partial(extend, path)
        print(run(delayed(extend)(path, n) for n in range(8)) == run(delayed(bound)(n) for n in range(8)) == list(range(3, 11)))
        print(run(delayed(reuse_result)(n) for n in range(8)) == [[n] for n in range(8)])
    """)
    assert process.communicate()[0] == "True\nTrue\n"


def test_failing_call_spares_the_others_of_its_map(config, tmp_path, monkeypatch):
    monkeypatch.setattr(bts._dispatcher, "_DEATHS_MAX", 1)
    with bts.Executor(1) as executor:
        raising = executor.map(lambda call: call(), [set, lambda: 1 / 0, (tmp_path / "a").touch])
        dying = executor.map(lambda call: call(), [set, lambda: os._exit(7), (tmp_path / "b").touch])
    assert sorted(os.listdir(tmp_path)) == ["a", "b"]
    for results, error in (raising, ZeroDivisionError), (dying, BrokenProcessPool):
        reference = weakref.ref(next(results))
        assert reference() is None
        with pytest.raises(error):
            next(results)


@pytest.mark.parametrize("error", [concurrent.futures.TimeoutError, concurrent.futures.CancelledError, BrokenProcessPool])
def test_ended_map_drops_the_calls_that_have_not_begun(client, name, tmp_path, error):
    queue, gate = client.space(name).queue("q"), tmp_path / "gate"
    timeout = 0 if error is concurrent.futures.TimeoutError else None
    with bts.Executor(1, queue="q", space=name) as executor:
        executor.submit(block, gate)
        eventually(gate.exists)
        results = executor.map(Path.touch, [tmp_path / str(n) for n in range(50)], timeout=timeout)
        eventually(lambda: queue.info().waiting == 31)
        if error is concurrent.futures.CancelledError:
            executor.shutdown(wait=False, cancel_futures=True)
        elif error is BrokenProcessPool:
            executor.terminate_workers()
        else:
            pytest.raises(error, next, results)
        eventually(lambda: not queue.info().waiting)
        gate.unlink()
    assert not os.listdir(tmp_path)
    if timeout is None:
        pytest.raises(error, list, results)


def test_futures_can_be_cancelled_until_they_run(client, name, tmp_path):
    queue = client.space(name).queue("q")
    with bts.Executor(1, queue="q", space=name) as executor:
        running = executor.submit(block, tmp_path / "gate")
        eventually((tmp_path / "gate").exists)
        others = [executor.submit(os.mkdir, tmp_path / str(n)) for n in range(6)]
        eventually(lambda: queue.info().waiting == 6)
        assert running.running() and not running.cancel() and not others[0].running()
        assert others[0].cancel() and others[-1].cancel()
        executor.shutdown(wait=False, cancel_futures=True)
        assert not concurrent.futures.wait(others, timeout=0).not_done and all(it.cancelled() for it in others)
        (tmp_path / "gate").unlink()
    assert running.result() is None and not os.listdir(tmp_path) and not list(queue.tasks())


def test_death_of_a_process_costs_at_most_its_call(config, tmp_path):
    with bts.Executor(1) as executor:
        assert executor.submit(crash_once, tmp_path / "crashed").result() == "survived"
        with pytest.raises(BrokenProcessPool, match="exited with code 7"):
            executor.submit(os._exit, 7).result()
        assert executor.submit(abs, -1).result() == 1
    with bts.Executor(1, initializer=int, initargs=["x"]) as executor, pytest.raises(BrokenProcessPool, match="(?s)initializer.*ValueError"):
        executor.submit(abs, 1).result()


@pytest.mark.parametrize("start", ["fork", "spawn", "remote"])
def test_calls_see_the_globals_of_the_initializer(config, worker, name, start):
    if start == "remote":
        worker("--trust", "alice")
    settings = f"queue='q', space={name!r}, workers=['producer']" if start == "remote" else f"1, multiprocessing.get_context({start!r})"
    program = f"""if True:
        import bts, multiprocessing
        model, cache, factor = None, {{}}, 1
        def load(value):
            global model
            model = cache["model"] = value
        with bts.Executor({settings}, initializer=load, initargs=[7]) as executor:
            for factor in 2, 3:
                print(executor.submit(lambda: factor * (model + cache["model"])).result())
    """
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "28\n42\n"


def test_workers_join_and_leave(worker, name, tmp_path):
    with bts.Executor(queue="q", space=name, workers=["producer"]) as executor:
        future, first = executor.submit(block, gate := tmp_path / "gate"), worker("--trust", "alice", "--claim-ttl", "1")
        pid = eventually(lambda: gate.exists() and gate.read_text())
        first.kill()
        second = worker("--trust", "alice")
        eventually(lambda: gate.read_text() != pid)
        second.terminate()
        gate.unlink()
        assert future.result() is None and second.wait() == 0


def test_executor_says_that_its_queue_has_no_worker(config, name, caplog, monkeypatch):
    monkeypatch.setattr(bts._dispatcher, "_QUIET_TIME", 0)
    with bts.Executor(queue="q", space=name) as executor:
        future = executor.submit(abs, 1)
        eventually(lambda: "has no worker" in caplog.text)
        assert "python -m bts worker q --trust alice" in caplog.text and future.cancel()


def test_wrong_worker_causes_a_clear_message(worker, name, caplog):
    older = [sys.executable, "-c", "import bts.__main__, bts._pickles; bts._pickles._PYTHON = 'cpython 3.1'; bts.__main__.main()"]
    worker("--trust", "alice", command=older)
    with bts.Executor(queue="q", space=name, workers=["producer"]) as executor:
        with pytest.raises(BrokenProcessPool, match=r"needs cpython 3\.\d+, but the worker on .* runs cpython 3\.1:"):
            executor.submit(abs, 1).result()
    with bts.Executor(queue="q", space=name) as executor:
        future = executor.submit(abs, 1)
        eventually(lambda: "trusts alice, with the key of alice" in caplog.text)
        assert future.cancel()
    assert worker("--trust", "nobody").wait() == 2


@pytest.fixture
def submit(worker, name, tmp_path, monkeypatch):
    """Starts a worker that imports from `tmp_path`. Returns a function that runs a submitter, and returns its output."""
    (tmp_path / "site-packages").mkdir()
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}:{tmp_path}/site-packages")
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    worker("--trust", "alice")

    def run(function, before="", cwd=tmp_path):
        program = f"""if True:
            import bts, model, pathlib; {before}
            with bts.Executor(queue="q", space={name!r}, workers=["producer"]) as executor:
                future = executor.submit({function})
                print(future.exception() or future.result(), end="")
        """
        return subprocess.check_output([sys.executable, "-c", program], text=True, cwd=cwd)

    return run


@pytest.mark.parametrize("case", range(4))
def test_standing_worker_runs_edited_modules(submit, tmp_path, case):
    edited, model, function = [
        ("model.py", None, "model.score"),
        ("site-packages/model.py", None, "model.score"),
        ("helper.py", "from helper import VALUE", "lambda: model.VALUE"),
        ("helper.py", "def score(): import helper; return helper.VALUE", "model.score"),
    ][case]
    if model:
        (tmp_path / "model.py").write_text(model)
    for value in "old", "new":
        (tmp_path / edited).write_text(f"VALUE = {value!r}\ndef score(): return VALUE")
        assert submit(function) == value


def test_worker_declines_other_versions_of_modules(submit, tmp_path):
    old = "def score(): return 'old'"
    new = "def score(): return 'new'"
    (tmp_path / "model.py").write_text(old)
    (laptop := tmp_path / "laptop").mkdir()
    (laptop / "model.py").write_text(new)
    reason = "a different version of the module 'model'"
    assert reason in submit("lambda: __import__('model').score()", cwd=laptop)
    assert reason in submit("model.score", cwd=laptop)
    # The submitter has imported the module before the edit.
    assert reason in submit("model.score", before=f"pathlib.Path('model.py').write_text({new!r})")
    assert submit("model.score", cwd=laptop) == "new"


@pytest.mark.parametrize("start", ["fork", "spawn"])
def test_local_processes_follow_reloaded_modules(script, tmp_path, start):
    (tmp_path / "model.py").write_text("def score(): return 'old'")
    process = script("""
        import bts, importlib, model, multiprocessing, pathlib, sys
        if __name__ == "__main__":
            with bts.Executor(1, multiprocessing.get_context(sys.argv[1])) as executor:
                print(executor.submit(model.score).result())
                pathlib.Path("model.py").write_text("def score(): return 'corrected'")
                print(executor.submit(model.score).result())
                importlib.reload(model)
                print(executor.submit(model.score).result())
            # Two of these processes have had no call before the edit.
            with bts.Executor(3, multiprocessing.get_context(sys.argv[1])) as executor:
                executor.submit(model.score).result()
                pathlib.Path("model.py").write_text("def score(): return 'final'")
                importlib.reload(model)
                print(*{executor.submit(model.score).result() for _ in range(3)})
    """, start)
    assert process.communicate()[0] == "old\nold\ncorrected\nfinal\n"


def test_process_that_starts_during_an_edit_is_replaced(script, tmp_path):
    (tmp_path / "model.py").write_text("SCORE = 'old'\ndef score(): return SCORE")
    process = script("""
        import bts, importlib, model, multiprocessing, os, pathlib, time
        def wait_for(name):
            while not os.path.exists(name):
                time.sleep(0.01)
        def is_first_process():
            try:
                os.mkdir("first")
                return True
            except FileExistsError:
                return False
        def meet(number):
            pathlib.Path(f"call{number}").touch()
            wait_for(f"call{1 - number}")
            return model.score()
        if __name__ == "__main__":
            with bts.Executor(2, multiprocessing.get_context("spawn")) as executor:
                executor.submit(model.score).result()
                wait_for("second")
                pathlib.Path("model.py").write_text("SCORE = 'corrected'\\ndef score(): return SCORE")
                importlib.reload(model)
                pathlib.Path("edited").touch()
                print(*executor.map(meet, [0, 1]))
        elif not is_first_process():
            pathlib.Path("second").touch()
            wait_for("edited")
    """)
    assert process.communicate()[0] == "corrected corrected\n"


def task_of(function, *args):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(_pickles._native, "Part", bytes)
        return b"".join(_pickles.Calls(None, (), False).dumps((function, args, {})).parts)


def test_foreign_pickles_are_never_loaded(client, config, other, worker, name, tmp_path):
    call = task_of(print, Evil(tmp_path / "call"))
    with bts.connect(other) as mallory:
        queue = mallory.space(name).queue("q")
        with bts.Executor(queue="q", space=name) as executor:
            future = executor.submit(abs, 1)
            eventually(lambda: client.space(name).queue("q").info().waiting)
            assert not mallory.space(name).rdp("task", *[...] * 15), "calls are private"
            queue.work(lambda task: b"V" + pickle.dumps(Evil(tmp_path / "result")), until_empty=True)
            foreign = queue.push(call)
            worker("--config", config)
            assert future.result() == 1
        assert foreign.info().worker is None
    assert not os.listdir(tmp_path)


def test_local_processes_run_only_the_calls_of_their_executor(client, other, name, tmp_path):
    call = task_of(os.mkdir, tmp_path / "ran")
    with bts.connect(other) as producer, bts.Executor(1, queue="q", space=name, workers=["producer"]) as executor:
        foreign = [it.space(name).queue("q").push(call, priority="high") for it in (client, producer)]
        assert executor.submit(abs, -1).result() == 1
        assert not any(it.info().worker for it in foreign)
    assert not os.listdir(tmp_path)


def test_protected_task_does_not_break_the_executor(other, name):
    with bts.connect(other) as mallory, bts.Executor(queue="q", space=name, workers=["producer"]) as executor:
        future = executor.submit(abs, 1)
        mallory.space(name, takers=["producer"]).swap(["task", *[...] * 15], list)
        assert "removed the task" in str(future.exception()) and executor.submit(abs, 2).cancel()
        executor.terminate_workers()


def test_calls_return_after_their_heartbeat_is_lost(client, name, worker):
    space = client.space(name)
    with bts.Executor(queue="q", space=name, workers=["producer"]) as executor:
        future = executor.submit(abs, -1)
        eventually(lambda: space.queue("q").info().waiting)
        space.take("task heartbeat", ...)
        worker("--trust", "alice")
        assert future.result() == 1


@pytest.mark.parametrize("ending", ["with", "exit", "kill"])
def test_interrupted_program_leaves_nothing(client, name, script, tmp_path, ending):
    process = script("""
        import bts, os, pathlib, sys, time
        def block(n):
            pathlib.Path("new").write_text(str(os.getpid()))
            os.rename("new", "pid")
            time.sleep(1000)
        if __name__ == "__main__":
            executor = bts.Executor(1, queue="q", space=sys.argv[1])
            if sys.argv[2] == "with":
                with executor:
                    list(executor.map(block, range(9)))
            list(executor.map(block, range(9)))
    """, name, ending)
    space = client.space(name)
    pid = eventually(lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text())
    process.send_signal(signal.SIGKILL if ending == "kill" else signal.SIGINT)
    assert process.wait() < 0
    if ending == "kill":
        # Otherwise the heartbeat stays for more than an hour. Only the client key of its holder may take it.
        space.take("task heartbeat", ...)
    eventually(lambda: not is_alive(pid) and ((info := space.queue("q").info()).waiting == 0) and (ending == "kill" or not info.running))


def test_executor_without_shutdown_finishes_its_calls_and_ends(config):
    future = bts.Executor(1).submit(os.getpid)
    gc.collect()
    eventually(lambda: not is_alive(future.result()))
    # multiprocessing waits for the children of its process before it ends the main thread.
    program = "import bts; executor = bts.Executor(1); executor.submit(print, 9)"
    process = multiprocessing.get_context("spawn").Process(target=exec, args=(f"import builtins; {program}; builtins.kept = executor", {}))
    process.start()
    process.join()
    assert process.exitcode == 0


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

        for backend in "loky", "bts":
            with parallel_config(backend=backend, n_jobs=2):
                print(Parallel()([delayed(backends)(2), delayed(is_in_this_process)(backend), delayed(below_threads)(backend)]))
    """)
    expected = [["ThreadingBackend", "SequentialBackend", "SequentialBackend"], False, True]
    assert process.communicate()[0] == f"{expected}\n" * 2


@pytest.mark.skipif(sys.version_info < (3, 15), reason="it needs lazy imports")
def test_lazy_annotations_and_imports_are_sent(script):
    process = script("""
        import bts, dataclasses, typing
        lazy import fractions
        if typing.TYPE_CHECKING:
            from decimal import Decimal
        @dataclasses.dataclass
        class Node:
            value: Decimal
            next: Node | None = None
        def link(n: Decimal) -> Node:
            return Node(fractions.Fraction(n, 4), link(n - 1) if n else None)
        if __name__ == "__main__":
            with bts.Executor(1) as executor:
                print(executor.submit(link, 1).result(), list(executor.map(link, [0])) == [link(0)])
    """)
    assert process.communicate()[0] == "Node(value=Fraction(1, 4), next=Node(value=Fraction(0, 1), next=None)) True\n"


def test_event_loop_never_waits_for_the_cluster(config, name, monkeypatch):
    async def cancel(future):
        with monkeypatch.context() as patch:
            patch.setattr(bts._futures, "wait", None)
            assert not future.running()
            future.cancel()

    with bts.Executor(queue="q", space=name, workers=["worker-1"]) as executor:
        future = executor.submit(abs, 1)
        eventually(lambda: future.sent)
        asyncio.run(cancel(future))
        eventually(future.cancelled)


def test_call_that_deletes_its_directory_spares_the_next_call(config):
    def stray():
        with tempfile.TemporaryDirectory() as directory:
            os.chdir(directory)

    with bts.Executor(1) as executor:
        executor.submit(stray).result()
        assert executor.submit(os.getcwd).result() == os.getcwd()
