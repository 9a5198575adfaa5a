"""Finds the source files of a workflow, and packs them into one archive, which is uploaded with each job.

A workflow does not declare which files it reads while Snakemake parses it, or which helpers its commands call. Besides the
Snakefiles and the configuration, the archive therefore has the small files that these name outside comments and local rules, and
those in the directories of scripts. It has a private file only if the workflow declares it.

Only text that the submitter wrote decides what is uploaded. A file that a worker may have written is never searched for file names.
"""

import glob
import os
import re
import sys
import tarfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from snakemake.io import IOFile, regex_from_filepattern
from snakemake.sourcecache import LocalSourceFile
from snakemake_interface_common.exceptions import WorkflowError

from .comparison import is_within
from .listing import is_private, with_parents
from .passages import Passage, passages_of, words_in

# The size limits for the files that are included by heuristics.
_FILE_BYTES_MAX = 1 << 20
_ALL_BYTES_MAX = 32 << 20
# Files with these suffixes may mention further files.
_CODE = {".smk", ".py", ".r", ".rmd", ".jl", ".sh", ".pl", ".ipynb", ".yaml", ".yml", ".json"}
# Snakemake's standard layout has these directories beside the Snakefile, or above it.
_STANDARD = "workflow", "scripts", "rules", "envs", "schemas"


def absolute(path, directory: Path) -> Path:
    """Works like `os.path.abspath`. The current directory changes while a local job has a shadow directory."""
    return Path(os.path.normpath(directory / os.fspath(path)))


def common_directory(directories: Iterable[Path]) -> Path:
    return Path(os.path.commonpath(list(directories)))


class Sources:
    """An archive of the sources. Its names are relative to the directory `base`.

    `files` are the files in the archive. `large` are the files that the workflow names literally, but that are too large for it.
    `origins` are the workflow's directories. `named_remotely` are the existing paths that remote code names, with their parents.
    """

    def __init__(self, workflow, workdir: Path, wanted: list[str], hidden: set[str], by_products: set[str], archive: Path) -> None:
        self._workflow, self._workdir, self._hidden, self._by_products = workflow, workdir, hidden, by_products
        start = Path(workflow.workdir_init)
        self._snakefiles = snakefiles = [absolute(it.path, start) for it in workflow.included if isinstance(it, LocalSourceFile)]
        self.origins = list(dict.fromkeys([workdir, start, *(it.parent for it in snakefiles)]))
        products = [it for rule in workflow.rules for it in rule.products() if not it.is_storage]
        self._patterns = [(re.compile(regex_from_filepattern(os.path.normpath(it))), it.is_directory) for it in products]
        configs = [absolute(name, it) for name in [*workflow.configfiles, *workflow.overwrite_configfiles] for it in (workdir, start)]
        code = {*snakefiles, *filter(Path.is_file, configs)}
        named = code | set(self._files_of_rules())
        for path in (absolute(it, workdir) for it in wanted):
            if not path.exists():
                raise WorkflowError(f"--bts-send names {path}, which does not exist.")
            named.update(_files_in(path))
        self.base = common_directory([*self.origins, *(it.parent for it in named)])
        script_directories = self._script_directories()
        self.script_directories = [it for it in script_directories if not self._has_data(it)]
        self._allowed_directories = [*self.origins, *self.script_directories]
        self.large: set[Path] = set()
        self.files = set(named)
        self._bytes_left = _ALL_BYTES_MAX
        self._names_of_code: set[str] = set()
        self.named_remotely: set[str] = set()
        code.update(it for it in named if it.suffix.lower() in _CODE)
        self.named_locally = self._add_named_by(code)
        for path in self._scripts(script_directories):
            if path not in self.named_locally:
                self._add(path)
        self.files.update([companion for it in self.files for companion in companions_of_environment(it)])
        self.archive = self._pack(archive)

    def large_files_in(self, texts: Iterable[str]) -> set[Path]:
        """Return the large files that these texts name by relative paths."""
        words = {word for text in texts for word in [text, *words_in(text)] if not word.startswith("/")}
        return {absolute(it, self._workdir) for it in words} & self.large

    def could_run(self, path: Path) -> bool:
        """Return whether a new file would be code because of its place, or because a directive names it."""
        return path.name in self._names_of_code or is_within(path, [*self.script_directories, *(it / "profiles" for it in self.origins)])

    def _is_product(self, path: Path) -> bool:
        """Return whether a rule can produce this file or a directory above it, or has done so in an earlier run."""
        if str(path) in self._by_products or str(path.resolve()) in self._by_products:
            return True
        for spelling in {path, path.resolve()}:
            for it in (it for it in [spelling, *spelling.parents] if not self._has_data(it)):
                names = str(it), os.path.relpath(it, self._workdir)
                patterns = [pattern for pattern, is_directory in self._patterns if is_directory or it == spelling]
                if any(pattern.match(name) for name in names for pattern in patterns if os.path.isabs(name) == pattern.pattern.startswith("/")):
                    return True
                if any(self._workflow.persistence.metadata(IOFile(name)) for name in [*names, f"./{names[1]}"]):
                    return True
        return False

    def _has_data(self, directory: Path) -> bool:
        return any(it.is_relative_to(directory) for it in self.origins[:2])

    def _add_named_by(self, code: set[Path]) -> set[Path]:
        """Add the files that remote code names, directly or through further code. Return those that local code names."""
        names = lambda is_local: {name for it in self._workflow.rules if self._workflow.is_local(it) == is_local for name in _names_of(it)}
        local_rules = names(True) - names(False)
        # `workflow.config` may also have what the Snakefile has read from an output.
        pending = [(self._workdir, Passage(words=words_in(repr(self._workflow.config_settings.config))))]
        unused: dict[str, list[tuple[Path, Passage]]] = {}
        used: set[str] = set()
        named_locally: set[Path] = set()

        def read(path: Path) -> None:
            is_python = path in self._snakefiles or path.suffix in (".py", ".smk") or path.name.startswith("Snakefile")
            if is_python or path in code or path.suffix.lower() in _CODE:
                pending.extend((path.parent, it) for it in passages_of(path.read_text("utf-8-sig", "replace"), path.suffix, is_python, local_rules))

        def add(path: Path) -> None:
            if self._add(path):
                read(path)
                # A module may import any other module of its package.
                if path.name == "__init__.py":
                    for it in [*sorted(path.parent.rglob("*.py")), path.parent.parent / path.name]:
                        add(it)
                elif path.suffix == ".py":
                    add(path.with_name("__init__.py"))

        for path in sorted(it for it in code if not self._is_product(it)):
            read(path)
        for path in [*self._modules(), *self._wrappers()]:
            add(path)
        # The list grows while it is read, so the files that matter most come first.
        for directory, passage in pending:
            self._names_of_code.update(map(os.path.basename, passage.code))
            if passage.is_local:
                named_locally.update(self._paths_of(passage.words, directory))
            elif passage.name and passage.name not in used:
                unused.setdefault(passage.name, []).append((directory, passage))
            else:
                used |= passage.identifiers
                pending += [it for name in sorted(passage.identifiers) for it in unused.pop(name, [])]
                for path in filter(os.path.lexists, self._paths_of(passage.words, directory)):
                    self.named_remotely |= with_parents([str(path)])
                    add(path)
        return named_locally

    def _add(self, path: Path) -> bool:
        """Add a file that the workflow does not declare, if it may leave this host. Return whether it is new."""
        if path in self.files or self.base not in path.parents or not os.path.isfile(path) or not os.access(path, os.R_OK):
            return False
        if not is_within(path, self._allowed_directories) or self._is_withheld(path) or self._is_product(path) or _is_key(path):
            return False
        if (size := path.stat().st_size) > min(_FILE_BYTES_MAX, self._bytes_left):
            self.large.add(path)
            return False
        self.files.add(path)
        self._bytes_left -= size
        return True

    def _is_withheld(self, path: Path) -> bool:
        """Return whether the file or a directory between it and the workflow's directories is private or hidden."""
        parts = {part for it in (path, path.resolve()) for part in [it, *it.parents]}
        below = (it for it in parts if not any(is_within(origin, [it]) for origin in self.origins))
        return any(str(it) in self._hidden or is_private(it.stat()) for it in below)

    def _paths_of(self, words: set[str], directory: Path) -> Iterator[Path]:
        """A word may be the end of a path, as in ``{workflow.basedir}/helper.sh``, or the name of a Python module."""
        for word in sorted({it.strip("/") for it in words}):
            yield from (absolute(name, origin) for origin in [directory, *self.origins] for name in (word, f"{word}.py"))

    def _modules(self) -> Iterator[Path]:
        installed = [Path(sys.prefix), Path(sys.base_prefix)]
        for module in list(sys.modules.values()):
            if isinstance(file := getattr(module, "__dict__", {}).get("__file__"), str):
                path = absolute(file, self.origins[0])
                if any(map(path.is_relative_to, self.origins)) and not any(map(path.is_relative_to, installed)):
                    yield path

    def _remote_rules(self) -> Iterator[tuple[object, Path]]:
        """Return each rule that runs on workers, if its Snakefile is on this host, with the directory of this file."""
        rules = (it for it in self._workflow.rules if isinstance(it.basedir, LocalSourceFile) and not self._workflow.is_local(it))
        return ((it, absolute(it.basedir.path, self._workdir)) for it in rules)

    def _files_of_rules(self) -> Iterator[Path]:
        for rule, base in self._remote_rules():
            names = [it for it in (rule.script, rule.notebook, rule.conda_env) if isinstance(it, (str, Path)) and not os.path.isabs(it)]
            yield from filter(os.path.isfile, (absolute(it, base) for it in names))

    def _script_directories(self) -> set[Path]:
        directories = {origin / it for origin in self.origins for it in _STANDARD}
        for rule, base in self._remote_rules():
            directories.update(absolute(it, base).parent for it in (rule.script, rule.notebook) if isinstance(it, (str, Path)))
        return directories | self._wrapper_directories()

    def _wrapper_directories(self) -> set[Path]:
        wrappers = ((it.wrapper, base) for it, base in self._remote_rules() if isinstance(it.wrapper, str) and it.wrapper.startswith("file:"))
        return {absolute(name.removeprefix("file:"), it) for name, base in wrappers for it in (base, self._workdir)}

    def _wrappers(self) -> list[Path]:
        return sorted(it for directory in self._wrapper_directories() for it in directory.glob("wrapper.*"))

    def _scripts(self, directories: set[Path]) -> Iterator[Path]:
        for directory in sorted(directories):
            if self._has_data(directory):
                yield from sorted(it for it in directory.iterdir() if it.suffix.lower() in _CODE)
            else:
                yield from (it for it in _files_in(directory) if not it.name.startswith("."))

    def _pack(self, archive: Path) -> Path:
        with tarfile.open(archive, "w") as packed:
            for path in sorted(self.files):
                member = tarfile.TarInfo(str(path.relative_to(self.base)))
                member.mtime = int(path.lstat().st_mtime)
                if path.is_symlink() and path.resolve() in self.files:
                    member.type, member.linkname = tarfile.SYMTYPE, os.path.relpath(path.resolve(), path.parent)
                    packed.addfile(member)
                else:
                    member.size, member.mode = path.stat().st_size, 0o755 if os.access(path, os.X_OK) else 0o644
                    with path.open("rb") as file:
                        packed.addfile(member, file)
        return archive


def _names_of(rule) -> set[str]:
    """Return the name of a rule, and the name in its Snakefile, which `use rule` and `name` change."""
    return {rule.name, getattr(rule.run_func, "__name__", "").removeprefix("__rule_")}


def companions_of_environment(path: Path) -> list[Path]:
    """Return the files that Snakemake finds by the name of a conda environment. Without them, it would build different software."""
    patterns = [f"{glob.escape(path.stem)}.{it}" for it in ("post-deploy.sh", "*.pin.txt")] if path.suffix in (".yaml", ".yml") else []
    return [it for pattern in patterns for it in path.parent.glob(pattern) if it.is_file()]


def _is_key(path: Path) -> bool:
    with path.open("rb") as file:
        return b"PRIVATE KEY-----" in file.read(_FILE_BYTES_MAX)


def _files_in(path: Path) -> Iterator[Path]:
    """List files recursively. Skip hidden directories, which have the state of programs."""
    if path.is_file():
        yield path
    for directory, children, files in os.walk(path):
        children[:] = sorted(it for it in children if not it.startswith(".") and it != "__pycache__")
        yield from filter(Path.is_file, (Path(directory, it) for it in sorted(files)))
