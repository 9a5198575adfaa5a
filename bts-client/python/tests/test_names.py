"""A task runs the function that was pushed, whatever names other functions have."""

import functools
import importlib
import sys

import pytest

import bts


def times(factor):
    def multiply(number):
        return factor * number

    return multiply


def wrapped(function):
    return functools.wraps(function)(lambda *args: function(*args))


class Cat:
    def speak(self): ...


class Dog:
    def speak(self): ...


def cells(tasks):
    """Return a function that runs code as a notebook does, and the variables of this code."""
    variables = {**globals(), "__name__": "notebook", "tasks": tasks}
    return lambda code: exec(code, variables), variables


@pytest.mark.parametrize("is_notebook", [False, True])
@pytest.mark.parametrize(
    "first, second",
    [
        ("times(2)", "times(3)"),
        ("wrapped(times)", "wrapped(times)"),
        ("Cat.speak", "Dog.speak"),
        ("Cat().speak", "Cat().speak"),
        ("__import__('math').sqrt", "__import__('cmath').sqrt"),
        ("times, name='f'", "wrapped, name='f'"),
    ],
)
def test_second_function_with_a_name_is_refused(first, second, is_notebook):
    run, _ = cells(bts.Tasks("q"))
    lines = [f"tasks.register({it})" for it in (first, second)]
    if is_notebook:
        run(lines.pop(0))
    with pytest.raises(ValueError, match="name="):
        run("\n".join(lines))


def test_names_can_be_chosen(client, name):
    tasks = bts.Tasks("q", space=name)
    functions = [times(2), times(3), lambda it: -it, functools.partial(pow, 2), (7).__add__]
    for nameless in functions[2:4]:
        with pytest.raises(TypeError, match="name="):
            tasks.register(nameless)
    for number, function in enumerate(functions):
        assert tasks.register(name=f"f{number}")(function) is tasks.register(function, name=f"f{number}") is function
    with pytest.raises(ValueError, match="already registered"):
        tasks.register(times(4), name="f0")
    handles = [tasks.push(client, it, 5) for it in functions]
    tasks.work(processes=0, until_empty=True)
    assert [it.result() for it in handles] == [10, 15, -5, 32, 12]


def test_unregistered_function_with_a_registered_name_is_refused(client, name):
    tasks, cat = bts.Tasks("q", space=name), Cat()
    double = tasks.register(times(2))
    tasks.register(cat.speak)
    tasks.push(client, cat.speak)
    for other in times(3), wrapped(double), Cat().speak:
        for push in [lambda: tasks.push(client, other), lambda: tasks.push_all(client, other, [[]])]:
            with pytest.raises(LookupError, match="not registered"):
                push()


def test_functions_can_be_defined_again(client, name, tmp_path, monkeypatch):
    tasks = bts.Tasks("q", space=name)
    run, variables = cells(tasks)
    for number in 1, 2:
        run(f"@tasks.register\n@wrapped\ndef f(it): return {number}\ng = tasks.register(times({number}), name='g')")
    (tmp_path / "reloaded.py").write_text(f"import {__name__}\n@{__name__}.shared.register\ndef h(it): return it")
    monkeypatch.setitem(globals(), "shared", tasks)
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.reload(importlib.import_module("reloaded"))
    del sys.modules["reloaded"]
    for function in variables["f"], variables["g"], module.h:
        tasks.push(client, function, 5)
    tasks.work(processes=0, until_empty=True)
    assert sorted(it.result() for it in tasks.results(client)) == [2, 5, 10]
