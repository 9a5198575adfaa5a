"""The program that a worker runs for each task. It reads the task, which `plan` has written, and starts Snakemake for its job.

It imports only the standard library, so that it starts quickly. Its result is `UNSHARED`, or empty.
"""

import json
import os
import shlex
import shutil
import subprocess
import sys
import time
from threading import Thread

VERSION = 1
# The result of a worker that does not see the submitter's directory.
UNSHARED = "/unshared"
# Begins the line of the standard error that has the logs of a checked job, as JSON. A task keeps its last 96 KiB.
LOGS_MARK = "bts-snakemake logs: "
LOGS_BYTES_MAX = 64 << 10
# A failed task keeps this many bytes of its files.
REMAINS_BYTES_MAX = 15 << 20
# With this exit code, `bts tasks work` leaves the task to other workers.
DECLINE = 69
EXPECTED = "BTS_SNAKEMAKE_EXPECTED"
WATCH_SECONDS = 0.25


def main() -> int:
    task = json.load(sys.stdin)
    if task.get("version") != VERSION:
        print("this worker has another version of snakemake-executor-plugin-bts than the submitter", file=sys.stderr)
        return DECLINE
    return run_shared(task) if "marker" in task else run_private(task)


def run_shared(task: dict) -> int:
    """Run the job in the submitter's directory, for as long as the submitter's marker is there."""
    if not is_present(task["marker"]) or not os.access(task["marker"], os.W_OK):
        print(UNSHARED, end="")
        return 0
    python = task["python"] if task["python"] and os.access(task["python"], os.X_OK) else sys.executable
    process = start(task, python, {})
    if not wait_while_present(process, task["marker"]):
        # A later run may be writing the same outputs. The worker kills all children of a program that has failed.
        print("the Snakemake that has submitted this job has ended", file=sys.stderr)
        return 1
    return int(process.returncode != 0)


def wait_while_present(process: subprocess.Popen, marker: str) -> bool:
    # `Popen.wait` with a timeout would notice the end late.
    waiting = Thread(target=process.wait, daemon=True)
    waiting.start()
    while waiting.is_alive() and is_present(marker):
        waiting.join(WATCH_SECONDS)
    return not waiting.is_alive()


def is_present(file: str) -> bool:
    # NFS asks its server when a file is opened, but not for its status.
    try:
        os.close(os.open(file, os.O_RDONLY))
    except OSError:
        return False
    return True


def run_private(task: dict) -> int:
    """Run the job in the current directory, which has only the files of the task."""
    for alias, name in task["aliases"].items():
        os.renames(alias, name)
    date_back()
    unpack(task["sources"], task["sources_base"])
    for directory in task["directory"], task["workdir"]:
        os.makedirs(directory, exist_ok=True)
    expected = os.path.abspath(".snakemake-expected.json")
    with open(expected, "w") as file:
        unnamed = {"root": os.getcwd(), "returned": task["outputs"] + task["logs"], "discarded": task["discard"]}
        json.dump({"workdir": os.path.abspath(task["workdir"]), "jobs": task["expected"], "unnamed": unnamed}, file)
    has_failed = start(task, sys.executable, {EXPECTED: expected}).wait() != 0
    for name in task["outputs"] + task["logs"]:
        replace_links(name)
    logs = [it for it in task["logs"] if os.path.isfile(it)]
    if task["is_checked"]:
        print_logs(logs)
    elif has_failed:
        keep_only(logs, task["outputs"])
    return int(has_failed)


def start(task: dict, python: str, variables: dict[str, str]) -> subprocess.Popen:
    command = [python, "-m", "snakemake_executor_plugin_bts.spawned", *task["arguments"]]
    if task["precommand"]:
        command = ["/bin/sh", "-c", f"{task['precommand']} && exec {shlex.join(command)}"]
    # Jobs find the programs of Snakemake's environment, even if nobody has activated it.
    path = os.pathsep.join([os.path.dirname(python), os.environ.get("PATH", os.defpath)])
    # Snakemake fails if its user has no name, as in a sandbox.
    defaults = {} if "LOGNAME" in os.environ else {"USER": "bts"}
    environment = defaults | dict(os.environ) | {"PATH": path, "PWD": os.path.abspath(task["directory"])} | task["environment"] | variables
    return subprocess.Popen(command, cwd=task["directory"], env=environment, stdin=subprocess.DEVNULL, stdout=sys.stderr)


def date_back() -> None:
    """Snakemake refuses outputs that are older than their inputs, and the submitter's clock may be ahead."""
    now = time.time()
    for directory, _, files in os.walk("."):
        for path in (os.path.join(directory, it) for it in files):
            if os.stat(path).st_mtime > now:
                os.utime(path)


def unpack(archive: str, base: str) -> None:
    """Add the sources. An input with the same name is newer."""
    import tarfile

    with tarfile.open(archive) as sources:
        members = [it for it in sources if not os.path.lexists(os.path.join(base, it.name))]
        sources.extractall(base, members, filter="data")
    # tarfile sets no time for a link, and the submitter's clock may be ahead.
    for member in members:
        modified = min(member.mtime, time.time())
        os.utime(os.path.join(base, member.name), (modified, modified), follow_symlinks=False)


def replace_links(path: str) -> None:
    """Replace symbolic links by what they lead to, which the submitter may lack."""
    if os.path.islink(path) and os.path.exists(path):
        target = os.path.realpath(path)
        os.chmod(os.path.dirname(path) or ".", 0o700)
        os.remove(path)
        (shutil.copytree if os.path.isdir(target) else shutil.copy2)(target, path)
    elif os.path.isdir(path):
        for name in os.listdir(path):
            replace_links(os.path.join(path, name))


def end_of(file: str, length: int) -> bytes:
    omitted = max(os.path.getsize(file) - length, 0)
    with open(file, "rb") as opened:
        opened.seek(omitted)
        return (f"[... {omitted} bytes omitted ...]\n".encode() if omitted else b"") + opened.read(length)


def print_logs(logs: list[str]) -> None:
    """Attesters must agree on all files that they return. But each has a standard error of its own, which only the submitter can read."""
    length = LOGS_BYTES_MAX
    while length and len(text := json.dumps({it: end_of(it, length).decode(errors="replace") for it in logs})) > LOGS_BYTES_MAX:
        length = length * 3 // 4
    if logs:
        print(f"\n{LOGS_MARK}{text}", file=sys.stderr)


def keep_only(logs: list[str], outputs: list[str]) -> None:
    """Make sure that the ends of all logs fit into what a failed task keeps."""
    for name in filter(os.path.lexists, outputs):
        os.rename(name, f"{name}.failed-{os.getpid()}")
    for name in logs:
        if os.path.getsize(name) > REMAINS_BYTES_MAX // len(logs):
            end = end_of(name, REMAINS_BYTES_MAX // len(logs))
            with open(name, "wb") as file:
                file.write(end)


if __name__ == "__main__":
    sys.exit(main())
