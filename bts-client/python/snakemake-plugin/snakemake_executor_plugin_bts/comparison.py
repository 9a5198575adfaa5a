"""Verifies that a worker evaluates a job exactly as the submitter did.

A worker evaluates the Snakefile again. If the Snakefile reads files that are missing on the worker, a rule may get fewer inputs or
different parameters, and would succeed with a wrong result. Both sides therefore describe each job, and the worker rejects the job
if the descriptions differ.

A *reference* is an input that is not uploaded, because the worker is expected to have it. Both sides compute its fingerprint.
"""

import contextlib
import hashlib
import json
import os
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from snakemake.io import is_flagged

from .hashes import fingerprint

# Paths and addresses differ between hosts. A path may be followed by the syntax of a shell command.
_ABSOLUTE_PATH = re.compile(r"""(?<![\w./}])/[^\s'",;|&<>()]*""")
_ADDRESS = re.compile(r" at 0x[0-9a-f]+")
# Snakemake writes this for a value that depends on a file which does not exist yet.
_UNKNOWN = "<TBD>"
_SHOWN_MAX = 5


class _Blank:
    """A placeholder that formats any variable of a shell command as empty text."""

    def __getattr__(self, _):
        return self

    __getitem__ = __getattr__

    def __format__(self, _):
        return ""

    def __str__(self):
        return ""


def members(job) -> list:
    """Return the jobs of a group in their order, or else the job itself."""
    return list(job) if job.is_group() else [job]


def name_of(job) -> str:
    wildcards = ", ".join(f"{name}={value}" for name, value in sorted(job.wildcards_dict.items()))
    return f"{job.rule.name} ({wildcards})" if wildcards else job.rule.name


def describe(job, is_checked: bool) -> dict[str, list[str]]:
    """Return the words of each part of a job. They are sorted, because Python and file systems order some values arbitrarily.

    A checked job gets only the hash of each part, because a verifier reads its task, and a parameter may contain a secret.
    """
    named = lambda files: [it.storage_object.query if it.is_storage else it for it in files]
    function = job.rule.run_func
    parts = {
        "inputs": named(job.input),
        "outputs": named(job.output),
        "params": list(job.params),
        "variables": [function.__globals__.get(it) for it in _names_in(function.__code__)] if job.is_run else [],
        "config": function.__globals__.get("config") if job.is_script or job.is_notebook or job.is_wrapper else [],
    }
    if command := _command_with_blanks(job):
        parts["shell command"] = command
    words = {part: sorted(_words(value)) for part, value in parts.items()}
    known = {part: it for part, it in words.items() if not any(_UNKNOWN in word for word in it)}
    return {part: [hashlib.sha256(json.dumps(it).encode()).hexdigest()] for part, it in known.items()} if is_checked else known


def _command_with_blanks(job, *further_blanks: str) -> str | None:
    # Snakemake itself reports a command that cannot be formatted.
    with contextlib.suppress(Exception):
        blanks = dict.fromkeys(["input", "output", "log", "params", "resources", "threads", "jobid", *further_blanks], _Blank())
        return job.rule.shellcmd and job.format_wildcards(job.rule.shellcmd, **(job.rule.run_func.__globals__ | blanks))
    return None


def unfilled_texts_of(job) -> list[str]:
    """Return the strings in which a rule may name files that are not inputs. They contain no wildcard value and no function result."""
    function = job.rule.run_func
    values = [*job.rule.params, _command_with_blanks(job, "wildcards")]
    values += [literal for it in job.rule.params if hasattr(it, "__code__") for literal in _literals_in(it.__code__)]
    if job.is_run:
        variables = (function.__globals__.get(it) for it in _names_in(function.__code__))
        values += [*_literals_in(function.__code__), *(it for it in variables if isinstance(it, (str, os.PathLike)))]
    return list(_texts(values))


def _literals_in(code) -> Iterator:
    for it in code.co_consts:
        yield from _literals_in(it) if isinstance(it, type(code)) else [it]


def _names_in(code) -> set[str]:
    inner = (_names_in(it) for it in code.co_consts if isinstance(it, type(code)))
    return {it for it in code.co_names if not it.startswith("__")}.union(*inner)


def _words(value) -> Iterator[str]:
    for text in _texts(value):
        yield from _ABSOLUTE_PATH.sub("/", _ADDRESS.sub("", text)).split()


def _texts(value) -> Iterator[str]:
    """Yield only plain data, because other objects may have a different text on each host."""
    if isinstance(value, (str, int, float, os.PathLike)):
        yield str(value)
    elif isinstance(value, (Mapping, list, tuple, set, frozenset)):
        for it in value.items() if isinstance(value, Mapping) else value:
            yield from _texts(it)


def difference(job, expected: dict[str, list[str]] | None, is_checked: bool) -> str | None:
    if expected is None:
        return "the submitter did not request this job"
    for part, words in describe(job, is_checked).items():
        here, there = Counter(words), Counter(expected.get(part, words))
        sides = [("the submitter", there - here), ("this worker", here - there)]
        if told := [f"only {side} has {' '.join(list(extra)[:_SHOWN_MAX])}" for side, extra in sides if extra]:
            return f"in its {part}" if is_checked else f"in its {part}, {', and '.join(told)}"
    return None


def files_read_by(jobs: list) -> list[str]:
    """Return the inputs and local images that these jobs do not create. Storage plugins and the source cache fetch their own files."""
    made_inside = {it for job in jobs for it in job.output}
    inputs = [it for job in jobs for it in job.input if it not in made_inside and not it.is_storage and not is_flagged(it, "sourcecache_entry")]
    return [*map(str, inputs), *(job.container_img.path for job in jobs if job.container_img and job.container_img.is_local)]


def is_within(path: str | Path, directories: Iterable[str | Path]) -> bool:
    """Symbolic links are resolved first."""
    real = Path(os.path.realpath(path))
    return any(real.is_relative_to(os.path.realpath(it)) for it in directories)


def differing_reference(jobs: list, expected: dict[str, str | None], own_directories: list[str], cache: str | None) -> str | None:
    """Return a reference that differs from the submitter's file. Its path may differ here, for example below the home directory."""
    paths = files_read_by(jobs)
    moved = {expected[it] for it in expected.keys() - paths}
    for path in (it for it in paths if not is_within(it, own_directories)):
        if fingerprint(path, cache) not in ({expected[path]} if path in expected else moved):
            return path
    return None
