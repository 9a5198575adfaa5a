"""Runs one feature through one interface, on the client's host: `matrix_client.py INTERFACE SPACE FEATURE`.

The program prints an empty line when it is connected, and waits for a line. Then it runs the feature, and prints the CPU seconds and the
peak bytes of the interface's process. For HTTP, that is `bts serve`. A shell command includes its start and its connections.
"""

import contextlib
import http.client
import json
import os
import resource
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from features import COMMANDS, FEATURES, IDLE, Feature
from processes import cpu_seconds_of, peak_bytes_of

Ready = tuple[int | None, Callable[[], int]]
"""The id of the process to measure, or None for the children that end, and a function that runs the feature."""


def rust(space: str, name: str, _feature: Feature, _values: list[str]) -> Ready:
    process = subprocess.Popen(["bts-matrix", space, name], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def run() -> int:
        assert process.stdin and process.stdout
        print(file=process.stdin, flush=True)
        return int(process.stdout.readline())

    assert process.stdout and process.stdout.readline()
    return process.pid, run


def python(space: str, _name: str, feature: Feature, values: list[str]) -> Ready:
    import bts  # type: ignore[import-not-found, unused-ignore]

    client = bts.connect()
    handle = client.space(space)
    handle = handle.sealed(handle.load_sealing_key(client.name)) if handle.is_sealed() else handle
    return os.getpid(), lambda: feature.python(handle, values)


def shell(space: str, _name: str, feature: Feature, values: list[str]) -> Ready:
    assert feature.shell
    line = feature.shell.replace("bts ", f"bts --space {space} " + "--sealed alice " * space.endswith(".sealed"))
    repeat = ["xargs", f"-P{COMMANDS}", "-I@"] * ("@" in line)
    indexes = "".join(f"{index}\n" for index in range(len(values)))

    def run() -> int:
        subprocess.run([*repeat, "sh", "-c", line], input=indexes, text=True, stdout=subprocess.DEVNULL, check=True)
        return len(values)

    return None, run


def gateway(space: str, _name: str, feature: Feature, values: list[str]) -> Ready:
    process = subprocess.Popen(["bts", "--json", "serve"], stdout=subprocess.PIPE)
    assert process.stdout
    server, local = json.loads(process.stdout.readline()), threading.local()

    def api(path: str, body: object, method: str = "POST", lines: bool = False) -> Any:
        connection = vars(local).setdefault("connection", http.client.HTTPConnection(server["url"].removeprefix("http://")))
        path = path if path.startswith("/") else f"/spaces/{space}/{path}"
        connection.request(method, path, json.dumps(body).encode(), {"Authorization": f"Bearer {server['token']}"})
        answer = (response := connection.getresponse()).read()
        assert response.status == 200, answer
        return list(map(json.loads, answer.splitlines())) if lines else json.loads(answer)

    api("rdp", {"template": ["connected"]})
    return process.pid, lambda: feature.http(api, values) if feature.http else 0


INTERFACES = {"rust": rust, "python": python, "shell": shell, "http": gateway}


def usage(process: int | None) -> tuple[float, int]:
    if process:
        return cpu_seconds_of(process), peak_bytes_of(process)
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return children.ru_utime + children.ru_stime, 1024 * children.ru_maxrss


def main(interface: str, space: str, name: str) -> None:
    values = Path("values").read_text().splitlines()
    process, run = INTERFACES[interface](space, name, FEATURES.get(name, IDLE), values)
    input("\n")
    before, _ = usage(process)
    handled = run()
    after, peak = usage(process)
    assert handled == len(values), f"{handled} of {len(values)} items were handled"
    print(after - before, peak, flush=True)
    # The end of the client is not measured.
    with contextlib.suppress(EOFError):
        input()


if __name__ == "__main__":
    main(*sys.argv[1:])
