"""The program that a worker runs for each task. It reads the task that `plan` wrote, and starts Snakemake for the job.

The program imports only the standard library, so that it starts quickly. Its argument is the directory for software, or
`IN_SANDBOX`. Its result is `UNSHARED`, or a JSON object with the size of each side file of the job.
"""

import gzip
import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from threading import Thread

# Importing the package would import Snakemake.
sys.path.append(os.path.dirname(__file__))
import side_files  # noqa: E402
from protocol import EXCHANGE, FILES_MAX, IMPLICIT_CODE, IN_SANDBOX, LOGS_MARK, NAMES_MAX, UNSHARED, VERSION, stem_of  # noqa: E402
from stand_ins import StandIns  # noqa: E402

# A task keeps the last 96 KiB of its log, where an attester reports its logs.
LOGS_BYTES_MAX = 64 << 10
# A failed task keeps this many bytes of partial output.
PARTIAL_OUTPUT_BYTES_MAX = 15 << 20
# With this exit code, `bts tasks work` leaves the task to other workers.
DECLINE = 69
WATCH_SECONDS = 0.25
# The worker sets this variable, not the submitter.
IS_CHECKED = os.environ.get("BTS_TASK_CHECKED") == "1"


class Declined(Exception):
    """This worker cannot run the job, but another one may."""


def main() -> int:
    task = json.load(sys.stdin)
    try:
        if task.get("version") != VERSION:
            raise Declined("this worker has a different version of snakemake-executor-plugin-bts than the submitter")
        if IS_CHECKED and ("marker" in task or task["precommand"] or task["environment"]):
            sys.exit("a checked job must not have a shared directory, a precommand or variables")
        if sys.argv[1] == IN_SANDBOX and "apptainer" in task["deployment"]:
            raise Declined("the job needs a container, which cannot run in the sandbox of this worker")
        return run_shared(task) if "marker" in task else run_private(task)
    except Declined as reason:
        print(reason, file=sys.stderr)
        return DECLINE


class Snakemake:
    """The process of `spawned`, and the file through which that process gets its instructions and returns its report."""

    def __init__(self, task: dict, python: str, options: list[str], variables: dict[str, str], **expected) -> None:
        self._exchange = tempfile.TemporaryFile("w+")
        expected |= {"is_checked": IS_CHECKED, "hashes": os.path.join(software_directory(), "hashes")}
        json.dump({it: task[it] for it in ("references", "deployment", "runtime_minutes")} | expected, self._exchange)
        self._exchange.seek(0)
        command = [python, "-P", "-m", "snakemake_executor_plugin_bts.spawned", *options, *task["arguments"]]
        if task["precommand"]:
            command = ["/bin/sh", "-c", f'{task["precommand"]} && exec "$@"', "sh", *command]
        # Jobs find the programs of Snakemake's environment, even if the environment is not activated.
        path = os.pathsep.join([os.path.dirname(python), os.environ.get("PATH", os.defpath)])
        # Snakemake fails if its user has no name, as in a sandbox.
        defaults = {} if "LOGNAME" in os.environ else {"USER": "bts"}
        descriptor = self._exchange.fileno()
        own = {"PATH": path, "PWD": os.path.abspath(task["directory"]), EXCHANGE: str(descriptor)}
        environment = defaults | dict(os.environ) | own | task["environment"] | variables
        self.process = subprocess.Popen(command, cwd=task["directory"], env=environment, stdin=subprocess.DEVNULL, stdout=sys.stderr, pass_fds=[descriptor])

    def wait(self) -> tuple[bool, dict]:
        """Return whether the job failed, and the report with its declared files."""
        has_failed = self.process.wait() != 0
        self._exchange.seek(0)
        report = json.loads(self._exchange.read() or "{}")
        if "declined" in report:
            raise Declined(report["declined"])
        return has_failed, report


def run_shared(task: dict) -> int:
    """Run the job in the submitter's directory, for as long as the submitter's marker file exists."""
    if not is_present(task["marker"]) or not os.access(task["marker"], os.W_OK):
        print(UNSHARED, end="")
        return 0
    python = task["python"] if task["python"] and os.access(task["python"], os.X_OK) else sys.executable
    snakemake = Snakemake(task, python, [], {}, own_directories=task["shared_directories"])
    if not wait_while_present(snakemake.process, task["marker"]):
        # A later run may be writing the same outputs. The worker kills all children of a program that has failed.
        print("the Snakemake process that submitted this job exited", file=sys.stderr)
        return 1
    has_failed, _ = snakemake.wait()
    return int(has_failed)


def wait_while_present(process: subprocess.Popen, marker: str) -> bool:
    # `Popen.wait` with a timeout would detect the exit late.
    waiting = Thread(target=process.wait, daemon=True)
    waiting.start()
    while waiting.is_alive() and is_present(marker):
        waiting.join(WATCH_SECONDS)
    return not waiting.is_alive()


def is_present(file: str) -> bool:
    # NFS contacts its server on `open`, but not on `stat`.
    try:
        os.close(os.open(file, os.O_RDONLY))
    except OSError:
        return False
    return True


def run_private(task: dict) -> int:
    """Run the job in the current directory, which has only the files of the task."""
    for alias, name in task["aliases"].items():
        os.renames(alias, name)
    if task["bundle"]:
        unpack(task["bundle"], ".")
    if IS_CHECKED:
        refuse_code_among_inputs(task)
    reset_future_mtimes()
    unpack(task["sources"], task["sources_base"])
    for directory in task["directory"], task["workdir"]:
        os.makedirs(directory, exist_ok=True)
    software = software_directory()
    options = ["--conda-prefix", f"{software}/conda", "--apptainer-prefix", f"{software}/images"] if task["deployment"] else []
    # conda makes hard links to its packages, so a job could change them through its environment.
    variables = {"CONDA_PKGS_DIRS": f"{software}/packages", "CONDA_ENVS_PATH": f"{software}/named"} if "conda" in task["deployment"] else {}
    before = side_files.scan()
    stand_ins = create_stand_ins(task["listing"])
    private = {"root": os.getcwd(), "workdir": os.path.abspath(task["workdir"]), "marker": stand_ins.marker, "jobs": task["expected"]}
    snakemake = Snakemake(task, sys.executable, options, variables, own_directories=[os.getcwd()], private=private)
    stand_ins.observe(snakemake.process)
    has_failed, declared = snakemake.wait()
    returned = list(side_files.files_in(task["outputs"] + task["logs"]))
    for name in returned:
        stand_ins.check_returned(name)
    has_failed |= report_void_run(task, stand_ins)
    sizes = None if has_failed else collect_side_files(task, stand_ins, before, declared, returned)
    # A log may be a link to a stand-in.
    logs = [it for it in task["logs"] if os.path.isfile(it) and not (stand_ins.used and os.path.islink(it))]
    for name in logs if sizes is None else task["outputs"] + task["logs"]:
        replace_links(name)
    if IS_CHECKED:
        print_side_files(task, sizes or {})
        print_logs(logs)
    elif sizes is None:
        keep_only(logs, task["outputs"] + [it for it in task["logs"] if os.path.islink(it)])
    else:
        json.dump(sizes, sys.stdout)
    return int(sizes is None)


def create_stand_ins(listing: str) -> StandIns:
    with gzip.open(listing) as file:
        entries = json.load(file)
    try:
        return StandIns(entries, IS_CHECKED)
    except OSError as error:
        raise Declined(f"this worker cannot observe which files the job opens: {error}") from None


def report_void_run(task: dict, stand_ins: StandIns) -> bool:
    if stand_ins.used:
        # A program stops at the first of its indexes.
        stems = {stem_of(it) for it in stand_ins.used}
        if similar := {it for it in stand_ins.created if stem_of(it) in stems} - stand_ins.used:
            print(f"this worker did not get {shown(task, similar)} either", file=sys.stderr)
        print(
            f"the job used {shown(task, stand_ins.used)}, which this worker did not get: declare each as an input of the rule, or pass it to "
            "--bts-send. If an earlier job writes one, declare it as an output of that job",
            file=sys.stderr,
        )
    elif stand_ins.has_overflowed:
        print("the job opened files faster than this worker could check them: raise fs.inotify.max_queued_events here", file=sys.stderr)
    return bool(stand_ins.used) or stand_ins.has_overflowed


def collect_side_files(task: dict, stand_ins: StandIns, before: dict, declared: dict, returned: list[str]) -> dict[str, int | None] | None:
    """Pack the side files that the submitter can save or compare, and return the sizes of all. Return None if the job has changed an input."""
    if not os.path.exists(stand_ins.marker):
        return {}
    inputs, existed = set(declared["inputs"]), before | stand_ins.created
    changes = side_files.changes(existed, {*declared["products"], *stand_ins.links}, os.stat(stand_ins.marker).st_ctime_ns)
    changed_inputs = {it for it in changes if it in before and side_files.is_within(it, inputs)}
    if edited := [it for it in changed_inputs if changes[it]]:
        print(f"the job changed its input {shown(task, edited)}: copy the file first, or mark it with update()", file=sys.stderr)
        return None
    sizes = {name: it and (os.path.getsize(name) if os.path.isfile(name) else 1) for name, it in changes.items() if name not in changed_inputs}
    if task["by_products"] and len(returned) < FILES_MAX:
        directories = {os.path.dirname(it) or "." for it in task["outputs"]} or {task["workdir"]}
        wanted = (it for it in sizes if it in existed or (os.path.dirname(it) or ".") in directories)
        side_files.pack(task["by_products"], filter(stand_ins.is_true, wanted), sum(map(os.path.getsize, returned)))
    return sizes


def shown(task: dict, names) -> str:
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return ", ".join(os.path.relpath(it, task["workdir"]) for it in sorted(names)[:NAMES_MAX]) + more


def software_directory() -> str:
    """Return the directory for the submitter's software. A checked job gets an empty one, so that no earlier job can affect its tools."""
    if IS_CHECKED:
        return os.path.abspath(".snakemake-software")
    # conda limits the length of its paths.
    return "/keep" if sys.argv[1] == IN_SANDBOX else os.path.join(sys.argv[1], os.environ["BTS_TASK_SUBMITTER"][:32])


def refuse_code_among_inputs(task: dict) -> None:
    """Ensure that a checked job runs only code from the sources, because an unchecked worker may have written any input."""
    with tarfile.open(task["sources"]) as archive:
        sources = {os.path.normpath(os.path.join(task["sources_base"], it.name)): it for it in archive}
        for directory, _, files in os.walk("."):
            for path in (os.path.normpath(os.path.join(directory, it)) for it in files):
                if path in sources:
                    with open(path, "rb") as file:
                        if file.read() != archive.extractfile(sources[path]).read():
                            sys.exit(f"the input {path} differs from the source with this name: run Snakemake again")
                elif path not in (task["sources"], task["bundle"]) and is_implicit_code(path):
                    sys.exit(f"the input {path} could run as code in a checked job: add it to the sources with --bts-send, or pack it into an archive")


def is_implicit_code(path: str) -> bool:
    """Return whether a file may run although no rule names it. Snakemake's own directories have scripts and environments."""
    is_internal = any(it.startswith(".snakemake") and it != ".snakemake_timestamp" for it in path.split("/"))
    return is_internal or path.endswith(IMPLICIT_CODE)


def reset_future_mtimes() -> None:
    """Reset future timestamps. Snakemake rejects outputs that are older than their inputs, and the submitter's clock may be ahead."""
    now = time.time()
    for directory, _, files in os.walk("."):
        for path in (os.path.join(directory, it) for it in files):
            if os.stat(path).st_mtime > now:
                os.utime(path)


def unpack(archive: str, base: str) -> None:
    """Extract an archive. Keep existing inputs with the same names, because they are newer."""
    with tarfile.open(archive) as sources:
        members = [it for it in sources if not os.path.lexists(os.path.join(base, it.name))]
        sources.extractall(base, members, filter="data")
    # tarfile sets no time for a link, and the submitter's clock may be ahead.
    for member in members:
        modified = min(member.mtime, time.time())
        os.utime(os.path.join(base, member.name), (modified, modified), follow_symlinks=False)


def replace_links(path: str) -> None:
    """Replace symbolic links by copies of their targets, which the submitter may not have."""
    if os.path.islink(path) and os.path.exists(path):
        target = os.path.realpath(path)
        directory = os.path.dirname(path) or "."
        os.chmod(directory, os.stat(directory).st_mode | 0o700)
        os.remove(path)
        (shutil.copytree if os.path.isdir(target) else shutil.copy2)(target, path)
    elif os.path.islink(path):
        sys.exit(f"the job cannot return {path}, which is a link to a missing file")
    elif os.path.isdir(path):
        for name in os.listdir(path):
            replace_links(os.path.join(path, name))


def end_of(file: str, length: int) -> bytes:
    omitted = max(os.path.getsize(file) - length, 0)
    with open(file, "rb") as opened:
        opened.seek(omitted)
        return (f"[... {omitted} bytes omitted ...]\n".encode() if omitted else b"") + opened.read(length)


def print_side_files(task: dict, sizes: dict[str, int | None]) -> None:
    """Make the side files a part of the result, so that one attester can neither conceal nor invent a file. Their sizes may differ."""
    if sizes:
        json.dump({name: size and 1 for name, size in sizes.items()}, sys.stdout, sort_keys=True)
        print(f"the job changed the undeclared files {shown(task, sizes)}", file=sys.stderr)


def print_logs(logs: list[str]) -> None:
    """Print logs to stderr, because attesters must agree on all that they return. Only the submitter can read an attester's stderr."""
    length = LOGS_BYTES_MAX
    report = lambda: json.dumps({it: end_of(it, length).decode(errors="replace") for it in logs})
    while length and len(text := report()) > LOGS_BYTES_MAX:
        length = length * 3 // 4
    if logs:
        print(f"\n{LOGS_MARK}{text}", file=sys.stderr)


def keep_only(logs: list[str], outputs: list[str]) -> None:
    """Set the outputs aside and truncate the logs, so that the ends of all logs fit into a failed task's partial output."""
    for name in filter(os.path.lexists, outputs):
        os.rename(name, f"{name}.failed-{os.getpid()}")
    for name in logs:
        if os.path.getsize(name) > PARTIAL_OUTPUT_BYTES_MAX // len(logs):
            end = end_of(name, PARTIAL_OUTPUT_BYTES_MAX // len(logs))
            with open(name, "wb") as file:
                file.write(end)


if __name__ == "__main__":
    sys.exit(main())
