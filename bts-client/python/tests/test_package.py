"""Types, documentation and notebooks."""

import ast
import inspect
import os
import pydoc
import re
import runpy
import subprocess
import sys
from pathlib import Path

from conftest import ROOT

import bts
import bts.aio


def test_blocking_client_is_generated_from_the_asyncio_one():
    generate = runpy.run_path(ROOT / "bts-client/python/generate.py")
    assert Path(bts._blocking.__file__).read_text() == generate["blocking"](), "run generate.py"


def test_stubs_match_the_native_module_and_types_are_consistent(tmp_path):
    subprocess.run([sys.executable, "-m", "mypy.stubtest", "bts._native"], check=True, cwd=tmp_path)
    subprocess.run([sys.executable, "-m", "mypy", "--strict", "-p", "bts"], check=True, cwd=tmp_path)


def test_installed_command_does_not_import_the_package():
    command = [sys.executable, "-X", "importtime", Path(sys.executable).with_name("bts"), "--version"]
    done = subprocess.run(command, check=True, capture_output=True, text=True)
    assert done.stdout.startswith("bts ") and not re.search(r"\| +(bts|asyncio|signal)$", done.stderr, re.MULTILINE)


def test_help_describes_everything():
    for module in (bts, bts.aio):
        for item in filter(inspect.isclass, (getattr(module, name) for name in module.__all__)):
            methods = [it for name, it in vars(item).items() if not name.startswith("_") and inspect.isfunction(it)]
            assert all(it.__doc__ for it in [item, *methods]), item
    assert not re.search("async|await", pydoc.render_doc(bts.Space))


def test_public_coroutines_say_what_they_raise():
    module = ast.parse((ROOT / "bts-client/python/bts/aio.py").read_text())
    scopes = {"": module} | {f"{it.name}.": it for it in module.body if isinstance(it, ast.ClassDef) and not it.name.startswith("_")}
    lacking = [
        prefix + it.name
        for prefix, scope in scopes.items()
        for it in scope.body
        if isinstance(it, ast.AsyncFunctionDef) and not it.name.startswith("_")
        if not re.search(r"^Raises:\n    \S", ast.get_docstring(it) or "", re.MULTILINE)
    ]
    # `Stream.close` cannot fail.
    assert lacking == ["Stream.close"], "add a `Raises:` section to the docstring"


def test_programs_of_the_guide_run(script):
    programs = re.findall(r"```python\n(.*?)```\n\nprints `(.*?)`", (ROOT / "docs/guide/python.md").read_text(), re.DOTALL)
    assert len(programs) == 8
    for program, printed in programs:
        assert script(program).communicate()[0] == printed + "\n"


def test_notebook(config):
    import nbclient
    import nbformat

    cells = [
        "import bts, bts.aio\nspace = bts.connect().space('notebook')\nspace.out('cell', 1)",
        "client = await bts.aio.connect()\nassert await client.space('notebook').take('cell', int) == ('cell', 1)",
        "def square(n): return n * n\nwith bts.Executor(1) as executor:\n    assert executor.submit(square, 3).result() == 9",
    ]
    notebook = nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(it) for it in cells])
    nbclient.NotebookClient(notebook, kernel_name="python3").execute()


def test_programs_inherit_nothing_from_python(config, name, tmp_path):
    (tmp_path / "bts.py").write_text("open('imported', 'w')")
    # The C library reserves the signals from 32 on.
    probe = "echo ${LC_CTYPE-unset}; grep SigIgn /proc/self/status | tail -c 8"
    options = {"env": {"PATH": os.environ["PATH"], "BTS_CONFIG": config}, "cwd": tmp_path, "text": True, "stdout": subprocess.PIPE}
    command = [Path(sys.executable).with_name("bts"), "--space", name, "lock", "run", "a", "--", "sh", "-c"]
    assert subprocess.run([*command, probe], **options).stdout == subprocess.run(["sh", "-c", probe], **options).stdout
    # The watchdog starts a further `bts`, which kills the program and thus closes the pipe.
    subprocess.run([*command, "kill -9 $PPID; exec sleep 600"], **options)
    assert not (tmp_path / "imported").exists()
