"""Tasks that call a function: their JSON text, and how a child of a worker runs them."""

import contextlib
import hmac
import inspect
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from . import _data, _exceptions
from ._child import Declined, Failed, Stopped, traceback_of
from ._values import Codec

# The members of a task, with their types. Only an executor adds the last two.
_MEMBERS = {"function": str, "args": list, "kwargs": dict, "executor": bool, "hmac": str}


def task_of(function: str, args: Any, kwargs: dict[str, Any], **more: Any) -> str:
    """Return the task that calls a function."""
    return _data.dumps({"function": function, "args": list(args), **({"kwargs": kwargs} if kwargs else {}), **more})


def tasks_of(function: str) -> Callable[[tuple[Any, ...]], str]:
    """Return a faster form of `task_of` for many calls without keyword arguments."""
    start, dumps = task_of(function, [], {}).removesuffix("]}"), _data.dumps
    return lambda args: f"{start}{','.join(map(dumps, args))}]}}"


def authenticate(task: str, secret: bytes) -> str:
    """Add an HMAC of the task to it, as the first member of its JSON object."""
    return f'{{"hmac":"{hmac.new(secret, task.encode(), "sha256").hexdigest()}",{task[1:]}'


class Calls(Codec):
    """Decodes calls and their results. An invalid task stays as it is, and an invalid result becomes a failure."""

    def task(self, field: Any) -> Any:
        with contextlib.suppress(ValueError):
            return {"args": [], "kwargs": {}, **_read_task(field)}
        return field

    def result(self, field: Any) -> Any:
        try:
            return _data.loads(field)
        except ValueError as error:
            raise ValueError(f"its result is not plain data as JSON text ({error}): {field!r}") from None


@dataclass
class Runner:
    """Runs a task, and returns its result as JSON text. `find` returns the function with a name."""

    find: Callable[[str], Callable[..., Any]]
    secret: bytes | None = None
    """If present, only the tasks run that `authenticate` has marked with this secret. Their exceptions are results, as bytes, so
    that only the death of a process leads to another attempt."""

    def __call__(self, field: Any) -> Any:
        if self.secret and not _is_authentic(field, self.secret):
            raise PermissionError("the executor has not submitted this task")
        task = _read_task(field)
        try:
            result = self.find(task["function"])(*task.get("args", ()), **task.get("kwargs", {}))
            if type(result) not in _data.TYPES and inspect.isawaitable(result):
                return self._finish(task, result)
            return _data.dumps(result)
        except BaseException as error:
            if "executor" not in task or type(error) in (Declined, Stopped):
                raise
            return self._for_executor(error)

    async def _finish(self, task: dict[str, Any], result: Awaitable[Any]) -> Any:
        try:
            return _data.dumps(await result)
        except BaseException as error:
            if "executor" not in task or type(error) in (Declined, Stopped):
                raise
            return self._for_executor(error)

    def _for_executor(self, error: BaseException) -> bytes:
        if not self.secret:
            raise Failed(_exceptions.dumps(error)) from error
        traceback = traceback_of(error).replace("\0", "\\0")
        return f"{traceback}\0{_exceptions.dumps(error)}".encode()


def _read_task(field: Any) -> dict[str, Any]:
    task = _data.loads(field)
    if type(task) is dict and "function" in task:
        for name, member in task.items():
            if type(member) is not _MEMBERS.get(name):
                break
        else:
            return task
    raise ValueError('a task must be the JSON text {"function": NAME, "args": [...], "kwargs": {...}}')


def _is_authentic(task: Any, secret: bytes) -> bool:
    original = "{" + str(task).partition(",")[2]
    return hmac.compare_digest(str(task).encode(), authenticate(original, secret).encode())
