"""Starts and kills processes, chooses their ports, and reads their CPU time."""

import contextlib
import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Self

ROOT = Path(__file__).resolve().parents[2]
PROGRAMS = Path(os.environ.get("BTS_PROGRAMS", ROOT / "target/dist"))
REPLICAS = 4


class Processes:
    """A temporary directory, and processes that end with the `with` block. After an error, it prints the end of their log."""

    def __enter__(self) -> Self:
        self._cleanup = contextlib.ExitStack()
        self.directory = Path(self._cleanup.enter_context(tempfile.TemporaryDirectory(prefix="bts-compare-")))
        self._log = self._cleanup.enter_context(open(self.directory / "log", "a"))
        self.started: list[subprocess.Popen[bytes]] = []
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with self._cleanup:
            if isinstance(error, Exception):
                lines = (self.directory / "log").read_text(errors="replace").splitlines()
                print(*lines[-20:], sep="\n", file=sys.stderr)

    def start(self, *command: object, stdin: int = subprocess.DEVNULL, stdout: int | None = None) -> subprocess.Popen[bytes]:
        # With `setpriv`, the kernel kills the process even if this program gets SIGKILL.
        words = ["setpriv", "--pdeathsig", "KILL", *map(str, command)]
        process = subprocess.Popen(words, stdin=stdin, stdout=stdout or self._log, stderr=self._log, start_new_session=True)
        self._cleanup.callback(kill_group, process)
        self.started.append(process)
        return process

    def output(self, *command: object, timeout: float | None = None) -> str:
        """Run a command to its end, and return its output."""
        process = self.start(*command, stdout=subprocess.PIPE)
        output, _ = process.communicate(timeout=timeout)
        self.started.remove(process)
        if process.returncode != 0:
            raise subprocess.CalledProcessError(process.returncode, process.args)
        return output.decode()

    def cpu_seconds(self) -> float:
        """Return the user and system time of all started processes. Fail if one has ended."""
        return sum(cpu_seconds(process) for process in self.started)

    def resident_bytes(self) -> float:
        """Return the mean resident memory of the started processes, without mapped files."""
        return statistics.mean(status_bytes(process.pid, "RssAnon") for process in self.started)


def start_bts(servers: Processes, clients: Iterable[str], on_host: Sequence[str] = (), ip: str = "127.0.0.1") -> Path:
    """Start the replicas of a new cluster. Return its directory, which has NAME.toml for each client."""
    directory = servers.directory / "cluster"
    addresses = [f"{ip}:{port}" for port in free_ports(REPLICAS)]
    options = ["--replicas", REPLICAS, "--clients", ",".join(clients), "--addresses", ",".join(addresses)]
    servers.output(PROGRAMS / "bts-certs", "cluster", directory, *options)
    for index in range(REPLICAS):
        servers.start(*on_host, PROGRAMS / "bts-replica", "--config", directory / f"replica-{index}.toml")
    return directory


def free_ports(count: int) -> list[int]:
    """Return distinct ports of the loopback interface that are free for TCP and UDP."""
    ports: list[int] = []
    with contextlib.ExitStack() as sockets:
        while len(ports) < count:
            tcp = sockets.enter_context(socket.create_server(("127.0.0.1", 0)))
            udp = sockets.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            with contextlib.suppress(OSError):
                udp.bind(tcp.getsockname())
                ports.append(tcp.getsockname()[1])
    return ports


def kill_group(process: subprocess.Popen[bytes]) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def peak_bytes_of(pid: int) -> int:
    return status_bytes(pid, "VmHWM")


def status_bytes(pid: int, name: str) -> int:
    _, _, rest = Path(f"/proc/{pid}/status").read_text().partition(f"{name}:")
    return 1024 * int(rest.split()[0])


def cpu_seconds(process: subprocess.Popen[bytes]) -> float:
    if process.poll() is not None:
        raise subprocess.CalledProcessError(process.returncode, process.args)
    return cpu_seconds_of(process.pid)


def cpu_seconds_of(pid: int) -> float:
    # This is the clock of `clock_getcpuclockid`, which is exact, unlike the ticks in /proc.
    return time.clock_gettime(~pid << 3 | 2)
