"""Saves the side files that jobs return, and remembers those that did not come back.

A *by-product* is a side file beside an output. It is saved there, and later jobs get it with that output. Each other side file is
*lost*: later jobs get a stand-in for it, even if this host has an older version. A worker chooses all names and contents.
"""

import contextlib
import filecmp
import hashlib
import json
import os
import shutil
import tarfile
import tempfile
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Literal

from .protocol import IMPLICIT_CODE

# Snakemake includes, runs or obeys such files, depending on the workflow.
_CODE = *(it.lower() for it in IMPLICIT_CODE), *".smk .snake .rules .pth .r .rmd .jl .rs .sh .xsh .hy .pl .ipynb .yaml .yml .sif".split()
_SIZE_MAX = 1 << 40


@dataclass
class SideFile:
    state: Literal["saved", "same", "lost"]
    """A file is the same if this host had it already, so that BTS must not replace it."""
    size: int | None
    """The size on the worker, or None if the job removed the file."""
    stamp: list[int] | None
    """The size and time of the file on this host. The record no longer applies once they change."""


@dataclass
class Record:
    """The side files of one job. The names are relative to the working directory."""

    products: list[str]
    time: int
    files: dict[str, SideFile]


class ByProducts:
    """The records in a directory. Callers use absolute paths."""

    def __init__(self, directory: Path, workdir: Path) -> None:
        self._directory, self._workdir = directory, workdir
        self._records: dict[str, Record] = {}
        for path in directory.glob("*.json"):
            try:
                fields = json.loads(path.read_text())
                self._index(Record(fields["products"], fields["time"], {name: SideFile(**it) for name, it in fields["files"].items()}))
            except (ValueError, KeyError, TypeError) as error:
                raise ValueError(f"{path} is damaged ({error}): delete it, and rerun its job") from None

    def products(self) -> Collection[str]:
        """Return the products of all jobs that have side files."""
        return self._records.keys()

    def all_saved(self) -> set[str]:
        """Return each file that a worker has written, even if it was changed later."""
        return {self._path(name) for record in self._records_of(self._records) for name, it in record.files.items() if it.state == "saved"}

    def saved_with(self, products: Iterable[str]) -> set[str]:
        return {path for path, it in self._current(products) if it.state == "saved"}

    def sent_with(self, inputs: Iterable[str]) -> set[str]:
        directories = {os.path.dirname(it) for it in inputs if it in self._records}
        return {path for path, it in self._current(inputs) if it.state != "lost" and os.path.dirname(path) in directories}

    def lost_by(self, products: Iterable[str]) -> dict[str, int | None]:
        return {path: it.size for path, it in dict(self._current(products)).items() if it.state == "lost"}

    def save(self, products: list[str], root: Path, report: dict[Any, Any], archive: Path | None, may_save: Callable[[str], bool]) -> list[str]:
        """Replace the side files of a job by those in its report and its archive. Return the names of the lost files."""
        sizes = {name: size for name, size in report.items() if _is_valid(name, size)}
        previous = self.saved_with(products)
        states: dict[str, Literal["saved", "same", "lost"]] = dict.fromkeys(sizes, "lost")
        self._directory.mkdir(exist_ok=True)
        for name, copy in self._unpack(archive, sizes) if archive and archive.exists() else []:
            path = str(root / name)
            if path in previous:
                previous.remove(path)
                os.remove(path)
            if not os.path.lexists(path) and not _is_code(path) and may_save(path):
                _copy_to_new(copy, path)
                states[name] = "saved"
            elif os.path.isfile(path) and os.access(path, os.R_OK) and filecmp.cmp(copy, path, shallow=False):
                states[name] = "same"
        for path in previous:
            os.remove(path)
        for old in self._records_of(products):
            self._file_of(old).unlink(missing_ok=True)
            self._records = {product: it for product, it in self._records.items() if it is not old}
        files = {self._name(root / name): SideFile(state, sizes[name], _stamp(root / name)) for name, state in states.items()}
        if files and products:
            self._write(Record(sorted(map(self._name, products)), time.time_ns(), files))
        return sorted(name for name, it in files.items() if it.state == "lost" and (it.size is not None or it.stamp))

    def remove_outdated(self) -> None:
        """Remove each by-product that a further job has changed differently, such as a common log. No job may be uploading it."""
        current = list(self._current(self._records))
        outdated = {path for path, it in current if it.state == "saved"} & {path for path, it in current if it.state == "lost"}
        for record in self._records_of(self._records):
            if changed := {name: SideFile("lost", it.size, None) for name, it in record.files.items() if self._path(name) in outdated}:
                self._write(Record(record.products, record.time, record.files | changed))
        for path in outdated:
            os.remove(path)

    def _unpack(self, archive: Path, names: Collection[str]) -> Iterator[tuple[str, str]]:
        """Yield each name with a temporary copy. The archive is as private as the job's outputs."""
        allowed = archive.stat().st_mode & 0o666
        with contextlib.suppress(tarfile.TarError), tarfile.open(archive, "r:") as packed:
            for member in (it for it in packed if it.name in names and it.isfile() and not it.issparse()):
                with tempfile.NamedTemporaryFile(dir=self._directory) as copy:
                    if contents := packed.extractfile(member):
                        shutil.copyfileobj(contents, copy)
                    copy.flush()
                    os.chmod(copy.name, member.mode & allowed | 0o600)
                    yield member.name, copy.name

    def _write(self, record: Record) -> None:
        unfinished = self._file_of(record).with_suffix(".new")
        unfinished.write_text(json.dumps(asdict(record)))
        unfinished.replace(self._file_of(record))
        self._index(record)

    def _index(self, record: Record) -> None:
        self._records.update((self._path(it), record) for it in record.products)

    def _records_of(self, products: Iterable[str]) -> list[Record]:
        found = {id(record): record for it in products if (record := self._records.get(it))}
        return sorted(found.values(), key=lambda it: it.time)

    def _current(self, products: Iterable[str]) -> Iterator[tuple[str, SideFile]]:
        files = ((self._path(name), it) for record in self._records_of(products) for name, it in record.files.items())
        return ((path, it) for path, it in files if _stamp(path) == it.stamp)

    def _file_of(self, record: Record) -> Path:
        return self._directory / f"{hashlib.sha256(json.dumps(record.products).encode()).hexdigest()[:32]}.json"

    def _name(self, path: str | Path) -> str:
        return os.path.relpath(path, self._workdir)

    def _path(self, name: str) -> str:
        return os.path.normpath(self._workdir / name)


def _is_valid(name: object, size: object) -> bool:
    parts = name.split("/") if isinstance(name, str) and "\0" not in name else [""]
    is_confined = all(it not in ("", ".", "..") and not it.startswith(".snakemake") for it in parts)
    return is_confined and (size is None or (type(size) is int and 0 <= size <= _SIZE_MAX))


def _is_code(path: str) -> bool:
    name = os.path.basename(path).lower()
    return name.startswith((".", "snakefile")) or name.endswith(_CODE) or name == "profiles"


def _copy_to_new(source: str, path: str) -> None:
    """Never replace a file, and leave none that is incomplete."""
    with open(source, "rb") as contents, open(path, "xb", opener=lambda name, flags: os.open(name, flags, os.stat(source).st_mode)) as file:
        try:
            shutil.copyfileobj(contents, file)
            file.flush()
        except OSError:
            os.remove(path)
            raise


def _stamp(path: str | Path) -> list[int] | None:
    try:
        status = os.lstat(path)
    except (OSError, ValueError):
        return None
    return [status.st_size, status.st_mtime_ns]
