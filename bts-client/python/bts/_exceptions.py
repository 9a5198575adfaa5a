"""Writes an exception as the error text of a task, and creates it again from this text.

A built-in exception with plain data keeps its type, arguments and attributes. Any other becomes a `TaskError`.
"""

import builtins
import contextlib
import re

from . import _data
from .errors import TaskError


def dumps(error: BaseException) -> str:
    """Return a text for `loads`."""
    kind = type(error)
    if isinstance(error, Exception) and getattr(builtins, kind.__name__, None) is kind:
        with contextlib.suppress(TypeError, ValueError, RecursionError):
            match error.__reduce__()[1:]:
                # The queue shortens long texts. This form can still be read then.
                case ((message,),) if type(message) is str and message.encode(errors="ignore").decode() == message:
                    return f"{kind.__name__}: {message}"
                case parts:
                    return f"{kind.__name__}{_data.dumps(list(parts))}"
    # `loads` never takes a name with a module for a built-in exception.
    return f"{kind.__module__}.{kind.__name__}: {error}".encode(errors="backslashreplace").decode()


def loads(text: str) -> Exception:
    match = re.fullmatch(r"(\w+)(: )?(.*)", text, re.DOTALL)
    if match and isinstance(kind := getattr(builtins, match[1], None), type) and issubclass(kind, Exception):
        # The text may be shortened, or come from another program.
        with contextlib.suppress(Exception):
            arguments, *attributes = [[match[3]]] if match[2] else _data.loads(match[3])
            error = kind(*arguments)
            if attributes:
                error.__setstate__(*attributes)
            return error
    return TaskError(text)
