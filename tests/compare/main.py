"""Measures the operations and pauses of BTS and how its cost grows, and compares BTS with etcd, NATS JetStream, and tools that run commands.

`.ci/compare` builds BTS and runs this program. To skip the build, install the wheel and requirements.txt, and set
BTS_PROGRAMS to the directory with bts, bts-replica and bts-certs. Tables go to stdout, and progress goes to stderr.
"""

import argparse
import signal
import sys
import tempfile
from pathlib import Path

import commands
import comparison
import operations
import scaling
import stores
from processes import ROOT

PARTS = {
    "operations": lambda arguments: operations.run(seconds=1 if arguments.quick else 4),
    "scaling": lambda arguments: scaling.run(arguments.quick, plot_path(arguments)),
    "comparison": lambda arguments: comparison.run(comparison.QUICK if arguments.quick else comparison.FULL),
    "commands": lambda arguments: commands.run(20, rounds=1) if arguments.quick else commands.run(2000, rounds=3),
    "stores": lambda arguments: stores.run(arguments.quick),
}


def main():
    arguments = parse_arguments()
    # An exception lets the `with` blocks kill the servers and remove their data.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGHUP, signal.default_int_handler)
    for name in [arguments.only] if arguments.only else PARTS:
        print(PARTS[name](arguments), end="\n\n", flush=True)


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=PARTS, help="run only this part")
    parser.add_argument("--quick", action="store_true", help="only test that everything runs; the numbers mean nothing")
    parser.add_argument("--plot", type=Path, help="file for the plot [default: docs/scaling.svg, or a temporary file with --quick]")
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
