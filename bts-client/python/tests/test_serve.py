"""Tests `bts serve` with curl, and against its OpenAPI file with schemathesis."""

import contextlib
import http.client
import itertools
import json
import math
import os
import re
import struct
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import hypothesis
import pytest
import schemathesis
from conftest import DIFFICULT, FIELDS, eventually, exact, few_examples
from schemathesis.specs.openapi import checks

GUIDE = Path(__file__).parents[3] / "docs/guide/http.md"
TOKEN = "a-token-for-the-tests"
TIMEOUT = 60


class Server:
    def __init__(self, command, config, token, *options):
        env = {name: value for name, value in os.environ.items() if name != "BTS_TOKEN"}
        self.process = subprocess.Popen(
            [*command, "serve", "--json", "--config", str(config), *options],
            env=env | ({"BTS_TOKEN": token} if token else {}),
            stdout=subprocess.PIPE,
        )
        self.printed = json.loads(self.process.stdout.readline())
        self.url, self.token = self.printed["url"], token or self.printed["token"]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.terminate()
        self.process.communicate(timeout=TIMEOUT)

    def end(self, claim, how, **body):
        return self.ok(f"claims/{claim['claim']}/{how}", **body)

    def show(self, queue, task, *names):
        shown = self.ok(f"{queue}/tasks/{task}", "GET")
        return [shown[name] for name in names]

    def start(self, path, method="POST", token=None, raw=None, **body):
        """Starts curl, which prints the answer and then the status. `raw` is the text of the body."""
        command = ["curl", "-sSN", "--noproxy", "*", "-m", str(TIMEOUT), "-w", "%{http_code}", "-X", method]
        command += ["-H", f"Authorization: Bearer {self.token if token is None else token}"]
        command += ["-d", raw or json.dumps(body)] if raw or body else []
        return subprocess.Popen([*command, f"{self.url}/{path}"], stdout=subprocess.PIPE, text=True)

    def call(self, *arguments, **body):
        text = self.start(*arguments, **body).communicate()[0]
        return int(text[-3:]), json.loads(text[:-3] or "null")

    def post(self, path, **body):
        """Sends a body that is too large for an argument of curl. Returns the status and the beginning of the answer."""
        with contextlib.closing(http.client.HTTPConnection(self.url.removeprefix("http://"))) as connection:
            connection.request("POST", f"/spaces/{path}", json.dumps(body), {"Authorization": f"Bearer {TOKEN}"})
            answer = connection.getresponse()
            return answer.status, answer.read()[:1000]

    def peak_kb(self):
        return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())[1])

    def ok(self, *arguments, **body):
        status, answer = self.call(*arguments, **body)
        assert status == 200, answer
        return answer

    def times_out(self, kind, path, **body):
        """On a busy machine, a short timeout may expire before a quorum has answered."""
        return any(self.error(path, timeout=seconds, **body) == (504, kind) for seconds in (0.1, 1, 5, 30))

    def error(self, *arguments, **body):
        status, answer = self.call(*arguments, **body)
        assert answer["message"]
        return status, answer["kind"]


@pytest.fixture(scope="module")
def server(bts_command, config):
    with Server(bts_command, config, TOKEN, "--grace", "0") as server:
        yield server


def test_requests_need_the_token(server):
    assert server.printed["token"] is None
    for token in ["", TOKEN[:-1], TOKEN + "x"]:
        assert server.error("spaces/serve-token/out", token=token, tuple=[1]) == (401, "unauthorized")
    assert server.ok("spaces/serve-token/count", template=[1]) == {"count": 0}


def test_weak_token_is_refused(bts_command, config):
    command = [*bts_command, "serve", "--config", str(config)]
    ended = subprocess.run(command, env=os.environ | {"BTS_TOKEN": ""}, capture_output=True, timeout=TIMEOUT)
    assert ended.returncode == 2 and b"BTS_TOKEN" in ended.stderr


def test_random_token_authors_and_size_limit(server, bts_command, config):
    with Server(bts_command, Path(config).with_name("producer.toml"), None, "--size-limit", "100") as other:
        other.ok("spaces/serve-authors/out", tuple=[1])
        assert other.error("spaces/serve-authors/out", tuple=["x" * 100]) == (413, "too_large")
    assert server.ok("spaces/serve-authors/rd", template=[1])["author"]["name"] == "producer"


def test_tuples(server):
    space, nothing = "spaces/serve-tuples", {"tuple": None, "author": None}
    fields = ["é\n", 2**64 - 1, 0.1, True, {"bytes": "00ff"}, {"float": "-inf"}]
    server.ok(f"{space}/out", tuple=fields)
    for operation in ["rd", "rdp", "inp"]:
        assert server.ok(f"{space}/{operation}", template=[None] * 6)["tuple"] == fields
    for operation in ["rdp", "inp"]:
        assert server.ok(f"{space}/{operation}", template=[None] * 6) == nothing
    swap = {"template": ["a", {"type": "int"}], "tuple": ["b", {"taken": 1}]}
    assert server.ok(f"{space}/swapp", **swap) == nothing
    for number, operation in enumerate(["swap", "swapp"]):
        server.ok(f"{space}/out", tuple=["a", number])
        assert server.ok(f"{space}/{operation}", **swap)["tuple"] == ["a", number]
    found = server.ok(f"{space}/rd-all", template=[None, None])["tuples"]
    assert sorted(it["tuple"] for it in found) == [["b", 0], ["b", 1]]
    assert server.ok(f"{space}/in", template=["b", 0])["tuple"] == ["b", 0]
    assert server.ok(f"{space}/count", template=["b", None]) == {"count": 1}


def test_claims_of_tuples(server):
    space, job = "spaces/serve-claims", {"template": ["job", None]}
    assert server.error(f"{space}/claim", **job, timeout=0.1) == (504, "timeout")
    server.ok(f"{space}/out", tuple=["job", 1])
    for how, body, deliveries in [("put-back", {}, 1), ("release", {"delay": 0.1}, 1), ("renew", {}, 2)]:
        claim = server.ok(f"{space}/claim", **job)
        assert (claim["tuple"], claim["deliveries"]) == (["job", 1], deliveries)
        server.end(claim, how, **body)
    assert server.error(f"claims/{claim['claim']}/deliver", result=1) == (400, "invalid")
    assert server.error(f"claims/{claim['claim']}/commit", tuples=[[1]] * 257) == (400, "invalid")
    server.end(claim, "commit", tuples=[["job", 2], ["done", 1]])
    assert server.error(f"claims/{claim['claim']}/commit", tuples=[]) == (410, "claim_lost")
    server.ok(f"{space}/claim", **job, lease=0.1)
    server.end(server.ok(f"{space}/claim", **job), "give-up", reason="why")
    assert server.error(f"{space}/wait-none", **job) == (424, "dead_letter")
    assert server.ok(f"{space}/wait-none", template=["job", 1]) == {}


def as_json(field):
    if isinstance(field, bytes):
        return {"bytes": field.hex()}
    if isinstance(field, float) and not math.isfinite(field):
        bits = struct.pack(">d", field).hex()
        return {"float": str(field) if math.isinf(field) or bits == "7ff8000000000000" else f"nan:{bits}"}
    return field


@few_examples
@hypothesis.given(hypothesis.strategies.lists(FIELDS, min_size=1, max_size=8))
@hypothesis.example(DIFFICULT)
def test_fields_arrive_unchanged_between_http_and_python(server, space, name, fields):
    path, sent = f"spaces/{name}", [as_json(it) for it in fields]
    server.ok(f"{path}/out", tuple=sent)
    assert exact(tuple(space.swapp(fields, lambda old: old))) == exact(tuple(fields))
    assert exact(server.ok(f"{path}/inp", template=sent)["tuple"]) == exact(sent)

    server.ok(f"{path}/keys/k", "PUT", value=sent[0])
    assert exact(space.key("k").get().value) == exact(fields[0])
    assert exact(server.ok(f"{path}/keys/k", "GET")["value"]) == exact(sent[0])

    task = server.ok(f"{path}/queues/q/push", task=sent[0])["id"]
    claim = server.ok(f"{path}/queues/q/claim")
    server.end(claim, "deliver", result=sent[-1])
    result = server.ok(f"{path}/queues/q/tasks/{task}/wait")["result"]
    assert exact([claim["task"], result]) == exact([sent[0], sent[-1]])


@pytest.mark.parametrize("field", [str(2**64), str(-(2**63) - 1), "1e999", '{"bytes": "00", "bytes": "01"}', r'"\ud800"', '"\udcff"'])
def test_fields_that_would_change_are_refused(server, field):
    for path, method, body in [
        ("out", "POST", '{"tuple": [%s]}'),
        ("rdp", "POST", '{"template": [%s]}'),
        ("swapp", "POST", '{"template": [], "tuple": [%s]}'),
        ("keys/k", "PUT", '{"value": %s}'),
        ("queues/q/push", "POST", '{"task": %s}'),
        ("queues/q/map", "POST", '{"tasks": [1, %s]}'),
    ]:
        assert server.error(f"spaces/serve-changed/{path}", method, raw=body % field) == (400, "invalid")


def test_no_part_of_a_request_is_ignored(server):
    space = "spaces/serve-ignored"
    server.ok(f"{space}/keys/k", "PUT", value=1)
    for path, method, body in [
        (f"{space}/out", "POST", '{"tuple": [1], "tuple": [2]}'),
        (f"{space}/out", "POST", "[[1], null, null]"),
        (f"{space}/out", "POST", '{"tuple": "(1)"}'),
        (f"{space}/out?ttl=1", "POST", '{"tuple": [1]}'),
        (f"{space}/keys/k?if_version=0", "PUT", '{"value": 2}'),
        (f"{space}/keys/k", "DELETE", '{"if_version": 0}'),
        (f"{space}/keys/k", "GET", '{"value": 2}'),
        (f"{space}/queues/q/retry", "POST", '{"timeout": 1}'),
        ("claims/c/renew", "POST", '{"lease": 600}'),
        ("claims/c/release", "POST", '{"result": 1}'),
    ]:
        assert server.error(path, method, raw=body) == (400, "invalid"), (path, body)
    assert server.ok(f"{space}/keys/k", "GET", raw="{}")["value"] == 1


def test_errors(server):
    space = "spaces/serve-errors"
    assert server.times_out("timeout", f"{space}/in", template=[1])
    assert server.times_out("timeout", f"{space}/queues/q/claim")
    assert server.error(f"{space}/out", tuple=[None]) == (400, "invalid")
    assert server.error(f"{space}/in", template=[1], timeuot=1) == (400, "invalid")
    assert server.error(f"{space}/swap", template=[1], tuple=[{"taken": 1}]) == (400, "invalid")
    assert server.error("spaces/%ff/out", tuple=[1]) == (400, "invalid")
    assert server.error(f"{space}/out", "GET") == (405, "wrong_method")
    assert server.error("nothing") == (404, "no_such_path")


def test_sealed_space_gets_no_plain_tuples(server, bts_command, config):
    seal = ["seal", "create", "--fields", "secret", "--space", "serve.sealed"]
    subprocess.run([*bts_command, *seal, "--config", str(config)], check=True)
    assert server.error("spaces/serve.sealed/out", tuple=["secret"]) == (403, "refused")


def test_take_of_a_caller_that_disconnects_loses_nothing(server):
    space = "spaces/serve-disconnect"
    takers = [server.start(f"{space}/in", template=[None]) for _ in range(3)]
    # This gives the takers time to arrive. The test also passes if they are slower.
    server.error(f"{space}/rd", template=[None], timeout=0.5)
    for taker in takers:
        taker.kill()
        taker.communicate()
    server.ok(f"{space}/out", tuple=[1])
    server.error(f"{space}/rd", template=[2], timeout=0.3)
    assert server.ok(f"{space}/in", template=[None], timeout=30)["tuple"] == [1]


def test_watch(server):
    with server.start("spaces/serve-watch/watch", template=[None], taken=True) as watch:
        assert json.loads(watch.stdout.readline()) == {"event": "started"}
        for operation, body, expected in [("out", {"tuple": [1]}, "written"), ("in", {"template": [1]}, "taken")]:
            server.ok(f"spaces/serve-watch/{operation}", **body)
            event = json.loads(watch.stdout.readline())
            assert (event["event"], event["tuple"], event["author"]["name"]) == (expected, [1], "alice")
        watch.kill()


def test_prefixes(server):
    space = "spaces/serve-prefixes"
    server.ok(f"{space}/out", tuple=["a/1"])
    assert [server.ok(f"{space}/count", template=[{"prefix": it}])["count"] for it in ("a/", "b")] == [1, 0]
    server.ok(f"{space}/keys/a1", "PUT", value=1)
    with server.start(f"{space}/watch-keys", prefix="a") as watch:
        present, synced = (json.loads(watch.stdout.readline()) for _ in range(2))
        assert (present["event"], present["name"], present["value"], synced) == ("set", "a1", 1, {"event": "synced"})
        server.ok(f"{space}/keys/a1", "DELETE")
        assert json.loads(watch.stdout.readline()) == {"event": "deleted", "name": "a1"}
        watch.kill()


def test_keys(server):
    key = "spaces/serve-keys/keys/a%2Fb"
    assert server.ok(key, "GET") == {"value": None, "version": 0, "author": None}
    assert server.ok(key, "PUT", value=1) == {"version": 1}
    assert server.error(key, "PUT", value=2, if_version=0) == (409, "conflict")
    assert server.ok(key, "PUT", value={"bytes": "03"}, if_version=1) == {"version": 2}
    assert server.ok(key, "GET")["value"] == {"bytes": "03"}
    assert [server.ok(key, "DELETE")["deleted"] for _ in range(2)] == [True, False]


def test_results_by_id(server):
    queue = "spaces/serve-results/queues/results"
    pushed = [server.ok(f"{queue}/push", task=task, id="a") for task in [1, 1]]
    assert pushed == [{"id": "a", "is_new": True}, {"id": "a", "is_new": False}]
    assert server.error(f"{queue}/push", task=2, id="a") == (400, "invalid")
    assert server.error(f"{queue}/push", task=1, id="../a") == (400, "invalid")
    assert server.times_out("unfinished", f"{queue}/tasks/a/wait")
    assert server.ok(f"{queue}/tasks/a", "DELETE") == {"changed": False}
    server.end(server.ok(f"{queue}/claim"), "deliver", result=7)
    assert [server.ok(f"{queue}/tasks/a/wait") for _ in range(2)] == [{"result": 7}] * 2

    with server.start(f"{queue}/results", follow=True) as follower:
        lines = [json.loads(follower.stdout.readline()) for _ in range(2)]
        server.ok(f"{queue}/push", task=2, id="b", attempts=1)
        server.end(server.ok(f"{queue}/claim"), "fail", error="too hard")
        lines.append(json.loads(follower.stdout.readline()))
        follower.kill()
    assert lines[1:] == [
        {"event": "done", "id": "a", "task": 1, "result": 7},
        {"event": "failed", "id": "b", "task": 2, "error": "too hard", "reason": "attempts"},
    ]
    assert [json.loads(it) for it in server.start(f"{queue}/results").communicate()[0].splitlines()[:-1]] == lines
    assert server.error(f"{queue}/tasks/b/wait") == (424, "task_failed")
    assert server.ok(f"{queue}/tasks/a", "DELETE") == {"changed": True}
    assert server.error(f"{queue}/tasks/a/wait") == (404, "no_such_task")

    server.ok(f"{queue}/push", task=3, id="c", keep_results=0)
    server.end(server.ok(f"{queue}/claim"), "deliver", result=7)
    assert server.error(f"{queue}/tasks/c/wait") == (404, "no_such_task")


def test_worker_gives_up_or_chooses_the_time_of_a_retry(server):
    queue = "spaces/serve-retries/queues/q"
    server.ok(f"{queue}/push", task=1, id="never")
    server.end(server.ok(f"{queue}/claim"), "fail", error="no such file", retry=False)
    assert server.show(queue, "never", "state", "reason", "attempts") == ["failed", "gave_up", 1]
    server.ok(f"{queue}/push", task=2, id="later")
    server.end(server.ok(f"{queue}/claim"), "fail", error="rate limit", retry_after=3600)
    assert server.show(queue, "later", "due")[0] > time.time() + 3000


def test_options_of_a_push_and_lists(server):
    space = "spaces/serve-options"
    queue = f"{space}/queues/options"
    server.ok(f"{queue}/push", task="late", id="late", delay=3600, priority="high")
    server.ok(f"{queue}/push", task="low", id="low", priority="low", backoff=3600)
    server.ok(f"{queue}/push", task="high", id="high", priority="high")
    assert [it["task"] for it in server.ok(f"{queue}/list", state="waiting")["tasks"]] == ["high", "low"]
    assert len(server.ok(f"{queue}/list", state="waiting", limit=1)["tasks"]) == 1
    server.ok(f"{queue}/push", task="last", after=["late"])
    high, low = [server.ok(f"{queue}/claim", worker=name) for name in "ab"]
    assert (high["id"], low["id"]) == ("high", "low")
    server.end(low, "fail", error="later")
    assert server.show(queue, "low", "state", "attempts", "errors") == ["scheduled", 1, ["later"]]
    assert server.show(queue, "low", "due")[0] > time.time() + 3000
    counts = {"name": "options", "workers": 2, "blocked": 1, "scheduled": 2, "waiting": 0, "running": 1, "done": 0, "failed": 0, "cancelled": 0}
    counts |= {"jobs": []}
    eventually(lambda: server.ok(f"{space}/queues", "GET") == {"queues": [counts]})
    eventually(lambda: len(server.ok(f"{space}/workers", "GET")["workers"]) == 2)
    assert server.ok(f"{space}/queues/optoins", "GET")["hint"] == 'did you mean "options"?'
    server.ok(f"{queue}/push", task="next", id="next", after=["high"])
    server.end(high, "deliver", result=0)
    assert server.ok(f"{queue}/claim")["id"] == "next"
    assert server.ok(queue, "DELETE") == {"count": 5}


def test_silent_workers_lose_claims_until_the_task_fails(server):
    queue = "spaces/serve-tasks/queues/deadly"
    server.ok(f"{queue}/push", task="work", id="a")
    claims = [server.ok(f"{queue}/claim", lease=0.1) for _ in range(6)]
    assert [it["attempt"] for it in claims] == [1] * 6
    assert claims[0]["submitter"] == server.ok(f"{queue}/tasks/a", "GET")["submitter"]
    assert server.error(f"claims/{claims[0]['claim']}/deliver", result=7) == (410, "claim_lost")
    with server.start(f"{queue}/claim") as last:
        assert server.error(f"{queue}/tasks/a/wait") == (424, "task_failed")
        last.kill()
    assert server.show(queue, "a", "lost_claims") == [6]


def test_release_and_decline_count_no_attempt(server):
    queue = "spaces/serve-tasks/queues/returned"
    server.ok(f"{queue}/push", task=1, id="a", attempts=1)
    for how, body in [("release", {}), ("decline", {"reason": "too old"})]:
        server.end(server.ok(f"{queue}/claim"), how, **body)
        assert server.show(queue, "a", "state", "attempts", "lost_claims") == ["waiting", 0, 0]
    assert server.show(queue, "a", "report") == ["declined: too old"]


def test_renewal_passes_a_report_on_and_tells_the_worker_to_stop(server):
    queue = "spaces/serve-tasks/queues/slow"
    server.ok(f"{queue}/push", task=1, id="a")
    claim = server.ok(f"{queue}/claim", lease=3)
    renew = lambda: server.call(f"claims/{claim['claim']}/renew", report="half")[0]
    # The first report arrives after more than the lease.
    while server.show(queue, "a", "report") != ["half"]:
        assert renew() == 200
    assert server.ok(f"{queue}/tasks/a/cancel") == {"changed": True}
    eventually(lambda: renew() == 410)
    assert [server.ok(f"{queue}/tasks/a/retry")["changed"] for _ in range(2)] == [True, False]

    server.ok(f"{queue}/push", task=2, id="b", priority="high", time_limit=0.5, attempts=1)
    claim = server.ok(f"{queue}/claim", worker="another")
    assert "time limit" in server.call(f"{queue}/tasks/b/wait")[1]["message"]
    assert renew() == 410
    assert server.ok(f"{queue}/retry") == {"count": 1}


def test_claims_that_time_out_strand_no_task(server):
    """The tasks become due at different moments of the polls. A stranded one would return with a lost claim."""
    queue, done = "spaces/serve-tasks/queues/polled", 0
    for number in range(20):
        server.ok(f"{queue}/push", task=number, delay=number * 0.13)
    for poll in itertools.count():
        if done == 20:
            break
        # On a slow machine, only a long poll may succeed.
        status, claim = server.call(f"{queue}/claim", timeout=0.1 if poll < 50 else 30)
        if status == 200:
            server.end(claim, "deliver", result=0)
            done += 1
    assert [(it["attempts"], it["lost_claims"]) for it in server.ok(f"{queue}/list", state="done")["tasks"]] == [(1, 0)] * 20


def test_map_reports_each_input_and_ends_with_its_connection(server):
    queue, inputs = "spaces/serve-tasks/queues/mapped", list(range(40))
    with server.start(f"{queue}/map", tasks=inputs, attempts=1) as mapping:
        for _ in inputs:
            claim = server.ok(f"{queue}/claim")
            if claim["task"] % 9:
                server.end(claim, "deliver", result=-claim["task"])
            else:
                server.end(claim, "fail", error="nine")
        results = json.loads(mapping.stdout.readline())["results"]
    assert results == [{"result": -it} if it % 9 else {"error": "nine", "reason": "attempts"} for it in inputs]

    waiting = lambda: server.ok(queue, "GET")["waiting"]
    with server.start(f"{queue}/map", tasks=[1, 2]) as mapping:
        eventually(lambda: waiting() == 2)
        mapping.kill()
    eventually(lambda: waiting() == 0)
    assert server.times_out("timeout", f"{queue}/map", tasks=[1])
    assert server.ok(f"{queue}/map", tasks=[]) == {"results": []}


def test_first_signal_lets_tasks_finish_and_the_second_returns_them(server, bts_command, config):
    queue = "spaces/serve-tasks/queues/stopped"
    for task in "ab":
        server.ok(f"{queue}/push", task=task, id=task)
    with Server(bts_command, config, TOKEN, "--grace", "3600") as other:
        first, second = [other.ok(f"{queue}/claim") for _ in range(2)]
        other.process.terminate()
        assert other.error(f"{queue}/claim") == (503, "stopping")
        other.end(first, "deliver", result=1)
    assert server.show(queue, first["id"], "state") == ["done"]
    assert server.show(queue, second["id"], "state", "attempts", "lost_claims") == ["waiting", 0, 0]


def test_commands_of_the_guide(server):
    script = "".join(re.findall(r"```sh\n(.*?)```", GUIDE.read_text(), re.DOTALL))
    env = os.environ | {"BTS_URL": server.url, "BTS_TOKEN": server.token, "no_proxy": "*"}
    printed = subprocess.check_output(["bash", "-ec", script], env=env, text=True, timeout=TIMEOUT)
    shown = re.findall(r"\S +# (.*)", script)
    assert shown
    for answer in shown:
        assert answer.removesuffix("...") in printed


def test_answers_match_the_openapi_file(server):
    schema = schemathesis.openapi.from_url(f"{server.url}/openapi.yaml")
    schema.config.generation.update(with_security_parameters=False)
    conformance = [checks.content_type_conformance, checks.response_schema_conformance]
    for operation in (it.ok() for it in schema.get_all_operations()):
        for mode in schemathesis.GenerationMode:
            # A stream may never end. Only requests with a body have an invalid form.
            is_valid = mode == schemathesis.GenerationMode.POSITIVE
            if operation.path.endswith(("/watch", "/watch-keys", "/results")) or not (is_valid or operation.body):
                continue

            @hypothesis.given(operation.as_strategy(generation_mode=mode))
            @hypothesis.settings(
                max_examples=8,
                derandomize=True,
                deadline=None,
                phases=[hypothesis.Phase.generate],
                suppress_health_check=list(hypothesis.HealthCheck),
            )
            def check(case):
                if "space" in case.path_parameters:
                    case.path_parameters["space"] = "serve-generated"
                if case.path.endswith(("/rd", "/in", "/swap", "/claim", "/wait-none", "/wait", "/map")):
                    if not isinstance(case.body, dict) and is_valid:
                        case.body, case.media_type = {}, "application/json"
                    hypothesis.assume(isinstance(case.body, dict))
                    case.body["timeout"] = 0.1
                answer = case.call(headers={"Authorization": f"Bearer {server.token}"}, timeout=TIMEOUT)
                assert answer.status_code not in (401, 500), answer.text
                case.validate_response(answer, checks=conformance)

            check()


def test_many_large_values_at_once_stay_under_the_memory_limit(bts_command, config):
    limit_kb = 200 << 10
    with Server(["prlimit", f"--rss={limit_kb << 10}", *bts_command], config, TOKEN) as server, ThreadPoolExecutor(24) as pool:
        large = {"tuple": ["large", "x" * (10 << 20)]}
        assert server.post("budget/out", **large)[0] == 200
        for path, body in ("rdp", {"template": ["large", None]}), ("rdp", {"template": ["absent"], "padding": large}):
            for status, text in pool.map(lambda _, path=path, body=body: server.post(f"budget/{path}", **body), range(24)):
                assert status == 200 or b"lacks the memory" in text or b"exceeds the limit" in text, text
        assert server.peak_kb() < limit_kb


def test_large_bodies_are_refused_in_little_memory(bts_command, config):
    with Server(bts_command, config, TOKEN, "--size-limit", "10000000") as server:
        status_of = lambda path, **body: server.post(f"a/{path}", **body)[0]
        many, before = [1] * 3_000_000, server.peak_kb()
        assert status_of("out", tuple=["x" * 20_000_000]) == 413
        assert [status_of("out", tuple=many), status_of("out", tuple=[1], tasks=many)] == [400, 400]
        assert server.peak_kb() - before < 50_000
        assert status_of("queues/q/map", tasks=many) == 400
