"""The files of the executor in ``.snakemake/bts``."""

import contextlib
import fcntl
import hashlib
import os
import shutil
import tempfile
from pathlib import Path


class Run:
    """The directory of one run of Snakemake.

    The `marker` file fences stale jobs: a worker runs a job in the working directory only while it sees the marker of the job's
    run. A run removes the markers of dead runs, so that their jobs cannot write the same outputs as its own jobs.
    """

    def __init__(self) -> None:
        self.home = Path(".snakemake", "bts").absolute()
        self.home.mkdir(parents=True, exist_ok=True)
        for archive in self.home.glob("receipts/sources-*.tar"):
            with contextlib.suppress(OSError):
                if archive.stat().st_mode & 0o077:
                    archive.chmod(0o600)
        for marker in self.home.glob("run-*/running"):
            with contextlib.suppress(OSError), marker.open("a") as file:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(marker.parent)
        self.directory = self.home / f"run-{os.urandom(6).hex()}"
        self.directory.mkdir()
        self._lock = (self.directory / "starting").open("w")
        # On a file system without locks, no run removes the marker of another run.
        with contextlib.suppress(OSError):
            fcntl.flock(self._lock, fcntl.LOCK_EX)
        self.marker = Path(self._lock.name).rename(self.directory / "running")

    def close(self) -> None:
        self._lock.close()
        shutil.rmtree(self.directory, ignore_errors=True)

    def copy_of(self, path: Path) -> Path:
        copy = Path(tempfile.mkdtemp(dir=self.directory), path.name)
        if path.is_dir():
            shutil.copytree(path, copy, symlinks=True)
        else:
            shutil.copy2(path, copy)
        return copy

    def new_file(self, suffix: str) -> Path:
        """Create an empty file that only this user can read."""
        descriptor, path = tempfile.mkstemp(suffix, dir=self.directory)
        os.close(descriptor)
        return Path(path)

    def keep(self, archive: Path, kind: str) -> Path:
        """Move an archive to where it outlives the run, so that a receipt can name it. Its name becomes its hash."""
        with archive.open("rb") as file:
            kept = self.home / "receipts" / f"{kind}-{hashlib.file_digest(file, 'sha256').hexdigest()[:16]}.tar"
        kept.parent.mkdir(exist_ok=True)
        # Replacing a file would disturb its upload for another job.
        if kept.exists():
            archive.unlink()
            return kept
        return archive.rename(kept)

    def save(self, name: str, text: str) -> str:
        """Write a file that outlives the run, and return its path for display."""
        path = self.home / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, errors="replace")
        return os.path.relpath(path)
