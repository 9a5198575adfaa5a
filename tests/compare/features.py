"""The features of the matrix: their inputs, their floors, and their code for Python, the shell and HTTP.

The code for Rust is in bts-client/bench/src/bin/bts-matrix.rs. All code runs in a directory with the inputs: `values` has one value in each
line, `tuples` has ("item", INDEX, VALUE) for each, and `in` has a file for each.
"""

import os
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, Literal

# The number of concurrent operations, and of concurrent shell commands.
CONCURRENT, COMMANDS = 64, 8
ALL, SHELL_ALL, HTTP_ALL = ("item", ..., ...), """'("item", _, _)'""", {"template": ["item", None, None]}
QUEUE = "queues/queue"

Code = Callable[[Any, list[str]], int]
"""Gets a space or a gateway, and the values. Returns the number of handled items."""


@dataclass(frozen=True)
class Feature:
    floor: str
    """The workloads of `bts bench` that one item needs, one after the other."""
    python: Code
    shell: str | None = None
    """A command with @ runs once for each index."""
    http: Code | None = None
    items: int = 1
    """The size of the small input. The large input has a hundred times as many items."""
    value_bytes: int = 64
    grows: Literal["items", "value"] = "items"
    batch: int = 1
    """This many items can share the operations of the floor."""
    needs: tuple[str, ...] = ()
    """The features of the Rust program that fill the space beforehand."""
    writes: bool = False
    """Whether the values travel to the cluster."""
    reads: bool = False
    is_sealable: bool = False
    has_worker: bool = False
    """Whether a worker in Rust serves the queue, beside the replicas."""


def each(values: list[str], call: Callable[[int], object]) -> int:
    with ThreadPoolExecutor(CONCURRENT) as threads:
        return count(threads.map(call, range(len(values))))


def count(items: Iterable[object]) -> int:
    return sum(1 for _ in items)


def all_of(values: list[str], _done: object) -> int:
    return len(values)


def within(context: Any, body: Callable[[Any], object] = id) -> None:
    with context as entered:
        body(entered)


def serve(task: str) -> str:
    import bts  # type: ignore[import-not-found, unused-ignore]

    if directory := bts.current_attempt().directory:
        (directory / "in").rename(directory / "out")
    return task


def serve_by_http(api: Any) -> None:
    claimed = api(f"{QUEUE}/claim", {})
    if directory := claimed.get("directory"):
        os.rename(f"{directory}/in", f"{directory}/out")
    api(f"/claims/{claimed['claim']}/deliver", {"result": claimed["task"]})


def claim_by_http(api: Any, values: list[str]) -> int:
    return each(values, lambda _: api(f"/claims/{api('claim', HTTP_ALL)['claim']}/commit", {"tuples": [["done"]]}))


def out_by_http(api: Any, values: list[str]) -> int:
    return each(values, lambda i: api("out", {"tuple": ["item", i, values[i]]}))


def listing(floor: str, items: int, value_bytes: int) -> Feature:
    return Feature(
        floor, lambda s, v: count(s.rd_all(*ALL)), f"bts rdp --all {SHELL_ALL}", lambda api, v: len(api("rd-all", HTTP_ALL)["tuples"]),
        items=items, value_bytes=value_bytes, needs=("out-all",), reads=True, is_sealable=True,
    )  # fmt: skip


# The fixed costs of an interface: a process, its connections, and one read.
IDLE = Feature("rdp-hit", lambda s, v: all_of(v, s.rdp(*ALL)), f"bts count {SHELL_ALL}", lambda api, v: all_of(v, api("rdp", HTTP_ALL)))

FEATURES = {
    "out": Feature(
        "out", lambda s, v: each(v, lambda i: s.out("item", i, v[i])), r"xargs -d '\n' bts out <tuples", out_by_http, writes=True, is_sealable=True,
    ),
    "out-all": Feature(
        "out", lambda s, v: all_of(v, s.out_all(("item", *it) for it in enumerate(v))), "bts load tuples", items=10, writes=True, is_sealable=True,
    ),
    "rd": Feature(
        "rdp-hit", lambda s, v: each(v, lambda i: s.rd("item", i, ...)), """bts rd '("item", @, _)'""",
        lambda api, v: each(v, lambda i: api("rd", {"template": ["item", i, None]})), needs=("out-all",), reads=True, is_sealable=True,
    ),
    "take-all": Feature(
        "inp", lambda s, v: len(s.take_up_to(len(v), *ALL)), f"bts inp --up-to 9999 {SHELL_ALL}", lambda api, v: each(v, lambda _: api("in", HTTP_ALL)),
        items=5, needs=("out-all",), reads=True, is_sealable=True,
    ),
    "remove-all": Feature("inp", lambda s, v: s.remove_all(*ALL).removed, f"bts remove {SHELL_ALL}", items=5, needs=("out-all",), is_sealable=True),
    "list": listing("rdp-hit", items=2, value_bytes=4000),
    "list-large": listing("rdp-hit rdp-hit", items=1, value_bytes=50_000),
    "claim": Feature(
        "inp swap out", lambda s, v: each(v, lambda _: within(s.claim(*ALL), lambda claim: claim.commit([("done",)]))),
        f"""INDEX=@ bts claim {SHELL_ALL} -- echo '("done")'""", claim_by_http, needs=("out-all",), reads=True, is_sealable=True,
    ),
    "work": Feature(
        "inp swap out", lambda s, v: s.work(ALL, lambda _: [("done",)], slots=CONCURRENT, until_empty=True).finished,
        f"""bts work {SHELL_ALL} -j {CONCURRENT} --until-empty -- echo '("done")'""", items=2, needs=("out-all",), reads=True, is_sealable=True,
    ),
    "large-out": Feature(
        "out swap out", lambda s, v: all_of(v, s.out_file("item", 0, file="values")), """bts out --file values '("item", 0)'""", out_by_http,
        value_bytes=100_000, grows="value", writes=True, is_sealable=True,
    ),
    "large-rd": Feature(
        "rdp-hit rdp-hit", lambda s, v: all_of(v, s.rd(*ALL)), f"bts rd {SHELL_ALL} --field 2", lambda api, v: all_of(v, api("rd", HTTP_ALL)),
        value_bytes=100_000, grows="value", needs=("large-out",), reads=True, is_sealable=True,
    ),
    "key-set": Feature(
        "swap", lambda s, v: each(v, lambda i: s.key(f"key{i}").set(v[i])), 'bts key set key@ "x$(cat in/@)"',
        lambda api, v: each(v, lambda i: api(f"keys/key{i}", {"value": v[i]}, "PUT")), writes=True,
    ),
    "key-get": Feature(
        "rdp-hit", lambda s, v: each(v, lambda i: s.key(f"key{i}").get()), "bts key get key@",
        lambda api, v: each(v, lambda i: api(f"keys/key{i}", {}, "GET")), needs=("key-set",), reads=True,
    ),
    "key-list": Feature(
        "rdp-hit", lambda s, v: len(s.keys()), "bts key ls", lambda api, v: len(api("list-keys", {})["keys"]), items=2, value_bytes=16_000, needs=("key-set",),
    ),
    "log-append": Feature("swap", lambda s, v: each(v, lambda i: s.log("log").append(v[i])), writes=True),
    "log-extend": Feature("swap", lambda s, v: s.log("log").append("last"), "bts log append log last", batch=100, needs=("log-append",)),
    "log-read": Feature("rdp-hit", lambda s, v: count(s.log("log").read()), "bts log read log", needs=("log-append",), reads=True),
    "lock": Feature("swap swap", lambda s, v: each(v, lambda i: within(s.lock(f"lock{i}"))), "bts lock run lock@ -- true"),
    "task-push": Feature(
        "out", lambda s, v: len(s.queue("queue").push_all(v)), "bts tasks push queue <values",
        lambda api, v: each(v, lambda i: api(f"{QUEUE}/push", {"task": v[i]})), items=2, writes=True,
    ),
    "task-work": Feature(
        "inp swap", lambda s, v: s.queue("queue").work(serve, slots=CONCURRENT, until_empty=True).finished,
        f"bts tasks work queue -j {CONCURRENT} --until-empty -- cat", lambda api, v: each(v, lambda _: serve_by_http(api)),
        items=2, needs=("task-push",), reads=True, writes=True,
    ),
    "task-wait": Feature(
        "rdp-hit swap", lambda s, v: each(v, lambda i: s.queue("queue").task(f"task{i}").result()),
        "bts tasks wait queue $(ls in | sed s/^/task/)", lambda api, v: each(v, lambda i: api(f"{QUEUE}/tasks/task{i}/wait", {})),
        items=2, needs=("task-name", "task-work"), reads=True,
    ),
    "task-results": Feature(
        "rdp-hit", lambda s, v: count(s.queue("queue").results()), "bts tasks results queue", lambda api, v: sum("id" in it for it in api(f"{QUEUE}/results", {}, lines=True)),
        items=2, needs=("task-push", "task-work"), reads=True,
    ),
    "map": Feature(
        "out out inp swap rdp-hit inp", lambda s, v: count(s.queue("queue").map(v)), "bts tasks map queue <values",
        lambda api, v: len(api(f"{QUEUE}/map", {"tasks": v})["results"]), items=10, batch=100, reads=True, writes=True, has_worker=True,
    ),
    "files-push": Feature(
        "out swap out", lambda s, v: all_of(v, s.queue("queue", files=["in"], returns=["out"]).push("task", id="files")),
        "echo task | bts tasks push queue --id files --file in --return out", items=5, value_bytes=1000, batch=500, writes=True,
    ),
    "files-work": Feature(
        "inp rdp-hit out swap swap", lambda s, v: all_of(v, s.queue("queue").work(serve, until_empty=True)), "bts tasks work queue --until-empty -- mv in out",
        lambda api, v: all_of(v, each(v[:1], lambda _: serve_by_http(api))), items=5, value_bytes=1000, batch=500, needs=("files-push",), reads=True, writes=True,
    ),
    "files-save": Feature(
        "rdp-hit rdp-hit swap", lambda s, v: all_of(v, s.queue("queue", returns=["out"]).task("files").result()), "bts tasks wait queue files --return out",
        items=5, value_bytes=1000, batch=500, needs=("files-push", "files-work"), reads=True,
    ),
}  # fmt: skip
