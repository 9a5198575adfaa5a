"""Runs the same short commands with xargs, GNU parallel, HyperQueue and BTS, each with the same number of slots."""

import contextlib
import os
import statistics
import subprocess
import sys
import time

import hyperqueue
from hyperqueue.cluster import WorkerConfig

from markdown_table import number, table
from processes import PROGRAMS, Processes, start_bts

SLOTS = 2


def run(commands, rounds):
    """Return a table with the median time of each tool. The tools take turns."""
    inputs = [str(index) for index in range(commands)]
    tools = {
        "`xargs`": lambda: run_filter(inputs, "xargs", "-n1", f"-P{SLOTS}", "echo"),
        "GNU parallel": lambda: run_filter(inputs, "parallel", f"-j{SLOTS}", "echo"),
        "HyperQueue": lambda: run_hyperqueue(inputs),
        "`bts tasks map`": lambda: run_bts(inputs),
        "`bts tasks map --job`": lambda: run_bts(inputs, "--job", "compare"),
    }
    seconds = {name: [] for name in tools}
    for _ in range(rounds):
        for name, tool in tools.items():
            seconds[name].append(tool())
            print(f"{name}: {seconds[name][-1]:.1f} s", file=sys.stderr)
    return table(["tool", "seconds"], [[name, number(statistics.median(times))] for name, times in seconds.items()])


def run_filter(inputs, *command):
    began = time.monotonic()
    done = subprocess.run(command, input="\n".join(inputs) + "\n", capture_output=True, text=True, check=True)
    seconds = time.monotonic() - began
    check(done.stdout, inputs)
    return seconds


def run_bts(inputs, *options):
    with Processes() as servers:
        cluster = start_bts(servers, ["user"])
        bts = [PROGRAMS / "bts", "--config", cluster / "user.toml"]
        servers.output(*bts, "out", '("the replicas are ready")')
        return run_filter(inputs, *bts, "tasks", "map", "echoes", f"-j{SLOTS}", *options, "--", "echo", "{}")


def run_hyperqueue(inputs):
    with Processes() as servers, stdout_to_stderr(), hyperqueue.LocalCluster(server_dir=str(servers.directory)) as cluster:
        cluster.start_worker(WorkerConfig(cores=SLOTS))
        client = cluster.client()
        began = time.monotonic()
        job = hyperqueue.Job(default_workdir=servers.directory)
        for text in inputs:
            job.program(["echo", text], stdout=servers.directory / f"{text}.out", stderr=None)
        client.wait_for_jobs([client.submit(job)])
        output = "".join((servers.directory / f"{text}.out").read_text() for text in inputs)
        seconds = time.monotonic() - began
    check(output, inputs)
    return seconds


@contextlib.contextmanager
def stdout_to_stderr():
    """Keep what HyperQueue's native code prints out of the tables."""
    stdout = os.dup(1)
    os.dup2(2, 1)
    try:
        yield
    finally:
        os.dup2(stdout, 1)
        os.close(stdout)


def check(output, inputs):
    if sorted(output.split()) != sorted(inputs):
        raise RuntimeError(f"wrong output: {output[:200]!r}")
