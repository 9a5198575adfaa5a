"""Pickles an executor's calls and their outcomes. Only bytes whose signature the Rust library has verified may be unpickled.

A call consists of two lines of JSON (a header, and the module versions), the pickle of the initializer, and several pickles that
share a memo. The last pickle is the call itself. The earlier pickles are its arguments, so that an argument has the same bytes in
each call, and the cluster can deduplicate it.

Each call of a map, and each call in a batch of joblib, is a `Copy`. Copies share bytes, but no objects.
"""

import functools
import io
import itertools
import json
import pickle
import secrets
import socket
import sys
import time
from collections import ChainMap
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures.process import BrokenProcessPool, _RemoteTraceback
from dataclasses import dataclass
from enum import Enum
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType, SimpleNamespace
from typing import Any

import cloudpickle  # type: ignore[import-untyped, import-not-found, unused-ignore]

from . import _lazy, _memmaps, _modules, _native
from ._child import Declined, Stopped, traceback_of
from ._parts import Part, PartWriter, Pickled, Pieces, SharedParts, join_short, open_joined, unpack

Call = tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]

# Functions are sent as byte code, which changes with each minor version.
_PYTHON = f"{sys.implementation.name} {sys.version_info.major}.{sys.version_info.minor}"
# A process caches the globals of this many executors (LRU).
_INITIALIZED_MAX = 8
# Later protocols add a frame, which is longer than a simple value.
_SIMPLE_PROTOCOL = 3
_NUMBERS = {int, float, bool, type(None)}
# A sentinel index that no memo reaches, and the bytes with which a pickle refers to that index.
_STALE_INDEX = 0x7B93_D1E5
_STALE_REFERENCE = pickle.LONG_BINGET + _STALE_INDEX.to_bytes(4, "little")
_VALUE, _EXCEPTION = b"V", b"E"


@dataclass
class Batch:
    """Several calls in one task. If `run` is present, it makes the calls."""

    calls: list[Call]
    run: Callable[[], Any] | None = None

    def __call__(self) -> Any:
        return self.run() if self.run else [function(*args, **kwargs) for function, args, kwargs in self.calls]


@dataclass
class Copy:
    """A snapshot of a call, as a pickle. It is unpickled as a function without arguments, which unpickles the call and runs it."""

    function: object
    """Used only for the name of the task, and for its module versions."""
    parts: list[Part]
    error: BaseException | None = None
    """Why the call cannot be pickled."""

    def __call__(self) -> Any:
        return _call([part.data for part in self.parts])

    def __reduce__(self) -> tuple[Any, ...]:
        if self.error is not None:
            raise self.error
        return functools.partial, (_call, [part.data for part in self.parts])


class Series:
    """The calls of one map. They may share tasks."""

    _numbers = itertools.count()

    def __init__(self, calls: "Calls", function: Callable[..., Any]) -> None:
        self._calls, self._function = calls, function
        self._number = next(self._numbers)
        self._began = time.time()
        self._head: list[Part] = []
        self._imports: object = None

    def dumps(self, copy: Copy) -> Pickled:
        if copy.error is not None:
            raise copy.error
        # The arguments may need modules that the iterables have imported.
        if self._imports != (imports := _modules.latest_import()):
            self._head, self._imports = self._calls.head((self._function, (), {}), self._began), imports
        return self._calls.parts.pack(self._head, copy.parts, self._number)


MappedCopy = tuple[Series, Copy]


class Copier:
    """Takes snapshots of calls of one function. An object that the function and an argument both refer to keeps its identity.

    Because such an object may have changed, its call gets a new pickle of the function. All other calls share the first pickle.
    """

    def __init__(self, function: Callable[..., Any], shared: SharedParts, shares_globals: bool) -> None:
        self.new_bytes = 0
        """The memory that the copies have used so far. Equal parts count once."""
        self._function, self._shared, self._shares_globals = function, shared, shares_globals
        self._written: list[bytes] = []
        self._file = PartWriter(self._shared)
        self._pickler = _pickler(self._file, shares_globals)
        self._start = self._dump(self._pickler, self._file, [*_values_of((function, (), {})), function])
        classes = (it for _, it in self._pickler.memo.copy().values() if isinstance(it, type) and not _is_pickled_by_reference(it))
        self._classes = [(it, _attributes_of(it)) for it in classes]
        # Simple arguments need no memo of their own, so their calls share one pickler, which is several times as fast.
        self._simple = pickle.Pickler(SimpleNamespace(write=self._written.append), _SIMPLE_PROTOCOL)
        self._simple.memo, self._simple.fast = self._pickler.memo, True

    def copy(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Copy:
        if self._start.error is not None:
            return self._start
        if not kwargs and all(map(_is_simple, args)):
            return self._copy_simple((self._function, args, kwargs))
        values = list(_values_in([*args, *kwargs.values()]))
        start, alias = self._marked_start
        self._mark_changed_classes()
        pickler = _pickler(file := PartWriter(self._shared), shares_globals=False)
        pickler.memo = self._pickler.memo
        pickler.globals_ref.update(self._pickler.globals_ref)
        rest = self._dump(pickler, file, [*values, (alias, args, kwargs)])
        # A false positive, from data that happens to contain these bytes, only costs a new pickle.
        if not any(_STALE_REFERENCE in part.data for part in rest.parts if part.has_opcodes):
            return Copy(self._function, start + rest.parts, rest.error)
        call = self._function, args, kwargs
        return self._dump(_pickler(file := PartWriter(self._shared), self._shares_globals), file, [*_values_of(call), call])

    def chunks(self, inputs: Iterator[tuple[Any, ...]], size: int) -> Iterator[Copy | Batch]:
        """Yield functions that make `size` calls each. Calls share a copy only if no argument in their chunk can change."""
        while chunk := [args if all(map(_is_simple, args)) else self.copy(args, {}) for args in itertools.islice(inputs, size)]:
            if self._start.error is None and Copy not in map(type, chunk):
                yield self._copy_simple((_call_each, (self._function, chunk), {}))
            else:
                yield Batch([(it if isinstance(it, Copy) else self.copy(it, {}), (), {}) for it in chunk])

    def _copy_simple(self, call: Call) -> Copy:
        self._simple.dump(call)
        data = b"".join(self._written)
        self._written.clear()
        self.new_bytes += len(data)
        return Copy(self._function, [*self._start.parts, Part(data)])

    @functools.cached_property
    def _marked_start(self) -> tuple[list[Part], object]:
        """Give the function's mutable objects `_STALE_INDEX` in the memo, so that a pickle reveals whether it refers to any of them.

        Return the parts that precede the arguments, and an alias that is pickled as a valid reference to the function.
        """
        alias: list[None] = []
        # The memo of the unpickler needs an entry for the alias too, because both sides number their entries by counting.
        parts = self._start.parts + self._dump(self._pickler, self._file, [alias]).parts
        memo, namespaces = self._pickler.memo.copy(), set(map(id, self._pickler.globals_ref.values()))
        marked = {key: (index if key in namespaces or _is_constant(it) else _STALE_INDEX, it) for key, (index, it) in memo.items()}
        marked[id(alias)] = memo.get(id(self._function), [_STALE_INDEX])[0], alias
        self._pickler.memo = marked
        return parts, alias

    def _mark_changed_classes(self) -> None:
        """Treat a class of the function as mutable once it has changed. Most classes never change, and many arguments are instances."""
        changed = tuple(it for it, attributes in self._classes if attributes is None or _attributes_of(it) != attributes)
        if not changed:
            return
        self._classes = [(it, attributes) for it, attributes in self._classes if it not in changed]

        def is_stale(value: object) -> bool:
            return issubclass(value if isinstance(value, type) else type(value), changed)

        self._pickler.memo = {key: (_STALE_INDEX if is_stale(it) else index, it) for key, (index, it) in self._pickler.memo.copy().items()}

    def _dump(self, pickler: Any, file: PartWriter, values: list[Any]) -> Copy:
        try:
            parts, new_bytes = file.dump(pickler, values)
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            return Copy(self._function, [], error.with_traceback(None))
        self.new_bytes += new_bytes
        return Copy(self._function, parts)


def _call_each(function: Callable[..., Any], inputs: list[tuple[Any, ...]]) -> list[Any]:
    return [function(*args) for args in inputs]


def _attributes_of(kind: type) -> dict[str, object] | None:
    """Return a value that changes when an attribute of the class changes, or None if changes cannot be detected."""
    attributes: dict[str, object] = {}
    for name, value in vars(kind).items():
        # pickle and cloudpickle add these to a class.
        if name in ("__slotnames__", "__annotations__", "__annotations_cache__", "_abc_impl"):
            continue
        is_code = name.startswith("__") or hasattr(type(value), "__get__")
        try:
            attributes[name] = id(value) if is_code else _lazy.dumps(value)
        except Exception:
            return None
    return attributes


def _is_pickled_by_reference(value: object) -> bool:
    """Return whether the worker imports a function, a class or a module, instead of getting a copy."""
    if isinstance(value, ModuleType):
        reduce: Any = _Pickler.dispatch_table[ModuleType]
        return bool(reduce(value)[1] == (value.__name__,))
    return _Pickler(io.BytesIO()).reducer_override(value) is NotImplemented


def _is_constant(value: Any) -> bool:
    """Return whether an earlier pickle of a value can be reused. For a class, this holds until the class changes."""
    if isinstance(value, (FunctionType, ModuleType)):
        return _is_pickled_by_reference(value)
    if type(value) is BuiltinFunctionType:
        return value.__self__ is None or _is_constant(value.__self__)
    dtype = getattr(sys.modules.get("numpy"), "dtype", ())
    return type(value) in (str, bytes, CodeType) or isinstance(value, (type, Enum, dtype))


def _is_simple(value: object) -> bool:
    """Return whether a value is short and immutable."""
    if type(value) is tuple:
        return len(value) <= 16 and tuple not in map(type, value) and all(map(_is_simple, value))
    return type(value) in _NUMBERS or (type(value) in (str, bytes) and len(value) < 1024)  # type: ignore[arg-type]


class Calls:
    """Pickles the calls of one executor. With `is_remote`, each call includes the initializer."""

    def __init__(self, initializer: Callable[..., object] | None, initargs: tuple[Any, ...], is_remote: bool) -> None:
        # Forked processes inherit the versions with the modules.
        _modules.note_imports()
        self._token = secrets.token_hex(16)
        self._id = self._token if initializer else None
        self._remote = Part(_dumps((initializer, initargs)) if initializer and is_remote else b"")
        self.parts = SharedParts()
        self.initializer: Callable[[], object] | None = None
        """Initializes a local process. The process inherits the arguments, which may be locks and queues."""
        if initializer and self._id:
            try:
                function = _dumps(initializer) if type(initializer) is FunctionType else initializer
            except Exception:
                function = initializer
            self.initializer = _memmaps.Watched(functools.partial(_initialize, self._id, function, initargs))

    def copier(self, function: Callable[..., Any]) -> Copier:
        return Copier(function, self.parts, shares_globals=bool(self._id))

    def dumps(self, call: Call) -> Pickled:
        head, file = self.head(call, time.time()), PartWriter(self.parts)
        parts, _ = file.dump(_pickler(file, shares_globals=bool(self._id)), [*_values_of(call), call])
        return self.parts.pack(head, join_short(parts), None)

    def head(self, call: Call, called_at: float) -> list[Part]:
        """Return the parts that precede the pickles of a call."""
        functions = list({id(it): it for it in _functions_of(call)}.values())
        name = getattr(functions[0], "__qualname__", type(functions[0]).__name__) if functions else ""
        header = {"function": str(name)[:100], "python": _PYTHON, "executor": self._id, "initializer": len(self._remote.data), "time": called_at}
        lines = [Part(json.dumps(line).encode() + b"\n") for line in (header, [self._token, _modules.versions(functions)])]
        return join_short([*lines, self._remote] if self._remote.data else lines)


def run(task: Any) -> bytes:
    """Run a call in a worker, and return its outcome. The call is retried only if the process dies."""
    global _running
    # All calls of a map have the same head.
    if not (_running.head and type(task) is bytes and task.startswith(_running.head)):
        _running = _read_head(task if type(task) is bytes else b"")
    _modules.before_call(_running.needs)
    outcome = outcome_of(lambda: _call(unpack(task, len(_running.head))))
    _modules.after_call(_running.needs)
    return outcome


def _read_head(task: bytes) -> "_Task":
    file = io.BytesIO(task)
    try:
        header = json.loads(file.readline())
        python = header["python"]
        executor, versions = json.loads(file.readline())
    except (ValueError, LookupError, TypeError):
        raise Declined("the task is not a call of a bts.Executor") from None
    if python != _PYTHON:
        raise Declined(f"the call needs {python}, but the worker on {socket.gethostname()} runs {_PYTHON}: use the same version of Python")
    initializer = file.read(header["initializer"])
    return _Task(task[: file.tell()], header["executor"], initializer, _modules.RequiredVersions(versions, executor, header["time"]))


def start_local_process(initializer: Callable[[], object] | None) -> None:
    """Initialize a local process of the executor, which may have loaded modules before its first call."""
    if initializer:
        initializer()
    _modules.note_start()


def _call(pieces: Pieces) -> Any:
    """Unpickle and run a call of the running task."""
    try:
        function, args, kwargs = _load_initialized(_running.executor, pieces) if _running.executor else _load_last(pieces)
    except (Stopped, Declined):
        raise
    except ModuleNotFoundError as error:
        raise Declined(f"the worker on {socket.gethostname()} is missing the module {error.name!r}: install it there") from None
    except BaseException as error:
        raise BrokenProcessPool(f"the worker on {socket.gethostname()} cannot unpickle or initialize the call: {error!r}") from error
    finally:
        mapped = _memmaps.take()
    _modules.check(_running.needs)
    result = function(*args, **kwargs)
    for array, checksum in mapped:
        _memmaps.check(array, checksum)
    return result


def outcome_of(function: Callable[[], Any]) -> bytes:
    """Call a function, and pickle its result or its exception."""
    try:
        return result_of(function)
    except (Stopped, Declined):
        raise
    except BaseException as error:
        return _dumps_exception(error, traceback_of(error))


def result_of(function: Callable[[], Any]) -> bytes:
    """Call a function, and pickle its result as an outcome."""
    result = function()
    if _is_simple(result):
        return _VALUE + pickle.dumps(result, _SIMPLE_PROTOCOL)
    return _VALUE + _lazy.dumps(result)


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


def _with_cause(error: BaseException, traceback: str) -> BaseException:
    # This also works for a frozen dataclass, and fails for anything but an exception.
    vars(BaseException)["__cause__"].__set__(error, _RemoteTraceback(f'\n"""\n{_native.escape(traceback)}\n"""'))  # type: ignore[arg-type, unused-ignore]
    return error


def _functions_of(call: Call) -> Iterator[object]:
    function: Any = call[0]
    if type(function) is Copy:
        function = function.function
    while type(function) is functools.partial:
        function = function.func
    if type(function) is Batch:
        yield from (it for inner in function.calls for it in _functions_of(inner))
    else:
        yield function


def _values_of(call: Call) -> Iterator[Any]:
    function, args, kwargs = call
    return _values_in([function, *args, *kwargs.values()])


def _values_in(values: Iterable[Any]) -> Iterator[Any]:
    for value in values:
        if type(value) is functools.partial:
            yield from _values_of((value.func, value.args, value.keywords))
        elif type(value) is Batch:
            yield from (it for inner in value.calls for it in _values_of(inner))
        elif type(value) is Copy:
            yield from (part.data for part in value.parts)
        elif type(value) not in _NUMBERS:
            yield value


@dataclass
class _Task:
    """The data that all calls of a task share. `executor` is None if there is no initializer."""

    head: bytes
    executor: str | None
    initializer: bytes
    needs: _modules.RequiredVersions


_running = _Task(b"", None, b"", _modules.RequiredVersions({}, "", 0))

# cloudpickle gives each call its own copy of the globals of `__main__`. With an initializer, all calls share the initializer's
# globals instead. This maps each executor to these globals, and to the names that the initializer uses, which calls do not
# overwrite.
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


class _Pickler(_lazy.Pickler):
    dispatch_table = ChainMap({CodeType: _reduce_code}, cloudpickle.Pickler.dispatch_table)

    def reducer_override(self, value: Any) -> Any:
        return _memmaps.reduce(value) if _memmaps.is_mapped(value) else super().reducer_override(value)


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
        # These copies outlive the calls, and a checksum after each call would be slow.
        for array, _ in _memmaps.take():
            array.flags.writeable = False
        function(*args)
    except BaseException:
        del _initialized[executor]
        raise
    names.extend(variables)


def _load_initialized(executor: str, pieces: Pieces) -> Any:
    if executor not in _initialized:
        _initialize(executor, _running.initializer, None)
    variables, names = _initialized[executor] = _initialized.pop(executor)
    kept = {name: variables[name] for name in names if name in variables}
    try:
        return _load_last(pieces)
    finally:
        variables.update(kept)


def _load_last(pieces: Pieces) -> Any:
    """Return the last of several pickles that share a memo."""
    file, end = open_joined(pieces), sum(map(len, pieces))
    load = pickle.Unpickler(file).load
    call = load()
    while file.tell() < end:
        call = load()
    return call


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
        pickled = _lazy.dumps(_WithoutInit(error) if defines == {"__init__"} and not hasattr(kind, "__slots__") else error)
    except Exception as unpicklable:
        pickled = pickle.dumps(pickle.PicklingError(f"cannot pickle the exception {kind.__qualname__}: {unpicklable}"))
    return b"%b%b\0%b" % (_EXCEPTION, traceback.replace("\0", "\\0").encode(), pickled)
