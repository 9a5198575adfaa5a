"""A value arrives unchanged, with its exact type, or the call is refused."""

import collections
import enum
import functools
import json
import math
import struct

import pytest
from conftest import DIFFICULT, FIELDS, exact, few_examples, working
from hypothesis import example, given
from hypothesis import strategies as st

import bts

ATOMS = FIELDS | st.none() | st.integers() | st.sampled_from(["$bytes", "$dict", "$float", "$set", "$tuple", "\ud800", "\udc80"])
KEYS = st.recursive(ATOMS, lambda inner: st.lists(inner).map(tuple), max_leaves=3)
DATA = st.recursive(
    ATOMS | st.sets(KEYS, max_size=3),
    lambda inner: st.lists(inner) | st.lists(inner).map(tuple) | st.dictionaries(KEYS, inner),
    max_leaves=8,
)


class Index:
    """Behaves like an integer of numpy."""

    def __index__(self):
        return 1


def subclass(value):
    return type("Sub", (type(value),), {})(value)


NOT_EXACT = [
    *map(subclass, [1, 0.5, "a", b"a", [], (), set(), {}]),
    enum.Enum("Mode", {"FAST": "fast"}, type=str).FAST,
    enum.IntFlag("Flag", "A").A,
    collections.Counter("aa"),
    collections.namedtuple("Point", "x")(1),
    bytearray(b"a"),
    frozenset(),
    Index(),
]


def identity(value):
    return value


def result_of(index):
    return [{"deep": (NOT_EXACT[index],)}]


@pytest.fixture(scope="module")
def call(client):
    """Pushes a call to a `Tasks` that has a worker."""
    tasks = bts.Tasks("q", attempts=1, space="values")
    tasks.register(identity)
    tasks.register(result_of)
    with working(tasks.work, processes=0):
        yield functools.partial(tasks.push, client)


@few_examples
@given(st.lists(FIELDS, min_size=1, max_size=8))
@example(DIFFICULT)
def test_fields_arrive_unchanged(space, fields):
    value, key, log, queue = fields[0], space.key("k"), space.log("l"), space.queue("q")
    space.out(*fields)
    assert exact(tuple(space.inp(*fields))) == exact(tuple(fields))
    key.set(value)
    assert exact(key.get().value) == exact(value)
    assert exact([it for _, it in log.read(log.append(value))]) == exact([value])
    handle, seen = queue.push(value), []
    queue.work(lambda it: seen.append(it) or fields[-1], slots=1, until_empty=True)
    [finished] = queue.results()
    assert exact([*seen, finished.task, finished.value, handle.result()]) == exact([value, value, fields[-1], fields[-1]])
    handle.remove()


@few_examples
@given(st.lists(DATA, min_size=5, max_size=10))
@example([-math.nan, *struct.unpack(">d", bytes.fromhex("7ff8000000000001")), {"$bytes": "AA=="}, {"$tuple": [], "a": 1}])
def test_arguments_and_results_arrive_unchanged(call, value):
    assert exact(call(identity, value).result()) == exact(value)


def test_subclasses_are_no_fields(space):
    space.out("old")
    key, queue = space.key("k"), space.queue("q")
    uses = [space.out, space.rdp, key.set, key.once, space.log("l").append, queue.push]
    for value in NOT_EXACT:
        for use in [*uses, lambda it: space.swap(["old"], lambda old: [it])]:
            with pytest.raises(TypeError, match="exactly"):
                use(value)


def test_subclasses_are_no_arguments_or_results(call):
    for value in NOT_EXACT:
        as_keys = [{value: 1}, {value}, {(value,): 1}] if value.__hash__ else []
        for argument in [value, [{"deep": (value,)}], *as_keys]:
            with pytest.raises(TypeError, match="exactly"):
                call(identity, argument)
    for handle in [call(result_of, index) for index in range(len(NOT_EXACT))]:
        with pytest.raises(bts.TaskError, match="exactly"):
            handle.result()


def test_surrogates_never_become_other_characters(call, space):
    pair = chr(0xD83D) + chr(0xDE00)
    for value in pair, {pair: 1}:
        with pytest.raises(ValueError, match="surrogate"):
            call(identity, value)
    with pytest.raises(ValueError, match="surrogate"):
        space.out("\udc80")


def test_one_value_is_not_split_into_many(client, space, name):
    tasks = bts.Tasks("q", space=name)
    tasks.register(identity)
    space.out(97)
    for value in b"a", "a", {"a": 1}:
        for use in [
            lambda: space.out_all([value]),
            lambda: space.swapp(value, lambda old: old),
            lambda: space.swapp([97], lambda old: value),
            lambda: space.queue("q").push_all(value),
            lambda: tasks.push_all(client, identity, [value]),
        ]:
            with pytest.raises(TypeError, match="list or tuple"):
                use()


def test_invalid_results_are_failures_and_block_no_reader(client, name):
    tasks = bts.Tasks("q", space=name)
    tasks.register(identity)
    invalid = ["text", b"17", "1e999", "1e-999", '{"a": 1, "a": 2}', '{"$bytes": "A!A=="}', '{"$tuple": "ab"}', '{"$set": [1, true]}']
    invalid += ['{"$dict": ["ab"]}', '{"$float": 1' + "0" * 400 + "}", "[" * 5000, "1 2"]
    tasks.push_all(client, identity, [[it] for it in invalid])
    tasks.queue(client).work(lambda it: bts._data.loads(it)["args"][0], until_empty=True)
    results = list(tasks.results(client))
    assert len(results) == len(invalid)
    for finished in results:
        with pytest.raises(bts.TaskError, match="not plain data"):
            finished.result()
        assert finished.value is None and repr(finished.task["args"][0]) in finished.errors[0]


def test_invalid_tasks_do_not_run(client, name):
    tasks = bts.Tasks("q", attempts=1, space=name)
    tasks.register(dict)
    tasks.register(identity)
    invalid = [json.dumps(it) for it in [{"function": "identity", "args": "a"}, {"function": "dict", "kwarg": {"a": 1}}, 17]]
    tasks.queue(client).push_all(invalid)
    tasks.work(processes=0, until_empty=True)
    assert {it.task: bool(it.errors) for it in tasks.results(client)} == dict.fromkeys(invalid, True)


def test_settings_are_not_replaced_by_their_limits(client, space):
    for use in [
        lambda: client.space(ttl=0.0009),
        lambda: space.lock("l", lease=601).__enter__(),
        lambda: space.hold("t", lease=0.5).__enter__(),
        lambda: space.queue("q").work(abs, claim_ttl=0.5),
        lambda: space.queue("q").work(abs, slots=0),
        lambda: space.queue("q", attempts=0),
        lambda: space.queue("q", backoff=-1),
        lambda: space.queue("q", time_limit=0),
        lambda: bts.Tasks("q").work(processes=-1),
        lambda: bts.Tasks("q").work(max_tasks_per_child=0),
        lambda: space.barrier("b", 0),
    ]:
        with pytest.raises(ValueError, match="must be"):
            use()
