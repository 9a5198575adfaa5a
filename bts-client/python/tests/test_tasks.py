"""Queues, handles, `map`, and programs in Rust."""

import asyncio
import itertools
import json
import re
import signal
import subprocess
import sys
import textwrap
import threading
import time

import pytest
from conftest import PROGRAMS, eventually, working

import bts


def echo(*args, **kwargs):
    return args, kwargs


def lookup(key):
    return {"known": 1}[key]


async def fetch(key):
    await asyncio.sleep(0)
    return lookup(key)


@pytest.fixture
def tasks(name):
    tasks = bts.Tasks("q", backoff=0, space=name)
    for function in echo, lookup, fetch, divmod:
        tasks.register(function)
    return tasks


def test_trust_alone_accepts_no_result(client, space, name):
    with pytest.raises(bts.MalformedError, match="`workers`"):
        space.queue("q", trust=["worker-1"]).push("2+2")
    tasks = bts.Tasks("q", space=name, trust=["worker-1"])
    with pytest.raises(bts.MalformedError, match="`workers`"):
        tasks.push(client, tasks.register(abs), -1)
    with pytest.raises(TypeError, match="expected a list"):
        space.queue("q", workers="worker-1")
    assert space.queues() == []
    assert space.queue("q", trust=[], workers=["worker-1"]).push("2+2").info().workers
    assert space.queue("q", trust=[], workers="any").push("2+2").info().workers is None


def test_handle_belongs_to_its_push(space):
    queue = space.queue("q", trust=[], workers="any")
    queue.push("old", id="a")
    queue.work(str.upper, until_empty=True)
    template = "task", *[...] * 15
    old = tuple(space.rd(*template))
    queue.clear()
    handle = queue.push("new", id="a")
    space.swap(template, lambda _: old)
    for call in handle.result, handle.info, lambda: queue.push("next", after=[handle]):
        with pytest.raises(bts.TaskGoneError):
            call()


def test_handle_shows_cancels_retries_and_removes_its_task(space):
    queue = space.queue("hashes", attempts=1)
    handle = queue.push(b"x", id="a", priority="high")
    assert handle.is_new and not queue.push(b"x", id="a").is_new
    info = handle.info()
    assert (info.id, info.task, info.state, info.priority, info.submitter) == ("a", b"x", "waiting", "high", "alice")
    with pytest.raises(bts.UnfinishedError) as unfinished:
        handle.result(timeout=0)
    assert isinstance(unfinished.value, TimeoutError) and not handle.remove()
    assert handle.cancel() and not handle.cancel()
    with pytest.raises(bts.TaskError, match="cancelled") as failed:
        handle.result()
    assert failed.value.reason == "cancelled" and [it.id for it in queue.tasks("cancelled")] == ["a"]
    assert queue.retry_failed() == 0
    assert handle.retry() and queue.work(lambda _: [], until_empty=True) == (0, 1, 0)
    assert "cannot be stored" in handle.info().errors[0]
    assert queue.retry_failed() == 1 and queue.work(len, until_empty=True) == (1, 0, 0)
    assert handle.result() == queue.task("a").result() == 1 and handle.info().duration >= 0
    with pytest.raises(bts.TaskGoneError, match='did you mean "hashes"'):
        space.queue("hashs").task("a").result()
    assert space.queue("hashs").hint() and handle.remove()
    with pytest.raises(bts.TaskGoneError):
        handle.result()
    for wrong in lambda: queue.push(1, id="a b"), lambda: queue.push(1, priority="top"), lambda: queue.tasks("finished"):
        with pytest.raises(ValueError):
            wrong()


def test_each_client_gets_its_own_result(client, config, tasks):
    with bts.connect(config) as second:
        ann, bob = tasks.push(client, echo, "ann"), tasks.push(second, echo, "bob")
        with tasks.results(client, follow=True) as followed:
            tasks.work(processes=0, until_empty=True)
            assert {it.id for it in itertools.islice(followed, 2)} == {ann.id, bob.id}
        assert (bob.result(), ann.result(), tasks.task(second, ann.id).result()) == ((("bob",), {}), (("ann",), {}), (("ann",), {}))
        for reader in client, second:
            assert sorted(it.task["args"] for it in tasks.results(reader)) == [["ann"], ["bob"]]


def test_options_do_not_collide_with_keywords(client, space, tasks):
    handle = tasks.options(id="mine", priority="low").push(client, echo, id=1, priority=2, client=3, function=4)
    unkept = tasks.options(keep_results=0).push(client, echo)
    failing = tasks.options(attempts=2).push(client, lookup, "user")
    tasks.work(processes=0, until_empty=True)
    assert (handle.id, handle.info().priority) == ("mine", "low")
    assert handle.result() == ((), {"id": 1, "priority": 2, "client": 3, "function": 4})
    assert failing.info().attempts == 2
    with pytest.raises(bts.TaskGoneError):
        unkept.result()
    delayed, waiting = tasks.options(delay=1000).push(client, echo), tasks.options(backoff=1000).push(client, lookup, "user")
    with working(tasks.work, processes=0):
        eventually(lambda: waiting.info().state == "scheduled")
        eventually(lambda: any((it.queue, it.slots, it.failed) == ("q", 1, 1) for it in space.workers()))
    assert delayed.info().due > time.time() + 500 < waiting.info().due
    assert [it._replace(workers=0) for it in space.queues()] == [("q", 0, 0, 2, 0, 0, 1, 1, 0, {})]
    assert tasks.queue(client).clear() == 4


def test_async_functions_run_and_errors_have_tracebacks(client, tasks):
    once = tasks.options(attempts=1)
    fetched, *failing = once.push(client, fetch, "known"), once.push(client, fetch, "user"), once.push(client, lookup, "user")
    tasks.work(processes=0, until_empty=True)
    assert fetched.result() == 1
    for handle in failing:
        with pytest.raises(bts.TaskError, match=r"(?s)Traceback.*line \d+, in lookup.*KeyError: 'user'$") as failed:
            handle.result()
        assert "_child.py" not in str(failed.value)


def test_tasks_run_by_priority_and_then_by_age(space):
    queue, order = space.queue("q"), []
    for number, priority in enumerate(["low", "normal", "high", "normal", "high"]):
        queue.push(number, priority=priority)
    assert [it.task for it in queue.tasks("waiting")] == [2, 4, 1, 3, 0]
    queue.work(order.append, slots=1, until_empty=True)
    assert [set(order[:2]), set(order[2:4]), order[4:]] == [{2, 4}, {1, 3}, [0]]


def test_task_waits_for_many_others(space):
    """The ids do not fit into the task's tuple."""
    queue, order = space.queue("q"), []
    parts = queue.push_all(range(20), priority="low")
    total = queue.push("sum", priority="high", after=[*parts * 10, parts[0].id])
    assert total.info().state == "blocked"
    queue.work(order.append, slots=4, until_empty=True)
    assert order[20:] == ["sum"]


def test_ephemeral_tasks_end_with_their_queue(space):
    queue = space.queue("q")
    ephemeral = queue.ephemeral()
    ephemeral.push(1)
    assert queue.info().waiting == 1
    del ephemeral
    eventually(lambda: not queue.info().waiting)


def test_map_gives_each_input_its_own_result_in_order(client, tasks):
    # The first 32 inputs travel alone, and the later ones in batches.
    divisors = [n % 50 for n in range(1, 70)]
    with working(tasks.work, processes=2):
        results = list(tasks.map(client, divmod, itertools.count(), divisors, return_exceptions=True))
        assert [type(it) if not n else it for it, n in zip(results, divisors, strict=True)] == [
            divmod(index, n) if n else bts.TaskError for index, n in enumerate(divisors)
        ]
        assert "ZeroDivisionError" in str(results[49]) and len(results[49].errors) == 3
        looked_up = tasks.map(client, lookup, ["user", "known", object(), "known"])
        with pytest.raises(bts.TaskError, match="input 0 failed"):
            next(looked_up)
        assert next(looked_up) == 1
        with pytest.raises(TypeError, match="no pickles"):
            next(looked_up)
        assert list(looked_up) == list(tasks.map(client, echo, [])) == []
    assert not list(tasks.queue(client).tasks())
    with pytest.raises(TypeError, match="cannot use priority"):
        tasks.options(priority="high").map(client, echo, [1])


def test_map_is_lazy_and_removes_its_tasks_when_closed(space):
    queue, never = space.queue("q"), threading.Event()
    with working(queue.work, lambda it: it if it < 3 else never.wait(), slots=4):
        with queue.map(itertools.count()) as results:
            assert list(itertools.islice(results, 3)) == [0, 1, 2]
        assert list(results) == []
        # A push that was under way ends with the heartbeat.
        eventually(lambda: not list(queue.tasks()))
    never.set()
    with pytest.raises(TypeError, match="exactly"):
        next(queue.map([None]))


def test_job_outlives_its_submitter_and_runs_no_input_again(name, script, space):
    script("import bts, os, sys; bts.connect().space(sys.argv[1]).queue('q').map(range(5), job='night'); os._exit(0)", name).wait()
    queue, ran = space.queue("q"), []
    queue.work(lambda it: ran.append(it) or -it, until_empty=True)
    assert queue.info().jobs["night"]["done"] == 5
    assert list(queue.map(range(5), job="night", resume=True)) == [0, -1, -2, -3, -4] and sorted(ran) == [0, 1, 2, 3, 4]
    assert list(queue.map([4, 2], job="night", resume=True)) == [-4, -2]
    assert queue.remove_job("night") == 5 and not queue.info().jobs


def test_map_and_resume_compare_the_function_and_its_helpers(client, name, tmp_path):
    def load(factor):
        path = tmp_path / f"scale{factor}.py"
        path.write_text(f"def scale(n):\n    return n * factor()\n\n\ndef factor():\n    return {factor}\n")
        scope, tasks = {}, bts.Tasks("q", space=name)
        exec(compile(path.read_text(), path, "exec"), scope)
        return tasks, tasks.register(scope["scale"])

    (old, old_scale), (new, new_scale) = load(100), load(1)
    with working(old.work, processes=0):
        assert list(old.map(client, old_scale, [1], job="night")) == [100]
        with pytest.raises(bts.MalformedError, match="the program changed"):
            new.map(client, new_scale, [1, 2], job="night", resume=True)
        with new.map(client, new_scale, [1, 2], job="night", resume=True, keep_done=True):
            eventually(lambda: "another version" in str(new.queue(client).pending_reasons()))


@pytest.mark.parametrize("edited", ["LIMIT", "DEFAULT", "ATTRIBUTE", "HELPER", "RATE", "OFFSET", "UNUSED", "nothing"])
def test_version_of_a_function_covers_the_definitions_that_it_names(tmp_path, edited):
    files = {
        "main": """
            import os, bts._sources, helpers
            from settings import RATE as rate
            if True:
                LIMIT, PROCESS = <LIMIT>, os.getpid()
            DEFAULT = <DEFAULT>
            UNUSED = <UNUSED>
            class Model:
                size = <ATTRIBUTE>
            def run(n, m=DEFAULT):
                return LIMIT, PROCESS, Model(), helpers.help(), rate
            print(bts._sources.source_of(run))""",
        "helpers": "import settings\ndef help():\n    return <HELPER> + settings.OFFSET",
        "settings": "RATE = <RATE>\nOFFSET = <OFFSET>",
    }

    def version(edited):
        for module, text in files.items():
            (tmp_path / f"{module}.py").write_text(re.sub("<[A-Z]+>", "1", textwrap.dedent(text).replace(f"<{edited}>", "2")))
        return subprocess.check_output([sys.executable, "-B", tmp_path / "main.py"])

    assert (version("nothing") == version(edited)) == (edited in ("UNUSED", "nothing"))


def test_function_gives_up_or_chooses_the_time_of_its_retry(space):
    def work(task):
        raise bts.GiveUp("no such file") if task == "never" else bts.RetryAfter(3600, "rate limit")

    queue = space.queue("q", backoff=0)
    never, later = queue.push_all(["never", "later"])
    queue.work(work, idle_timeout=2)
    assert (never.info().reason, never.info().attempts) == ("gave_up", 1)
    assert later.info().state == "scheduled" and later.info().due > time.time() + 3000


def test_errors_escape_the_text_of_workers(space):
    def fail(text):
        raise bts.GiveUp(text)

    queue = space.queue("q")
    handle = queue.push("\x1b[2J\u202e")
    queue.work(fail, until_empty=True)
    with pytest.raises(bts.TaskError, match=r"\\u\{1b\}\[2J\\u\{202e\}") as raised:
        handle.result()
    assert "\x1b[2J\u202e" in raised.value.errors[-1]


def test_running_tasks_have_different_slots(space):
    queue, barrier = space.queue("q"), threading.Barrier(3)
    handles = queue.push_all(range(3))
    queue.work(lambda _: (barrier.wait(), bts.current_attempt().slot)[1], slots=3, until_empty=True)
    assert sorted(it.result() for it in handles) == [0, 1, 2]


def test_thread_keeps_its_slot_until_it_returns(space):
    queue, started, go = space.queue("q", attempts=1), [], threading.Event()
    first = queue.push("first", priority="high")
    second = queue.push("second")
    with working(queue.work, lambda it: (started.append((it, go.is_set())), go.wait())[1], slots=1, claim_ttl=1):
        eventually(lambda: started)
        assert first.cancel()
        # The worker notices the cancellation within a quarter of a second.
        with pytest.raises(bts.UnfinishedError):
            second.result(timeout=2)
        go.set()
        second.result()
    assert started[-1] == ("second", True)


def test_interrupted_map_leaves_nothing(name, script, space):
    process = script("import bts, sys; list(bts.connect().space(sys.argv[1]).queue('q').map(range(10)))", name)
    eventually(lambda: space.queue("q").info().waiting == 10)
    process.send_signal(signal.SIGINT)
    assert process.wait() == -signal.SIGINT and not list(space.queue("q").tasks())


def test_rust_and_python_share_tuples(space, name):
    def rust(*arguments):
        return subprocess.check_output([PROGRAMS / "bts", "--space", name, *arguments], text=True)

    space.out("é", -1, 0.5, True, b"\xff")
    assert rust("in", "(string, int, float, bool, bytes)") == '("é", -1, 0.5, true, x"ff")\n'
    rust("out", '("é", -1, 0.5, true, x"ff")')
    assert space.take(str, int, float, bool, bytes) == ("é", -1, 0.5, True, b"\xff")


def test_rust_and_python_share_tasks(client):
    """`factors` is one of the Rust examples."""
    queue = client.space().queue("factors")
    with working(queue.work, lambda task: json.dumps({"primes": [2, json.loads(task)["number"] // 2]})):
        assert subprocess.check_output([PROGRAMS / "factors", "6"], text=True) == "6: [2, 3]\n"
    with subprocess.Popen([PROGRAMS / "factors"]) as worker:
        try:
            assert json.loads(queue.push(json.dumps({"number": 91})).result()) == {"primes": [7, 13]}
        finally:
            worker.kill()
