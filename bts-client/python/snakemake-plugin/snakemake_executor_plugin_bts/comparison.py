"""Checks that a worker means the same job as the submitter.

A worker evaluates the Snakefile again. If that looks at files which the worker lacks, a rule may get fewer inputs or other parameters,
and would succeed with a wrong result. So both sides describe each job, and the worker refuses it if the descriptions differ.
"""

import contextlib
import os
import re
from collections import Counter
from collections.abc import Iterator, Mapping

# These differ between hosts. The characters after a path may be those of a shell command.
_ABSOLUTE_PATH = re.compile(r"""(?<![\w./}])/[^\s'",;|&<>()]*""")
_ADDRESS = re.compile(r" at 0x[0-9a-f]+")
# Snakemake writes this for a value that depends on a file which does not exist yet.
_UNKNOWN = "<TBD>"
_SHOWN_MAX = 5


class _Blank:
    """Stands for any variable of a shell command."""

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


def describe(job) -> dict[str, list[str]]:
    """Return the words of each part of a job, sorted, because Python and file systems order some things by chance."""
    named = lambda files: [it.storage_object.query if it.is_storage else it for it in files]
    function = job.rule.run_func
    parts = {
        "inputs": named(job.input),
        "outputs": named(job.output),
        "params": list(job.params),
        "variables": [function.__globals__.get(it) for it in _names_in(function.__code__)] if job.is_run else [],
        "config": function.__globals__.get("config") if job.is_script or job.is_notebook or job.is_wrapper else [],
    }
    if job.rule.shellcmd:
        # Snakemake itself reports a command that cannot be formatted.
        with contextlib.suppress(Exception):
            blanks = dict.fromkeys(["input", "output", "log", "params", "resources", "threads", "jobid"], _Blank())
            parts["shell command"] = job.format_wildcards(job.rule.shellcmd, **(function.__globals__ | blanks))
    words = {part: sorted(_words(value)) for part, value in parts.items()}
    return {part: it for part, it in words.items() if not any(_UNKNOWN in word for word in it)}


def texts_of(job) -> list[str]:
    """Return the texts by which a job may name files that are no inputs."""
    function = job.rule.run_func
    values = list(job.params)
    if job.is_run:
        variables = (function.__globals__.get(it) for it in _names_in(function.__code__))
        values += [*_literals_in(function.__code__), *(it for it in variables if isinstance(it, (str, os.PathLike)))]
    with contextlib.suppress(Exception):
        values.append(job.shellcmd)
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
    """Skip all but plain data. Other objects may look different on each host."""
    if isinstance(value, (str, int, float, os.PathLike)):
        yield str(value)
    elif isinstance(value, (Mapping, list, tuple, set, frozenset)):
        for it in value.items() if isinstance(value, Mapping) else value:
            yield from _texts(it)


def difference(job, expected: dict[str, list[str]] | None) -> str | None:
    if expected is None:
        return "the submitter has not asked for it"
    for part, words in describe(job).items():
        here, there = Counter(words), Counter(expected.get(part, words))
        sides = [("the submitter", there - here), ("this worker", here - there)]
        if told := [f"only {side} has {' '.join(list(extra)[:_SHOWN_MAX])}" for side, extra in sides if extra]:
            return f"in its {part}, {', and '.join(told)}"
    return None
