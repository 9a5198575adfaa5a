"""Claims, commits and termination detection."""

import asyncio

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
            plain = client.space(name)
            space = plain.sealed(await plain.create_sealing_key(["matchable"]))
            await space.out("node", 3)
            workers = [asyncio.create_task(work(space)) for _ in range(3)]
            await space.wait_none("node", int)
            for worker in workers:
                worker.cancel()
            await asyncio.gather(*workers, return_exceptions=True)
            assert await space.count("count") == 15

    asyncio.run(main())
