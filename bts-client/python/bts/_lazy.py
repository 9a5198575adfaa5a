"""Extends cloudpickle to the lazy annotations of Python 3.14, and the lazy imports of Python 3.15."""

import importlib
import io
import pickle
import sys
import types
from typing import Any

import cloudpickle  # type: ignore[import-untyped, import-not-found, unused-ignore]

_annotationlib: Any = importlib.import_module("annotationlib") if sys.version_info >= (3, 14) else None
_ForwardRef = getattr(_annotationlib, "ForwardRef", None)
_LazyImport = getattr(types, "LazyImportType", None)


class Pickler(cloudpickle.Pickler):  # type: ignore[misc, unused-ignore]
    def reducer_override(self, value: Any) -> Any:
        if type(value) is _LazyImport:
            return _same, (value.resolve(),)
        if type(value) is _ForwardRef:
            # Its other attributes include all globals of its module.
            return _ForwardRef, (value.__forward_arg__,)
        try:
            return super().reducer_override(value)
        except NameError:
            if not (_annotationlib and type(value) is types.FunctionType):
                raise
        return super().reducer_override(_with_text_annotations(value))


def dumps(value: object) -> bytes:
    Pickler(file := io.BytesIO(), pickle.HIGHEST_PROTOCOL).dump(value)
    return file.getvalue()


def _with_text_annotations(function: types.FunctionType) -> types.FunctionType:
    """Return a copy of a function whose annotations name something that exists only for type checkers."""
    copy = types.FunctionType(function.__code__, function.__globals__, function.__name__, function.__defaults__, function.__closure__)
    for name in "__qualname__", "__module__", "__doc__", "__kwdefaults__", "__dict__":
        setattr(copy, name, getattr(function, name))
    copy.__annotations__ = _annotationlib.get_annotations(function, format=_annotationlib.Format.STRING)
    return copy


def _same(value: object) -> object:
    return value
