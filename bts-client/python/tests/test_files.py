"""Streams, and the files and logs of tasks."""

import io
import os

import pytest
from conftest import eventually, working

import bts


def test_value_is_written_and_read_as_a_stream(client, tmp_path):
    space, value = client.space("streams", size_limit=1000), os.urandom(300_000)
    (tmp_path / "scan").write_bytes(value)
    for file in tmp_path / "scan", io.BytesIO(value):
        space.out_file("scan", 7, file=file)
        fields, stream = space.rd_stream("scan", int, bytes)
        assert (fields, b"".join(stream)) == (["scan", 7], value)
        with space.take_stream("scan", int, bytes)[1] as stream:
            assert value.startswith(next(stream))
        assert b"".join(space.take_stream("scan", int, bytes)[1]) == value
        assert space.count("scan", int, bytes) == 0
    with pytest.raises(bts.Error, match="cannot read .*missing"):
        space.out_file("scan", 7, file=tmp_path / "missing")
    with pytest.raises(bts.Error, match="bytes"):
        space.out_file("scan", 7, file=io.StringIO("text"))


def test_task_brings_and_returns_files_and_logs(client, tmp_path):
    def shout(name):
        attempt = bts.current_attempt()
        attempt.log(f"reading {name}")
        (attempt.directory / f"{name}.up").write_text((attempt.directory / name).read_text().upper())

    (tmp_path / "a").write_text("hello")
    space = client.space("files")
    task = space.queue("q", files=["{}"], returns="{}.up", directory=tmp_path, attesters=["alice"]).push("a")
    assert space.queue("q").work(shout, until_empty=True).finished == 1
    assert (task.result(), (tmp_path / "a.up").read_text()) == ("", "HELLO")
    assert list(task.logs(follow=True)) == [bts.LogPart("alice", 1, 0, "reading a\n")]
    verdict = task.info().verdict
    claim = {"attesters": {"alice": verdict.votes[0].key}, "queue": "q", "task": "a", "output": "", "directory": tmp_path}
    assert bts.verify(verdict.receipt, files=["a"], returns=["a.up"], **claim) == ["alice"]
    with pytest.raises(bts.ReceiptError, match="returned file"):
        bts.verify(verdict.receipt, files=["a"], **claim)


def test_returned_file_replaces_no_file_of_the_user(client, tmp_path, monkeypatch):
    def write(name):
        (bts.current_attempt().directory / name).write_text("returned")
        return "said"

    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / "a").write_text("mine")
    space = client.space("kept")
    queue = space.queue("q", returns="{}", directory=tmp_path)
    with pytest.raises(bts.MalformedError, match="would both return"):
        queue.push_all(["b", "./b"])
    with pytest.raises(bts.MalformedError, match="would let workers choose names"):
        space.queue("q", returns="*").push("a")
    task = queue.push("a")
    assert queue.work(write, until_empty=True, files_from_anybody=True).finished == 1
    with pytest.raises(bts.TaskError, match="was not saved by BTS") as raised:
        task.result()
    assert (raised.value.reason, raised.value.output) == ("file_exists", "said")
    assert (tmp_path / "a").read_text() == "mine"
    assert space.queue("q", returns="{}", directory=tmp_path, overwrite=True).task(task.id).result() == "said"
    assert (tmp_path / "a").read_text() == "returned"


def test_job_resumes_and_is_collected_with_its_directories(client, tmp_path, monkeypatch):
    def run(version, inputs, **options):
        def write(name):
            (bts.current_attempt().directory / "out" / "same").write_text(name)
            return name + version

        queue = space.queue("q", returns="out/*", results=tmp_path / "results", command=version)
        results = queue.map(inputs.split(), job="night", **options)
        return results.plan.done, queue.work(write, until_empty=True).finished, list(results)

    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    space = client.space("repeated")
    assert run("1", "a") == (0, 1, ["a1"])
    with pytest.raises(bts.MalformedError, match=r"already exists.*resume=True.*remove_job\(\)"):
        run("1", "a b")
    with pytest.raises(bts.MalformedError, match="the command changed.*keep_done=True") as refused:
        run("2", "a b", resume=True)
    assert "--" not in str(refused.value)
    with pytest.raises(ValueError, match="needs resume"):
        run("2", "a b", keep_done=True)
    assert run("2", "a b", resume=True, keep_done=True) == (1, 1, ["a1", "b2"])
    assert list(space.queue("q", results=tmp_path / "results").collect("night")) == ["a1", "b2"]
    assert (tmp_path / "results/b/files/out/same").read_text() == "b"
    with pytest.raises(bts.MalformedError, match="has no job"):
        space.queue("q").collect("day")


def test_each_push_has_its_own_files_and_needs(space, tmp_path):
    def copy(task):
        attempt = bts.current_attempt()
        (attempt.directory / "log").write_text(f"{len(attempt.slots)} slots")
        (attempt.directory / f"{task}*").write_text((attempt.directory / "in{}").read_text() * int(task))

    (tmp_path / "in{}").write_text("x")
    queue = space.queue("q", directory=tmp_path, attempts=1)
    good = queue.push("2", files=["in{}"], returns=["2*"])
    bad = queue.push("no number", files=["in{}"], returns_optional=["log"], cores=2, memory=5)
    too_large = queue.push("3", memory=6)
    with working(queue.work, copy, slots=2, memory=5):
        finishing = bts.TaskSet([too_large, bad, good])
        assert {next(finishing), next(finishing)} == {good, bad}
        eventually(lambda: any("no worker is large enough" in it for it in too_large.pending_reasons()))
    too_large.cancel()
    assert list(finishing) == [too_large]
    with pytest.raises(bts.TaskError, match="returns files") as unsaved:
        queue.task(good.id).result()
    assert unsaved.value.reason == "not_saved"
    good.result()
    assert bad.save_partial_output(["log", "other"]) == ["log"]
    assert [(tmp_path / it).read_text() for it in ("2*", "log")] == ["xx", "2 slots"]
