"""The command ``bts``, which the package contains. For example, ``python -m bts up`` starts a cluster."""

import signal
import sys

from . import _native


def main() -> None:
    # The command handles Ctrl-C itself.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    sys.exit(_native.command(sys.executable, ["bts", *sys.argv[1:]]))


if __name__ == "__main__":
    main()
