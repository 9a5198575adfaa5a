"""Describes the code of a function as text, so that the submitter of a map and its workers can compare their versions."""

import ast
import contextlib
import functools
import importlib.util
import inspect
import linecache
import sys
import textwrap
from collections.abc import Iterable, Iterator
from types import CodeType, FunctionType, ModuleType
from typing import Any

from ._modules import is_own

Namespace = dict[str, Any]
# For each file: the loader of its module, which changes with a reload, and the top-level statements that bind each name.
_bindings: dict[str, tuple[object, dict[str, list["_Statement"]]]] = {}


def source_of(function: object) -> str:
    """Return the source of a function, and of the user's functions, classes and variables that it names, directly or not."""
    if not (first := _plain(function)):
        return ""
    walk = _Walk(first)
    while walk.pending:
        walk.follow(*walk.pending.pop())
    return "\n".join(sorted(walk.texts))


class _Statement:
    """A variable is described by its assignments, because its value may differ between hosts, or change during a run."""

    def __init__(self, node: ast.stmt, lines: list[str]) -> None:
        self.node, self.text = node, "".join(lines[node.lineno - 1 : node.end_lineno]).strip()


class _Walk:
    """A search of the names that are reachable from a function."""

    def __init__(self, first: FunctionType) -> None:
        self.texts: list[str] = []
        self.pending: list[tuple[Namespace, list[str]]] = []
        self._home, self._package = first.__globals__, first.__globals__.get("__package__") or ""
        self._seen: set[object] = set()
        self._add(first)

    def follow(self, namespace: Namespace, names: list[str]) -> None:
        """Add what these names mean in a module, and in the modules that they name."""
        for name in names:
            value = namespace.get(name)
            if issubclass(type(value), ModuleType):
                self._follow_later(_namespace_of(value), names)
            elif issubclass(type(value), type) or inspect.isroutine(value):
                self._add_definition(value)
            for statement in _bindings_in(namespace).get(name, []):
                self._add_statement(namespace, name, statement)

    def _add_definition(self, value: object) -> None:
        if isinstance(value, type):
            if self._is_compared(_namespace_of(sys.modules.get(value.__module__))) and self._is_new(id(value)):
                self._follow_later(_namespace_of(sys.modules.get(value.__module__)), [value.__name__])
                for member in [*value.__bases__, *filter(inspect.isfunction, vars(value).values())]:
                    self._add_definition(member)
        elif (function := _plain(value)) and self._is_compared(function.__globals__):
            self._add(function)

    def _add(self, function: FunctionType) -> None:
        if self._is_new(function):
            self.texts.append(text := _text_of(function, function.__code__))
            self._follow_later(function.__globals__, [*_names_in(function.__code__), *_names_in_defaults(text)])

    def _add_statement(self, namespace: Namespace, name: str, statement: _Statement) -> None:
        if isinstance(node := statement.node, ast.ImportFrom):
            with contextlib.suppress(ImportError):
                module = importlib.util.resolve_name("." * node.level + (node.module or ""), namespace.get("__package__"))
                self._follow_later(_namespace_of(sys.modules.get(module)), [it.name for it in node.names if name == (it.asname or it.name)])
        elif self._is_new(statement):
            self.texts.append(statement.text)
            self._follow_later(namespace, _names_below([node]))

    def _follow_later(self, namespace: Namespace, names: list[str]) -> None:
        if self._is_compared(namespace) and self._is_new((id(namespace), *names)):
            self.pending.append((namespace, names))

    def _is_compared(self, namespace: Namespace) -> bool:
        # The function's own package counts on each host, whether it is installed there or not.
        is_sibling = self._package and (namespace.get("__package__") or "").partition(".")[0] == self._package.partition(".")[0]
        return bool(namespace is self._home or is_sibling or is_own(namespace))

    def _is_new(self, key: object) -> bool:
        is_new = key not in self._seen
        self._seen.add(key)
        return is_new


def _namespace_of(module: object) -> Namespace:
    # An ordinary access would load a lazy module.
    return object.__getattribute__(module, "__dict__") if issubclass(type(module), ModuleType) else {}


def _bindings_in(namespace: Namespace) -> dict[str, list[_Statement]]:
    """The first reading counts, as in `_text_of`. A notebook has no file, so only its functions and methods are compared."""
    if not isinstance(path := namespace.get("__file__"), str):
        return {}
    if path not in _bindings or _bindings[path][0] is not namespace.get("__loader__"):
        linecache.checkcache(path)
        lines, bound = linecache.getlines(path, namespace), dict[str, list[_Statement]]()
        with contextlib.suppress(SyntaxError, ValueError):
            for node in _top_level(ast.parse("".join(lines))):
                statement = _Statement(node, lines)
                for name in _bound_by(node):
                    bound.setdefault(name, []).append(statement)
        _bindings[path] = namespace.get("__loader__"), bound
    return _bindings[path][1]


def _top_level(parent: ast.AST) -> Iterator[ast.stmt]:
    for node in ast.iter_child_nodes(parent):
        if isinstance(node, (ast.Assign, ast.AnnAssign, ast.AugAssign, ast.ClassDef, ast.ImportFrom)):
            yield node
        elif not isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.expr)):
            yield from _top_level(node)


def _bound_by(node: ast.stmt) -> list[str]:
    if isinstance(node, ast.ClassDef):
        return [node.name]
    if isinstance(node, ast.ImportFrom):
        return [it.asname or it.name for it in node.names]
    if isinstance(node, (ast.AnnAssign, ast.AugAssign)):
        return _names_below([node.target])
    return _names_below(node.targets) if isinstance(node, ast.Assign) else []


def _names_below(nodes: Iterable[ast.AST]) -> list[str]:
    named = (it for node in nodes for it in ast.walk(node) if isinstance(it, (ast.Name, ast.Attribute)))
    return [it.id if isinstance(it, ast.Name) else it.attr for it in named]


@functools.lru_cache(4096)
def _names_in_defaults(text: str) -> list[str]:
    try:
        lists = [it for it in ast.walk(ast.parse(text)) if isinstance(it, ast.arguments)]
    except SyntaxError:
        return []
    return _names_below(default for it in lists for default in [*it.defaults, *it.kw_defaults] if default)


def _plain(function: object) -> FunctionType | None:
    """Return the Python function behind a callable, or None for a class or a built-in function."""
    if not callable(function):
        return None
    inner = inspect.unwrap(function)
    if isinstance(inner, FunctionType):
        return inner
    if isinstance(inner, functools.partial):
        return _plain(inner.func)
    if inspect.ismethod(inner):
        return _plain(inner.__func__)
    call = type(inner).__call__
    return call if isinstance(call, FunctionType) else None


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names_in(constant)


# The first reading counts, because an edit of the file does not change the code that has been loaded. The function is part of the key,
# because code objects are equal although their default arguments differ.
@functools.lru_cache(4096)
def _text_of(function: FunctionType, code: CodeType) -> str:
    """Prefer the source, because the bytecode differs between versions of Python."""
    try:
        return textwrap.dedent(inspect.getsource(code)).strip()
    except OSError:
        return _compiled(code)


def _compiled(value: object) -> str:
    if isinstance(value, CodeType):
        return repr((value.co_code, value.co_names, [_compiled(it) for it in value.co_consts]))
    return repr(sorted(map(_compiled, value)) if isinstance(value, frozenset) else value)
