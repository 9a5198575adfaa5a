"""Finds the files that make up a workflow, and packs them into one archive, which travels with each job.

A workflow does not say which files it reads while Snakemake parses it, or which helpers its commands call. So besides its Snakefiles and
configuration, the archive has the small files that they mention, and those in the directories of its scripts.
"""

import hashlib
import os
import re
import sys
import tarfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from snakemake.sourcecache import LocalSourceFile
from snakemake_interface_common.exceptions import WorkflowError

# The limits for the files that are only guessed to be needed.
_FILE_BYTES_MAX = 1 << 20
_ALL_BYTES_MAX = 32 << 20
# These files may mention further ones.
_CODE = {".smk", ".py", ".r", ".rmd", ".jl", ".sh", ".pl", ".ipynb", ".yaml", ".yml", ".json"}
# Snakemake's standard layout has these beside the Snakefile, or above it.
_STANDARD = "workflow", "scripts", "rules", "envs", "schemas"
_WORD = re.compile(r"[\w.+@/-]+")
_LISTS_FILES = re.compile(r"glob|listdir|scandir|iterdir|\bwalk\b")
# A placeholder is a link to this name. So a listing shows it, but reading it fails.
_NOT_SENT = "not-sent-by-bts/name-it-as-an-input"


def absolute(path, directory: Path) -> Path:
    """Works like `os.path.abspath`. The current directory changes while a local job has a shadow directory."""
    return Path(os.path.normpath(directory / os.fspath(path)))


def common_directory(directories: Iterable[Path]) -> Path:
    return Path(os.path.commonpath(list(directories)))


class Sources:
    """An archive of the sources. Its names begin in the directory `base`.

    `files` are those in the archive. `left_out` are those that the workflow mentions, but that are too large, and that no rule names.
    """

    def __init__(self, workflow, workdir: Path, wanted: list[str], directory: Path) -> None:
        self._workflow = workflow
        start = Path(workflow.workdir_init)
        self._snakefiles = [absolute(it.path, start) for it in workflow.included if isinstance(it, LocalSourceFile)]
        self._origins = list(dict.fromkeys([workdir, start, *(it.parent for it in self._snakefiles)]))
        configs = [absolute(name, it) for name in [*workflow.configfiles, *workflow.overwrite_configfiles] for it in (workdir, start)]
        named = {*self._snakefiles, *filter(Path.is_file, configs)}
        for path in (absolute(it, workdir) for it in wanted):
            if not path.exists():
                raise WorkflowError(f"--bts-send names {path}, which does not exist.")
            named.update(_files_in(path))
        self.base = common_directory([*self._origins, *(it.parent for it in named)])
        jobs = list(workflow.dag.jobs)
        products = {absolute(it, workdir) for job in jobs for it in job.products()}
        inputs = {absolute(it, workdir) for job in jobs for it in job.input if not it.is_storage}
        self.left_out: set[Path] = set()
        guessed, lists_files = self._guess(named, products)
        self.files = named | guessed
        self.left_out -= inputs
        # `glob_wildcards` must find the same samples as here.
        placeholders = {it for it in inputs - products - self.files if lists_files and self.base in it.parents and it.exists()}
        self.archive = self._pack(self.files, placeholders, directory)

    def named_by(self, texts: Iterable[str]) -> set[Path]:
        """Return the files of any size and the directories that these texts name by relative paths, and that the archive lacks."""
        words = {word for text in texts for word in [text, *_WORD.findall(text)] if not word.startswith("/")}
        paths = {absolute(it, self._origins[0]) for it in words} - self.files
        return {it for it in paths if os.path.isdir(it) or (os.path.isfile(it) and os.access(it, os.R_OK) and not _is_key(it))}

    def _guess(self, named: set[Path], products: set[Path]) -> tuple[set[Path], bool]:
        """Return the further files that jobs may need, and whether the workflow seems to list directories."""
        code = [it.read_text(errors="replace") for it in named if it in self._snakefiles or it.suffix.lower() in _CODE]
        candidates = [*self._mentioned("\n".join([*code, repr(self._workflow.config)]), self._origins), *self._modules(), *self._scripts()]
        guessed, bytes_left = set(), _ALL_BYTES_MAX
        # The list grows while it is read, so the files that matter most come first.
        for path in candidates:
            is_new = path not in guessed and path not in named and products.isdisjoint([path, *path.parents])
            if not is_new or self.base not in path.parents or not os.path.isfile(path) or not os.access(path, os.R_OK):
                continue
            if (size := path.stat().st_size) > min(_FILE_BYTES_MAX, bytes_left):
                self.left_out.add(path)
                continue
            if _is_key(path):
                continue
            guessed.add(path)
            bytes_left -= size
            # A module may import any other one of its package.
            if path.name == "__init__.py":
                candidates.extend([*sorted(path.parent.rglob("*.py")), path.parent.parent / path.name])
            elif path.suffix == ".py":
                candidates.append(path.with_name("__init__.py"))
            if path.suffix.lower() in _CODE or path.name.startswith("Snakefile"):
                text = path.read_text(errors="replace")
                code.append(text)
                candidates.extend(self._mentioned(text, [path.parent, *self._origins]))
        return guessed, any(map(_LISTS_FILES.search, code))

    def _mentioned(self, text: str, origins: list[Path]) -> Iterator[Path]:
        """A word may be the end of a path, as in ``{workflow.basedir}/helper.sh``, or the name of a Python module."""
        for word in sorted({it.strip("/") for it in _WORD.findall(text)}):
            yield from (absolute(name, origin) for origin in origins for name in (word, f"{word}.py"))

    def _modules(self) -> Iterator[Path]:
        installed = [Path(sys.prefix), Path(sys.base_prefix)]
        for module in list(sys.modules.values()):
            if isinstance(file := getattr(module, "__dict__", {}).get("__file__"), str):
                path = absolute(file, self._origins[0])
                if any(map(path.is_relative_to, self._origins)) and not any(map(path.is_relative_to, installed)):
                    yield path

    def _scripts(self) -> Iterator[Path]:
        directories = {origin / it for origin in self._origins for it in _STANDARD}
        for rule in self._workflow.rules:
            if isinstance(rule.basedir, LocalSourceFile):
                base = absolute(rule.basedir.path, self._origins[0])
                scripts = [it for it in (rule.script, rule.notebook) if isinstance(it, (str, Path))]
                directories.update(absolute(it, base).parent for it in scripts)
                if isinstance(rule.wrapper, str) and rule.wrapper.startswith("file:"):
                    directories.update(absolute(rule.wrapper.removeprefix("file:"), it) for it in (base, self._origins[0]))
        for directory in sorted(directories):
            if any(it.is_relative_to(directory) for it in self._origins[:2]):
                # The data are here too.
                yield from sorted(it for it in directory.iterdir() if it.suffix.lower() in _CODE)
            else:
                yield from (it for it in _files_in(directory) if not it.name.startswith("."))

    def _pack(self, files: set[Path], placeholders: set[Path], directory: Path) -> Path:
        unnamed = directory / "sources.tar"
        parents = {parent for it in files | placeholders for parent in it.parents}
        with tarfile.open(unnamed, "w") as archive:
            for path in sorted(files | placeholders - parents):
                member = tarfile.TarInfo(str(path.relative_to(self.base)))
                member.mtime = int(path.lstat().st_mtime)
                if path in files and path.is_symlink() and path.resolve() in files:
                    member.type, member.linkname = tarfile.SYMTYPE, os.path.relpath(path.resolve(), path.parent)
                    archive.addfile(member)
                elif path in files:
                    member.size, member.mode = path.stat().st_size, 0o755 if os.access(path, os.X_OK) else 0o644
                    with path.open("rb") as file:
                        archive.addfile(member, file)
                else:
                    member.type, member.linkname = tarfile.SYMTYPE, _NOT_SENT
                    archive.addfile(member)
        with unnamed.open("rb") as file:
            return unnamed.rename(directory / f"sources-{hashlib.file_digest(file, 'sha256').hexdigest()[:16]}.tar")


def _is_key(path: Path) -> bool:
    with path.open("rb") as file:
        return b"PRIVATE KEY-----" in file.read(_FILE_BYTES_MAX)


def _files_in(path: Path) -> Iterator[Path]:
    """Skip hidden directories, which have the state of programs."""
    if path.is_file():
        yield path
    for directory, children, files in os.walk(path):
        children[:] = sorted(it for it in children if not it.startswith(".") and it != "__pycache__")
        yield from filter(Path.is_file, (Path(directory, it) for it in sorted(files)))
