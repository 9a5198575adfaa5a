"""Starts one cluster for all tests, with `bts up`. `.ci/python` runs these tests against the installed wheel."""

import contextlib
import json
import os
import signal
import struct
import subprocess
import sys
import textwrap
import threading
import time
from pathlib import Path

import hypothesis
import pytest
from hypothesis import strategies as st

import bts

ROOT = Path(__file__).parents[3]
# The Rust programs, which `cargo test --workspace` has built.
PROGRAMS = Path(os.environ.get("BTS_PROGRAMS", ROOT / "target/debug"))

# Fields that an encoding may confuse with others.
DIFFICULT = [2**64 - 1, 2**53 + 1, 1.0, -0.0, 2.0**64, -float("nan"), "17", "null", '{"bytes":"00"}', "a\r\n", b"17", b"\xff\r\n"]
FIELDS = st.integers(-(2**63), 2**64 - 1) | st.floats() | st.booleans() | st.text() | st.binary() | st.sampled_from(DIFFICULT)
# Each example makes many requests, so shrinking would be slow.
few_examples = hypothesis.settings(
    max_examples=10,
    derandomize=True,
    deadline=None,
    phases=[hypothesis.Phase.explicit, hypothesis.Phase.generate],
    suppress_health_check=list(hypothesis.HealthCheck),
)


@pytest.fixture(scope="session")
def bts_command():
    return [sys.executable, "-m", "bts"]


@pytest.fixture(scope="session")
def config(tmp_path_factory):
    # The replicas in a wheel for tests are not optimized, so they would need far more CPU time. test_workers.py starts those.
    with subprocess.Popen([PROGRAMS / "bts", "--json", "up"], stdout=subprocess.PIPE, cwd=tmp_path_factory.mktemp("up")) as up:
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
    """Starts a Python script. After the test, kills its process group."""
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


@contextlib.contextmanager
def working(work, *arguments, **settings):
    """Runs a worker in a thread."""
    stopper = bts.Stopper()
    thread = threading.Thread(target=work, args=arguments, kwargs={"stopper": stopper, **settings})
    thread.start()
    try:
        yield
    finally:
        stopper.stop()
        stopper.stop()
        thread.join()


def eventually(condition):
    while not (result := condition()):
        time.sleep(0.02)
    return result


def exact(value):
    """Return a form in which only values with the same types and bits are equal."""
    if isinstance(value, float):
        return type(value), struct.pack(">d", value)
    if isinstance(value, (list, tuple, set, dict)):
        parts = [exact(it) for it in (value.items() if isinstance(value, dict) else value)]
        return type(value), sorted(parts, key=repr) if isinstance(value, set) else parts
    return type(value), value


def _allow_ctrl_c():
    # A shell ignores SIGINT in background jobs, and their children inherit that.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
