"""The executor for Snakemake. `.ci/snakemake` runs Snakemake's own test workflows besides."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest
from conftest import _allow_ctrl_c, eventually

import bts

pytest.importorskip("snakemake_executor_plugin_bts", reason="it needs Python 3.11.4")
import tomllib

from snakemake.common.tests import TestWorkflowsLocalStorageBase

from snakemake_executor_plugin_bts import ExecutorSettings

PROGRAMS = Path(sys.executable).parent
PRIVATE = "--shared-fs-usage", "none"


@contextlib.contextmanager
def worker(queue, *options):
    command = [PROGRAMS / "bts-snakemake-worker", "--queue", queue, "--trust", "alice", "--slots", "4", "--grace", "0", *options]
    with subprocess.Popen(command) as process:
        try:
            yield
        finally:
            process.terminate()


@pytest.fixture(scope="module")
def workers(config):
    """The queue "near" has a worker that sees all directories, and "far" one that sees none."""
    with worker("near", "--memory", "8G"), worker("far", "--sandbox"):
        yield


class Workflow:
    def __init__(self, directory):
        self.directory = directory

    def write(self, files):
        for name, text in files.items():
            path = self.directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(textwrap.dedent(text))

    def read(self, name):
        return (self.directory / name).read_text()

    def start(self, queue, *options):
        command = [PROGRAMS / "snakemake", *options, "--executor", "bts", "--jobs", "9", "--bts-queue", queue, "--scheduler", "greedy"]
        return subprocess.Popen(command, cwd=self.directory, stderr=subprocess.PIPE, text=True, preexec_fn=_allow_ctrl_c)

    def run(self, queue, *options, status=0):
        process = self.start(queue, *options)
        errors = process.communicate()[1]
        assert process.returncode == status, errors
        return errors


@pytest.fixture
def workflow(tmp_path, workers):
    return Workflow(tmp_path)


@pytest.mark.usefixtures("workers")
class TestOfSnakemakeForAllExecutors(TestWorkflowsLocalStorageBase):
    __test__ = True

    def get_executor(self):
        return "bts"

    def get_executor_settings(self):
        return ExecutorSettings(queue="far")

    def get_assume_shared_fs(self):
        return False


def test_files_travel_as_soon_as_a_worker_lacks_the_directory(workflow):
    snakefile = """
        configfile: "settings.yaml"
        SAMPLES, = glob_wildcards("data/{sample}.txt")
        PREFIX = open(config["prefix"]).read()
        def pieces(_):
            directory = checkpoints.split.get().output[0]
            return expand(directory + "/{piece}", piece=sorted(glob_wildcards(directory + "/{piece,x.*}").piece))
        rule join:
            input: pieces
            output: protected("result [1]"), "link"
            benchmark: "benchmark.tsv"
            log: "logs/join"
            shell: "tac {input} >{output[0]:q}; ln -s {input[0]} {output[1]}; echo joined >{log}"
        rule upper:
            input: "data/{sample}.txt"
            output: temp("upper/{sample}")
            group: "all"
            shell: "sh tools/upper.sh <{input} >{output}"
        rule gather:
            input: expand("upper/{sample}", sample=sorted(SAMPLES))
            output: temp("all")
            group: "all"
            shell: "(echo {PREFIX}; cat {input}) >{output}"
        checkpoint split:
            input: "all"
            output: directory("pieces")
            shell: "mkdir {output}; split -l 2 {input} {output}/x"
        """
    others = {"settings.yaml": "prefix: prefix.txt", "prefix.txt": "hello", "tools/upper.sh": "tr a-z A-Z", "data/a.txt": "a\n", "data/b.txt": "b\n"}
    workflow.write({"Snakefile": snakefile, **others})
    assert "files travel from now on" in workflow.run("far")
    assert [workflow.read(it) for it in ("result [1]", "link", "logs/join")] == ["A\nhello\nB\n", "hello\nA\n", "joined\n"]
    assert workflow.read("benchmark.tsv").startswith("s\t")
    assert not (workflow.directory / "result [1]").stat().st_mode & 0o200
    assert not any(map(os.path.exists, [workflow.directory / "all", workflow.directory / "upper/a"]))
    assert "Nothing to be done" in workflow.run("far")


def test_job_that_would_differ_on_its_worker_is_refused(workflow):
    snakefile = """
        rule all:
            params: flags=["--strict"] if os.path.exists("st" + "rict") else []
            output: "out"
            shell: "echo {params.flags} >{output}"
        """
    workflow.write({"Snakefile": snakefile, "strict": ""})
    assert "in its params, only the submitter has --strict" in workflow.run("far", *PRIVATE, status=1)
    workflow.run("far", *PRIVATE, "--bts-send", "strict")
    assert workflow.read("out") == "--strict\n"


def test_no_unnamed_file_is_missed_or_changed_in_silence(workflow):
    snakefile = """
        configfile: "config/config.yaml"
        shell("date >when-parsed.$$")
        rule all:
            params: "ref", "database"
            output: "out"
            shell: "(cat {params[0]}/{config[mask]} || true) | wc -c >{output}; echo row >>ledger.tsv; touch ref/$$.tmp"
        """
    large = "x" * 2_000_000
    others = {"config/config.yaml": "{mask: mask.bed, other: other.bed}", "config/secrets.env": "", "ledger.tsv": "", "ref/mask.bed": large, "database/a": "", "other.bed": large}
    workflow.write({"Snakefile": snakefile, **others})
    errors = workflow.run("far", *PRIVATE, "--bts-discard", "*.tmp", status=1)
    assert all(it in errors for it in ("name them: other.bed", "mentions database, which", "does not name them: ledger.tsv. ")), errors
    assert not (workflow.directory / "out").exists()
    workflow.run("far", *PRIVATE, "--bts-discard", "*.tmp,ledger.tsv")
    assert workflow.read("out") == "2000000\n"
    assert workflow.read(".snakemake/bts/sources.txt").split() == ["Snakefile", "config/config.yaml", "ledger.tsv"]


def test_sources_keep_their_times_and_the_links_between_them(workflow):
    snakefile = """
        rule all:
            output: "out"
            shell: "(stat -c '%F %Y' near data/file far; cat near far) >{output}"
        """
    workflow.write({"Snakefile": snakefile, "data/file": "sent ", "elsewhere": "copied"})
    for link, target in ("near", "data/file"), ("far", "elsewhere"):
        (workflow.directory / link).symlink_to(workflow.directory / target)
    for time, name in enumerate(["near", "data/file", "far"], 5):
        os.utime(workflow.directory / name, (time, time), follow_symlinks=False)
    workflow.run("far", *PRIVATE)
    assert workflow.read("out") == "symbolic link 5\nregular file 6\nregular file 7\nsent copied"


def test_failed_job_leaves_its_log_and_what_it_was_to_update(workflow):
    snakefile = """
        workdir: "below"
        rule all:
            input: "../key"
            output: update("table")
            log: "logs/all"
            shell: "cat {input} {output} >{log}; rm {output}; ls ../*.key || echo no key >&2; exit 69"
        # secret.key
        """
    workflow.write({"Snakefile": snakefile, "key": "new ", "below/table": "old", "secret.key": "-----BEGIN PRIVATE KEY-----"})
    errors = workflow.run("far", "--forceall", *PRIVATE, status=1)
    assert (workflow.read("below/logs/all"), workflow.read("below/table")) == ("new old", "old")
    (saved,) = (workflow.directory / "below").glob(".snakemake/bts/logs/all/*.log")
    assert "\nno key\n" in saved.read_text() and saved.name in errors


@pytest.mark.parametrize("queue", ["near", "far"])
def test_group_fails_although_the_reader_of_its_pipe_starts_after_the_failure(workflow, queue):
    snakefile = """
        import threading, time
        class LateProgram:
            def __str__(self):
                if threading.current_thread().name.startswith("ThreadPool"):
                    time.sleep(3)
                return "cat"
        CAT = LateProgram()
        rule read:
            input: "pipe"
            output: "out"
            shell: "{CAT} <{input} >{output}"
        rule write:
            output: pipe("pipe")
            shell: "false"
        """
    workflow.write({"Snakefile": snakefile})
    assert "Error in rule write" in workflow.run(queue, status=1)
    assert not (workflow.directory / "out").exists()


@pytest.mark.parametrize("queue, options, output", [("near", (), '"table/a"'), ("far", PRIVATE, 'directory("table")')])
def test_no_failure_or_refusal_loses_what_a_job_was_to_update(workflow, queue, options, output):
    workflow.write({"Snakefile": f"rule all:\n  output: update({output})\n  shell: 'echo new >>table/a; false'", "table/a": "old"})
    workflow.run(queue, "--forceall", *options, status=1)
    assert workflow.read("table/a") == "old"


def test_checked_rule_needs_agreement_and_gets_a_receipt(workflow, config, client):
    snakefile = """
        rule all:
            input: "in"
            output: "{kind}.out"
            log: "{kind}.log"
            resources: bts_attesters="alice,producer"
            shell: "date +%N >{log}; (cat {input}; [ {wildcards.kind} = same ] || cat {log}) >{output}"
        """
    workflow.write({"Snakefile": snakefile, "in": "hello"})
    with worker("far", "--sandbox", "--config", Path(config).with_name("producer.toml")):
        errors = workflow.run("far", "same.out", "other.out", "--keep-going", status=1)
    assert "alice, producer agree" in errors and "The attesters differ in other.out" in errors
    assert workflow.read("same.log").strip().isdigit() and "[producer]" in workflow.read("other.log")
    assert not (workflow.directory / "other.out").exists()
    names = Path(config).with_name("cluster.toml").read_text()
    attesters = {it: tomllib.loads(names)["policy"]["names"][it] for it in ("alice", "producer")}
    receipt, task = (workflow.read(f".snakemake/bts/receipts/same.out.{it}") for it in ("json", "task"))
    assert bts.verify(receipt, attesters=attesters, task=task, returns=["same.out"], directory=workflow.directory) == ["alice", "producer"]
    [archive] = (str(it.relative_to(workflow.directory)) for it in workflow.directory.glob(".snakemake/bts/receipts/*.tar"))
    assert bts.verify(receipt, attesters=attesters, task=task, files=["in", archive], returns=["same.out"], directory=workflow.directory)
    workflow.write({"Snakefile": snakefile.replace("bts_attesters", "unused")})
    workflow.run("far", "same.out", "--force")
    assert not list(workflow.directory.glob(".snakemake/bts/receipts/same.*"))
    workflow.write({"Snakefile": textwrap.dedent(snakefile) + "localrules: all"})
    assert "names attesters, but runs on this host" in workflow.run("far", "third.out", status=1)


@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGKILL])
def test_jobs_end_with_their_snakemake(workflow, client, ending):
    snakefile = """
        rule all:
            input: "waits", "runs"
        rule runs:
            output: "runs"
            threads: 2
            shell: "echo $$ $BTS_TASK_SLOTS >started.new; mv started.new started; sleep 600"
        rule waits:
            output: "waits"
            resources: mem_mb=9000
            shell: "touch {output}"
        """
    workflow.write({"Snakefile": snakefile})
    process = workflow.start("near", "--bts-lease", "8")
    assert any("no worker is large enough for a task that needs 1 core and 8584 MiB" in it for it in process.stderr)
    eventually((workflow.directory / "started").exists)
    shell, slots = workflow.read("started").split()
    assert len(slots.split(",")) == 2
    queue = client.space().queue("near")
    assert [json.loads(it.task).get("sources") for it in queue.tasks()] == [None, None], "nothing travels"
    process.send_signal(ending)
    process.communicate()
    eventually(lambda: not os.path.exists(f"/proc/{shell}/cwd") and not list(queue.tasks()))
