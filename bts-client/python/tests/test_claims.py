"""Claims, commits and termination detection."""

import asyncio
import os
import signal
import threading

import pytest

import bts
import bts.aio


def test_commit_replaces_the_claimed_tuple(space):
    space.out("node", 1)
    with space.claim("node", int) as claim:
        assert (claim.tuple, claim.tuple.author, claim.deliveries) == (("node", 1), "alice", 1)
        assert space.rdp("node", int) is None
        claim.commit([("leaf", 1), ("leaf", 2), ("text", "x" * 100_000, True)])
        with pytest.raises(bts.MalformedError, match="already committed"):
            claim.commit()
    space.wait_none("node", int)
    assert sorted(space.rd_all("leaf", int)) == [("leaf", 1), ("leaf", 2)]
    assert len(space.rd("text", str, True)[1]) == 100_000


def test_exception_returns_the_tuple(space):
    space.out("node", 1)
    with pytest.raises(ZeroDivisionError), space.claim("node", int) as claim:
        claim.commit([("half", 1 / 0)])
    assert space.rdp("node", int).author is None
    with space.claim("node", int) as claim:
        assert claim.deliveries == 2
        with pytest.raises(TypeError):
            claim.commit(("node", 2))
        with pytest.raises(bts.MalformedError, match="256"):
            claim.commit([("leaf", n) for n in range(257)])
        claim.commit()
    assert space.count(..., ...) == 0


def test_tuple_of_killed_holder_returns(space, name, script):
    space.out("node", 1)
    holder = script(
        """
        import sys, time, bts
        with bts.connect().space(sys.argv[1]).claim("node", int, lease=1):
            print("claimed", flush=True)
            time.sleep(600)
        """,
        name,
    )
    assert holder.stdout.readline() == "claimed\n"
    holder.kill()
    with space.claim("node", int) as claim:
        assert claim.deliveries == 2


def test_tree_is_counted_in_a_sealed_space(config, name):
    async def work(space):
        while True:
            async with space.claim("node", int, lease=120) as claim:
                depth = claim.tuple[1]
                await claim.commit([("count",)] + [("node", depth - 1)] * (2 if depth else 0))

    async def main():
        async with bts.aio.connect(config) as client:
            plain = client.space(f"{name}.sealed")
            space = plain.sealed(await plain.create_sealing_key(["matchable"]))
            await space.out("node", 3)
            workers = [asyncio.create_task(work(space)) for _ in range(3)]
            await space.wait_none("node", int)
            for worker in workers:
                worker.cancel()
            await asyncio.gather(*workers, return_exceptions=True)
            assert await space.count("count") == 15

    asyncio.run(main())


def test_lists_and_none_are_fields(space):
    space.out("route", [3, "é", None], None, {"a": [1.5]})
    assert space.rd("route", list, None, dict) == ("route", [3, "é", None], None, {"a": [1.5]})
    assert space.rd("route", [3, "é", None], ..., str)[2:] == ("null", '{"a":[1.5]}')
    space.out("route", "no list")
    assert space.take("route", list) == ("route", "no list")
    with pytest.raises(ValueError):
        space.out([float("nan")])


def test_interrupted_claim_counts_no_delivery(space):
    space.out("job")
    with pytest.raises(KeyboardInterrupt), space.claim("job"):
        raise KeyboardInterrupt
    with space.claim("job") as claim:
        assert claim.deliveries == 1
        claim.release_after(600)
    [delayed] = space.claims("job")
    assert (delayed.state, delayed.holder, delayed.deliveries) == ("delayed", "alice", 1)
    assert space.remove_all("job") == (0, 1)
    assert space.break_claims("job") == (1, 0)
    assert space.remove_all("job") == (1, 0)


def test_lazy_worker_counts_a_tree(space):
    local = threading.local()

    def expand(node):
        local.calls = getattr(local, "calls", 0) + 1
        if len(node[1]) == 8:
            yield "leaf", local.calls
        else:
            yield from (("node", [*node[1], bit]) for bit in (0, 1))

    space.out("node", [])
    worked = space.work(("node", list), expand, slots=1, expand_for=600, claim_ttl=600, until_empty=True)
    assert worked == (511, 0, 0)
    assert space.count("leaf", int) == 256 and space.rdp("leaf", 511)


def test_failures_become_dead_letters(space):
    def handle(job):
        if job[1] == 1:
            raise bts.GiveUp("hopeless")
        return [("half", 1 / job[1])] if job[1] != 2 else ("not", "a list of tuples")

    space.out_all(("job", number) for number in range(4))
    with pytest.raises(bts.DeadLetterError):
        space.work(("job", int), handle, attempts=2, backoff=0, until_empty=True)
    reasons = {it.tuple[1]: it.reason for it in space.claims("job", int)}
    assert "ZeroDivisionError" in reasons[0] and reasons[1] == "hopeless" and "list of tuples" in reasons[2]
    assert space.discard_dead_letters("job", 1) == (1, 0)
    assert space.retry_dead_letters("job", int) == (2, 0)
    assert space.work(("job", int), lambda job: None, until_empty=True).finished == 2


def test_cancelled_worker_cancels_its_coroutine(config, name):
    async def main():
        began, cancelled = asyncio.Event(), asyncio.Event()

        async def hang(job):
            began.set()
            try:
                await asyncio.Future()
            finally:
                cancelled.set()

        async with bts.aio.connect(config) as client:
            space = client.space(name)
            await space.out("job")
            worker = asyncio.create_task(space.work(["job"], hang, claim_ttl=600))
            await began.wait()
            worker.cancel()
            await cancelled.wait()
            async with space.claim("job") as claim:
                assert claim.deliveries == 1

    asyncio.run(main())


def test_exit_in_a_coroutine_is_a_failure(config, name):
    async def leave(job):
        raise SystemExit(3)

    async def main():
        async with bts.aio.connect(config) as client:
            space = client.space(name)
            await space.out("job")
            with pytest.raises(bts.DeadLetterError, match="SystemExit: 3"):
                await space.work(["job"], leave, attempts=1, until_empty=True)

    asyncio.run(main())


def test_sigterm_lets_the_running_tuple_finish(space, name, script):
    space.out("job")
    worker = script(
        """
        import sys, bts
        space = bts.connect().space(sys.argv[1])
        def handle(job):
            print("began")
            return [("done", space.take("go", int)[1])]
        print(space.work(["job"], handle, grace=600, claim_ttl=600).finished)
        """,
        name,
    )
    assert worker.stdout.readline() == "began\n"
    os.killpg(worker.pid, signal.SIGTERM)
    space.out("go", 7)
    assert (worker.stdout.read(), worker.wait()) == ("1\n", 0)
    assert space.rdp("done", 7)


def test_subprocess_that_is_signalled_with_its_worker_commits_nothing(space, name, script):
    space.out("job")
    worker = script(
        """
        import subprocess, sys, bts
        def handle(job):
            subprocess.run(["sh", "-c", "trap 'exit 0' TERM; echo began; while :; do sleep 0.1; done"], check=True)
            return [("partial", 1)]
        print(bts.connect().space(sys.argv[1]).work(["job"], handle, grace=600, claim_ttl=600).finished)
        """,
        name,
    )
    assert worker.stdout.readline() == "began\n"
    os.killpg(worker.pid, signal.SIGTERM)
    assert (worker.stdout.read(), worker.wait()) == ("0\n", 0)
    assert space.rdp("job")


def test_deduplicating_keys_can_be_deleted(space):
    assert [space.key("seen/a").set_if_absent(it) for it in (1, 2)] == [1, 1]
    space.key("seen/b").once(1)
    assert space.delete_keys("seen/") == (1, 1)
    assert space.key("seen/a").set_if_absent(2) == 2
