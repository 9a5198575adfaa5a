"""The entry point of the bundled `bts` command. It is outside the package `bts`, whose import costs far more than most commands."""

import _signal  # type: ignore[import-not-found, unused-ignore]
import os
import sys
from importlib.machinery import ExtensionFileLoader, PathFinder

_NATIVE = "bts._native"


def main() -> None:
    _undo_settings_of_python()
    if sys.argv[1:2] == ["worker"]:
        from bts._worker_command import work

        sys.exit(work(sys.argv[2:]))
    # `bts` handles Ctrl-C itself. The module `signal` would import `enum`.
    _signal.signal(_signal.SIGINT, _signal.SIG_DFL)
    if _NATIVE not in sys.modules:
        spec = PathFinder.find_spec(_NATIVE, [os.path.join(os.path.dirname(__file__), "bts")])
        assert spec and isinstance(spec.loader, ExtensionFileLoader), "the package bts is installed beside this module"
        sys.modules[_NATIVE] = spec.loader.create_module(spec)
        spec.loader.exec_module(sys.modules[_NATIVE])
    # Python has nothing to flush or to close, and its finalization would take milliseconds.
    os._exit(sys.modules[_NATIVE].command(sys.executable, os.path.abspath(__file__), ["bts", *sys.argv[1:]]))


def _undo_settings_of_python() -> None:
    """Keep the programs of tasks from inheriting what Python has set at its start."""
    # The default action would kill this process at its limit on file sizes. Unlike an ignored signal, a handler is not inherited.
    _signal.signal(_signal.SIGXFSZ, lambda *_: None)
    # The kernel discards the exit codes of children while this signal is ignored.
    _signal.signal(_signal.SIGCHLD, _signal.SIG_DFL)
    if "LC_CTYPE" in os.environ and os.path.exists("/proc/self/environ"):
        with open("/proc/self/environ", "rb") as original:
            if b"\0LC_CTYPE=" not in b"\0" + original.read():
                del os.environ["LC_CTYPE"]


if __name__ == "__main__":
    main()
