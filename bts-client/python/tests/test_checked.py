"""Checked tasks, whose attesters are the workers' clients of `bts up`. `worker-3` lies."""

import contextlib
import hashlib
import json
from pathlib import Path

import pytest
from conftest import eventually, working
from securesystemslib.dsse import Envelope
from securesystemslib.exceptions import VerificationError
from securesystemslib.signer import SSlibKey
from test_serve import TOKEN, Server

import bts
from bts import _data

ATTESTERS = ["worker-1", "worker-2", "worker-3"]


@pytest.fixture
def attesters(config, name):
    with contextlib.ExitStack() as stack:
        for attester, function in zip(ATTESTERS, [str.upper, str.upper, str.title]):
            client = stack.enter_context(bts.connect(Path(config).with_name(f"{attester}.toml")))
            stack.enter_context(working(client.space(name).queue("q", trust=["alice"]).work, function))
        yield


def test_receipt_is_verified_by_securesystemslib(space, attesters):
    task = space.queue("q", attesters=ATTESTERS).push("hello", id="a")
    assert task.result() == "HELLO"
    eventually(lambda: task.info().verdict.names("differed") == ["worker-3"])
    verdict = task.info().verdict
    public_keys = {vote.name: vote.key for vote in verdict.votes}
    assert bts.verify(verdict.receipt, attesters=public_keys, queue="q", task="hello", output="HELLO") == ATTESTERS[:2]
    with pytest.raises(ValueError, match="queue="):
        bts.verify(verdict.receipt, attesters=public_keys, task="hello", output="HELLO")
    with pytest.raises(bts.ReceiptError, match="type mismatch: the receipt has text, but you gave bytes"):
        bts.verify(verdict.receipt, attesters=public_keys, queue="q", task=b"hello", output="HELLO")
    with pytest.raises(bts.ReceiptError, match="output mismatch"):
        bts.verify(verdict.receipt, attesters=public_keys, queue="q", task="hello", output="Hello")
    with pytest.raises(bts.ReceiptError, match="queue mismatch"):
        bts.verify(verdict.receipt, attesters=public_keys, task="hello", output="HELLO", id="a", queue="other")

    envelope = Envelope.from_dict(json.loads(verdict.receipt))
    keys = [SSlibKey(key, "ed25519", "ed25519", {"public": key}) for key in public_keys.values()]
    assert len(envelope.verify(keys, 2)) == 2
    with pytest.raises(VerificationError):
        envelope.verify(keys, 3)
    statement = json.loads(envelope.payload)
    assert statement["_type"] == "https://in-toto.io/Statement/v1"
    assert statement["subject"] == [{"name": "/dev/stdout", "digest": {"sha256": hashlib.sha256(b"HELLO").hexdigest()}}]
    assert [it.verdict for it in space.queue("q").results()] == [verdict]


def test_map_has_verdicts_and_reports_disputes(space, attesters):
    with space.queue("q", attesters=ATTESTERS, agree=3).map(["1", "hello", "2"], return_exceptions=True) as results:
        found = [(it, results.verdict.is_disputed) for it in results]
    assert found[::2] == [("1", False), ("2", False)]
    assert "disputed" in str(found[1][0]) and found[1][1]
    with pytest.raises(bts.MalformedError, match="majority"):
        space.queue("q", attesters=ATTESTERS, agree=1)


def test_functions_are_checked_and_sets_have_one_encoding(client, config, name):
    tasks = bts.Tasks("q", space=name, attesters=["alice"], deadline=600)
    tasks.register(sorted)
    task = tasks.push(client, sorted, {2, 1})
    tasks.work(config, 0, until_empty=True)
    assert task.result() == [1, 2] and task.info().verdict.receipt
    assert _data._to_json({0, 8, 16}) == _data._to_json({16, 8, 0})


def test_equal_dicts_are_equal_results_of_checked_tasks_and_others_keep_their_order(client, config, name):
    tasks = bts.Tasks("q", space=name)
    tasks.register(list)
    values = [({"b": {2: 0, 1: 0}, "a": 0},)], [({"a": 0, "b": {1: 0, 2: 0}},)]
    checked = [tasks.options(attesters=["alice"]).push(client, list, it) for it in values]
    ordinary = tasks.push(client, list, values[0])
    tasks.work(config, 0, until_empty=True)
    assert len({it.info().verdict.votes[0].sha256 for it in checked}) == 1
    assert checked[0].result() == values[0] and repr(ordinary.result()) == repr(values[0])


def test_http_push_names_who_may_finish_its_dependencies(bts_command, config, name, space, attesters):
    space.queue("q", workers=ATTESTERS).push("test", id="test").result()
    space.queue("q").push("open", id="open").result()
    with Server(bts_command, config, TOKEN, "--grace", "0") as server:
        push = f"spaces/{name}/queues/q/push"
        server.ok(push, task="1", id="good", after=["test"], workers=ATTESTERS)
        assert server.error(push, task="1", after=["open"], workers=[]) == (400, "invalid")
    assert space.queue("q").task("good").result() == "1"


def test_http_has_the_same_options(bts_command, config, name, attesters):
    queue = f"spaces/{name}/queues/q"
    with Server(bts_command, config, TOKEN, "--grace", "0") as server:
        server.ok(f"{queue}/push", task="hello", id="a", attesters=["alice", *ATTESTERS[:2]], agree=3, deadline=600)
        server.end(server.ok(f"{queue}/claim", trust=[]), "deliver", result="HELLO")
        waited = server.ok(f"{queue}/tasks/a/wait")
        assert waited["result"] == "HELLO" and len(waited["verdict"]["receipt"]["signatures"]) == 3
        assert server.show(queue, "a", "verdict") == [waited["verdict"]]
        [mapped] = server.ok(f"{queue}/map", tasks=["hello"], attesters=ATTESTERS)["results"]
        assert mapped["result"] == "HELLO" and mapped["verdict"]["receipt"]
        assert server.error(f"{queue}/push", task="hello", agree=1)[1] == "invalid"
