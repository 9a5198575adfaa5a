"""Tests the console of `bts up` in headless Chromium: presses its buttons, and compares its numbers with those of `bts`.

Usage: console.py BTS [DIRECTORY]. Saves screenshots in DIRECTORY. Needs playwright, and chromium on PATH.
"""

import hashlib
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from playwright.sync_api import expect, sync_playwright

BTS = Path(sys.argv[1]).resolve()
PICTURES = Path(sys.argv[2]).resolve() if len(sys.argv) > 2 else None
ATTACK = "<img src=x onerror=alert(1)>"
expect.set_options(timeout=120_000)


def bts(*arguments):
    return subprocess.run([BTS, *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout


def picture(page, name):
    if PICTURES:
        page.mouse.move(0, 0)
        page.evaluate("scrollTo(0, 0)")
        page.screenshot(path=PICTURES / name, full_page=True, animations="disabled")


def press(page, where, label):
    page.locator(where).get_by_role("button", name=label, exact=True).click()


def expect_progress(page):
    """Waits until more tasks were written, and checks that none was lost or duplicated."""
    read = "+document.getElementById('counter').textContent.match(/written ([\\d,]+)/)[1].replaceAll(',', '')"
    page.wait_for_function(f"goal => {read} >= goal", arg=page.evaluate(read) + 8)
    expect(page.locator("#counter")).to_have_text(re.compile(r"^Demo: written [\d,]+, lost 0, duplicated 0$"))


def tuples_authors_and_blocked_operations(page):
    expect(page.locator("#queues")).to_contain_text("This space has no tasks")
    expect(page.locator("#counter")).to_be_hidden()
    bts("--space", "notes", "out", '("note", 1)', '("note", 2, true)', f'("{ATTACK}")')
    press(page, "#spaces", "notes · 3")
    expect(page.locator("#tuples td code")).to_have_text(bts("--space", "notes", "dump").splitlines())
    expect(page.locator("#tuples td:last-child")).to_have_text(["alice"] * 3)
    page.locator("[data-space=default]").click()

    waiting = subprocess.Popen([BTS, "in", '("hello", int)'], stdout=subprocess.DEVNULL)
    expect(page.locator("#blocked td")).to_have_text(['in ("hello", int)', "default", "alice"])
    bts("out", '("hello", 1)')
    assert waiting.wait() == 0
    expect(page.locator("#blocked td")).to_have_count(0)


def many_spaces_are_searched(page):
    for number in range(25):
        bts("--space", f"junk-{number}", "out", "(1, 2, 3)", "(1, 2, 3)", "(1, 2, 3)", "(1, 2, 3)")
    expect(page.locator("#spaces")).to_contain_text(" more")
    picture(page, "spaces.png")
    page.locator("#search").fill("note")
    expect(page.locator("#spaces [data-space=notes]")).to_have_text("notes · 3")
    expect(page.locator("#spaces [data-space^=junk]")).to_have_count(0)
    page.locator("#search").fill("")


def job_of_files_with_failures(page):
    """Hashes 300 files, of which 4 are missing at first."""
    directory = Path("photos/2026/a-directory-with-a-rather-long-name/and-another-one").resolve()
    directory.mkdir(parents=True)
    files = [directory / f"IMG_{number:04}.jpg" for number in range(299)] + [directory / ATTACK]
    missing = [files[7], files[99], files[200], files[-1]]
    for file in set(files) - set(missing):
        file.write_text(file.name)
    space = [BTS, "--space", "photos"]
    subprocess.run([*space, "tasks", "push", "hashes"], input="".join(f"{it}\n" for it in files), text=True, check=True, stdout=subprocess.DEVNULL)
    # This tuple is as long as that of a task.
    bts("--space", "photos", "out", str(tuple(range(12))))
    page.locator("[data-space=photos]").click()
    figure = lambda name: page.locator(f"#queues [data-figure={name}]")
    expect(figure("waiting")).to_have_text("300")
    expect(figure("workers")).to_have_text("none")
    expect(page.locator(".task.waiting .name")).to_have_text([str(it) for it in files[:6]])

    program = ["sh", "-c", 'sleep 0.05; sha256sum "$0"', "{}"]
    worker = subprocess.Popen([*space, "tasks", "work", "hashes", "--attempts", "1", "--", *program], stderr=subprocess.DEVNULL)
    try:
        expect(page.locator("#workers td:nth-child(2)")).to_have_text([socket.gethostname()])
        expect(figure("rate")).to_have_text(re.compile("[1-9]"))
        picture(page, "job-running.png")
        expect(figure("done")).to_have_text("296")
        expect(page.locator("#failed .error")).to_contain_text(["No such file"] * 4)
        expect(page.locator("#failed")).to_contain_text(ATTACK)
        expect(page.locator("#tuples td code")).to_have_text([str(tuple(range(12)))])
        # The idle worker waits for tasks, which the console learns with its next reports.
        page.wait_for_timeout(3000)
        expect(page.locator("#blocked td")).to_have_count(0)
        picture(page, "job.png")
        for file in missing:
            file.write_text("found")
        page.locator(".task.failed", has_text=missing[0].name).get_by_role("button").click()
        expect(figure("done")).to_have_text("297")
        expect(figure("failed")).to_have_text("3")
        press(page, "#queue", "Retry all")
        expect(figure("done")).to_have_text("300")

        subprocess.run([*space, "tasks", "push", "hashes", "--attempts", "2", "--backoff", "3600"], input=b"absent", check=True, stdout=subprocess.DEVNULL)
        expect(page.locator("#failed .task.scheduled")).to_contain_text(re.compile("next in .*No such file"))
        page.locator("#failed .task.scheduled").press("Enter")
        expect(page.locator("#task [data-fact=attempts]")).to_have_text("1")
        expect(page.locator("#task-errors")).to_contain_text("exit code 1")
        expect(page.locator("#task-logs")).to_contain_text("No such file")
        picture(page, "failed-task.png")
        press(page, "#task", "Close")
    finally:
        worker.terminate()
        worker.wait()
    page.locator("[data-space=default]").click()


def task_is_opened_and_a_dissent_is_not_green(page):
    space = ["--space", "rebuilds"]
    Path("hello.tar.gz").write_text("sources")
    push = [BTS, *space, "tasks", "push", "builds", "--id", "hello", "--attesters", "worker-1,worker-2,worker-3"]
    subprocess.run([*push, "--file", "{}.tar.gz", "--return", "{}.deb", "--return", "README"], input=b"hello", check=True, stdout=subprocess.DEVNULL)

    def attest(name, package):
        build = f"echo 'compiling {ATTACK}' >&2; echo 'linking hello' >&2; echo {package} > hello.deb; echo text > README"
        work = ["tasks", "work", "builds", "--trust", "alice", "--expose-key", "--until-empty", "--", "sh", "-c", build]
        bts("--config", Path(os.environ["BTS_CONFIG"]).with_name(f"{name}.toml"), *space, *work)

    attest("worker-1", "package")
    attest("worker-2", "package")
    page.locator("[data-space=rebuilds]").click()
    expect(page.locator("#checked .task.done")).to_contain_text("worker-3 silent")
    green = page.locator("#queues .bar .done").evaluate("it => getComputedStyle(it).fill")
    attest("worker-3", "back door")
    expect(page.locator("#queues [data-figure=differed]")).to_have_text("attesters differed in 1 task")
    expect(page.locator("#queues .bar .done")).not_to_have_css("fill", green)
    picture(page, "differed.png")

    page.locator("[data-checked=hello]").click()
    expect(page.locator("#task [data-stance]")).to_have_text(["agreed", "agreed", "differed"])
    expect(page.locator("#task [data-fact=input]")).to_have_text('"hello"')
    expect(page.locator("#task [data-fact=files]")).to_have_text("hello.tar.gz")
    expect(page.locator("#task-votes code").last).to_have_text(hashlib.sha256(b"back door\n").hexdigest() + "  hello.deb")
    expect(page.locator("#task-logs code")).to_contain_text([ATTACK] * 3)
    picture(page, "task.png")
    with page.expect_download() as download:
        page.get_by_text("Download the receipt").click()
    bts(*space, "tasks", "wait", "builds", "hello", "--receipt", "hello.json", "--results", "built")
    assert Path(download.value.path()).read_text() == Path("hello.json").read_text()
    bts(*space, "tasks", "rm", "builds", "hello")
    expect(page.locator("#task-note")).to_have_text("This task has left the queue.")
    page.keyboard.press("Escape")
    page.locator("[data-space=default]").click()


def tasks_survive_a_killed_worker(page):
    press(page, "#demo", "Start the demo")
    for state in ["waiting", "running", "done"]:
        expect(page.locator(f".task.{state}").first).to_be_visible()
    expect(page.locator(".task.running", has_text="worker-1").first).to_be_visible()
    read = "[+document.querySelector('[data-queue=demo]').closest('tr').querySelector('[data-figure=running]').textContent, document.querySelectorAll('.board .task.running').length]"
    for _ in range(40):
        counted, listed = page.evaluate(read)
        assert counted == listed or counted > listed == 6, (counted, listed)
        page.wait_for_timeout(100)
    press(page, "#demo", "Kill a worker")
    expect(page.locator("#demo")).to_contain_text("2 of 3 workers run")
    expect_progress(page)


def lying_worker_is_outvoted(page):
    press(page, "#demo", "Make a worker lie")
    outvoted = page.locator("#checked .task.done", has_text="worker-3 differed").first
    expect(outvoted.locator("[data-stance=agreed]")).to_have_text(["worker-1 agreed", "worker-2 agreed"])
    picture(page, "outvoted.png")
    press(page, "#demo", "Make the worker honest")
    expect(page.locator("#checked .task.done", has_text="worker-3 agreed").first).to_be_visible()
    page.locator("[data-queue=demo]").click()


def tasks_wait_without_a_quorum(page):
    press(page, "#replica-0", "Stop")
    expect(page.locator("#health")).to_have_text("3 of 4 replicas answer")
    expect(page.locator("#replica-0 [data-chart=latency]")).to_have_text("–")
    press(page, "#replica-1", "Stop")
    expect(page.locator("#health")).to_contain_text("No quorum")
    expect(page.locator("#alarm")).to_contain_text("not current")
    expect(page.locator("#job")).to_have_css("opacity", "0.45")
    picture(page, "no-quorum.png")
    for replica in ["#replica-0", "#replica-1"]:
        press(page, replica, "Start")
    expect(page.locator(".state")).to_have_text(["up to date"] * 4)
    expect(page.locator("#alarm")).to_be_hidden()
    expect_progress(page)
    for chart in ["latency", "throughput", "disk", "memory"]:
        expect(page.locator(f"#replica-0 [data-chart={chart}]")).to_have_text(re.compile("[1-9]"))


def liar_is_caught(page):
    press(page, "#replica-3", "Make it lie")
    expect(page.locator("#replica-3")).to_contain_text("caught lying")
    expect(page.locator("#health")).to_contain_text("replica-3 caught lying")
    press(page, "#replica-2", "Make it lie")
    expect(page.locator("#notice")).to_contain_text("tolerate one liar")
    with page.expect_download() as download:
        page.locator("#download").click()
    assert bts("evidence", "check", download.value.path()).startswith("proven: replica-3 ")
    saved = Path(download.value.path()).read_text()
    signatures = page.locator("#proofs code").all_inner_texts()
    assert len(set(signatures)) == 2 and all(it in saved for it in signatures)
    bts("out", '("hello", 2)', '("measurement", "lab-7", 21.5)')
    expect(page.locator("#tuples td code")).to_have_text(['("hello", 2)', '("measurement", "lab-7", 21.5)'])
    expect_progress(page)


def liar_and_stopped_replica_are_too_many(page):
    press(page, "#replica-0", "Stop")
    expect(page.locator("#alarm")).to_contain_text(re.compile("2 of 4 .*replica-0.*replica-3: caught lying.*may be wrong"))


def phone_in_dark_mode(page):
    waiting = subprocess.Popen([BTS, "in", '("approval", "release-2", _)'], stderr=subprocess.DEVNULL)
    try:
        expect(page.locator("#blocked")).to_contain_text("release-2")
        expect(page.locator("#notice")).to_be_hidden()
        expect(page.locator("#alarm")).to_be_hidden()
        picture(page, "console.png")
    finally:
        waiting.terminate()
    page.set_viewport_size({"width": 360, "height": 740})
    page.emulate_media(color_scheme="dark")
    expect(page.locator("body")).to_have_css("background-color", "rgb(16, 19, 24)")
    picture(page, "phone.png")
    page.locator("#footer").scroll_into_view_if_needed()
    expect(page.locator("#counter")).to_be_in_viewport(ratio=1)
    assert page.evaluate("document.documentElement.scrollWidth") <= 360


def main():
    up = subprocess.Popen([BTS, "--json", "up"], stdout=subprocess.PIPE)
    try:
        started = json.loads(up.stdout.readline())
        os.environ["BTS_CONFIG"] = started["config"]
        origin, problems = started["console"].split("?")[0], []
        with sync_playwright() as playwright:
            browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
            page = browser.new_page(viewport={"width": 1200, "height": 800})
            page.set_default_timeout(120_000)
            page.on("pageerror", problems.append)
            page.on("dialog", problems.append)
            page.on("console", lambda it: "Content Security Policy" in it.text and problems.append(it.text))
            page.on("request", lambda it: it.url.startswith(origin) or problems.append(it.url))
            page.goto(started["console"])
            for test in [
                tuples_authors_and_blocked_operations,
                job_of_files_with_failures,
                task_is_opened_and_a_dissent_is_not_green,
                tasks_survive_a_killed_worker,
                lying_worker_is_outvoted,
                tasks_wait_without_a_quorum,
                liar_is_caught,
                phone_in_dark_mode,
                many_spaces_are_searched,
                liar_and_stopped_replica_are_too_many,
            ]:
                test(page)
                assert not problems, problems
                print(f"{test.__name__}: ok", flush=True)
            up.terminate()
            expect(page.locator("#health")).to_contain_text("The console has stopped")
    finally:
        up.terminate()
        up.wait()


with tempfile.TemporaryDirectory() as directory:
    os.chdir(directory)
    main()
