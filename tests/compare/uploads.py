"""Measures uploads, with the programs of several directories in turns. Needs root and iproute2.

Unless a case says "loopback", each host has 100 Mbit/s and 40 ms to each other one, and a client holds a lock and a claim during the upload.
"""

import argparse
import contextlib
import functools
import os
import re
import statistics
import subprocess
import sys
import time
from pathlib import Path

from processes import Processes, peak_bytes_of
from wide_area import Link, Network, address, isolate, on

MIB = 1 << 20
SINK = "import socket; s = socket.create_server(('', 9)); print(flush=True); c, _ = s.accept()\nwhile c.recv(1 << 20): pass"
SOURCE = "import socket, sys; c = socket.create_connection((sys.argv[1], 9)); c.sendall(bytes(int(sys.argv[2]))); c.shutdown(1); c.recv(1)"


def forwards(megabits, network, victim):
    """At 0, the replica withholds the blocks. To the writer, that looks like a false claim to have them."""
    network.throttles.update({(victim, peer): Link(megabits) for peer in range(4)})


def receives(megabits, network, victim):
    """At 0, the writer sees the same as from a replica that denies its progress."""
    network.throttles.update({(host, victim): Link(megabits) for host in range(5)})


def has_slow_uplink(network, victim):
    network.uplinks[victim].megabits = 10


FAULTS = {
    "withholds": functools.partial(forwards, 0),
    "trickles": functools.partial(forwards, 40),
    "denies": functools.partial(receives, 0),
    "uplink": has_slow_uplink,
}


def tcp(_, size):
    with contextlib.closing(Network(2)), Processes() as processes:
        processes.start(*on(0), sys.executable, "-c", SINK, stdout=subprocess.PIPE).stdout.readline()
        began = time.monotonic()
        processes.output(*on(1), sys.executable, "-c", SOURCE, address(0), size)
        return {"seconds": time.monotonic() - began}


def wide(programs, size, count=4, down=0, fault=None, place=0):
    with contextlib.closing(Network(count + 1)) as network, Processes() as processes:
        replicas, bts = start_cluster(processes, programs, [(on(host), address(host)) for host in range(count)], on(count))
        for replica in replicas[:down]:
            replica.kill()
        holder = processes.start(*bts, "lock", "run", "held", "--", "sh", "-c", "echo; sleep 9999", stdout=subprocess.PIPE)
        runs = processes.directory / "runs"
        processes.start(*bts, "tasks", "work", "queue", "--grace", "0", "--", "sh", "-c", f"echo run >> {runs}; sleep 9999")
        processes.output("sh", "-c", 'echo task | "$@"', "sh", *bts, "tasks", "push", "queue")
        holder.stdout.readline()
        while not runs.exists():
            time.sleep(0.05)
        file = random_file(processes.directory / "file", size)
        began = time.monotonic()
        writer = processes.start(*bts, "out", "--file", file, '("file")')
        while fault and writer.poll() is None and sent_by(network, count) < size / 6:
            time.sleep(0.05)
        if fault:
            fault(network, pipeline(network, count)[place])
        assert writer.wait() == 0, "the upload has failed"
        seconds = time.monotonic() - began
        assert holder.poll() is None, "the lock is lost"
        assert runs.read_text() == "run\n", "the claim is lost"
        return {"seconds": seconds, "copies": sent_by(network, count) / size, "MiB": peak_memory(replicas[down:])}


def loopback(programs, size, are_small=False):
    with Processes() as processes, contextlib.chdir(processes.directory):
        replicas, bts = start_cluster(processes, programs, [((), "127.0.0.1")] * 4, ())
        if are_small:
            os.mkdir("small")
            for number in range(1000):
                random_file(Path(f"small/{number}"), 100 << 10)
            command = "sh", "-c", 'echo task | "$@"', "sh", *bts, "tasks", "push", "queue", "--file", "small"
        else:
            command = *bts, "out", "--file", random_file(Path("file"), size), '("file")'
        began = time.monotonic()
        processes.output(*command)
        return {"seconds": time.monotonic() - began, "MiB": peak_memory(replicas)}


def start_cluster(processes, programs, hosts, client_host):
    """Return the processes of the replicas, and the words that run the client."""
    directory = processes.directory / "cluster"
    addresses = ",".join(f"{ip}:{7400 + index}" for index, (_, ip) in enumerate(hosts))
    processes.output(programs / "bts-certs", "cluster", directory, "--replicas", len(hosts), "--clients", "alice", "--addresses", addresses)
    replicas = [processes.start(*host, programs / "bts-replica", "--config", directory / f"replica-{index}.toml") for index, (host, _) in enumerate(hosts)]
    bts = *client_host, programs / "bts", "--config", directory / "alice.toml"
    processes.output(*bts, "out", '("ready")')
    return replicas, bts


def random_file(path, size):
    path.write_bytes(os.urandom(size))
    return path


def sent_by(network, host):
    return sum(network.bytes[host, replica] for replica in range(host))


def pipeline(network, count):
    """Return the replicas in the order in which most bytes flow from the writer."""
    order = [count]
    while rest := set(range(count)) - set(order):
        order.append(max(rest, key=lambda replica: network.bytes[order[-1], replica]))
    return order[1:]


def peak_memory(replicas):
    return max(peak_bytes_of(replica.pid) for replica in replicas) / MIB


CASES = {
    "tcp": tcp,
    "four": wide,
    "seven": functools.partial(wide, count=7),
    "one-down": functools.partial(wide, down=1),
    **{f"{name}-{place + 1}": functools.partial(wide, fault=fault, place=place) for name, fault in FAULTS.items() for place in range(4)},
    "loopback": loopback,
    "loopback-small": functools.partial(loopback, are_small=True),
}


def main():
    parser = argparse.ArgumentParser(description=__doc__, epilog="cases: " + ", ".join(CASES))
    parser.add_argument("programs", nargs="+", type=Path, help="a directory with bts, bts-replica and bts-certs")
    parser.add_argument("--only", default="", metavar="REGEX", help="run only the cases whose names match")
    parser.add_argument("--rounds", type=int, default=5, help="print the medians of this many runs")
    parser.add_argument("--mebibytes", type=int, default=256, help="the size of the file")
    arguments = parser.parse_args()
    isolate()
    for name in filter(re.compile(arguments.only).search, CASES):
        rounds = [[CASES[name](it.resolve(), arguments.mebibytes * MIB) for it in arguments.programs] for _ in range(arguments.rounds)]
        for programs, runs in zip(arguments.programs, zip(*rounds)):
            medians = (f"{statistics.median(run[unit] for run in runs):.2f} {unit}" for unit in runs[0])
            print(f"{name:15} {programs}:", ", ".join(medians), flush=True)


if __name__ == "__main__":
    main()
