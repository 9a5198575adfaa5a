"""Starts one cluster for all tests, with `python -m bts up`. `.ci/python` runs these tests against the installed wheel."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import textwrap
import time
from pathlib import Path

import pytest

import bts

ROOT = Path(__file__).parents[3]
# The Rust programs, which `cargo test --workspace` has built.
PROGRAMS = Path(os.environ.get("BTS_PROGRAMS", ROOT / "target/debug"))


@pytest.fixture(scope="session")
def bts_command():
    return [sys.executable, "-m", "bts"]


@pytest.fixture(scope="session")
def config(bts_command, tmp_path_factory):
    with subprocess.Popen([*bts_command, "--json", "up"], stdout=subprocess.PIPE, cwd=tmp_path_factory.mktemp("up")) as up:
        try:
            path = os.environ["BTS_CONFIG"] = json.loads(up.stdout.readline())["config"]
            yield path
        finally:
            up.send_signal(signal.SIGINT)
    assert up.returncode == 0


@pytest.fixture(scope="session")
def client(config):
    with bts.connect(config) as client:
        yield client


@pytest.fixture
def name(request):
    """The name of a space that only this test uses."""
    return request.node.name[-60:]


@pytest.fixture
def space(client, name):
    return client.space(name)


@pytest.fixture
def script(config, tmp_path):
    """Starts a Python script. After the test, kills it and its children."""
    processes = []

    def start(text, *arguments):
        path = tmp_path / f"script{len(processes)}.py"
        path.write_text(textwrap.dedent(text))
        command = [sys.executable, "-u", path, *arguments]
        processes.append(subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=tmp_path, start_new_session=True, preexec_fn=_allow_ctrl_c))
        return processes[-1]

    yield start
    for process in processes:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        process.stdout.close()


def eventually(condition):
    while not (result := condition()):
        time.sleep(0.02)
    return result


def _allow_ctrl_c():
    # A shell ignores SIGINT in background jobs, and their children inherit that.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
