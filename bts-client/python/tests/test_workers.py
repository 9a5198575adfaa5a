"""Workers with child processes: signals, crashes and restarts."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from conftest import eventually, working

import bts

WORKER = """
    import asyncio, bts, ctypes, json, logging, multiprocessing, os, signal, subprocess, sys, time

    tasks = bts.Tasks("q", space=sys.argv[1], command="1")

    @tasks.register
    def act(what):
        if what == "fork and exit":
            if not os.fork():
                time.sleep(1000)
            os._exit(7)
        if what == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
        if what == "print":
            print("from print")
            logging.warning("from logging")
            subprocess.run("echo from a program >/dev/stderr", shell=True)
            libc = ctypes.CDLL(None)
            libc.fdopen.restype = ctypes.c_void_p
            return libc.fputs(b"from C, without a line feed", ctypes.c_void_p(libc.fdopen(1, b"w")))
        if what == "abort":
            os.write(2, b"last words")
            os.abort()
        if what == "pid":
            return os.getpid()
        if what == "save on SIGTERM":
            received = []
            signal.signal(signal.SIGTERM, lambda *_: received.append(1))
            print(os.getpid())
            while not received:
                time.sleep(0.01)
            return "partial"
        if what == "wait for file":
            print("started")
            while not os.path.exists("file"):
                time.sleep(0.01)
            return "finished"
        return hang_async() if what == "hang async" else hang(what == "hang in C")

    def start_stubborn_program():
        program = subprocess.Popen(["sh", "-c", "trap '' TERM; echo; exec sleep 1000"], stdout=subprocess.PIPE, start_new_session=True)
        program.stdout.readline()
        os.write(1, f"{os.getpid()} {program.pid}\\n".encode())

    def hang(holds_gil):
        try:
            start_stubborn_program()
            while holds_gil:
                signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
                ctypes.PyDLL(None).sleep(1000)
            time.sleep(1000)
        finally:
            print("finally")

    async def hang_async():
        try:
            start_stubborn_program()
            await asyncio.sleep(1000)
        finally:
            print("finally")

    if __name__ == "__mp_main__" and os.path.exists("broken"):
        os._exit(3)
    if __name__ == "__main__":
        logging.getLogger("bts").addHandler(logging.FileHandler("log"))
        logging.getLogger("bts").propagate = False
        try:
            print(*tasks.work(mp_context=multiprocessing.get_context(sys.argv[2]), **json.loads(sys.argv[3])))
        except (KeyboardInterrupt, bts.Error) as error:
            print(repr(error))
        assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
"""


def act(what): ...


@pytest.fixture
def push(client, name):
    tasks = bts.Tasks("q", attempts=1, space=name)
    tasks.register(act)
    return lambda what, **options: tasks.options(**options).push(client, act, what)


@pytest.fixture
def start(name, script):
    return lambda method="fork", **settings: script(WORKER, name, method, json.dumps({"processes": 1, **settings}))


def have_ended(*pids):
    def has_ended(pid):
        try:
            return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] == "Z"
        except (FileNotFoundError, ProcessLookupError):
            return True

    return eventually(lambda: all(map(has_ended, pids)))


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_death_of_a_child_fails_only_its_own_task(method, client, name, push, start):
    exited, killed, healthy = push("fork and exit"), push("kill", attempts=2, backoff=0), push("pid")
    hostile = client.space(name).queue("q", attempts=1).push(b"\x80\x04.")
    worker = start(method, processes=2, until_empty=True)
    assert worker.communicate()[0] == "1 4 0\n"
    assert healthy.result() != worker.pid and hostile.info().state == "failed"
    errors = exited.info().errors + killed.info().errors
    assert all(end in error for end, error in zip(["exited with code 7", "SIGKILL", "SIGKILL"], errors, strict=True)), errors


def log_of(handle):
    return "".join(part.text for part in handle.logs(follow=True))


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_what_a_task_prints_is_in_its_own_log(method, push, start):
    printing, silent, crashing = push("print"), push("pid"), push("abort")
    printed = start(method, until_empty=True).communicate()[0]
    assert "from print\nfrom C" in printed
    assert all(f"from {source}" in log_of(printing) for source in ["print", "logging", "a program", "C"])
    assert (log_of(silent), log_of(crashing)) == ("", "last words")


def test_threads_print_into_their_own_logs(space):
    queue, barrier, streams = space.queue("q"), threading.Barrier(2), (sys.stdout, sys.stderr)
    handles = queue.push_all(["one", "two"])

    def speak(word):
        barrier.wait()
        print(word)
        print(word.upper(), file=sys.stderr)

    queue.work(speak, slots=2, until_empty=True)
    assert [log_of(handle) for handle in handles] == ["one\nONE\n", "two\nTWO\n"]
    assert (sys.stdout, sys.stderr) == streams


def test_logging_has_the_decisions_of_a_worker(space, caplog):
    queue = space.queue("q")
    handle = queue.push(1)
    assert "has no worker" in queue.pending_reasons()[0] and handle.pending_reasons() == queue.pending_reasons()
    with caplog.at_level("DEBUG", "bts"):
        queue.work(abs, until_empty=True)
    assert "because" in caplog.text and not handle.pending_reasons()


def test_death_of_an_idle_child_costs_no_attempt(push, start):
    start()
    os.kill(first := push("pid").result(), signal.SIGKILL)
    assert push("pid").result() != first


def test_children_that_cannot_start_cost_no_attempt(push, start, tmp_path):
    (tmp_path / "broken").touch()
    handle = push("pid")
    assert "cannot start: the last one exited with code 3" in start("spawn").communicate()[0]
    assert (handle.info().state, handle.info().attempts) == ("waiting", 0)


def test_children_are_replaced_after_a_number_of_calls(client, name, start):
    tasks = bts.Tasks("q", attempts=1, space=name, command="1")
    start(max_tasks_per_child=3)
    pids = list(tasks.map(client, tasks.register(act), ["pid"] * 12))
    assert [pids.count(it) for it in set(pids)] == [3] * 4


UNREAD = """
    import bts, contextlib, os, sys

    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writer, b"x")
    os.set_blocking(writer, True)
    tasks = bts.Tasks("q", space=sys.argv[1])

    @tasks.register
    def act(what):
        print(what * 100_000)
        print(what * 100_000, file=sys.stderr)
        return what

    if __name__ == "__main__":
        os.dup2(writer, 1)
        os.dup2(writer, 2)
        tasks.work(processes=int(sys.argv[2]))
"""


@pytest.mark.parametrize("processes", ["0", "1"])
def test_full_pipe_changes_no_outcome(processes, name, push, script):
    worker = script(UNREAD, name, processes)
    assert [push(what).result() for what in "ab"] == ["a", "b"]
    worker.terminate()
    assert worker.wait() == 0


def test_first_signal_lets_the_task_finish(push, start, tmp_path):
    running, worker = push("wait for file"), start()
    assert worker.stdout.readline() == "started\n"
    later = push("pid")
    os.killpg(worker.pid, signal.SIGTERM)
    eventually(lambda: "stopping" in (tmp_path / "log").read_text())
    (tmp_path / "file").touch()
    assert worker.communicate()[0] == "1 0 0\n" and worker.returncode == 0
    assert (running.result(), later.info().state) == ("finished", "waiting")


def test_function_that_is_signalled_with_its_worker_delivers_no_result(push, start, tmp_path):
    running, worker = push("save on SIGTERM"), start()
    child = worker.stdout.readline().strip()
    worker.terminate()
    eventually(lambda: "stopping" in (tmp_path / "log").read_text())
    children = {it for thread in Path(f"/proc/{worker.pid}/task").iterdir() for it in (thread / "children").read_text().split()}
    for it in *(children - {child}), child:
        os.kill(int(it), signal.SIGTERM)
    worker.communicate()
    assert (running.info().state, running.info().attempts) == ("waiting", 0)


@pytest.mark.parametrize(
    "what, signals, grace, printed",
    [
        ("hang", [signal.SIGTERM], 0, "0 0 0"),
        ("hang", [signal.SIGUSR2], 0, "0 0 0"),
        ("hang async", [signal.SIGTERM, signal.SIGINT], 1000, "KeyboardInterrupt()"),
    ],
)
def test_stopped_worker_returns_its_task_without_an_attempt(what, signals, grace, printed, push, start):
    handle, worker = push(what), start(grace=grace)
    pids = worker.stdout.readline().split()
    for number in signals:
        os.killpg(worker.pid, number)
    assert worker.communicate()[0] == f"finally\n{printed}\n" and have_ended(*pids)
    info = handle.info()
    assert (info.state, info.attempts, info.lost_claims) == ("waiting", 0, 0)


@pytest.mark.parametrize("what", ["hang", "hang in C"])
def test_cancelling_ends_the_child_with_its_children_and_frees_the_slot(what, push, start):
    handle, worker = push(what), start(claim_ttl=2)
    pids = worker.stdout.readline().split()
    assert handle.cancel() and push("pid").result() and have_ended(*pids)


def test_time_limit_fails_the_attempt_and_frees_the_slot(push, start):
    start()
    with pytest.raises(bts.TaskError, match="time limit"):
        push("hang", time_limit=0.2).result()
    assert push("pid").result()


def test_children_end_with_a_killed_worker(push, start):
    push("hang"), push("hang in C")
    worker = start(processes=2)
    pids = [pid for _ in range(2) for pid in worker.stdout.readline().split()]
    worker.kill()
    assert len(pids) == 4 and have_ended(*pids)


def test_outdated_worker_leaves_tasks_to_others(client, name):
    old, new = bts.Tasks("q", space=name), bts.Tasks("q", attempts=1, space=name)
    old.register(abs), new.register(abs), new.register(pow)
    handles = new.push_all(client, pow, [(n, 2) for n in range(5)])
    with working(old.work, processes=0):
        assert new.push(client, abs, -1).result() == 1
        eventually(lambda: "'pow' is not registered" in handles[0].info().report)
        with working(new.work, processes=0):
            assert [it.result() for it in handles] == [0, 1, 4, 9, 16]


def test_worker_waits_for_a_cluster_that_is_not_up(bts_command, caplog, tmp_path):
    @contextlib.contextmanager
    def up():
        with subprocess.Popen([*bts_command, "--json", "up"], stdout=subprocess.PIPE, cwd=tmp_path) as cluster:
            try:
                yield json.loads(cluster.stdout.readline())["config"]
            finally:
                cluster.send_signal(signal.SIGINT)

    with up() as config:
        tasks = bts.Tasks("q")
        tasks.register(abs)
    with contextlib.ExitStack() as later, working(tasks.work, config, 1):
        eventually(lambda: "waiting for the cluster" in caplog.text)
        later.enter_context(up())
        with bts.connect(config) as client:
            assert tasks.push(client, abs, -2).result() == 2


def test_worker_knows_a_name_that_its_cluster_file_lacks(bts_command, tmp_path):
    def run(*arguments):
        return subprocess.run([*bts_command, *arguments], check=True, capture_output=True, text=True)

    with subprocess.Popen([*bts_command, "--json", "up"], stdout=subprocess.PIPE, cwd=tmp_path) as cluster:
        try:
            operator = Path(json.loads(cluster.stdout.readline())["config"])
            invitation = run("--config", operator, "cluster", "invite").stdout.strip()
            join = [*bts_command, "--timeout", "0.1", "cluster", "join", invitation, "--name", "carol", "--dir", tmp_path / "carol"]
            code = subprocess.run(join, capture_output=True, text=True).stdout.strip()
            run("--config", operator, "cluster", "change", "--add", code)
            # This client has never connected, so it remembers no change.
            config = tmp_path / "carol" / "client.toml"
            assert bts.Tasks("q", trust=["carol"]).work(config, 0, until_empty=True).finished == 0
        finally:
            cluster.send_signal(signal.SIGINT)


def test_worker_does_not_wait_for_a_cluster_that_refuses_it(bts_command, config, tmp_path):
    with subprocess.Popen([*bts_command, "--json", "up"], stdout=subprocess.PIPE, cwd=tmp_path) as other:
        stranger = Path(json.loads(other.stdout.readline())["config"])
        other.send_signal(signal.SIGINT)
    stranger.with_name("cluster.toml").write_bytes(Path(config).with_name("cluster.toml").read_bytes())
    with pytest.raises(bts.RefusedError):
        bts.Tasks("q").work(stranger, 0)


def test_program_can_exit_while_a_daemon_thread_works(name, script):
    process = script("""
        import bts, sys, threading
        tasks = bts.Tasks("q", space=sys.argv[1])
        tasks.register(abs)
        if __name__ == "__main__":
            threading.Thread(target=tasks.work, daemon=True).start()
            print(tasks.push(bts.connect(), abs, -1).result())
    """, name)
    assert process.communicate()[0] == "1\n"
