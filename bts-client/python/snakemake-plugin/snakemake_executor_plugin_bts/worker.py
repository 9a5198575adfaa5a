"""The command ``bts-snakemake-worker``. It is ``bts tasks work`` with the program `job`."""

import argparse
import importlib.util
import os
import sys
from pathlib import Path

QUEUE = "snakemake"


def main() -> None:
    parser = argparse.ArgumentParser(
        "bts-snakemake-worker",
        description="Runs the jobs of `snakemake --executor bts`, with the Snakemake and the programs of this host.",
        epilog="It also takes all options of `bts tasks work`, such as --slots, --memory, --idle-timeout, --sandbox-read and --config.",
        allow_abbrev=False,
    )
    parser.add_argument("--trust", metavar="CLIENTS", required=True, help="the submitters, separated by commas; their workflows may run any code here")
    parser.add_argument("--queue", default=QUEUE, help="the queue to serve (default: %(default)s)")
    parser.add_argument("--sandbox", action="store_true", help="hide the key, the home directory and the network from the jobs; checked rules need this")
    options, others = parser.parse_known_args()
    arguments = ["tasks", "work", options.queue, "--trust", options.trust, *others]
    if options.sandbox:
        arguments += ["--sandbox", *(f"--sandbox-read={it}" for it in _installation())]
    program = [sys.executable, "-I", "-S", str(Path(__file__).with_name("job.py"))]
    os.execv(sys.executable, [sys.executable, "-P", "-m", "bts", *arguments, "--", *program])


def _installation() -> list[Path]:
    """Return the directories of Python and of the packages that a job needs."""
    packages = [Path(importlib.util.find_spec(it).origin).parent for it in ("snakemake", __package__)]
    directories = sorted({Path(sys.base_prefix), Path(sys.prefix), *packages})
    return [it for it in directories if not any(outer in it.parents for outer in directories)]
