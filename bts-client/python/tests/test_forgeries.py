"""Reads a forged success and a forged failure in every way. The command, HTTP and the console are Rust programs.

The named worker opens the task, a stranger writes the outcome, and the worker restores the access list.
"""

import contextlib
import json
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from conftest import PROGRAMS, eventually, working
from test_serve import TOKEN, Server

import bts

TASK = ["task", *[...] * 15]
FORGED = "forged"


@pytest.fixture(params=["done", "failed"])
def forge(request, config, name):
    """Returns the function that forges the outcome of the only task."""

    def with_outcome(task):
        record = json.loads(task[13])
        record["status"] = "done" if request.param == "done" else {"failed": "attempts"}
        record["history"] = {"errors": [FORGED], "report": FORGED, "worker": "producer@host"}
        return [*task[:4], request.param, "finished", *task[6:11], FORGED, task[12], json.dumps(record), *task[14:]]

    def forge(keeps_list=True):
        with bts.connect(Path(config).with_name("producer.toml")) as named, bts.connect(Path(config).with_name("worker-1.toml")) as stranger:
            takers = [named.space(name, takers="all").swap(TASK, list).author_key, stranger.space(name).swap(TASK, with_outcome).author_key]
            if keeps_list:
                named.space(name, takers=sorted(takers)).swap(TASK, list)

    return forge


def read_in_python(queue):
    task = queue.task("t")
    for read in task.result, task.info, lambda: list(task.logs()), lambda: queue.push(1, after=["t"]).result(timeout=1):
        try:
            yield read()
        except bts.Error as error:
            yield error, getattr(error, "errors", None)
    yield list(queue.results()), list(queue.tasks("done")), list(queue.tasks("failed"))


def read_in_shell(name, directory):
    for command in ["wait q t", "wait q t --results r", "results q", "show q t", "logs q t", "ls q", "ls q --state done", "ls q --state failed"]:
        ended = subprocess.run([PROGRAMS / "bts", "--space", name, "tasks", *command.split()], cwd=directory, capture_output=True, text=True)
        yield ended.stdout + ended.stderr
    yield [it.read_text() for it in directory.rglob("*") if it.is_file()]


def read_by_http(config, name):
    queue = f"spaces/{name}/queues/q"
    with Server([PROGRAMS / "bts"], config, TOKEN, "--grace", "0") as server:
        yield server.call(f"{queue}/tasks/t/wait"), server.call(f"{queue}/tasks/t", "GET")
        yield [server.call(f"{queue}/list", state=state) for state in ("done", "failed")]
        yield server.start(f"{queue}/results").communicate()[0]


def read_in_console(name):
    with subprocess.Popen([PROGRAMS / "bts", "console"], stdout=subprocess.PIPE, text=True) as console, contextlib.ExitStack() as stack:
        stack.callback(console.kill)
        port, query = console.stdout.readline().strip().rsplit(":", 1)[1].split("/")
        for path in "task", "queue", "tasks", "previews", "download":
            try:
                answer = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://127.0.0.1:{port}/{path}{query}&space={name}&queue=q&id=t")
            except urllib.error.HTTPError as error:
                answer = error
            with answer:
                yield answer.read()


@pytest.fixture
def name(request):
    return "forgeries-" + "".join(filter(str.isalnum, request.node.name))[-40:]


@pytest.mark.parametrize("workers", [["producer"], None])
def test_no_reader_believes_a_stranger(config, space, name, forge, tmp_path, workers):
    space.queue("q", workers=workers, readers="all").push("input", id="t")
    forge(keeps_list=bool(workers))
    readers = read_in_python(space.queue("q")), read_in_shell(name, tmp_path), read_by_http(config, name), read_in_console(name)
    for reader in readers:
        # The task without names shows that each reader would otherwise report the forgery.
        assert (FORGED in repr(list(reader))) == (workers is None)


def test_no_follower_believes_a_stranger(space, forge):
    queue = space.queue("q", workers=["producer"], readers="all")
    queue.push("input", id="t")
    with queue.results(follow=True) as followed:
        forge()
        queue.push("genuine")
        queue.work(str, until_empty=True)
        assert next(followed).result() == "genuine"


def test_map_believes_no_stranger(space, forge):
    with space.queue("q", workers=["producer"], readers="all").map(["input"], job="night", return_exceptions=True) as results:
        eventually(lambda: space.rdp(*TASK))
        forge()
        with working(space.queue("q").work, str):
            assert FORGED not in repr(next(results))
