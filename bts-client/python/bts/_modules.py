"""Detects version skew between the modules of a submitter and of a worker. A pickle names only a function's module, not its version.

A call lists the versions of its functions' modules, and of all the submitter's own modules, which the functions may use. Installed
packages do not count as the submitter's own. The standard library and BTS are not compared.
"""

import hashlib
import math
import os
import socket
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

import cloudpickle  # type: ignore[import-untyped, import-not-found, unused-ignore]

from . import _child
from ._child import Declined, Outdated

_STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep
# The functions of the main script are sent as byte code.
_IGNORED = {"__main__", "__mp_main__", "bts"}


@dataclass
class _Loaded:
    """A module as this process first saw it. Its file may have changed since."""

    spec: ModuleSpec
    """Reloading the module replaces this object."""
    path: str
    version: str
    """The hash of the file, with a prefix if the file was edited after the import."""


@dataclass
class RequiredVersions:
    """The module versions that the calls of one task require."""

    versions: dict[str, str]
    executor: str
    called_at: float
    checked_after: object = None
    """The `latest_import` at the last successful check of the versions."""


_seen: set[str] = set()
_noted: object = None
_loaded: dict[str, _Loaded] = {}
_own: set[str] = set()
# Only calls made after this time may cause this process to be replaced. For earlier calls, the replacement could repeat forever.
_replaceable_after = math.inf
# Whether a file changed while this process started, so that the imported version is unknown.
_is_version_unknown = False
# The requirements of the latest call that ran. Cached, because hashing the files again for each such call would be slow.
_accepted: RequiredVersions | None = None


def note_start() -> None:
    """Record the modules with which a process begins on the submitter's host."""
    global _is_version_unknown, _replaceable_after
    note_imports()
    _replaceable_after = _child.launched_at
    _is_version_unknown = any(_modified_at(_loaded[name].path) >= _child.launched_at for name in _own)


def note_imports() -> None:
    """Record the versions of new modules, before the user can edit their files."""
    global _noted
    if _noted != (latest := latest_import()):
        for name in set(sys.modules) - _seen:
            _find(name)
            _seen.add(name)
        _noted = latest


def latest_import() -> object:
    """Return a value that changes with each import of a new module."""
    try:
        return len(sys.modules), next(reversed(sys.modules))
    except RuntimeError:
        # Another thread has just imported a module.
        return object()


def versions(functions: Iterable[object]) -> dict[str, str]:
    """Return the versions that a call of these functions needs."""
    note_imports()
    names = _own | {str(getattr(it, "__module__", "")) for it in functions}
    by_value = tuple(f"{it}." for it in cloudpickle.list_registry_pickle_by_value())
    return {name: it.version for name in sorted(names) if not f"{name}.".startswith(by_value) and (it := _find(name))}


def before_call(needs: RequiredVersions) -> None:
    """Raise `Outdated` if a call needs a new process, and `Declined` if the version of a module differs."""
    global _accepted, _replaceable_after
    is_new = _accepted is not needs and not (_accepted and (_accepted.executor, _accepted.versions) == (needs.executor, needs.versions))
    if is_new and needs.called_at > _replaceable_after and (_is_version_unknown or _is_outdated(needs.versions)):
        raise Outdated
    _replaceable_after = -math.inf
    _accepted = None
    check(needs)


def after_call(needs: RequiredVersions) -> None:
    """Raise `Declined` if a call has imported another version of a module."""
    global _accepted
    check(needs)
    _accepted = needs


def check(needs: RequiredVersions) -> None:
    """Raise `Declined` if this process has loaded a different version of a required module."""
    if needs.checked_after == (latest := latest_import()):
        return
    note_imports()
    for name, version in needs.versions.items():
        if (loaded := _find(name)) and loaded.version != version:
            raise Declined(
                f"the worker on {socket.gethostname()} has a different version of the module {name!r} than the submitter: "
                f"update {loaded.path} there, or restart the submitter if it imported an older version"
            )
    needs.checked_after = latest


def _is_outdated(wanted: dict[str, str]) -> bool:
    """Return whether a new process would load different code, ignoring modules that already have the wanted version."""
    # A function may import a module that the submitter has never loaded.
    for name in _own | wanted.keys():
        if (loaded := _find(name)) and loaded.version != wanted.get(name) and loaded.version != _hash(loaded.path):
            return True
    return False


def _find(name: str) -> _Loaded | None:
    module = sys.modules.get(name)
    if not issubclass(type(module), ModuleType) or name.partition(".")[0] in _IGNORED:
        return None
    # An ordinary access would load a lazy module.
    variables = object.__getattribute__(module, "__dict__")
    spec = variables.get("__spec__")
    if name in _loaded and _loaded[name].spec is spec:
        return _loaded[name]
    path = getattr(spec, "origin", None)
    if type(path) is not str or not path.endswith(".py"):
        return None
    is_installed = _is_installed(path)
    if path.startswith(_STANDARD_LIBRARY) and not is_installed:
        return None
    version = _hash(path)
    if not is_installed:
        _own.add(name)
        if _was_edited(spec, variables):
            version = f"before {version}"
    _loaded[name] = _Loaded(spec, path, version)
    return _loaded[name]


def is_own(variables: dict[str, Any]) -> bool:
    """Return whether these are the variables of a module that is neither installed, nor part of Python or BTS."""
    path, package = variables.get("__file__"), variables.get("__package__")
    return type(path) is str and path.endswith(".py") and package != "bts" and not (_is_installed(path) or path.startswith(_STANDARD_LIBRARY))


def _is_installed(path: str) -> bool:
    return "/site-packages/" in path or "/dist-packages/" in path


def _hash(path: str) -> str:
    try:
        return hashlib.sha256(Path(path).read_bytes()).hexdigest()[:16]
    except OSError:
        return "unreadable"


def _modified_at(path: str) -> float:
    try:
        return os.stat(path).st_mtime
    except OSError:
        return -math.inf


def _was_edited(spec: ModuleSpec, variables: dict[str, Any]) -> bool:
    """Return whether a module's loaded functions differ from those in its file. Python does not keep the source that it ran."""
    # Other loaders may rewrite the code.
    if type(spec.loader) is not SourceFileLoader:
        return False
    try:
        in_file = set(_nested_code(spec.loader.get_code(spec.loader.name)))
    except (ImportError, OSError, SyntaxError, ValueError):
        return True
    values = list(variables.values())
    values += [member for it in values if issubclass(type(it), type) for member in list(vars(it).values())]
    loaded = {it.__code__ for it in values if type(it) is FunctionType and it.__code__.co_filename == spec.origin}
    # A reloaded module keeps the functions that were removed from its file.
    names = {it.co_name for it in in_file}
    return any(it.co_name in names for it in loaded - in_file)


def _nested_code(value: object) -> Iterator[CodeType]:
    if type(value) is CodeType:
        yield value
        for constant in value.co_consts:
            yield from _nested_code(constant)
