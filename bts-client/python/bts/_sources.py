"""Describes the code of a function as text, so that the submitter of a map and its workers can compare their versions."""

import functools
import inspect
import textwrap
from collections.abc import Iterator
from types import CodeType, FunctionType


def source_of(function: object) -> str:
    """Return the source of a function, and of the functions of its own module that it names, directly or not."""
    first = _plain(function)
    found = [first] if first else []
    for caller in found:
        for name in _names_in(caller.__code__):
            named = _plain(caller.__globals__.get(name)) if inspect.isroutine(caller.__globals__.get(name)) else None
            if named and named.__globals__ is caller.__globals__ and named not in found:
                found.append(named)
    return "\n".join(sorted(_text_of(it, it.__code__) for it in found))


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
