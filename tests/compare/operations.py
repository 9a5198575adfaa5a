"""Measures the throughput of each kind of operation with `bts bench`, also beside a dead replica."""

import json

from markdown_table import number, table
from processes import PROGRAMS, Processes, start_bts

WORKLOADS = ["out", "rdp-hit", "inp", "swap", "tasks", "counter", "log", "mutex"]


def run(seconds):
    healthy = on_cluster(seconds, dead=0)
    degraded = on_cluster(seconds, dead=1)
    with Processes() as processes:
        busy = bench(processes, seconds, "--clients", "32x8", "--dir", processes.directory)
    rows = []
    for name in WORKLOADS:
        rates = [number(results[name]["ops_per_s"]) for results in (healthy, degraded, busy)]
        rows.append([f"`{name}`", *rates, number(busy[name]["serial_cpu_us_per_op"])])
    return table(["workload", "operations a second: 32 clients", "with a dead replica", "32x8", "serial CPU at 32x8, µs"], rows)


def on_cluster(seconds, dead):
    with Processes() as servers:
        settings = start_bts(servers, ["user"]) / "user.toml"
        servers.output(PROGRAMS / "bts", "--config", settings, "out", '("the replicas are ready")')
        for replica in servers.started[:dead]:
            replica.kill()
        return bench(servers, seconds, "--clients", 32, "--cluster", "--config", settings)


def bench(processes, seconds, *options):
    output = processes.output(PROGRAMS / "bts", "bench", *WORKLOADS, "--seconds", seconds, "--json", *options)
    return {result["name"]: result for result in json.loads(output)["workloads"]}
