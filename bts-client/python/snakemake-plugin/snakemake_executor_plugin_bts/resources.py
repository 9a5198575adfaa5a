"""Reads the resources of a job: its queue, its resource requirements, and its attesters."""

from dataclasses import dataclass, field

from snakemake.iocontainers import InputFiles
from snakemake.resources import Resources
from snakemake_interface_common.exceptions import WorkflowError

from .comparison import members

_OWN = {"bts_attesters", "bts_agree", "bts_queue"}
# The resources that have an effect in BTS or Snakemake.
_EFFECTIVE = _OWN | {"_cores", "_nodes", "mem", "mem_mb", "mem_mib", "runtime", "shell_exec", "tmpdir"}


@dataclass(frozen=True)
class Check:
    attesters: tuple[str, ...]
    agree: int | None
    queue: str | None = field(compare=False)
    """The queue that the receipts of the rule must name, or None for that of ``--bts-queue``."""


@dataclass(frozen=True)
class Requirements:
    """`queue` is None for the queue of ``--bts-queue``, and `memory` is in bytes."""

    queue: str | None
    slots: int
    memory: int


def check_resources(workflow) -> list[str]:
    """Return the resources that have no effect. Snakemake's scheduler enforces those of ``--resources``.

    Raises:
        WorkflowError: a rule has an unknown resource of BTS, which may be a misspelled `bts_attesters`.
    """
    defaults = {name: it.raw for name, it in Resources.default("full").items()}
    limited = {name for name, _ in workflow.global_resources.items()}
    ignored = set()
    for rule in workflow.rules:
        for name, resource in (rule.resources or {}).items():
            if name.startswith("bts_") and name not in _OWN:
                raise WorkflowError(f"The rule {rule.name} has the unknown resource {name}. BTS knows {', '.join(sorted(_OWN))}.")
            is_default = name in defaults and resource.raw == defaults[name]
            is_effective = name in _EFFECTIVE or (name == "gpu" and "bts_queue" in rule.resources)
            if not is_effective and name not in limited and not is_default and not workflow.is_local(rule):
                ignored.add(name)
    return sorted(ignored)


def requirements_of(job) -> Requirements:
    queues = {str(queue) for it in members(job) if (queue := it.resources.get("bts_queue"))}
    if len(queues) > 1:
        raise WorkflowError(f"The rules of the group {job.name} name different queues: {', '.join(sorted(queues))}. Put them into different groups.")
    if queues and any(check_of(it) and not it.resources.get("bts_queue") for it in members(job)):
        raise WorkflowError(f"The group {job.name} runs in the queue {min(queues)}. Give its checked rules this bts_queue too, because their receipts name it.")
    # The slots of the default queue are cores.
    gpus = number_of(job, "gpu") if queues else 0
    return Requirements(next(iter(queues), None), gpus or max(job.threads, 1), number_of(job, "mem_mb") * 10**6)


def number_of(job, name: str) -> int:
    """Return the value of a resource, or 0 if the job has none."""
    value = job.resources.get(name) or 0
    if value == "<TBD>":
        # The value depends on a file that the group itself creates.
        return 0
    if not str(value).isdecimal():
        raise WorkflowError(f"The resource {name} must be a whole number, but is {value!r}.")
    return int(value)


def check_of(job) -> Check | None:
    """Return the attesters of a job. A group runs as one task, so its rules must not name different attesters."""
    checks = {check_of_rule(it.rule, it.wildcards_dict, it.input) for it in members(job)} - {None}
    if len(checks) > 1:
        raise WorkflowError(f"The rules of the group {job.name} name different attesters. Put them into different groups.")
    return next(iter(checks), None)


def check_of_rule(rule, wildcards: dict, inputs: InputFiles | None = None) -> Check | None:
    """Evaluate only the resources of BTS, because other resources may depend on inputs that no longer exist."""

    def evaluate(name: str):
        if not (resource := (rule.resources or {}).get(name)):
            return None
        context = {"input": inputs or InputFiles(), "attempt": 1, "threads": 1, "rulename": rule.name, "async_run": rule.workflow.async_run}
        return rule.apply_input_function(resource.evaluate, wildcards, **context)[0].value

    attesters, agree = evaluate("bts_attesters"), evaluate("bts_agree")
    if not attesters and agree is not None:
        raise WorkflowError(f"The rule {rule.name} has the resource bts_agree, but not bts_attesters.")
    if not attesters or not rule.output:
        return None
    queue = evaluate("bts_queue")
    return Check(tuple(sorted(it.strip() for it in str(attesters).split(","))), None if agree is None else int(agree), str(queue) if queue else None)
