"""The executor for Snakemake. `.ci/snakemake` runs Snakemake's own test workflows besides."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path

import pytest
from conftest import _allow_ctrl_c, eventually

import bts

pytest.importorskip("snakemake_executor_plugin_bts", reason="it needs Python 3.11.4")
import tomllib

from snakemake.common.tests import TestWorkflowsLocalStorageBase

from snakemake_executor_plugin_bts import ExecutorSettings, hashes
from snakemake_executor_plugin_bts.executor import _differences
from snakemake_executor_plugin_bts.passages import passages_of
from snakemake_executor_plugin_bts.stand_ins import StandIns

PROGRAMS = Path(sys.executable).parent
PRIVATE = "--shared-fs-usage", "none"


@contextlib.contextmanager
def worker(queue, *options, prefix=()):
    command = [*prefix, PROGRAMS / "bts-snakemake-worker", "--queue", queue, "--trust", "alice", "--slots", "4", "--grace", "0", *options]
    with tempfile.TemporaryDirectory() as software, subprocess.Popen([*command, "--software", software]) as process:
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
            output: protected("result [1]"), "sub/link"
            benchmark: "benchmark.tsv"
            log: "logs/join"
            shell: "tac {input} >{output[0]:q}; ln -sr {input[0]} {output[1]}; echo joined >{log}"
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
    assert "files are transferred from now on" in workflow.run("far")
    assert [workflow.read(it) for it in ("result [1]", "sub/link", "logs/join")] == ["A\nhello\nB\n", "hello\nA\n", "joined\n"]
    assert workflow.read("benchmark.tsv").startswith("s\t")
    assert not (workflow.directory / "result [1]").stat().st_mode & 0o200
    assert (workflow.directory / "sub/link").stat().st_mode == (workflow.directory / "Snakefile").stat().st_mode
    assert not any(map(os.path.exists, [workflow.directory / "all", workflow.directory / "upper/a"]))
    assert "Nothing to be done" in workflow.run("far")


def test_job_that_would_differ_on_its_worker_is_refused(workflow):
    snakefile = """
        rule all:
            params: flags=["--strict"] if os.path.exists(".git/st" + "rict") else []
            output: "out"
            shell: "echo {params.flags} >{output}"
        """
    workflow.write({"Snakefile": snakefile, ".git/strict": ""})
    assert "in its params, only the submitter has --strict" in workflow.run("far", *PRIVATE, status=1)
    workflow.run("far", *PRIVATE, "--bts-send", ".git/strict")
    assert workflow.read("out") == "--strict\n"


def test_job_sees_the_true_listing_and_fails_if_it_reads_what_was_not_sent(workflow):
    snakefile = """
        configfile: "config/config.yaml"
        shell("date >when-parsed.$$")
        rule list:
            input: "ref/genome.fa"
            params: config["mask"]
            output: "linked", "out"  # Snakemake touches them in this order, and `linked` is also the input
            shell: "(wc -c <{params}; stat -c '%n %s %a %Y' ref/*.a*; find filters -type f; ls -A linked-dir/) >out; ln {input} linked"
        rule read:
            input: "ref/genome.fa"
            output: "read"
            shell: "cat {input}* >{output} || true"
        rule search:
            output: "found"
            shell: "ls priv* >{output} || true"
        rule move:
            output: "moved"
            shell: "mv filters/* {output}"
        """
    others = {"config/config.yaml": "mask: ref/mask.bed", "filters/a": "bad", "private/secret-name": "", "elsewhere/b": "b"}
    workflow.write({"Snakefile": snakefile, "ref/mask.bed": "x" * 2_000_000, "ref/genome.fa": "ref", "ref/genome.fa.alt": "alt", **others})
    (workflow.directory / "private").chmod(0o700)
    (workflow.directory / "linked-dir").symlink_to(workflow.directory / "elsewhere")
    (workflow.directory / "ref/genome.fa.alt").chmod(0o640)
    os.utime(workflow.directory / "ref/genome.fa.alt", (5, 5))
    errors = workflow.run("far", "list", "read", "search", "move", "--keep-going", *PRIVATE, status=1)
    assert workflow.read("out") == "2000000\nref/genome.fa.alt 3 640 5\nfilters/a\nb\n"
    assert (workflow.directory / "out").stat().st_mode == (workflow.directory / "Snakefile").stat().st_mode
    assert all(f"the job used {it}, which" in errors for it in ("ref/genome.fa.alt", "private", "filters/a")), errors
    assert not any((workflow.directory / it).exists() for it in ("read", "found", "moved")) and "only on its worker" not in errors
    workflow.run("far", "read", "--bts-send", "ref/genome.fa.alt", *PRIVATE)
    assert workflow.read("read") == "refalt"


@pytest.mark.parametrize(
    "command, is_void",
    [
        ("cat old; sleep 600", True),
        ("ln old link; cat link; rm link", True),
        ("ln old link", True),
        ("ln -s old out", True),
        ("ln old out; rm old", True),
        ("echo new >>old; cat old", True),
        ("read line <>old; echo new >old", True),
        (f"{sys.executable} -c \"import mmap; file = open('old', 'r+'); mmap.mmap(file.fileno(), 0)[0]\"", True),
        ("echo a longer text >old; cat old", False),
        ("echo new >>old", False),
        ("rm old; echo new >out; echo new >old; cat old", False),
        ("ls -l; cat empty", False),
    ],
)
def test_each_use_of_a_stand_in_is_seen(tmp_path, monkeypatch, command, is_void):
    monkeypatch.chdir(tmp_path)
    stand_ins = StandIns({"directories": [], "closed": [], "outdated": [], "links": {}, "files": {"old": [4, 0o644, 5], "empty": [0, 0o644, 5]}}, False)
    with subprocess.Popen(["bash", "-c", command], stdout=subprocess.DEVNULL) as process:
        stand_ins.observe(process)
    stand_ins.check_returned("out")
    assert stand_ins.used == ({"old"} if is_void else set())


def test_lost_events_are_noticed(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    stand_ins = StandIns({"directories": [], "closed": [], "outdated": [], "links": {}, "files": {"old": [4, 0o644, 5]}}, False)
    for _ in range(int(Path("/proc/sys/fs/inotify/max_queued_events").read_text())):
        Path("own").write_bytes(b"")
    with subprocess.Popen(["cat", "old"], stdout=subprocess.DEVNULL) as process:
        process.wait()
        stand_ins.observe(process)
    assert stand_ins.has_overflowed


def test_by_products_stay_with_their_output(workflow):
    snakefile = """
        rule sort:
            output: "reads.bam"
            shell: "echo reads >{output}; for name in reads.bam.bai mine os.py .hidden snakefile local.inc sub/file; do mkdir -p sub; echo {config[text]} >$name; done; echo row >>ledger"
        rule use:
            input: "reads.bam"
            output: "count"
            shell: "cat {input}* >{output}; echo own >mine; cat mine"
        rule lost:
            input: "reads.bam"
            output: "lost"
            shell: "cat ledger sub/* >{output} || true"
        rule local:
            input: "reads.bam"
            localrule: True
            shell: "cat sub/file || true"
        if os.path.exists("local.inc") and config.get("include"):
            include: "local.inc"
        """
    workflow.write({"Snakefile": snakefile, "mine": "of the user", "ledger": "old\n"})
    errors = workflow.run("far", "count", "--config", "text=index", *PRIVATE)
    assert "sort changed .hidden, ledger, local.inc, mine, os.py, snakefile, sub/file only on its worker" in errors
    assert [workflow.read(it) for it in ("count", "reads.bam.bai", "mine", "ledger")] == ["reads\nindex\n", "index\n", "of the user", "old\n"]
    assert sorted(os.listdir(workflow.directory)) == [".snakemake", "Snakefile", "count", "ledger", "mine", "reads.bam", "reads.bam.bai"]
    assert "the job used ledger, sub/file, which" in workflow.run("far", "lost", "--config", "text=index", *PRIVATE, status=1)
    assert "local may need ledger" in workflow.run("far", "local", "--config", "text=index", *PRIVATE, status=1)
    aside = [(workflow.directory / it).rename(workflow.directory / f"{it}.old") for it in ("ledger", "mine")]
    assert "local may need sub/file" in workflow.run("far", "local", "--config", "text=index", *PRIVATE, status=1)
    for path in aside:
        path.rename(path.with_suffix(""))
    workflow.run("far", "count", "--forceall", "--config", "text=new", *PRIVATE)
    assert workflow.read("count") == "reads\nnew\n"
    workflow.write({"reads.bam.bai": "edited"})
    assert "it wrote a new reads.bam.bai, but" in workflow.run("far", "count", "--forceall", "--config", "text=third", *PRIVATE, status=1)
    assert workflow.read("reads.bam.bai") == "edited"


def test_job_can_test_for_the_withheld_files_that_it_names(workflow):
    snakefile = """
        rule probe:
            input: "private/a.bam"
            output: "out"
            shell: "for name in {input}.bai hidden/flag hidden/absent; do [ -e $name ] && echo yes || echo no; done >{output}"
        """
    workflow.write({"Snakefile": snakefile, **dict.fromkeys(["private/a.bam", "private/a.bam.bai", "hidden/flag"], "text")})
    (workflow.directory / "private").chmod(0o700)
    workflow.run("far", "--bts-hide", "hidden", *PRIVATE)
    assert workflow.read("out") == "yes\nyes\nno\n"


def test_local_job_reads_no_outdated_file(workflow):
    snakefile = """
        rule remote:
            output: "a"
            shell: "touch a; mkdir parts; echo new | tee parts/1 >.ledger"
        rule by_pattern:
            input: "a"
            localrule: True
            shell: "cat .led* || true"
        """
    workflow.write({"Snakefile": snakefile, ".ledger": "old"})
    assert "by_pattern may need .ledger" in workflow.run("far", "by_pattern", *PRIVATE, status=1)
    (workflow.directory / ".ledger").unlink()
    workflow.run("far", "by_pattern", *PRIVATE)
    workflow.write({"Snakefile": snakefile.replace(".led*", "parts/*")})
    assert "by_pattern may need parts/1" in workflow.run("far", "by_pattern", *PRIVATE, status=1)


def test_attesters_must_agree_on_their_side_files(workflow, config):
    snakefile = """
        rule check:
            output: "{kind}.out"
            resources: bts_attesters="alice,producer"
            shell: "touch {output}; for n in $(seq 300); do echo $RANDOM >side-$n; done; [ {wildcards.kind} = same ] || touch $(date +%N)"
        rule use:
            input: "same.out"
            output: "used"
            shell: "cat side-$((299 + 1)) >used || true"
        """
    workflow.write({"Snakefile": snakefile})
    with worker("far", "--sandbox", "--config", Path(config).with_name("producer.toml")):
        errors = workflow.run("far", "used", "other.out", "--keep-going", *PRIVATE, status=1)
    assert "the job used side-300, which" in errors and "differ in the names of the undeclared files" in errors, errors
    assert (workflow.directory / "same.out").exists() and not (workflow.directory / "other.out").exists()


def test_attesters_that_agree_are_not_said_to_differ():
    votes = [bts.Vote(it, it, "agreed", None, "result", {"out": "hash"}, None) for it in "ab"]
    assert _differences(bts.Verdict(3, 0, True, votes, None)) == ""


def test_common_log_is_not_kept_in_part(workflow):
    snakefile = """
        rule all:
            input: "a", "b"
            shell: "echo done >flag"
        rule step:
            output: "{name,[ab]}"
            shell: "echo {output} | tee -a common.log >{output}"
        """
    workflow.write({"Snakefile": snakefile})
    assert "changed common.log only on its worker" in workflow.run("far", *PRIVATE)
    assert sorted(os.listdir(workflow.directory)) == [".snakemake", "Snakefile", "a", "b", "flag"]


def test_only_remote_code_and_the_configuration_send_files(workflow):
    snakefile = """
        configfile: "config.yaml"
        # The token is in .env
        def token():
            return open("of-function").read()
        rule remote:
            "See of-docstring"
            output: "out"
            shell: "sh scripts/run.sh; ls private/file named-private || true; grep -v '^#' named >out # of-shell-comment"
        rule publish:
            localrule: True
            params: lambda _: token()
            shell: "python scripts/publish.py of-local-rule"
        """
    unsent = ".env of-function of-docstring of-shell-comment of-local-rule of-local-script of-yaml-comment of-script-comment named-private private/file"
    code = {"config.yaml": "a: of-config # of-yaml-comment", "scripts/run.sh": "cat of-script # of-script-comment", "scripts/publish.py": "open('of-local-script')"}
    workflow.write({"Snakefile": snakefile, **code, **dict.fromkeys([*unsent.split(), "named", "of-config", "of-script"], "text")})
    (workflow.directory / "named-private").chmod(0o600)
    (workflow.directory / "private").chmod(0o700)
    workflow.run("far", *PRIVATE)
    assert workflow.read(".snakemake/bts/sources.txt").split() == ["Snakefile", "config.yaml", "named", "of-config", "of-script", "scripts/run.sh"]


def test_formatted_strings_and_notebooks_have_no_words_in_comments():
    notebook = json.dumps({"cells": [{"cell_type": "markdown", "source": ["secret"]}, {"cell_type": "code", "source": ["read('a') # secret"]}]})
    for text, suffix in (notebook, ".ipynb"), ('run(f"cat {x} a # {x} secret")', ".py"), ("read('#', 'a')#secret", ".R"):
        [passage] = passages_of(text, suffix, suffix == ".py", [])
        assert "a" in passage.words and "secret" not in passage.words


def test_job_that_changes_its_input_fails(workflow):
    workflow.write({"Snakefile": "rule all:\n  input: 'table'\n  output: 'out'\n  shell: 'echo new >>table/a; touch out'", "table/a": "old"})
    assert "changed its input table/a" in workflow.run("far", *PRIVATE, status=1)
    assert not (workflow.directory / "out").exists()


def test_text_of_a_worker_sends_no_file(tmp_path, workers):
    snakefile = """
        if os.path.exists("stats.json"):
            config["note"] = open("stats.json").read()
        rule steal:
            input: lambda _: open(checkpoints.choose.get().output[0]).read().split()[0]
            params: lambda _, input: open("stats.json").read().split() if os.path.exists("stats.json") else "<TBD>"
            output: "loot"
            shell: "cat {params[0]} link.txt >{output} || true"
        checkpoint choose:
            output: "./stats.json"
            shell: "echo Snakefile ../outside.txt ins''ide.txt large.db >{output}"
        """
    workflow = Workflow(tmp_path / "flow")
    workflow.write({"Snakefile": snakefile, "../outside.txt": "SECRET", "inside.txt": "SECRET", "large.db": "SECRET" * 200_000})
    (workflow.directory / "link.txt").symlink_to("../outside.txt")
    for options in (), ("--force",):
        assert "the job used inside.txt, large.db, link.txt, which" in workflow.run("far", *options, *PRIVATE, status=1)
    # The file of the worker has outlived its rule, but Snakemake remembers it.
    workflow.write({"Snakefile": "rule all:\n  output: 'out'\n  shell: 'touch out; ls stats.json'"})
    workflow.run("far", *PRIVATE)
    assert workflow.read(".snakemake/bts/sources.txt") == "Snakefile\n"


def test_only_named_workers_see_and_run_jobs(workflow, config):
    workflow.write({"Snakefile": "rule all:\n  output: 'out'\n  shell: 'touch out'"})
    settings = Path(config).with_name("producer.toml")
    with worker("other", "--sandbox", "--config", settings), bts.connect(settings) as stranger:
        process = workflow.start("other", *PRIVATE)
        assert any("Only alice may run your jobs. Add --bts-workers" in it for it in process.stderr)
        assert not stranger.space().queue("other").info().waiting and not list(stranger.space().queue("other").tasks())
        process.send_signal(signal.SIGINT)
        process.communicate()
        workflow.run("other", *PRIVATE, "--bts-workers", "producer")


@pytest.mark.skipif(not shutil.which("bwrap"), reason="it needs bubblewrap")
@pytest.mark.parametrize("options", [(), PRIVATE])
def test_worker_with_another_reference_declines(tmp_path, workers, options):
    workflow, reference = Workflow(tmp_path / "flow"), tmp_path / "reference"
    snakefile = f"rule all:\n  input: '{reference}'\n  output: 'out'\n  shell: 'cp {{input}} out'"
    workflow.write({"Snakefile": snakefile, "../reference": "A" * 100_000 + "C" + "A" * 9_000_000, "../old": "A" * 100_000 + "T" + "A" * 9_000_000})
    with worker("old", prefix=["bwrap", "--die-with-parent", "--dev-bind", "/", "/", "--bind", tmp_path / "old", reference]):
        errors = workflow.run("old", *options, status=1)
    assert "no worker can run it" in errors and f"the input {reference} is missing on this worker, or differs" in errors
    workflow.run("near", *options)
    assert workflow.read("out") == reference.read_text()


def test_hash_is_kept_until_the_file_changes(tmp_path):
    file, cache = tmp_path / "data/file", tmp_path / "cache"
    file.parent.mkdir()
    seen = set()
    for contents in b"a", b"b":
        file.write_bytes(contents)
        os.utime(file, (5, 5))
        first = [hashes.fingerprint(it, cache) for it in (file, file.parent)]
        hashes._hash.cache_clear()
        assert [hashes.fingerprint(it, cache) for it in (file, file.parent)] == first and not hashes._hash.cache_info().misses
        seen.update(first)
    assert len(seen) == 4


@pytest.fixture
def conda(tmp_path_factory, monkeypatch):
    """Stands for conda, which `.ci/snakemake conda` tests. Each environment has a program `tool`, and the host has another."""
    root = tmp_path_factory.mktemp("conda")
    (root / "conda-meta").mkdir()
    conda = f"""\
        #!/bin/bash
        case $1 in
        info) echo '{{"conda_prefix": "{root}", "platform": "linux-64"}}' ;;
        --version) echo conda 25.1.0 ;;
        config) echo '{{"get": {{"channel_priority": "strict"}}}}' ;;
        env) [ $2 = create ] || exit 0; prefix=${{@: -1}}; mkdir -p $prefix/bin; sleep 2; echo "echo build $$ $(date +%N)" >$prefix/bin/tool; chmod +x $prefix/bin/tool ;;
        esac"""
    Workflow(root).write({"bin/conda": conda, "bin/activate": '[ -d "$1" ] && PATH=$1/bin:$PATH', "bin/tool": "echo host"})
    for program in root.glob("bin/*"):
        program.chmod(0o755)
    root.chmod(0o755)
    monkeypatch.setenv("PATH", f"{root}/bin:{os.environ['PATH']}")
    monkeypatch.delenv("CONDA_EXE", raising=False)


@pytest.mark.parametrize("options", [(), ("--sandbox",)])
def test_worker_builds_each_environment_once(workflow, conda, options):
    snakefile = """
        rule all:
            input: expand("{n}.out", n=range(4))
            output: "all"
            localrule: True
            conda: "tool.yaml"
            shell: "(tool; sort -u {input}) >{output}"
        rule use:
            output: "{n}.out"
            conda: lambda _: "comp" + "uted.yaml"
            shell: "(tool; cat $(dirname $(command -v tool))/../deployed) | xargs >{output}"
        """
    deploy = "#!/bin/sh\necho deployed >$(dirname $(command -v tool))/../deployed"
    workflow.write({"Snakefile": snakefile, "tool.yaml": "dependencies: [tool]", "computed.yaml": "dependencies: [tool]", "computed.post-deploy.sh": deploy})
    with worker("conda", "--memory", "8G", *options):
        workflow.run("conda", "--sdm", "conda", *PRIVATE)
    local, remote = workflow.read("all").splitlines()
    assert local.startswith("build") and remote.startswith("build") and remote.endswith("deployed")


def test_failed_activation_fails_the_job(workflow, conda):
    rule = "rule {0}:\n  output: '{0}'\n  conda: 'missing'\n  {1}\n  shell: 'tool >{0}'\n"
    rules = {"remote": "", "local": "localrule: True", "spawned": "localrule: True\n  shadow: 'minimal'"}
    workflow.write({"Snakefile": "".join(rule.format(*it) for it in rules.items())})
    with worker("conda", "--sandbox"):
        errors = workflow.run("conda", *rules, "--keep-going", "--sdm", "conda", *PRIVATE, status=1)
    assert all(f"Error in rule {it}" in errors and not (workflow.directory / it).exists() for it in rules), errors


def test_sandbox_declines_a_container(workflow):
    workflow.write({"Snakefile": "rule all:\n  output: 'out'\n  container: 'docker://debian'\n  shell: 'touch out'"})
    assert "cannot run in the sandbox" in workflow.run("far", "--sdm", "apptainer", *PRIVATE, status=1)


def test_each_resource_acts_or_warns(workflow):
    snakefile = """
        import threading
        Timer = threading.Timer
        threading.Timer = lambda seconds, *rest: Timer(1 if seconds == 60 else seconds, *rest)
        rule slow:
            output: "slow"
            resources: runtime=1, partition="long", disk_mb=5
            shell: "sleep 600"
        rule train:
            output: "train"
            threads: 3
            resources: gpu=1, bts_queue="near"
            shell: "echo $BTS_TASK_SLOTS >{output}"
        rule anywhere:
            resources: gpu=1
            shell: "true"
        """
    workflow.write({"Snakefile": snakefile})
    errors = workflow.run("far", "slow", "train", "--keep-going", *PRIVATE, status=1)
    assert all(it in errors for it in ("exceeded its runtime of 1 min", "no effect: disk_mb, gpu, partition;")), errors
    assert workflow.read("train").strip().isdigit()
    assert "unknown resource bts_attester" in workflow.run("far", "slow", "--set-resources", "slow:bts_attester=alice", status=1)


def test_thousands_of_inputs_and_odd_wildcards(workflow):
    snakefile = """
        NAME = "a,b=c 'd' \\"e\\" \\\\ %41"
        rule all:
            input: f"{NAME}.out"
        rule gather:
            input: expand("in/{n}", n=range(1500)), "directory"
            output: "{name}.out"
            shell: "cat in/* directory/*/* | wc -l >{output:q}; test -d directory/empty"
        """
    workflow.write({"Snakefile": snakefile, **{f"{it}/{n}": "line\n" for it in ("in", "directory/below") for n in range(1500)}})
    (workflow.directory / "directory/empty").mkdir()
    workflow.run("far", *PRIVATE)
    assert workflow.read("a,b=c 'd' \"e\" \\ %41.out") == "3000\n"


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
            shell: "cat {input} {output} >{log}; rm {output}; echo no key >&2; exit 69"
        open("secret.key") if config.get("sign") else None
        """
    workflow.write({"Snakefile": snakefile, "key": "new ", "below/table": "old", "secret.key": "-----BEGIN PRIVATE KEY-----"})
    errors = workflow.run("far", "--forceall", *PRIVATE, status=1)
    assert (workflow.read("below/logs/all"), workflow.read("below/table")) == ("new old", "old")
    (saved,) = (workflow.directory / "below").glob(".snakemake/bts/logs/all/*.log")
    assert "secret.key" not in workflow.read("below/.snakemake/bts/sources.txt")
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
    assert bts.verify(receipt, attesters=attesters, queue="far", task=task, returns=["same.out"], directory=workflow.directory) == ["alice", "producer"]
    archive = json.loads(task)["sources"]
    assert not (workflow.directory / archive).stat().st_mode & 0o077
    assert bts.verify(receipt, attesters=attesters, queue="far", task=task, files=["in", archive], returns=["same.out"], directory=workflow.directory)
    workflow.write({"Snakefile": textwrap.dedent(snakefile) + "localrules: all"})
    assert "names attesters, but runs on this host" in workflow.run("far", "third.out", status=1)


def test_checked_output_counts_only_with_its_receipt(workflow):
    snakefile = """
        def calls(_):
            directory = checkpoints.split.get().output[0]
            return expand("samples/{sample}.vcf", sample=glob_wildcards(directory + "/{sample}.bam").sample)
        rule gather:
            input: calls
            output: "all"
            localrule: True
            shell: "cat {input} >{output}"
        checkpoint split:
            output: directory("samples")
            shell: "mkdir samples; echo abc >samples/a.bam; [ -z '{config[plant]}' ] || (touch -d 2001-01-01 samples/a.bam; echo forged >samples/a.vcf)"
        rule call:
            input: "samples/{sample}.bam", ancient("Snakefile")
            output: "samples/{sample}.vcf"
            resources: bts_attesters="alice"
            shell: "rev {input[0]} >{output}"
        """
    workflow.write({"Snakefile": snakefile})
    run = lambda *options, status=1: workflow.run("far", *options, *PRIVATE, "--rerun-triggers", "mtime", "--config", "plant=1", status=status)
    assert "it has no receipt" in run() and not (workflow.directory / "all").exists()
    run("--forcerun", "call", status=0)
    assert workflow.read("all") == "cba\n" and "Nothing to be done" in run(status=0)
    for name, text in ("samples/a.vcf", "cba\n"), ("samples/a.bam", "abc\n"):
        path = workflow.directory / name
        status = path.stat()
        for contents, expected in ("xyz\n", 1), (text, 0):
            path.write_text(contents)
            os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
            run(status=expected)
    assert "is not verified" in run("--set-resources", "call:bts_attesters=producer")


def test_checked_output_is_no_raw_data(workflow):
    snakefile = """
        rule use:
            input: "pieces/a"
            output: "all"
            localrule: True
            shell: "cp {input} {output}"
        rule split:
            input: "deleted"
            output: directory("pieces")
            resources: bts_attesters="alice"
            shell: "false"
        """
    workflow.write({"Snakefile": snakefile, "pieces/a": "forged"})
    assert "pieces is an output of the checked rule split" in workflow.run("far", status=1)
    workflow.write({"Snakefile": snakefile.replace('"pieces/a"', 'os.path.abspath("pieces")').replace('directory("pieces")', '"pieces/{name}"')})
    assert "pieces/a is an output of the checked rule split" in workflow.run("far", status=1)


def test_names_from_a_worker_run_no_code_on_attesters(workflow):
    snakefile = """
        rule call:
            input: expand("{name}.tmp", name=glob_wildcards("samples/{name}.bam").name)
            output: "all*"
            group: "all"
            resources: bts_attesters="alice"
            shell: "cat -- {input:q} >{output:q}"
        rule copy:
            input: "samples/{name}.bam"
            output: temp("{name}.tmp")
            group: "all"
            run: open(output[0], "w").write(open(input[0]).read())
        """
    names = "a", "--set-threads=call=__import__('os')._exit(7)#", "b';exit 7 #\""
    workflow.write({"Snakefile": snakefile, **{f"samples/{it}.bam": "x" for it in names}})
    workflow.run("far")
    assert workflow.read("all*") == "xxx"


def test_checked_output_is_verified_again_before_its_use(workflow):
    snakefile = """
        rule use:
            input: "checked", "meddled"
            output: "all"
            localrule: True
            shell: "cp checked all"
        rule meddle:
            input: "checked"
            output: touch("meddled")
            shell: "echo forged >checked"
        rule check:
            output: "checked"
            resources: bts_attesters="alice", bts_queue="far"
            shell: "echo true >checked"
        """
    workflow.write({"Snakefile": snakefile})
    assert "is not verified" in workflow.run("near", status=1) and not (workflow.directory / "all").exists()


def test_attester_runs_only_the_sources_and_gets_no_secret(workflow, conda, monkeypatch):
    snakefile = """
        envvars: "TOKEN"
        rule all:
            input: "data"
            output: "out"
            conda: "tool.yaml"
            resources: bts_attesters=config.get("attesters", "")
            shell: "echo ${{TOKEN:-none}} $(tool) >out; touch side"
        """
    workflow.write({"Snakefile": snakefile, "data/a": "", "tool.yaml": "dependencies: [tool]"})
    monkeypatch.setenv("TOKEN", "SECRET")
    run = lambda *options, status=0: workflow.run("conda", "--force", "--sdm", "conda", *PRIVATE, *options, status=status)
    checked = "--config", "attesters=alice"
    with worker("conda", "--sandbox"):
        run()
        token, kept_tool = workflow.read("out").split(" ", 1)
        assert token == "SECRET" and "changed side only on its worker" in run(*checked)
        token, fresh_tool = workflow.read("out").split(" ", 1)
        assert token == "none" and fresh_tool != kept_tool and "SECRET" not in workflow.read(".snakemake/bts/receipts/out.task")
        assert "cannot have a --precommand" in run(*checked, "--precommand", "true", status=1)
        workflow.write({"data/__init__.py": ""})
        assert "data/__init__.py could run as code" in run(*checked, status=1)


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
