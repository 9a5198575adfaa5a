"""A call can read a memory-mapped array, and fails if a write would be lost."""

import functools
import mmap
import operator

import joblib
import numpy
import pytest

import bts
import bts.joblib

VIEWS = {
    "whole": lambda it: it,
    "strided": lambda it: it[1:, ::2],
    "transposed": lambda it: it.T,
    "asarray": lambda it: numpy.asarray(it)[1:],
    "as_strided": numpy.lib.stride_tricks.as_strided,
    "buffer": lambda it: numpy.asarray(memoryview(it)),
    "dates": lambda it: it.view("datetime64[s]"),
    "records": lambda it: it.view([("a", "i4"), ("b", "i4")]),
    "masked": numpy.ma.array,
}


@pytest.fixture(scope="module")
def executor(config):
    with bts.Executor(1) as executor:
        yield executor


@pytest.fixture
def mapped(tmp_path):
    def open_array(mode="r+", rows=4):
        numpy.ones((rows, 4), "i8").tofile(tmp_path / mode)
        return numpy.memmap(tmp_path / mode, "i8", mode, shape=(rows, 4))

    return open_array


@pytest.mark.parametrize("view", VIEWS.values(), ids=VIEWS)
def test_views_can_be_read_but_not_changed(executor, mapped, view):
    for mode in "r", "r+", "w+":
        array = view(mapped(mode))
        assert executor.submit(lambda it: (type(it), it.tolist()), array).result() == (type(array), array.tolist())
        with pytest.raises(ValueError, match="memmap|read-only"):
            executor.submit(operator.setitem, array, 0, 7).result()
    for private in view(mapped("c")), array.copy():
        executor.submit(operator.setitem, private, 0, 7).result()


@pytest.mark.parametrize("chunksize", [None, 2])
def test_write_fails_wherever_the_function_has_the_array(executor, mapped, chunksize):
    array = mapped()
    with_global = eval("lambda n: array.fill(n)", {"array": array})
    for function in with_global, lambda n: array.fill(n), lambda n, it=array: it.fill(n), array.fill, functools.partial(operator.setitem, array, 0):
        with pytest.raises(ValueError, match="memmap"):
            list(executor.map(function, [7], chunksize=chunksize))


def test_write_to_shared_memory_fails(executor):
    with pytest.raises(ValueError, match="memory-mapped"):
        executor.submit(numpy.frombuffer(mmap.mmap(-1, 8)).fill, 7).result()


def test_array_of_an_initializer_is_read_only(config, mapped):
    array = mapped()
    with bts.Executor(1, initializer=lambda: setattr(bts, "kept", array)) as executor:
        assert executor.submit(lambda: bts.kept.sum()).result() == 16
        with pytest.raises(ValueError, match="read-only"):
            executor.submit(lambda: bts.kept.fill(7)).result()


def test_joblib_reads_a_large_array_and_loses_no_write(config, mapped, monkeypatch):
    monkeypatch.setattr(bts.joblib._idle, "put", lambda executor, _: executor.shutdown())
    array = mapped(rows=10_000)
    with joblib.Parallel(n_jobs=2, backend="bts", batch_size=2) as run:
        # ctypes demands a writable buffer.
        assert run(joblib.delayed(lambda it: numpy.ctypeslib.as_ctypes(it)[0][0])(array) for _ in range(4)) == [1] * 4
        with pytest.raises(ValueError, match="memmap"):
            run(joblib.delayed(lambda n, to: to["out"][0][n].fill(7))(n, to={"out": [array]}) for n in range(4))


def test_joblib_loses_no_write_to_an_argument_of_its_initializer(config, mapped, monkeypatch):
    monkeypatch.setattr(bts.joblib._idle, "put", lambda executor, _: executor.shutdown())
    keep = lambda it: setattr(bts, "kept", it["out"])
    with joblib.parallel_config(backend="bts", n_jobs=2, initializer=keep, initargs=({"out": mapped()[1:]},)):
        with pytest.raises(ValueError, match="read-only"):
            joblib.Parallel()([joblib.delayed(lambda: bts.kept.fill(7))()])
