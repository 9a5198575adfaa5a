"""Tasks on three nodes of NATS JetStream. workloads.py describes the methods.

Tasks and results each have a work-queue stream, from which an acknowledgement removes a message. A worker acknowledges
a task after the servers have stored its result. So no task is lost, but unlike in BTS, a task may have two results.
"""

import asyncio

import nats

from processes import free_ports
from workloads import CLIENTS, SLOTS, eventually, for_each, in_background

NODES = 3
ERRORS_AT_START = (nats.errors.Error, OSError)
# A fetch waits this long for a full batch, which can delay the last tasks of a backlog.
BATCH_TIMEOUT_SECONDS = 0.05


class Nats:
    name = "NATS"

    def __init__(self, servers):
        self.servers = servers
        self._waiting = {}
        ports = free_ports(2 * NODES)
        self._ports = ports[:NODES]
        routes = [f"nats://127.0.0.1:{port}" for port in ports[NODES:]]
        for index in range(NODES):
            node = ["--name", f"node-{index}", "--addr", "127.0.0.1", "--port", ports[index]]
            cluster = ["--cluster_name", "compare", "--cluster", routes[index], "--routes", ",".join(routes)]
            servers.start("nats-server", *node, *cluster, "--jetstream", "--store_dir", servers.directory / f"node-{index}")

    async def connect(self, cleanup):
        clients = [await self._client(index, cleanup) for index in range(2 * CLIENTS)]
        self._clients, self._worker_clients = clients[:CLIENTS], clients[CLIENTS:]
        for name in "single", "backlog", "results":
            await eventually(lambda: self._add_stream(name), ERRORS_AT_START)
        # The servers push results without a request for each.
        await clients[0].subscribe("results", durable="reader", cb=self._on_result, manual_ack=True)

    def workers(self, is_backlog):
        # Waiting for a batch would delay a single task, so then each slot fetches for itself.
        if is_backlog:
            loops = [work(client, "backlog", SLOTS, BATCH_TIMEOUT_SECONDS) for client in self._worker_clients]
        else:
            loops = [work(client, "single", 1, 5) for client in self._worker_clients for _ in range(SLOTS)]
        return in_background(loops)

    async def push(self, lane, number, subject="single"):
        task = f"{subject} {number}".encode()
        handle = self._waiting[task] = asyncio.get_running_loop().create_future()
        await self._clients[lane % CLIENTS].publish(subject, task)
        return handle

    async def push_all(self, numbers):
        return await for_each(lambda lane, number: self.push(lane, number, "backlog"), numbers)

    async def result(self, handle):
        return await handle

    async def collect(self, handles):
        results = [await handle for handle in handles]
        while await self._unacknowledged_results():
            await asyncio.sleep(0.005)
        return results

    async def _client(self, index, cleanup):
        url = f"nats://127.0.0.1:{self._ports[index % NODES]}"
        connection = await nats.connect(url, reconnect_time_wait=0.1, max_reconnect_attempts=300, error_cb=ignore)
        cleanup.push_async_callback(connection.close)
        return connection.jetstream()

    async def _add_stream(self, name):
        # The servers do not answer before they have a leader.
        async with asyncio.timeout(1):
            await self._clients[0].add_stream(name=name, subjects=[name], num_replicas=NODES, retention="workqueue", storage="file")
            if name != "results":
                await self._clients[0].add_consumer(name, durable_name="workers", ack_policy="explicit")

    async def _on_result(self, message):
        task, _, result = message.data.partition(b"=")
        if handle := self._waiting.pop(task, None):
            handle.set_result(int(result))
        await message.ack()

    async def _unacknowledged_results(self):
        info = await self._clients[0].consumer_info("results", "reader")
        return info.num_ack_pending


async def work(client, stream, batch, timeout):
    subscription = await client.pull_subscribe_bind("workers", stream)
    while True:
        try:
            messages = await subscription.fetch(batch, timeout)
        except TimeoutError:
            continue
        await asyncio.gather(*(double(client, message) for message in messages))


async def double(client, message):
    number = int(message.data.split()[1])
    await client.publish("results", b"%s=%d" % (message.data, 2 * number))
    await message.ack()


async def ignore(_error):
    """Hide the errors of connecting to a server that is still starting."""
