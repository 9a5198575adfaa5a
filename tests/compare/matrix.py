"""Measures each feature through each interface, and prints its costs beside their floors, the worst ratio first.

A row is named FEATURE/INTERFACE/small|large/plain|sealed/near|far. The replicas share one host, and the client has another, which is 40 ms
away in far rows. Hosts are network namespaces, so this needs iproute2, and root or user namespaces.

CPU       of the client and all replicas
trips     half of the longest chain of packets in which each was sent after the previous one arrived. Unlike the time, this ignores
          the start of a process, and slow steps of a sequence. It still grows with the time of a pipeline that is short of CPU
bytes     on the client's link, in both directions
memory    the peak of the client's process

The floor is what the feature's operations cost in `bts bench`, 64 at a time, plus the payload. In the shell, the cost of a command
that only counts is added for each command. The floor of memory is the peak of such an idle client, plus the payload.
"""

import contextlib
import itertools
import math
import os
import queue
import random
import re
import select
import subprocess
import sys
import time
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from features import COMMANDS, CONCURRENT, FEATURES, IDLE, Feature
from markdown_table import number, table
from matrix_client import INTERFACES
from processes import PROGRAMS, Processes, cpu_seconds_of, start_bts
from wide_area import DELAY, Network, address, isolate, on

# Far rows mostly wait, so several run at a time, each with its own cluster.
LANES = {"near": 1, "far": 4}
ROW_SECONDS_MAX = 30
# The workloads of the floors, with the round trips of one operation.
WORKLOADS = {"out": 1, "rdp-hit": 1, "inp": 2, "swap": 2}
# The largest tuples of `bts bench` give the cost of a byte. Its warm-up is not in its figures.
BENCH_BYTES, WARM_UP_SECONDS = 30_000, 0.3


class Cost(NamedTuple):
    cpu: float = 0
    trips: float = 0
    bytes: float = 0
    memory: float = 0

    def plus(self, other: "Cost", times: float = 1) -> "Cost":
        return Cost(*(own + times * added for own, added in zip(self, other)))


class Row(NamedTuple):
    name: str
    interface: str
    size: str
    sealing: str
    distance: str

    def __str__(self) -> str:
        return "/".join(self)

    @property
    def feature(self) -> Feature:
        return FEATURES.get(self.name, IDLE)

    @property
    def shape(self) -> tuple[int, int]:
        """The number of values, and the bytes of each."""
        feature, scale = self.feature, 100 if self.size == "large" else 1
        return (feature.items * scale, feature.value_bytes) if feature.grows == "items" else (feature.items, feature.value_bytes * scale)


class Lane:
    """A cluster on one host, and a host for its clients."""

    def __init__(self, network: Network, index: int, servers: Processes) -> None:
        self._network, self._servers, self._host, self._client = network, servers, 2 * index, 2 * index + 1
        self._settings = start_bts(servers, ["alice"], on(self._host), address(self._host)) / "alice.toml"
        self._spaces = itertools.count()
        servers.output(*self._command(self._host, servers.directory), "bts", "out", '("the replicas are ready")')

    def measure(self, row: Row, seed: int) -> Cost:
        """Raises `TimeoutError` if the row or its preparation is too slow."""
        space = f"space{next(self._spaces)}.{row.sealing}"
        with Processes() as processes:
            write_inputs(processes.directory, row, seed)
            near, far = (self._command(host, processes.directory) for host in (self._host, self._client))
            if row.sealing == "sealed":
                processes.output(*near, "bts", "--space", space, "seal", "create", "--fields", "open,matchable")
            for needed in row.feature.needs:
                processes.output(*near, "bts-matrix", space, needed, timeout=2 * ROW_SECONDS_MAX)
            workers = [processes.start(*near, "bts-matrix", space, "serve", stdout=subprocess.PIPE)] if row.feature.has_worker else []
            command = sys.executable, "-B", Path(__file__).with_name("matrix_client.py"), row.interface, space, row.name
            client = processes.start(*far, *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            for process in *workers, client:
                read_line(process)
            self._settle()
            before = self._meter(workers)
            assert client.stdin
            os.write(client.stdin.fileno(), b"\n")
            cpu, memory = map(float, read_line(client).split())
            return self._meter(workers).plus(before, -1).plus(Cost(cpu=cpu, memory=memory))

    def bench(self, seconds: float, workloads: Collection[str], in_flight: int, size: int = 64) -> Iterator[Cost]:
        """Yield the CPU and the bytes of one operation of each workload."""
        with Processes() as processes:
            options = "--space", f"space{next(self._spaces)}", "--clients", f"1x{in_flight}", "--seconds", seconds, "--size", size, "--live", CONCURRENT
            bench = processes.start(*self._command(self._client, processes.directory), "bts", "bench", "--cluster", *workloads, *options, stdout=subprocess.PIPE)
            while not read_line(bench).startswith("workload"):
                pass
            before = self._meter([bench])
            for _ in workloads:
                _, _, _, rate, *_ = read_line(bench).split()
                after = self._meter([bench])
                yield Cost().plus(after.plus(before, -1), 1 / max(float(rate) * (seconds + WARM_UP_SECONDS), 1))._replace(trips=0)
                before = after

    def _command(self, host: int, directory: Path) -> tuple[str, ...]:
        return *on(host), "env", f"--chdir={directory}", f"BTS_CONFIG={self._settings}", f"PATH={PROGRAMS.resolve()}:{os.environ['PATH']}"

    def _meter(self, others: list[subprocess.Popen[bytes]]) -> Cost:
        cpu = self._servers.cpu_seconds() + sum(cpu_seconds_of(process.pid) for process in others)
        sent = self._network.bytes
        return Cost(cpu, self._network.hops[self._client] / 2, sent[self._host, self._client] + sent[self._client, self._host])

    def _settle(self) -> None:
        """Wait until the handshakes and the probes of new connections have ended."""
        for _ in range(20):
            before = self._meter([]).bytes
            time.sleep(0.05 + 2 * self._network.delay)
            if self._meter([]).bytes == before:
                return


class Floors:
    def __init__(self, seconds: float, rows: list[Row]) -> None:
        self._idle: dict[tuple[str, str], Cost] = {}
        with lanes("near", 1) as (lane,):
            self._alone, self._concurrent = (dict(zip(WORKLOADS, list(lane.bench(seconds, WORKLOADS, it)))) for it in (1, CONCURRENT))
            self._write_cpu, self._read_cpu = (it.cpu / BENCH_BYTES for it in lane.bench(seconds / 2, ["out", "rdp-hit"], 8, BENCH_BYTES))
            self._measure_idle(lane, rows, "near")
        with lanes("far", 1) as (lane,):
            self._measure_idle(lane, rows, "far")

    def of(self, row: Row) -> Cost:
        feature, (items, value_bytes), idle = row.feature, row.shape, self._idle[row.interface, row.distance]
        operations, payload = math.ceil(items / feature.batch), items * value_bytes
        moved, waves = payload * (feature.writes + feature.reads), math.ceil(operations / CONCURRENT)
        cpu = payload * (feature.writes * self._write_cpu + feature.reads * self._read_cpu)
        floor = Cost(cpu, moved // (CONCURRENT * BENCH_BYTES), moved, idle.memory + (payload if moved else 0))
        for workload in feature.floor.split():
            floor = floor.plus(self._alone[workload]).plus(self._concurrent[workload], operations - 1).plus(Cost(trips=WORKLOADS[workload]), waves)
        if row.interface == "shell":
            commands = items if "@" in (feature.shell or "") else 1
            floor = floor.plus(Cost(commands * idle.cpu, math.ceil(commands / COMMANDS) * idle.trips, commands * idle.bytes))
        # The operations take their time in `bts bench` too, and the chain of packets grows meanwhile.
        return floor.plus(Cost(trips=floor.cpu // (2 * DELAY)))

    def _measure_idle(self, lane: Lane, rows: list[Row], distance: str) -> None:
        for interface in {row.interface for row in rows if row.distance == distance}:
            self._idle[interface, distance] = lane.measure(Row("idle", interface, "small", "plain", distance), 0)


def run(is_quick: bool, seed: int, pattern: str) -> str:
    """Return the table. A child measures, because it needs namespaces of its own."""
    command = ["setpriv", "--pdeathsig", "KILL", sys.executable, "-B", __file__, "quick" if is_quick else "full", str(seed), pattern]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    if done.returncode:
        print(done.stdout, end="")
        sys.exit(done.returncode)
    return done.stdout.rstrip()


def main(is_quick: bool, seed: int, pattern: str) -> None:
    rows = [row for row in all_rows(is_quick) if re.search(pattern, str(row))]
    if not rows:
        sys.exit(f"no row matches {pattern!r}: a row is named like out/python/large/sealed/far")
    isolate()
    floors = Floors(0.3 if is_quick else 1, rows)
    costs = {row: cost for distance in LANES for row, cost in measure_all([it for it in rows if it.distance == distance], seed)}
    lines = sorted((describe(row, cost, floors.of(row)) for row, cost in costs.items()), reverse=True)
    print(f"Seed {seed}. Each cell is the cost / its floor.\n")
    print(table(["row", "worst ratio", "CPU, ms", "round trips", "kB", "peak MB"], [cells for _, cells in lines]))
    sys.exit("some rows have failed" if "failed" in costs.values() else 0)


def all_rows(is_quick: bool) -> Iterator[Row]:
    for row in itertools.starmap(Row, itertools.product(FEATURES, INTERFACES, ["small", "large"], ["plain", "sealed"], LANES)):
        has_code = {"shell": row.feature.shell, "http": row.feature.http}.get(row.interface, True)
        has_sealing = row.sealing == "plain" or (row.feature.is_sealable and row.interface != "http")
        if has_code and has_sealing and not (is_quick and (row.size == "large" or (row.distance == "far" and row.name != "out"))):
            yield row


def measure_all(rows: list[Row], seed: int) -> list[tuple[Row, Cost | str]]:
    """Return the cost of each row, or why it has none. All rows have the same distance."""
    free = queue.SimpleQueue[Lane]()

    def measure(row: Row) -> tuple[Row, Cost | str]:
        lane, began = free.get(), time.monotonic()
        try:
            return row, lane.measure(row, seed)
        except (TimeoutError, subprocess.TimeoutExpired):
            return row, "timed out"
        except subprocess.CalledProcessError:
            return row, "failed"
        finally:
            free.put(lane)
            print(f"{row}: {time.monotonic() - began:.1f} s", file=sys.stderr)

    if not rows:
        return []
    with lanes(rows[0].distance, min(LANES[rows[0].distance], len(rows))) as started, ThreadPoolExecutor(len(started)) as threads:
        for lane in started:
            free.put(lane)
        return list(threads.map(measure, rows))


@contextlib.contextmanager
def lanes(distance: str, count: int) -> Iterator[list[Lane]]:
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(Network(2 * count, DELAY if distance == "far" else 0, math.inf)))
        yield [Lane(network, index, stack.enter_context(Processes())) for index in range(count)]


def describe(row: Row, cost: Cost | str, floor: Cost) -> tuple[float, list[str]]:
    """Return the worst ratio, and the cells."""
    if isinstance(cost, str):
        return math.inf, [f"`{row}`", cost, "", "", "", ""]
    shown = [name for name in Cost._fields if name != "trips" or row.distance == "far"]
    ratio, worst = max((getattr(cost, name) / getattr(floor, name), name) for name in shown)
    units = zip(Cost._fields, cost, floor, (1e-3, 1, 1e3, 1e6))
    cells = [f"{number(spent / unit)} / {number(least / unit)}" if name in shown else "" for name, spent, least, unit in units]
    return ratio, [f"`{row}`", f"{number(ratio)} {worst}", *cells]


def write_inputs(directory: Path, row: Row, seed: int) -> None:
    """The values are random hexadecimal text, which each interface can pass unchanged."""
    (items, value_bytes), draw = row.shape, random.Random(f"{seed} {row.name}")
    values = [draw.randbytes(value_bytes // 2).hex() for _ in range(items)]
    (directory / "values").write_text("".join(f"{value}\n" for value in values))
    (directory / "tuples").write_text("".join(f'("item", {index}, "{value}")\n' for index, value in enumerate(values)))
    (directory / "in").mkdir()
    for index, value in enumerate(values):
        (directory / f"in/{index}").write_text(value)


def read_line(process: subprocess.Popen[bytes]) -> str:
    assert process.stdout
    line = b""
    while not line.endswith(b"\n"):
        if not select.select([process.stdout], [], [], ROW_SECONDS_MAX)[0]:
            raise TimeoutError
        if not (byte := os.read(process.stdout.fileno(), 1)):
            raise subprocess.CalledProcessError(process.wait(), process.args)
        line += byte
    return line.decode()


if __name__ == "__main__":
    main(sys.argv[1] == "quick", int(sys.argv[2]), sys.argv[3])
