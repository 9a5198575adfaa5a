"""Types, documentation and notebooks."""

import inspect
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


def test_help_describes_everything():
    for module in (bts, bts.aio):
        for item in filter(inspect.isclass, (getattr(module, name) for name in module.__all__)):
            methods = [it for name, it in vars(item).items() if not name.startswith("_") and inspect.isfunction(it)]
            assert all(it.__doc__ for it in [item, *methods]), item
    assert not re.search("async|await", pydoc.render_doc(bts.Space))


def test_programs_of_the_guide_run(script):
    programs = re.findall(r"```python\n(.*?)```\n\nprints `(.*?)`", (ROOT / "docs/guide/python.md").read_text(), re.DOTALL)
    assert len(programs) == 6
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
