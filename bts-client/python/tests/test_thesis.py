"""The test scenario of the thesis: five servers, one of which answers from a wrong tuple-space file."""

import concurrent.futures
import json
import random
import subprocess

import pytest
from conftest import PROGRAMS, ROOT

from bts.thesis import Client

CORRECT, FAULTY = (ROOT / "examples/src/bin/thesis" / name for name in ["correct.json", "faulty.json"])


@pytest.fixture
def five_servers(bts_command, tmp_path):
    # A random loopback address keeps concurrent runs apart.
    host = f"127.{random.randrange(1, 250)}.{random.randrange(250)}.1"
    addresses = ",".join(f"{host}:{7400 + index}" for index in range(5))
    subprocess.run([*bts_command, "certs", "cluster", tmp_path, "--replicas", "5", "--clients", "alice", "--addresses", addresses], check=True)
    servers = []
    for index in range(5):
        fault = ["--wrong-file", FAULTY] if index == 0 else []
        servers.append(subprocess.Popen([PROGRAMS / "replica", "--config", tmp_path / f"replica-{index}.toml", *fault]))
    yield tmp_path / "alice.toml"
    for server in servers:
        server.kill()
        server.wait()


def test_scenario_with_one_faulty_server(five_servers, tmp_path):
    correct, faulty = json.loads(CORRECT.read_text()), json.loads(FAULTY.read_text())
    with Client(five_servers) as one, Client(five_servers) as other, concurrent.futures.ThreadPoolExecutor(2) as threads:
        one.load(CORRECT)
        one.save(tmp_path / "saved.json")
        assert sorted(json.loads((tmp_path / "saved.json").read_text())) == sorted(correct)
        assert [other.rd(it) for it in correct] == correct
        assert [other.rd(it) for it in faulty if it not in correct] == [None for it in faulty if it not in correct]
        for wanted in correct:
            taken = list(threads.map(lambda client: getattr(client, "in")(wanted), [one, other]))
            assert taken in ([wanted, None], [None, wanted])
        one.out([1, "a"])
        assert other.in_([None, "a"]) == [1, "a"] and other.rd([None] * 5) is None
