"""Stores the arguments and results of functions as JSON. Reading such a text never runs code, unlike reading a pickle."""

import base64
import json
import numbers
from typing import Any

# JSON lacks these types. Each is stored as an object with one member, whose name begins with "$".
_READERS: dict[str, Any] = {"$bytes": base64.b64decode, "$tuple": tuple, "$set": set, "$dict": dict, "$float": float}


def dumps(value: Any) -> str:
    return json.dumps(_to_json(value), separators=(",", ":"))


def loads(text: str) -> Any:
    return json.loads(text, object_hook=_from_json)


def _to_json(value: Any) -> Any:
    if value is None or isinstance(value, (bool, str)):
        return value
    if isinstance(value, numbers.Integral):
        return int(value)
    if isinstance(value, float):
        return float(value) if value - value == 0 else {"$float": repr(float(value))}
    if isinstance(value, (bytes, bytearray)):
        return {"$bytes": base64.b64encode(value).decode()}
    if isinstance(value, list):
        return [_to_json(it) for it in value]
    if isinstance(value, (tuple, set)):
        return {"$tuple" if isinstance(value, tuple) else "$set": [_to_json(it) for it in value]}
    if isinstance(value, dict):
        if all(isinstance(key, str) and key not in _READERS for key in value):
            return {key: _to_json(it) for key, it in value.items()}
        return {"$dict": [[_to_json(key), _to_json(it)] for key, it in value.items()]}
    raise TypeError(
        f"cannot send a value of type {type(value).__name__}, because BTS sends no pickles: "
        "convert it to None, bool, int, float, str, bytes, list, tuple, set or dict"
    )


def _from_json(members: dict[str, Any]) -> Any:
    for name, value in members.items() if len(members) == 1 else ():
        if name in _READERS:
            return _READERS[name](value)
    return members
