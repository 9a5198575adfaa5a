"""One scenario through the shell, HTTP and Python, which must store and show the same task."""

import dataclasses
import json
import subprocess

from test_serve import TOKEN, Server

OPTIONS = {"attempts": 5, "backoff": 2, "time_limit": 600, "keep_results": 900, "cores": 2, "memory": 4096, "workers": ["worker-1"]}
PUSH = {"id": "one", "priority": "high"}
RECORD = 13


def test_all_interfaces_store_and_show_the_same_task(bts_command, config, space, name):
    def shell(*words, given=""):
        return subprocess.run([*bts_command, "--json", "--space", name, "tasks", *words], input=given, capture_output=True, text=True, check=True).stdout

    flags = [f"--{option.replace('_', '-')}={','.join(it) if isinstance(it, list) else it}" for option, it in (OPTIONS | PUSH).items()]
    with Server(bts_command, config, TOKEN, "--grace", "0") as server:
        shell("push", "shell", "--null", *flags, given="input")
        server.ok(f"spaces/{name}/queues/http/push", task="input", **OPTIONS, **PUSH)
        space.queue("python", **OPTIONS).push("input", **PUSH)
        for path in ["push", "map"]:
            body = {"task": 1} if path == "push" else {"tasks": [1]}
            assert server.error(f"spaces/{name}/queues/http/{path}", core=2, **body) == (400, "invalid")
            assert server.error(f"spaces/{name}/queues/http/{path}", cores=0, **body) == (400, "invalid")

        terms = [json.loads(it[RECORD])["terms"] for it in space.rd_all("task", *[...] * 15)]
        assert len(terms) == 3 and all(it == terms[0] for it in terms)
        assert terms[0]["limits"] == {"attempts": 5, "backoff_ms": 2000, "time_limit_ms": 600_000, "keep_ms": 900_000}
        assert (terms[0]["needs"], terms[0]["priority"]) == ({"cores": 2, "memory": 4096}, "high")

        shown = server.ok(f"spaces/{name}/queues/http/tasks/one", "GET")
        assert json.loads(shell("show", "http", "one")) == shown
        names = {"submitter": shown["submitter"]["name"], "workers": [it["name"] for it in shown["workers"]]}
        assert dataclasses.asdict(space.queue("http").task("one").info()) == shown | names

        queues = server.ok(f"spaces/{name}/queues", "GET")["queues"]
        assert [{"name": it.pop("queue"), **it} for it in map(json.loads, shell("ls").splitlines())] == queues
        assert [it._asdict() | {"jobs": []} for it in space.queues()] == queues
