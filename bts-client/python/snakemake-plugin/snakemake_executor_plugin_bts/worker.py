"""The command ``bts-snakemake-worker``. It is ``bts tasks work`` with the program `job`."""

import argparse
import importlib.util
import os
import shutil
import sys
from pathlib import Path

from .protocol import IN_SANDBOX

QUEUE = "snakemake"


def main() -> None:
    parser = argparse.ArgumentParser(
        "bts-snakemake-worker",
        description="Runs the jobs of `snakemake --executor bts`, with the Snakemake and the programs of this host.",
        epilog="It also takes all options of `bts tasks work`, such as --slots, --memory, --idle-timeout, --sandbox-read, --sandbox-network and --config.",
        allow_abbrev=False,
    )
    cache = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "bts-snakemake")
    parser.add_argument("--trust", metavar="CLIENTS", required=True, help="the submitters, separated by commas; their workflows may run any code here")
    parser.add_argument("--queue", default=QUEUE, help="the queue to serve (default: %(default)s)")
    parser.add_argument("--sandbox", action="store_true", help="hide the key, the home directory and the network from the jobs; the jobs of other clients need this, --wrap or --expose-key")
    parser.add_argument("--software", metavar="DIR", type=Path, default=cache, help="keep each submitter's conda environments and images here (default: %(default)s)")
    options, others = parser.parse_known_args()
    arguments = ["tasks", "work", options.queue, "--trust", options.trust, "--expect-files", *others]
    conda = _conda_installation()
    if conda:
        os.environ["PATH"] = os.pathsep.join([os.environ.get("PATH", os.defpath), str(conda / "condabin")])
    # A job outside the sandbox must never run files that a sandboxed job has left behind.
    software = options.software.absolute() / ("sandbox" if options.sandbox else "host")
    if options.sandbox:
        arguments += ["--sandbox", f"--sandbox-keep={software}", *(f"--sandbox-read={it}" for it in _installation(conda))]
    else:
        _make_private(parser, software)
    program = [sys.executable, "-I", "-S", str(Path(__file__).with_name("job.py")), IN_SANDBOX if options.sandbox else str(software)]
    os.execv(sys.executable, [sys.executable, "-P", "-m", "bts", *arguments, "--", *program])


def _make_private(parser: argparse.ArgumentParser, directory: Path) -> None:
    """Restrict a directory to this user. Jobs run the programs in it, so no other user may be able to replace it."""
    try:
        directory.mkdir(0o700, parents=True, exist_ok=True)
        for path in {directory, *directory.parents, *directory.resolve().parents}:
            if path.lstat().st_uid not in (0, os.geteuid()) and path.parent.stat().st_mode & 0o022:
                raise PermissionError(f"another user has created {path} in a shared directory")
        directory.chmod(0o700)
    except OSError as error:
        parser.error(f"cannot keep software in {directory}: {error}; choose another directory with --software")


def _conda_installation() -> Path | None:
    """Return the base environment. Its `conda` may be a function of the owner's shell, which sets CONDA_EXE."""
    programs = filter(None, [os.environ.get("CONDA_EXE"), shutil.which("conda")])
    roots = (Path(it).resolve().parent.parent for it in programs)
    return next((it for it in roots if (it / "conda-meta").is_dir()), None)


def _installation(conda: Path | None) -> list[Path]:
    """Return the directories of Python, of conda, and of the packages that a job needs."""
    packages = [Path(importlib.util.find_spec(it).origin).parent for it in ("snakemake", __package__)]
    directories = sorted({Path(sys.base_prefix), Path(sys.prefix), *packages, *filter(None, [conda])})
    return [it for it in directories if not any(outer in it.parents for outer in directories)]
