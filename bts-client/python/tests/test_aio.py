"""The client for asyncio."""

import asyncio
import time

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


def test_handles_are_awaitable_and_a_worker_shares_the_event_loop(config, name):
    async def main():
        loop, started, cancelled = asyncio.get_running_loop(), asyncio.Event(), asyncio.Event()

        async def double(number):
            assert asyncio.get_running_loop() is loop
            if number < 0:
                try:
                    started.set()
                    await asyncio.Future()
                finally:
                    cancelled.set()
            return 2 * number

        async with bts.aio.connect(config) as client:
            queue = client.space(name).queue("q")
            worker = asyncio.create_task(queue.work(double, slots=2))
            assert await (await queue.push(4)) == 8
            assert [it async for it in queue.map(range(5))] == [0, 2, 4, 6, 8]
            endless = await queue.push(-1)
            await started.wait()
            worker.cancel()
            await asyncio.wait([worker])
            await cancelled.wait()
            assert ((info := await endless.info()).state, info.attempts) == ("waiting", 0)

            tasks = bts.Tasks("calls", space=name)
            handle = await tasks.push(client, tasks.register(divmod), 7, 2)
            await asyncio.to_thread(tasks.work, config, 0, until_empty=True)
            assert await handle == (3, 1)

    asyncio.run(main())


def test_authors_leaders_and_lost_leases(config, name):
    async def main():
        async with bts.aio.connect(config) as client:
            space = client.space(name)
            await space.key("k").set(7)
            value, version = found = await space.key("k").get()
            assert (value, version, found.author, (await space.key("none").get()).author) == (7, 1, "alice", None)
            await space.log("l").append("x")
            assert [(it, it.author) async for it in space.log("l").read()] == [((0, "x"), "alice")]
            assert await space.log("l").next_index() == 1
            leaders = space.watch_leader("e")
            assert await anext(leaders) is None
            async with space.elect("e", 0) as lease:
                lost = asyncio.create_task(lease.lost())
                assert await anext(leaders) == 0 and not lost.done()
            await lost
            assert await anext(leaders) is None

    asyncio.run(main())


def test_tasks_know_their_job_and_report_progress(config, name):
    tasks = bts.Tasks("q", space=name, backoff=0, trust=[], workers="any")

    async def main():
        seen, stopped = asyncio.Event(), []

        @tasks.register
        async def report(text):
            attempt = bts.current_attempt()
            assert attempt.number == 1
            attempt.report(text)
            await seen.wait()
            return [attempt.submitter, attempt.id]

        @tasks.register
        def spin():
            while not bts.current_attempt().is_stopped:
                time.sleep(0.02)
            stopped.append(True)

        async with bts.aio.connect(config) as client:
            worker = asyncio.create_task(tasks.work_async(client, 2, claim_ttl=2))
            handle, spinning = await tasks.push(client, report, "half"), await tasks.push(client, spin)
            while (await handle.info()).report != "half" or (await spinning.info()).state != "running":
                await asyncio.sleep(0.05)
            await spinning.cancel()
            seen.set()
            assert await handle == [client.public_key_of((await handle.info()).submitter), handle.id]
            while not stopped:
                await asyncio.sleep(0.05)
            tasks.register(abs)
            results = tasks.map(client, abs, [-1, -2])
            assert [it async for it in results] == [1, 2] and results.progress == (2, 0)
            worker.cancel()

    asyncio.run(main())
