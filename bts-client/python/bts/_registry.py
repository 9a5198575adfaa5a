"""The registry that maps the function names in tasks to functions. Each name refers to one function."""

import contextlib
import inspect
import socket
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from . import _native
from ._child import Declined
from ._sources import source_of


class Registry:
    """The functions of a `Tasks`."""

    def __init__(self) -> None:
        self.functions: dict[str, Callable[..., Any]] = {}
        self._origins: dict[str, _Origin] = {}
        self._served: list[_native.Queue] = []

    def add(self, function: Callable[..., Any], name: str | None) -> None:
        if not callable(function):
            raise TypeError(f"{function!r} is not a function: to choose a name, write register(name=...)")
        is_named = name is not None
        name = getattr(function, "__name__", "<lambda>") if name is None else name
        if type(name) is not str or name == "<lambda>":
            raise TypeError(f"{function!r} needs a name: pass a str as name=")
        origin = _origin_of(function)
        if name in self.functions and not _is_same(self.functions[name], function):
            if not (name in self._origins and origin.redefines(self._origins[name], is_named)):
                raise ValueError(
                    f"the name {name!r} is already registered for {self.functions[name]!r}: pass a different name as name=. "
                    "If a decorator hides the names of your functions, use functools.wraps in it"
                )
        self.functions[name], self._origins[name] = function, origin
        # Reads the source now, before somebody edits its file.
        source_of(function)
        self.update_workers()

    @contextlib.contextmanager
    def offering(self, queue: _native.Queue, in_this_process: bool) -> Iterator[None]:
        """Let the workers of a queue offer the functions. Threads of this process also run the functions that are defined later."""
        self._offer(queue)
        if in_this_process:
            self._served.append(queue)
        try:
            yield
        finally:
            if in_this_process:
                self._served.remove(queue)

    def update_workers(self) -> None:
        for queue in list(self._served):
            self._offer(queue)

    def _offer(self, queue: _native.Queue) -> None:
        queue.set_functions([self.version_of(it) for it in list(self.functions)])

    def version_of(self, name: str) -> str:
        return f"{name}\n{source_of(self.functions[name])}"

    def find(self, name: str) -> Callable[..., Any]:
        if name not in self.functions:
            raise Declined(f"the function {name!r} is not registered on {socket.gethostname()}: decorate it with @tasks.register")
        return self.functions[name]

    def name_of(self, function: Callable[..., Any]) -> str:
        for name, registered in self.functions.items():
            if _is_same(registered, function):
                return name
        raise LookupError(f"{function!r} is not registered, or was defined again: put @tasks.register above its other decorators")

    def __getstate__(self) -> dict[str, Any]:
        # Workers get a pickle of the registry, and pickle refuses code objects.
        return {"functions": self.functions, "_origins": {}, "_served": []}


@dataclass
class _Origin:
    """Where a function was defined, and which top-level code registered it."""

    names: tuple[object, ...]
    """The module that has registered the function, the function's own module, and its qualified name."""
    run: object
    """The code object of the module or notebook cell. Reloading a module or running a cell creates a new one."""
    code: object
    """The code object of the function. The closures of a factory share it, as do the methods of all instances."""

    def redefines(self, old: "_Origin", is_named: bool) -> bool:
        return self.names == old.names and self.run is not old.run and (is_named or self.code is not old.code)


def _origin_of(function: Callable[..., Any]) -> _Origin:
    frame = inspect.currentframe()
    while frame and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    module, run = (frame.f_globals.get("__name__"), frame.f_code) if frame else (None, None)
    inner = inspect.unwrap(function)
    names = module, getattr(inner, "__module__", None), getattr(inner, "__qualname__", None)
    return _Origin(names, run, getattr(inner, "__code__", inner))


def _is_same(registered: Callable[..., Any], function: Callable[..., Any]) -> bool:
    # Each access to a method creates a new object.
    return registered is function or (inspect.isroutine(registered) and registered == function)
