"""Hosts in network namespaces, whose packets pass through a thread that gives their links a rate and a delay. Needs Linux 6.2."""

import collections
import fcntl
import heapq
import itertools
import os
import select
import struct
import subprocess
import sys
import threading
import time

DELAY = 0.040
MEGABITS = 100
QUEUE_SECONDS = 0.100
# From linux/if_tun.h. With these offloads, the kernel passes many packets as one, behind a header of 10 bytes.
TUNSETIFF, TUN_WITH_VNET_HEADER, TUNSETOFFLOAD, CHECKSUM_TSO_USO = 0x400454CA, 0x5001, 0x400454D0, 0x63
HEADER = 10


class Link:
    """One direction of a host's link, with a queue that drops what does not fit."""

    def __init__(self, megabits: float = MEGABITS) -> None:
        self.megabits, self.free_at = megabits, 0.0

    def carry(self, now: float, size: int) -> float | None:
        """Return when a packet has passed, or None if it is lost."""
        if not self.megabits or self.free_at > now + QUEUE_SECONDS:
            return None
        self.free_at = max(now, self.free_at) + size * 8e-6 / self.megabits
        return self.free_at


class Network:
    def __init__(self, hosts: int, delay: float = DELAY, megabits: float = MEGABITS) -> None:
        self.delay = delay
        self.uplinks = [Link(megabits) for _ in range(hosts)]
        self.downlinks = [Link(megabits) for _ in range(hosts)]
        # Lamport clocks: the longest chain of packets that has reached each host.
        self.hops = [0] * hosts
        # Both by source and destination. A throttle holds up only large packets, so that votes pass.
        self.bytes = collections.Counter[tuple[int, int]]()
        self.throttles: dict[tuple[int, int], Link] = {}
        self._devices = [_add_host(host) for host in range(hosts)]
        self._is_open = True
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._is_open = False
        self._thread.join()
        for host, device in enumerate(self._devices):
            os.close(device)
            _ip(f"netns delete host{host}")

    def _run(self) -> None:
        under_way: list[tuple[float, int, Link | None, int, bytes, int]] = []
        numbers = itertools.count()
        while self._is_open:
            wait = max(0.001, under_way[0][0] - time.monotonic()) if under_way else 0.1
            for device in select.select(self._devices, [], [], wait)[0]:
                packet = os.read(device, 1 << 17)
                source, destination = self._devices.index(device), packet[HEADER + 19] - 1
                if packet[HEADER] >> 4 == 4 and (sent := self._send(source, destination, _size(packet))):
                    heapq.heappush(under_way, (sent + self.delay, next(numbers), self.downlinks[destination], destination, packet, self.hops[source] + 1))
            now = time.monotonic()
            while under_way and under_way[0][0] <= now:
                at, number, downlink, destination, packet, hops = heapq.heappop(under_way)
                if downlink is None:
                    self.hops[destination] = max(self.hops[destination], hops)
                    os.write(self._devices[destination], packet)
                elif arrived := downlink.carry(at, _size(packet)):
                    heapq.heappush(under_way, (arrived, number, None, destination, packet, hops))

    def _send(self, source: int, destination: int, size: int) -> float | None:
        sent = self.uplinks[source].carry(time.monotonic(), size)
        if not sent:
            return None
        self.bytes[source, destination] += size
        throttle = self.throttles.get((source, destination))
        return throttle.carry(sent, size) if throttle and size > 1000 else sent


def isolate() -> None:
    """Restart this program in namespaces of its own, so that all its processes and networks end with it."""
    if os.getpid() != 1:
        options = "--mount --net --pid --fork --kill-child --mount-proc".split() + ["--map-root-user"] * (os.geteuid() != 0)
        os.execvp("unshare", ["unshare", *options, sys.executable, "-B", *sys.argv])
    subprocess.run("mount -t tmpfs none /run && ip link set lo up", shell=True, check=True)


def address(host: int) -> str:
    return f"10.0.0.{host + 1}"


def on(host: int) -> tuple[str, ...]:
    """Return the words that run a command on a host."""
    return "ip", "netns", "exec", f"host{host}"


def _add_host(host: int) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", b"wan", TUN_WITH_VNET_HEADER))
    fcntl.ioctl(device, TUNSETOFFLOAD, CHECKSUM_TSO_USO)
    _ip(f"netns add host{host}")
    _ip(f"link set wan netns host{host}")
    for command in f"address add {address(host)}/24 dev wan", "link set wan txqueuelen 10000 up", "link set lo up":
        _ip(f"-netns host{host} {command}")
    return device


def _size(packet: bytes) -> int:
    """Return the bytes on a real link, where each segment has its own headers."""
    size = len(packet) - HEADER
    _, is_joined, _, segment = struct.unpack_from("BBHH", packet)
    headers = 28 if packet[HEADER + 9] == 17 else 52
    return size + (size - headers - 1) // segment * headers if is_joined else size


def _ip(command: str) -> None:
    subprocess.run(["ip", *command.split()], check=True)
