"""Measures the operations and pauses of BTS and how its cost grows, and compares BTS with etcd, NATS JetStream, and tools that run commands.
The matrix compares each feature and interface with its floor.

`.ci/compare` builds BTS and runs this program. To skip the build, install the wheel and requirements.txt, and set
BTS_PROGRAMS to the directory with bts, bts-replica, bts-certs and bts-matrix. Tables go to stdout, and progress goes to stderr.
"""

import argparse
import importlib
import random
import signal
import sys
import tempfile
from pathlib import Path

from processes import ROOT

# Each part is a module, which is imported only if it runs.
PARTS = {
    "operations": lambda part, arguments: part.run(seconds=1 if arguments.quick else 4),
    "scaling": lambda part, arguments: part.run(arguments.quick, plot_path(arguments)),
    "comparison": lambda part, arguments: part.run(part.QUICK if arguments.quick else part.FULL),
    "commands": lambda part, arguments: part.run(20, rounds=1) if arguments.quick else part.run(2000, rounds=3),
    "stores": lambda part, arguments: part.run(arguments.quick),
    "matrix": lambda part, arguments: part.run(arguments.quick, arguments.seed, arguments.rows),
}


def main():
    arguments = parse_arguments()
    # An exception lets the `with` blocks kill the servers and remove their data.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGHUP, signal.default_int_handler)
    for name in [arguments.only] if arguments.only else PARTS:
        print(PARTS[name](importlib.import_module(name), arguments), end="\n\n", flush=True)


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=PARTS, help="run only this part")
    parser.add_argument("--quick", action="store_true", help="only test that everything runs; the numbers mean nothing")
    parser.add_argument("--plot", type=Path, help="file for the plot [default: docs/scaling.svg, or a temporary file with --quick]")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="the seed of the matrix's inputs [default: a random one]")
    parser.add_argument("--rows", default="", metavar="REGEX", help="run only the matching rows of the matrix, for example 'list/.*/sealed/far'")
    return parser.parse_args()


def plot_path(arguments):
    if arguments.plot:
        return arguments.plot
    if arguments.quick:
        return Path(tempfile.mkdtemp(prefix="bts-plot-")) / "scaling.svg"
    return ROOT / "docs/scaling.svg"


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
