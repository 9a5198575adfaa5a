"""Measures and plots the CPU time per task for growing numbers of replicas and workers, with `bts bench backlog`."""

import json
import sys
from typing import NamedTuple

import matplotlib
from matplotlib.figure import Figure

from markdown_table import number, table
from processes import PROGRAMS, Processes

REPLICAS = [4, 7, 10, 13]
WORKERS = [4, 16, 32, 64, 128]
SLOTS = 8
BACKLOG, QUICK_BACKLOG = 10_000, 100

# The background is transparent. These colours are legible on white and on dark pages.
GREY, BLUE, ORANGE = "#777f88", "#2f81f7", "#d1690f"
STYLE = {
    "svg.fonttype": "none",  # keeps text as text
    "svg.hashsalt": "bts",  # gives equal files for equal data
    "font.family": "sans-serif",
    "font.sans-serif": ["DejaVu Sans"],
    "font.size": 11,
    "text.color": GREY,
    "axes.edgecolor": GREY,
    "axes.labelcolor": GREY,
    "axes.spines.right": False,
    "axes.spines.top": False,
    "xtick.color": GREY,
    "ytick.color": GREY,
}


class Point(NamedTuple):
    replicas: int
    workers: int
    tasks_per_second: float
    replicas_cpu_ms: float
    clients_cpu_ms: float
    serial_cpu_ms: float


def run(is_quick, path):
    """Write the plot to `path`, and return the table."""
    backlog = QUICK_BACKLOG if is_quick else BACKLOG
    steps = slice(1, 2 if is_quick else None)
    smallest = measure(REPLICAS[0], WORKERS[0], backlog)
    more_replicas = [measure(replicas, WORKERS[0], backlog // 5) for replicas in REPLICAS[steps]]
    more_workers = [measure(REPLICAS[0], workers, backlog) for workers in WORKERS[steps]]
    plot([smallest, *more_replicas], [smallest, *more_workers], path)
    print(f"wrote {path}", file=sys.stderr)
    header = ["replicas", "workers", "tasks a second", "CPU per task, ms: all replicas", "all clients", "serial"]
    rows = [cells(point) for point in [smallest, *more_replicas, *more_workers]]
    return f"A backlog of {backlog:,} tasks, and a fifth of that with more replicas. Each worker has its own client and {SLOTS} slots.\n\n{table(header, rows)}"


def measure(replicas, workers, backlog):
    print(f"scaling: {replicas} replicas, {workers} workers", file=sys.stderr)
    options = ["--clients", f"{workers}x{SLOTS}", "-n", replicas, "--backlog", backlog, "--live", 1, "--json"]
    with Processes() as processes:
        output = processes.output(PROGRAMS / "bts", "bench", "backlog", *options, "--dir", processes.directory)
    result = json.loads(output)["workloads"][0]
    cpu_ms = [result[f"{part}_cpu_us_per_op"] / 1000 for part in ("replicas", "clients", "serial")]
    return Point(replicas, workers, result["ops_per_s"], *cpu_ms)


def cells(point):
    replicas, workers, *measured = point
    return [replicas, workers, *map(number, measured)]


def plot(by_replicas, by_workers, path):
    with matplotlib.rc_context(STYLE):
        figure = Figure(figsize=(8, 3), layout="constrained")
        left, right = figure.subplots(1, 2, sharey=True)
        draw_panel(left, [point.replicas for point in by_replicas], by_replicas)
        draw_panel(right, [point.workers for point in by_workers], by_workers)
        highest = max(max(point.replicas_cpu_ms, point.clients_cpu_ms) for point in by_replicas + by_workers)
        left.set(xlabel=f"replicas, with {WORKERS[0]} workers", ylabel="CPU per task, ms", ylim=(0, 1.1 * highest))
        right.set(xlabel=f"workers, with {REPLICAS[0]} replicas")
        right.tick_params(labelleft=True)
        figure.legend(handles=left.lines, loc="outside upper center", ncols=2, frameon=False)
        figure.savefig(path, format="svg", transparent=True, metadata={"Date": None, "Creator": None})


def draw_panel(axes, counts, points):
    axes.plot(counts, [point.replicas_cpu_ms for point in points], "o-", color=BLUE, label="all replicas")
    axes.plot(counts, [point.clients_cpu_ms for point in points], "s--", color=ORANGE, label="all clients")
    axes.set(xticks=counts, xlim=(0, 1.05 * max(counts)))
    axes.grid(axis="y", color=GREY, alpha=0.25)
