"""The blocking client."""

import asyncio
import concurrent.futures
import multiprocessing
import signal
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
from conftest import eventually

import bts


def test_tuples_keep_their_values_types_and_author(space):
    fields = ("täsk", -(2**63), 2**64 - 1, 0.5, True, b"\x00\xff", "")
    space.out(*fields)
    assert space.rdp(str, int, ..., float, int, bytes, str) is None, "a bool is no int"
    found = space.rd("täsk", int, ..., float, bool, bytes, "")
    assert found == fields and list(map(type, found)) == list(map(type, fields))
    assert found.author == "alice" and len(found.author_key) == 64
    assert space.take(*fields) == fields and space.inp(*fields) is None
    space.out()
    assert space.inp()


def test_many_and_large_tuples(space):
    space.out_all(("n", n) for n in range(20))
    assert sorted(n for _, n in space.rd_all("n", int)) == list(range(20))
    assert len(space.take_up_to(15, "n", ...)) == 15 and space.count("n", int) == 5
    large = bytes(range(256)) * 1000
    space.out("file", large)
    space.swap(("file", bytes), lambda old: ("twice", old[1] * 2))
    assert space.purge(..., ...) == 0 and space.take("twice", bytes)[1] == large * 2


def test_swap_is_atomic_among_threads(space):
    space.out("count", 0)
    with concurrent.futures.ThreadPoolExecutor(4) as threads:
        seen = threads.map(lambda _: space.swap(("count", int), lambda t: ("count", t[1] + 1))[1], range(12))
        assert sorted(seen) == list(range(12))
    assert list(space.rd_all("count", int)) == [("count", 12)]


def test_swap_leaves_the_tuple_if_the_function_fails(space):
    assert space.swapp(("a",), lambda t: t) is None
    space.out("a")
    with pytest.raises(ZeroDivisionError):
        space.swap(("a",), lambda t: (1 / 0,))
    for wrong in ([object()], "text"):
        with pytest.raises(TypeError):
            space.swap(("a",), lambda t: wrong)
    assert space.swapp(("a",), lambda t: ("b", space.count("a"))) == ("a",)
    assert space.rdp("b", 1)


def test_watch_starts_at_once(space):
    space.out("done", 0)
    with space.watch("done", int) as new, space.watch("done", int, existing=True, taken=True) as every:
        assert next(every) == ("done", 0)
        space.out("done", 1)
        assert next(new) == next(every) == ("done", 1)
        space.take("done", 1)
        assert next(every).is_taken
    assert list(new) == []


def test_keys_logs_and_locks(space):
    key = space.key("k")
    versions = key.watch()
    assert next(versions) == (None, 0) and key.set("a") == 1 and next(versions) == ("a", 1)
    assert not key.compare_and_set(0, "b") and key.compare_and_set(1, 5) and key.add(2) == 7
    assert key.delete() and key.get() == (None, 4)
    assert [space.key("once").once(it) for it in (b"x", b"y")] == [b"x", b"x"]
    log = space.log("l")
    assert [log.append(it) for it in "ab"] == [0, 1] and list(log.read(1)) == [(1, "b")]
    with space.lock("m", lease=120) as first:
        assert first.is_held
    with space.lock("m", lease=120) as second, space.semaphore("s", 2, lease=120), space.hold("here", lease=120):
        assert not first.is_held and second.token > first.token and space.rdp("here")
    with space.try_lock("m", lease=120) as third, space.try_semaphore("s", 1, lease=120):
        assert third.token > second.token and third.is_held
        assert space.try_lock("m") is None and space.try_lock("m", shared=True) is None and space.try_semaphore("s", 1) is None
    with space.elect("e", "me", lease=120), key.hold(1.5, lease=120):
        assert space.leader("e") == "me" and key.get().value == 1.5
    assert space.leader("e") is None and space.rdp("here") is None and space.barrier("b", 1) == 0


def test_access_lists_expiry_and_sealing(client, config, name):
    with bts.connect(Path(config).with_name("producer.toml")) as other:
        client.space(name, readers=["alice"]).out("private")
        assert other.space(name).rdp("private") is None and client.space(name).rdp("private")
        client.space(name, ttl=0.1).out("brief")
        eventually(lambda: client.space(name).rdp("brief") is None)

        client.space(name, readers="all").swap(("private",), lambda _: ("public",))
        assert other.space(name).rdp("public")

        with pytest.raises(bts.RefusedError, match="is not sealed"):
            client.space(name).create_sealing_key([])
        name += ".sealed"
        plain = client.space(name)
        key = plain.create_sealing_key(["open", "matchable"])
        plain.sealed(key).out("pay", "bob", 100)
        assert plain.is_sealed()
        for call in plain.out, other.space(name).out, other.space(name).rdp:
            with pytest.raises(bts.RefusedError, match="is sealed"):
                call("pay", "bob", 100)
        with pytest.raises(bts.RefusedError, match="ask a member"):
            other.space(name).load_sealing_key("alice")
        key.replace(add=[other.name])
        assert sorted(key.members()) == ["alice", "producer"]
        assert other.space(name).sealed(other.space(name).load_sealing_key("alice")).take("pay", "bob", int)[2] == 100
        for unsealable in ("queue", "key", "log"):
            with pytest.raises(TypeError, match="cannot be sealed"):
                getattr(plain.sealed(key), unsealable)("x")


def test_errors_say_what_to_do(client, config, space, name, tmp_path):
    with pytest.raises(TypeError, match="json.dumps"):
        space.out({1})
    with pytest.raises(TypeError, match=r"\.\.\. for anything"):
        space.rdp(set)
    with pytest.raises(OverflowError):
        space.out(2**64)
    with pytest.raises(bts.MalformedError):
        space.out(*range(65))
    with pytest.raises(bts.MalformedError) as raised:
        space.out_all([[1], range(65)])
    assert not raised.value.may_take_effect and space.rdp(1) is None
    with pytest.raises(bts.MalformedError) as raised:
        space.out_all([*[["early"]] * 1000, range(65)])
    assert raised.value.may_take_effect
    with pytest.raises(ValueError):
        client.space(name, timeout=float("nan"))
    with pytest.raises(bts.ConfigError, match="python -m bts up"):
        bts.connect(tmp_path / "missing.toml")
    with pytest.raises((TimeoutError, bts.NoQuorumError), match="timeout=|bts cluster status") as raised:
        client.space(name, timeout=0.3).rd("nothing")
    assert not raised.value.may_take_effect
    space.key("fixed").once(1)
    with pytest.raises(bts.RefusedError, match="permanent"):
        space.key("fixed").set(2)
    with bts.connect(config) as closed:
        pass
    with pytest.raises(bts.ClosedError, match="bts.connect"):
        closed.space().rdp(1)


def test_ctrl_c_ends_a_blocked_take(script, space, name):
    process = script("""
        import bts, sys, threading
        space = bts.connect().space(sys.argv[1])
        # This thread can run only if the take has released the GIL.
        sys.setswitchinterval(1000)
        start = threading.Event()
        threading.Thread(target=lambda: (start.wait(), print("waiting"))).start()
        try:
            start.set()
            space.take("never")
        except KeyboardInterrupt:
            space.out("interrupted")
    """, name)
    assert process.stdout.readline() == "waiting\n"
    process.send_signal(signal.SIGINT)
    assert process.wait() == 0 and space.rdp("interrupted")


@pytest.mark.parametrize("size", [10, 60_000])
def test_exit_puts_back_the_cancelled_takes_of_a_forgotten_client(script, space, name, size):
    space.out_all(("job", "v" * size) for _ in range(40))
    process = script("""
        import asyncio, bts.aio, sys, time
        async def main():
            space = (await bts.aio.connect()).space(sys.argv[1])
            takes = [asyncio.create_task(space.take("job", str)) for _ in range(40)]
            await asyncio.wait(takes, return_when=asyncio.FIRST_COMPLETED)
            time.sleep(0.1)
            print(sum(not it.cancel() for it in takes))
        asyncio.run(main())
    """, name)
    assert int(process.communicate()[0]) + space.count("job", ...) == 40


def write_from_child(name):
    with bts.connect() as client:
        client.space(name).out("child")
        return client.space(name).rd("child")


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_multiprocessing(method, space, name):
    with multiprocessing.get_context(method).Pool(1) as pool:
        assert pool.apply(write_from_child, [name]).author == "alice"
    assert space.take("child")


def test_forked_children_draw_different_nonces(config, client, name):
    name += ".sealed"
    space = client.space(name)
    key = space.create_sealing_key(["open", "secret"])
    space.sealed(key).out("parent", "secret")

    def child():
        with asyncio.run(asyncio.to_thread(bts.connect, config)) as client:
            own = client.space(name)
            own.sealed(own.load_sealing_key("alice")).out("child", "secret")

    for _ in range(2):
        process = multiprocessing.get_context("fork").Process(target=child)
        process.start()
        process.join()
    dump = ["bts", "--config", config, "--space", name, "--raw", "dump", '("child", _, _)']
    assert len(set(subprocess.check_output(dump).splitlines())) == 2


def test_client_of_the_parent_is_refused_after_a_fork(space):
    def child():
        with pytest.raises(bts.ForkedError, match="in each process"):
            space.out("x")

    process = multiprocessing.get_context("fork").Process(target=child)
    process.start()
    process.join()
    assert process.exitcode == 0 and space.rdp("x") is None


def test_import_leaves_the_gil_of_free_threaded_python_off():
    assert not sysconfig.get_config_var("Py_GIL_DISABLED") or not sys._is_gil_enabled()


def test_prefixes_of_texts_and_keys(client, name):
    space = client.space(name)
    space.out_all([("é/1",), ("e/2",), ("é/1".encode(),)])
    assert list(space.rd_all(bts.Prefix("é/"))) == [("é/1",)]
    with pytest.raises(bts.MalformedError, match="several prefixes"):
        space.rdp(bts.Prefix("a"), bts.Prefix("b"))
    space.key("a/1").set(1)
    events = space.watch_keys("a/")
    assert next(events) == bts.KeyEvent("set", "a/1", 1, 1, "alice") and next(events).kind == "synced"
    space.key("b").set(2)
    space.key("a/1").delete()
    assert next(events)[:2] == ("deleted", "a/1")


def test_lists_of_spaces_keys_and_locks(client, name):
    space = client.space(name)
    space.out("one")
    space.key("a/1").set(1)
    space.key("b").set(2)
    with space.lock("deploy", lease=120):
        assert space.locks() == [bts.LockInfo("deploy", "exclusive", "alice")]
    assert space.keys("a/") == [bts.KeyInfo("a/1", 1, "alice")] and space.locks() == []
    (info,) = (it for it in client.spaces() if it.name == name)
    assert (info.tuples, info.keys, list(info.clients)) == (1, 3, ["alice"])
