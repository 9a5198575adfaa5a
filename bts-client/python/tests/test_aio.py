"""The client for asyncio."""

import asyncio

import bts
import bts.aio


def test_same_names_as_the_blocking_client():
    def public(item):
        return {name for name in dir(item) if not name.startswith("_")}

    for name in bts.aio.__all__:
        assert public(getattr(bts.aio, name)) == public(getattr(bts, name))


def test_many_operations_share_one_thread(config, name):
    async def main():
        async with bts.aio.connect(config) as client:
            space = client.space(name)
            watch = await space.watch("n", int)
            takes = asyncio.gather(*(space.take("n", n) for n in range(20)))
            await space.out_all(("n", n) for n in range(20))
            assert await takes == [("n", n) for n in range(20)]
            assert sorted([(await anext(watch))[1] for _ in range(20)]) == list(range(20))
            async with space.lock("m", lease=120):
                await space.out("a")
                await space.swap(("a",), lambda old: ("b",))
            assert [it async for it in space.rd_all(str)] == [("b",)]

    asyncio.run(main())


def test_cancelled_take_puts_its_tuple_back(config, space, name):
    """The event loop is blocked, so the take wins its tuple but cannot return it."""

    async def main():
        client = await bts.aio.connect(config)
        with space.watch("x", taken=True) as events:
            take = asyncio.create_task(client.space(name).take("x"))
            await asyncio.sleep(0)
            space.out("x")
            while not next(events).is_taken:
                pass
        take.cancel()
        await asyncio.wait([take])
        assert take.cancelled()
        await client.close()

    asyncio.run(main())
    assert space.rd("x").author is None and space.count("x") == 1


def test_stream_survives_the_cancellation_of_its_first_read(config, space, name):
    async def main():
        async with bts.aio.connect(config) as client:
            watch = client.space(name).watch("x", existing=True)
            first = asyncio.ensure_future(anext(watch))
            await asyncio.sleep(0)
            first.cancel()
            space.out("x")
            assert await anext(watch) == ("x",)

    asyncio.run(main())
