"""The calls of an executor and their outcomes, as pickles. Only bytes whose signature the Rust library has checked may get here.

A call is a header and the versions of modules as two lines of JSON, the pickle of the initializer, and several pickles that share
a memo. The last one is the call itself. The others are its arguments, so that an argument has the same bytes in each call, and the
cluster can store it once.
"""

import contextlib
import functools
import io
import json
import pickle
import secrets
import socket
import sys
import time
from collections import ChainMap
from collections.abc import Callable, Iterator
from concurrent.futures.process import BrokenProcessPool, _RemoteTraceback
from dataclasses import dataclass
from types import CodeType, FunctionType
from typing import Any

import cloudpickle  # type: ignore[import-untyped, unused-ignore]

from . import _modules
from ._child import Declined, Stopped, traceback_of

Call = tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]

# Functions travel as byte code, which changes with each minor version.
_PYTHON = f"{sys.implementation.name} {sys.version_info.major}.{sys.version_info.minor}"
# A longer write of a pickler is not a frame, but the data of one array or string.
_FRAME_BYTES_MAX = 160 * 1024
# Shorter pieces of a call are joined.
_PART_BYTES_MIN = 16 * 1024
# A process remembers the globals of this many executors.
_INITIALIZED_MAX = 8
_VALUE, _EXCEPTION = b"V", b"E"


@dataclass
class Batch:
    """Several calls in one task. If `run` is present, it makes the calls."""

    calls: list[Call]
    run: Callable[[], Any] | None = None

    def __call__(self) -> Any:
        return self.run() if self.run else [function(*args, **kwargs) for function, args, kwargs in self.calls]


class Calls:
    """Pickles the calls of one executor. If it `is_remote`, each call carries the initializer."""

    def __init__(self, initializer: Callable[..., object] | None, initargs: tuple[Any, ...], is_remote: bool) -> None:
        # Forked processes inherit the versions with the modules.
        _modules.note_imports()
        self._token = secrets.token_hex(16)
        self._id = self._token if initializer else None
        self._remote = _dumps((initializer, initargs)) if initializer and is_remote else b""
        self.initializer: Callable[[], object] | None = None
        """Initializes a local process. It inherits the arguments, which may be locks and queues."""
        if initializer and self._id:
            try:
                function = _dumps(initializer) if type(initializer) is FunctionType else initializer
            except Exception:
                function = initializer
            self.initializer = functools.partial(_initialize, self._id, function, initargs)

    def dumps(self, call: Call) -> list[bytes]:
        """Return the parts of a task."""
        values, parts = list({id(it): it for it in _values_of(call)}.values()), _Parts()
        name = getattr(values[0], "__qualname__", type(values[0]).__name__) if values else ""
        header = {"function": str(name)[:100], "python": _PYTHON, "executor": self._id, "initializer": len(self._remote), "arguments": len(values)}
        versions = _modules.versions(_functions_of(call))
        parts.write(json.dumps([self._token, versions]).encode() + b"\n")
        parts.end_part()
        parts.write(self._remote)
        pickler = _pickler(parts, shares_globals=bool(self._id))
        for value in *values, call:
            parts.end_part()
            pickler.dump(value)
        parts.end_part()
        return [json.dumps({**header, "time": time.time()}).encode() + b"\n", *map(bytes, parts.parts)]


def run(task: Any) -> bytes:
    """Run a call in a worker, and return its outcome. Only the death of the process leads to another attempt."""
    file = io.BytesIO(task if type(task) is bytes else b"")
    try:
        header = json.loads(file.readline())
        python = header["python"]
        executor, versions = json.loads(file.readline())
    except (ValueError, LookupError, TypeError):
        raise Declined("the task is not a call of a bts.Executor") from None
    if python != _PYTHON:
        raise Declined(f"the call needs {python}, but the worker on {socket.gethostname()} runs {_PYTHON}: use the same version of Python")
    with _modules.required(versions, executor, header["time"]):
        return _call(header, versions, file)


def start_local_process(initializer: Callable[[], object] | None) -> None:
    """Prepare a process of the executor itself, which may have modules before its first call."""
    if initializer:
        initializer()
    _modules.note_start()


def _call(header: dict[str, Any], versions: dict[str, str], file: io.BytesIO) -> bytes:
    try:
        function, args, kwargs = _load_call(header, file)
    except (Stopped, Declined):
        raise
    except ModuleNotFoundError as error:
        raise Declined(f"the worker on {socket.gethostname()} lacks the module {error.name!r}: install it there") from None
    except BaseException as error:
        broken = BrokenProcessPool(f"the worker on {socket.gethostname()} cannot unpickle or initialize the call: {error!r}")
        return _dumps_exception(broken, traceback_of(error))
    _modules.check(versions)
    return outcome_of(lambda: function(*args, **kwargs))


def outcome_of(function: Callable[[], Any]) -> bytes:
    """Call a function, and pickle its result or its exception."""
    try:
        return _VALUE + bytes(cloudpickle.dumps(function(), pickle.HIGHEST_PROTOCOL))
    except (Stopped, Declined):
        raise
    except BaseException as error:
        return _dumps_exception(error, traceback_of(error))


def loads_outcome(outcome: bytes) -> tuple[Any, BaseException | None]:
    """Return the result of a call, or its exception."""
    traceback = ""
    try:
        if outcome.startswith(_VALUE):
            return pickle.loads(memoryview(outcome)[1:]), None
        text, _, pickled = outcome[1:].partition(b"\0")
        traceback = text.decode()
        return None, _with_cause(pickle.loads(pickled), traceback)
    except BaseException as error:
        return None, _with_cause(BrokenProcessPool(f"cannot unpickle the outcome of the call: {error!r}"), traceback or traceback_of(error))


def count_fitting(values: list[Any], bytes_max: int) -> int:
    """Return the length of the longest prefix that adds at most `bytes_max` to the pickle of the first value. It is at least 1."""
    if len(values) == 1:
        return 1
    file = _Counter()
    pickler = _pickler(file, shares_globals=False)
    count = 1
    # `Calls.dumps` reports the error when the value is the first one.
    with contextlib.suppress(BaseException):
        pickler.dump(values[0])
        limit = file.size + bytes_max
        for value in values[1:]:
            pickler.dump(value)
            if file.size > limit:
                break
            count += 1
    return count


def _with_cause(error: BaseException, traceback: str) -> BaseException:
    # This also works for a frozen dataclass, and fails for anything but an exception.
    vars(BaseException)["__cause__"].__set__(error, _RemoteTraceback(f'\n"""\n{traceback}\n"""'))  # type: ignore[arg-type, unused-ignore]
    return error


class _Counter:
    """A file for a pickler that only counts the bytes."""

    size = 0

    def write(self, data: Any) -> None:
        self.size += memoryview(data).nbytes


class _Parts:
    """A file for a pickler. The data of each large array and each large argument become parts of their own."""

    def __init__(self) -> None:
        self.parts: list[bytes | bytearray] = []
        self._part = bytearray()

    def write(self, data: Any) -> None:
        view = pickle.PickleBuffer(data).raw()
        if len(view) > _FRAME_BYTES_MAX:
            self.end_part()
            self.parts.append(bytes(view))
        else:
            self._part += view

    def end_part(self) -> None:
        part, self._part = self._part, bytearray()
        if self.parts and max(len(part), len(self.parts[-1])) < _PART_BYTES_MIN // 2:
            self.parts[-1] += part
        elif part:
            self.parts.append(part)


def _functions_of(call: Call) -> Iterator[object]:
    function, args, _ = call
    if function is Batch.__call__:
        function = args[0]
    while type(function) is functools.partial:
        function = function.func
    if type(function) is Batch:
        yield from (it for inner in function.calls for it in _functions_of(inner))
    else:
        yield function


def _values_of(call: Call) -> Iterator[Any]:
    function, args, kwargs = call
    for value in function, *args, *kwargs.values():
        if type(value) is functools.partial:
            yield from _values_of((value.func, value.args, value.keywords))
        elif type(value) is Batch:
            yield from (it for inner in value.calls for it in _values_of(inner))
        elif value is not Batch.__call__ and type(value) not in (int, float, bool, type(None)):
            yield value


# cloudpickle gives each call its own copy of the globals of `__main__`. After an initializer, all calls share its globals instead.
# For each executor, this has these globals and the names that the initializer uses. Calls do not overwrite those.
_initialized: dict[str, tuple[dict[str, Any], list[str]]] = {}


class _Globals:
    def __reduce__(self) -> tuple[Callable[[], object], tuple[()]]:
        return _current_globals, ()


def _current_globals() -> dict[str, Any]:
    return next(reversed(_initialized.values()))[0]


def _reduce_code(code: CodeType) -> tuple[Any, ...]:
    # cloudpickle drops the name of the file, which tracebacks need.
    return _create_code, (*cloudpickle.Pickler.dispatch_table[CodeType](code), code.co_filename)


def _create_code(create: Callable[..., CodeType], args: tuple[Any, ...], filename: str) -> CodeType:
    return create(*args).replace(co_filename=filename)


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc, unused-ignore]
    dispatch_table = ChainMap({CodeType: _reduce_code}, cloudpickle.Pickler.dispatch_table)


def _pickler(file: Any, shares_globals: bool) -> Any:
    pickler = _Pickler(file, pickle.HIGHEST_PROTOCOL)
    if shares_globals:
        pickler.globals_ref[id(vars(sys.modules["__main__"]))] = _Globals()
    return pickler


def _dumps(initializer: object) -> bytes:
    _pickler(file := io.BytesIO(), shares_globals=True).dump(initializer)
    return file.getvalue()


def _initialize(executor: str, function: Any, args: tuple[Any, ...] | None) -> None:
    """`function` may be a pickle. Without `args`, the pickle contains them too."""
    if len(_initialized) == _INITIALIZED_MAX:
        del _initialized[next(iter(_initialized))]
    variables, names = _initialized[executor] = {"__name__": "__main__"}, list[str]()
    try:
        function = pickle.loads(function) if type(function) is bytes else function
        function, args = function if args is None else (function, args)
        function(*args)
    except BaseException:
        del _initialized[executor]
        raise
    names.extend(variables)


def _load_call(header: dict[str, Any], file: io.BytesIO) -> Any:
    variables: dict[str, Any] = {}
    initializer, kept = file.read(header["initializer"]), {}
    if executor := header["executor"]:
        if executor not in _initialized:
            _initialize(executor, initializer, None)
        variables, names = _initialized[executor] = _initialized.pop(executor)
        kept = {name: variables[name] for name in names if name in variables}
    try:
        unpickler = pickle.Unpickler(file)
        for _ in range(header["arguments"]):
            unpickler.load()
        return unpickler.load()
    finally:
        variables.update(kept)


@dataclass
class _WithoutInit:
    """Pickles an exception so that unpickling skips its ``__init__``, whose parameters usually differ from its `args`."""

    error: BaseException

    def __reduce__(self) -> tuple[Any, ...]:
        reduced: Any = self.error.__reduce__()
        kind, args, *state = reduced
        return _create_exception, (kind, args), *state


def _create_exception(kind: type[BaseException], args: tuple[Any, ...]) -> BaseException:
    base: Any = next(it for it in kind.__mro__ if it.__module__ == "builtins" and issubclass(it, BaseException))
    error: BaseException = base.__new__(kind, *args)
    base.__init__(error, *args)
    return error


def _dumps_exception(error: BaseException, traceback: str) -> bytes:
    kind = type(error)
    defines = {name for name in ("__init__", "__new__", "__reduce__", "__reduce_ex__") if type(getattr(kind, name)) is FunctionType}
    try:
        pickled = cloudpickle.dumps(_WithoutInit(error) if defines == {"__init__"} and not hasattr(kind, "__slots__") else error)
    except Exception as unpicklable:
        pickled = pickle.dumps(pickle.PicklingError(f"cannot pickle the exception {kind.__qualname__}: {unpicklable}"))
    return b"%b%b\0%b" % (_EXCEPTION, traceback.replace("\0", "\\0").encode(), pickled)
