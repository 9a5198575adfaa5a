"""The command ``bts worker``, which runs the calls of executors."""

import argparse
import logging
import os
import sys

from . import _native, _output, _pickles
from ._dispatcher import QueueAddress
from ._tasks import worker_client
from ._workers import Processes, Supervisor
from .errors import ConfigError, Error

# These variables limit the threads of numerical libraries.
_THREADS = "OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "BLIS_NUM_THREADS", "VECLIB_MAXIMUM_THREADS", "NUMBA_NUM_THREADS"


def work(arguments: list[str]) -> int:
    """Run the command, and return its exit code."""
    with _output.without_blocking():
        return _work(arguments)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        "python -m bts worker",
        description="Runs the calls of bts.Executor(queue=QUEUE), and of joblib. The worker needs the same version of Python as the submitters, "
        "and the modules that their calls use. The first Ctrl-C or SIGTERM lets running calls finish. The second returns them to the queue.",
        epilog="Example: bts worker calls --trust alice -j 4",
    )
    add = parser.add_argument
    add("queue", metavar="QUEUE", help="the name of the queue")
    add("--trust", metavar="CLIENT,...", action="extend", default=[], type=lambda it: it.split(","),
        help="clients that may run any code here, besides this one: names in the cluster file, or public keys")  # fmt: skip
    add("-j", "--processes", metavar="N", type=_positive, default=_native.processors(), help="concurrent calls (default: one for each processor)")
    add("--max-tasks-per-child", metavar="N", type=_positive, help="replace a process after this many tasks")
    add("--idle-timeout", metavar="SECONDS", type=float, help="exit after this time without a call")
    add("--grace", metavar="SECONDS", type=float, help="time for running calls after the first signal (default: 25)")
    add("--claim-ttl", metavar="SECONDS", type=float, help="time after which the calls of an unresponsive worker are reassigned (default: 15)")
    add("--space", default="default", help="the space of the queue")
    add("--config", metavar="FILE", help="the settings of the client (default: $BTS_CONFIG)")
    return parser


def _positive(text: str) -> int:
    if not text.isdecimal() or not 0 < int(text) < 2**31:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive integer")
    return int(text)


def _work(arguments: list[str]) -> int:
    options = _parser().parse_args(arguments)
    logging.basicConfig(format="bts: %(message)s")
    for name in _THREADS:
        os.environ.setdefault(name, str(max(_native.processors() // options.processes, 1)))
    try:
        with worker_client(options.config, options.trust) as client:
            queue = QueueAddress(options.config, options.space, options.queue, options.trust).queue(client)
            worker = queue.work(
                slots=options.processes, idle_timeout=options.idle_timeout, grace=options.grace, claim_ttl=options.claim_ttl, calls_max=options.max_tasks_per_child
            )
            trusted = ", ".join(dict.fromkeys([*options.trust, client.name]))
            print(f"bts: working on {options.queue!r} for {trusted}, {options.processes} at a time", file=sys.stderr)
            worked = Supervisor(worker, Processes(_pickles.run)).run()
    except (Error, ValueError) as error:
        print(f"bts: {error}", file=sys.stderr)
        return 2 if isinstance(error, (ValueError, ConfigError)) else 1
    except KeyboardInterrupt:
        return 130
    print(f"bts: {worked.finished} tasks finished", file=sys.stderr)
    return 0
