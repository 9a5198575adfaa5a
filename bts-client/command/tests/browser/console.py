"""Tests the console of `bts up` in headless Chromium: presses its buttons, and compares its numbers with those of `bts`.

Usage: console.py BTS [DIRECTORY [TEST...]]. Saves screenshots in DIRECTORY. Needs playwright, and chromium on PATH.
"""

import contextlib
import hashlib
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from urllib.parse import quote

from playwright.sync_api import expect, sync_playwright

BTS = Path(sys.argv[1]).resolve()
PICTURES = Path(sys.argv[2]).resolve() if len(sys.argv) > 2 else None
ATTACK = "<img src=x onerror=alert(1)>"
expect.set_options(timeout=120_000)


def bts(*arguments, stdin=""):
    return subprocess.run([BTS, *arguments], check=True, input=stdin, stdout=subprocess.PIPE, text=True).stdout


def picture(page, name):
    """Checks that the view fits a phone, and saves screenshots at both widths, light and dark."""
    for width in 400, 1360:
        page.set_viewport_size({"width": width, "height": 800})
        assert page.evaluate("document.documentElement.scrollWidth") <= width, name
        for scheme in ["dark", "light"] if PICTURES else []:
            page.emulate_media(color_scheme=scheme)
            page.mouse.move(0, 0)
            page.evaluate("scrollTo(0, 0)")
            page.screenshot(path=PICTURES / f"{name}-{width}-{scheme}.png", full_page=True, animations="disabled")


def go(page, path):
    """Pastes a path, as a colleague would."""
    page.locator("#go input").fill(path)
    page.locator("#go input").press("Enter")


def search(page, **fields):
    for name, text in fields.items():
        page.locator(f".filters [name={name}]").fill(text)
    page.locator(".filters input").first.press("Enter")


def download(page, link):
    with page.expect_download() as started:
        link.click()
    return Path(started.value.path())


@contextlib.contextmanager
def running(*arguments, stdin=subprocess.DEVNULL):
    with subprocess.Popen([BTS, *arguments], stdin=stdin, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.terminate()


def as_client(name):
    return "--config", Path(os.environ["BTS_CONFIG"]).with_name(f"{name}.toml")


def press(page, where, label):
    # A button ignores clicks for a second after its last action.
    page.wait_for_timeout(1100)
    page.locator(where).get_by_role("button", name=label, exact=True).first.click()


@contextlib.contextmanager
def console_of(page, name):
    with subprocess.Popen([BTS, *as_client(name), "console"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
        other = page.context.new_page()
        try:
            other.goto(process.stdout.readline())
            yield other
        finally:
            other.close()
            process.terminate()


def expect_progress(page):
    """Waits until more tasks were written, and checks that none was lost or duplicated."""
    read = "+document.getElementById('counter').textContent.match(/written ([\\d,]+)/)[1].replaceAll(',', '')"
    page.wait_for_function(f"goal => {read} >= goal", arg=page.evaluate(read) + 8)
    expect(page.locator("#counter")).to_have_text(re.compile(r"^Demo tasks: written [\d,]+, lost 0, duplicated 0$"))


def empty_cluster_and_blocked_operations(page):
    expect(page.locator("#queues")).to_contain_text("This space has no tasks")
    expect(page.locator("#counter")).to_be_hidden()
    assert "token" not in page.url
    with running("take", '("hello", int)') as waiting:
        expect(page.locator("#blocked td")).to_have_text(['in ("hello", int) to take or claim it', "default", "alice"])
        bts("out", '("hello", 1)')
        assert waiting.wait() == 0
    expect(page.locator("#blocked td")).to_have_count(0)


def one_replica_may_lie(page):
    """The replica keeps lying during the following tests."""
    press(page, "#replica-3", "Make it lie")
    expect(page.locator("#replica-3")).to_contain_text("told to lie")
    press(page, "#replica-2", "Make it lie")
    expect(page.locator("#notice")).to_contain_text("one liar")


def liar_is_caught(page):
    expect(page.locator("#replica-3")).to_contain_text("caught lying")
    expect(page.locator("#health")).to_contain_text("replica-3 caught lying")
    evidence = download(page, page.locator("#download"))
    assert bts("cluster", "evidence", "check", evidence).startswith("proven: replica-3 ")
    signatures = page.locator("#proofs code").all_inner_texts()
    assert len(set(signatures)) == 2 and all(it in evidence.read_text() for it in signatures)
    expect_progress(page)
    expect(page.locator("#notice")).to_be_hidden()
    picture(page, "console")


def tuples_are_browsed_by_template(page):
    space = "--space", "notes"
    bts(*space, "out", '("note", 1)', '("note", 2, true)', f'("{ATTACK}")')
    page.locator("[data-space=notes]").click()
    expect(page.locator("#contents")).to_contain_text("3 tuples")
    tuples = page.locator("#tuples td code")
    expect(tuples).to_have_text(bts(*space, "dump").splitlines())
    expect(page.locator("#tuples td:last-child")).to_have_text(["alice"] * 3)
    with running(*as_client("worker-1"), *space, "claim", '("note", int)', "--", "sleep", "600"):
        expect(page.locator("#tuples tr", has_text='("note", 1)')).to_contain_text("claimed by worker-1")
        picture(page, "tuples")
    bts(*space, "out", *(f'("scan/{number}", 0, 0, 0)' for number in range(60)))
    search(page, search='("scan/"*, _, _, _)')
    expect(tuples).to_have_count(50)
    first = tuples.all_inner_texts()
    page.get_by_text("Next page").click()
    expect(tuples).to_have_count(10)
    assert len({*first, *tuples.all_inner_texts()}) == 60
    search(page, search=f"({ATTACK}")
    expect(page.locator("#tuples .note")).to_contain_text("invalid template")


def keys_are_browsed_by_prefix(page):
    for name in "services/mail", f"services/{ATTACK}", "other":
        bts("--space", "notes", "key", "set", name, ATTACK)
    page.locator("#tabs").get_by_text("Keys").click()
    expect(page.locator("#keys td:last-child")).to_have_text(["alice"] * 3)
    search(page, search="services/")
    expect(page.locator("#keys td:nth-child(2)")).to_contain_text([ATTACK] * 2)
    expect(page.locator("#keys td:first-child")).to_have_count(2)
    picture(page, "keys")


def computation_shows_why_it_does_not_end(page):
    space = "--space", "crawl"
    bts(*space, "out", '("page", "stuck")', '("page", "broken")')
    program = 'case "$0" in stuck) [ $BTS_DELIVERIES -gt 1 ] || sleep 600;; *) [ -e mended ] || { echo no route >&2; exit 65; };; esac'
    work = *as_client("worker-1"), *space, "work", '("page", _)', "--field", "1", "-j", "2", "--grace", "0", "--", "sh", "-c", program, "{}"
    with running(*work), running(*space, "wait-none", '("page", _)') as waiting:
        go(page, "/spaces/crawl")
        expect(page.locator("#chart small")).to_have_text(["━ 0 free", "━ 1 claimed", "━ 1 dead"])
        expect(page.locator("#claims td")).to_have_text(['("page", "stuck")', "worker-1", re.compile(" m?s$"), "1", "Break"])
        expect(page.locator("#blocked")).to_contain_text('wait-none ("page", _)')
        picture(page, "computation")
        page.locator("#computation").get_by_role("link", name="dead letters").click()
        expect(page.locator("#claims")).to_have_count(0)
        expect(page.locator("#dead")).to_contain_text("no route")
        Path("mended").touch()
        press(page, "#dead", "Retry")
        expect(page.locator("#dead")).to_contain_text("No worker has given up")
        page.locator("#computation").get_by_role("link", name="claimed").click()
        press(page, "#claims tr:has-text('stuck')", "Break")
        assert waiting.wait() == 0


def each_value_can_be_read_whole(page):
    space, text = ("--space", "values"), "  a\tb  " + "long " * 1000 + "\t "
    Path("large").write_bytes(os.urandom(100_000))
    bts(*space, "out", "--file", "large", '("large")')
    bts(*space, "out", '("אב", "גד", "हिन्दी", "می\u200cخواهم")')
    bts(*space, "key", "set", "größe", json.dumps(text))
    go(page, "/spaces/values")
    fields = page.locator("#tuples summary bdi")
    expect(fields).to_have_text(['"large"', '"אב"', '"גד"', '"हिन्दी"', '"می\u200cخواهم"'])
    assert fields.nth(1).bounding_box()["x"] < fields.nth(2).bounding_box()["x"]
    page.get_by_text("a value of 100.0 kB").click()
    assert download(page, page.locator("#tuples details[open] a").last).read_bytes() == Path("large").read_bytes()
    picture(page, "values")
    go(page, "/spaces/values/keys")
    page.locator("#keys summary").click()
    page.get_by_text("Show all").click()
    page.wait_for_function("text => document.querySelector('#keys pre').textContent === text", arg=text)
    with page.expect_download() as started:
        page.locator("#keys").get_by_text("Download").click()
    assert (started.value.suggested_filename, Path(started.value.path()).read_text()) == ("größe", text)
    bts("--space", "notes.sealed", "seal", "create", "--fields", "open")
    go(page, "/spaces/notes.sealed/tuples?search=(_)")
    expect(page.locator("#tuples .note")).to_contain_text("This space is sealed")


def keys_are_counted_and_sorted_across_pages(page):
    space, names = ("--space", "users"), [f"users-of-a-rather-long-service/with-a-long-path/{it:03}" for it in range(55)]
    for name in [*names, "old/1", "old/2"]:
        bts(*space, "key", "set", name, "1")
    bts(*space, "key", "delete", "--prefix", "old/")
    bts(*space, "log", "append", "events", "1")
    go(page, "/spaces/users")
    expect(page.locator("#contents")).to_contain_text("55 keys")
    cells = page.locator("#keys td:first-child .line")
    expect(cells).to_have_text(names[:50])
    page.get_by_text("Next page").click()
    expect(cells).to_have_text(names[50:])
    page.set_viewport_size({"width": 400, "height": 800})
    assert cells.evaluate_all("all => all.every(it => it.scrollWidth <= it.clientWidth)")
    page.set_viewport_size({"width": 1360, "height": 800})
    page.route("**/keys?*", lambda _: None)
    expect(page.locator("#keys .age")).to_contain_text("s ago")
    page.unroute_all(behavior="ignoreErrors")


def paging_shows_each_task_once_while_a_worker_finishes_them(page):
    tasks, links = ("--space", "paged", "tasks"), page.locator("#tasks [data-task]")
    pushed = bts(*tasks, "push", "all", stdin="".join(f"{it}\n" for it in range(400))).split()
    go(page, "/spaces/paged/queues/all")
    seen = []
    with running(*as_client("worker-1"), *tasks, "work", "all", "-j", "4", "--", "cat"):
        for _ in range(8):
            if seen:
                page.get_by_text("Next page").click()
                expect(links.first).not_to_have_attribute("data-task", seen[-50])
            expect(links).to_have_count(50)
            seen += links.evaluate_all("all => all.map(it => it.dataset.task)")
            while json.loads(bts("--json", *tasks, "ls"))["done"] < len(seen):
                time.sleep(0.2)
    assert sorted(seen) == sorted(pushed)


def job_has_an_estimate_and_the_stuck_worker_is_first(page):
    tasks = "--space", "paced", "tasks"
    work = lambda name, slots, seconds: running(*as_client(name), *tasks, "work", "steps", "--grace", "0", "-j", slots, "--", "sleep", seconds)
    Path("steps").write_text("".join(f"{it}\n" for it in range(1000)))
    with open("steps") as inputs, running(*tasks, "map", "steps", "--job", "night", stdin=inputs), work("worker-1", "2", "0.6"), work("worker-3", "1", "900"):
        go(page, "/spaces/paced/queues/steps/jobs/alice/night")
        expect(page.locator("#estimate")).to_contain_text("Ends in about")
        expect(page.locator("#timeline .worker")).to_have_text([re.compile("^worker-3"), re.compile("^worker-1")])
        expect(page.locator("#timeline .slow")).to_contain_text("so far")
        expect(page.locator("#timeline [data-lanes]").last).to_have_attribute("data-lanes", "2")
        picture(page, "running-job")
        bts(*tasks, "push", "steps", "--delay", "3600", stdin="later")
        go(page, "/spaces/paced/queues/steps")
        expect(page.locator("#progress h2")).to_have_text("Queue steps")
        expect(page.locator("#estimate")).to_have_text("No estimate of the end yet.")


def collected_file_has_no_link(page):
    tasks = "--space", "collected", "tasks"
    bts(*tasks, "map", "copies", "--job", "once", "--return", "{}.txt", "--", "sh", "-c", "echo text > $0.txt", "{}", stdin="copy")
    go(page, "/spaces/collected/queues/copies")
    page.locator("#tasks [data-task]").click()
    expect(page.locator("#output")).to_contain_text("The submitter has collected these files")
    expect(page.locator("#output .file a")).to_have_count(0)


def console_knows_the_rights_of_its_client(page):
    bts("--space", "secret", "out", "(1)")
    tasks = "--space", "public", "tasks"
    bts(*tasks, "push", "failing", "--attempts", "1", stdin="once")
    subprocess.run([BTS, *tasks, "work", "failing", "--until-empty", "--", "false"], stderr=subprocess.DEVNULL)
    rules = {"secret": ['["worker-1"]'] * 3, "public": ['["alice"]', '"all"', '["alice"]']}
    spaces = "".join("\n[policy.spaces.{}]\ninsert = {}\nread = {}\ntake = {}\n".format(name, *it) for name, it in rules.items())
    Path("next.toml").write_text(bts("cluster", "show") + spaces)
    bts("cluster", "change", "--to", "next.toml")
    expect(page.locator("[data-space=secret]")).to_contain_text("no access")
    go(page, "/spaces/secret")
    expect(page.locator("#contents")).to_contain_text("may not read this space")
    # The change itself refuses a few requests, and the status has the exit code 1 until all replicas have recovered.
    status = lambda: subprocess.run([BTS, "--json", "cluster", "status"], stdout=subprocess.PIPE, text=True).stdout
    counts = [[]]
    while not counts[-1] or counts[-1] != counts[-2]:
        assert len(counts) < 20, counts
        page.wait_for_timeout(6000)
        counts.append(re.findall(r'"refused": ?\d+', status()))
    with console_of(page, "producer") as other:
        go(other, "/spaces/public")
        expect(other.locator("#failures")).to_contain_text("once")
        expect(other.locator("#failures button")).to_have_count(0)
        bts("cluster", "change", "--remove", "producer")
        expect(other.locator("#alarm")).to_contain_text("removed")
        expect(other.locator("#health")).not_to_contain_text("quorum")


def many_spaces_are_searched(page):
    for number in range(25):
        bts("--space", f"junk-{number}", "out", "(1, 2, 3)")
    expect(page.locator("#spaces")).to_contain_text(" more")
    page.locator("#find-space input").fill("step")
    page.locator("#find-space input").press("Enter")
    expect(page.locator("#spaces [data-space=steps]")).to_be_visible()
    expect(page.locator("#spaces [data-space^=junk]")).to_have_count(0)


def queue_shows_progress_failures_and_a_slow_worker(page):
    """Hashes 120 files, of which 3 are missing at first."""
    directory = Path("photos/2026/a-directory-with-a-rather-long-name/and-another-one").resolve()
    directory.mkdir(parents=True)
    files = [directory / f"IMG_{number:04}.jpg" for number in range(119)] + [directory / ATTACK]
    missing = [files[7], files[99], files[-1]]
    for file in set(files) - set(missing):
        file.write_text(file.name)
    tasks = "--space", "photos", "tasks"
    bts(*tasks, "push", "hashes", "--attempts", "1", stdin="".join(f"{it}\n" for it in files))
    go(page, "/spaces/photos")
    figure = lambda name: page.locator(f"#queues [data-figure={name}]")
    expect(figure("waiting")).to_have_text("120")
    expect(figure("workers")).to_have_text("none")
    page.locator("[data-queue=hashes]").click()

    # The gate holds the last tasks, so that the workers are seen however slow the browser is.
    program = 'case "$1" in *00[6-9]?.jpg|*01??.jpg) until [ -e gate ]; do sleep 0.1; done;; esac; sleep $0; sha256sum "$1"'
    work = lambda name, seconds: running(*as_client(name), *tasks, "work", "hashes", "-j", "1", "--", "sh", "-c", program, seconds, "{}")
    with work("worker-2", "4"):
        expect(page.locator("#timeline a.done").first).to_be_visible()
        with work("worker-1", "0"):
            expect(page.locator("#timeline .worker.warn")).to_contain_text(f"worker-2@{socket.gethostname()}")
            expect(page.locator("#chart [data-line]")).to_have_count(3)
            picture(page, "queue-running")
            Path("gate").touch()
            expect(page.locator("#chart")).to_contain_text("120 finished")
    expect(page.locator("#failures .failure > code")).to_contain_text(["No such file"] * 3)
    expect(page.locator("#failures")).to_contain_text(ATTACK)
    picture(page, "queue")

    page.locator("#failures a", has_text=ATTACK).click()
    expect(page.locator("#title h2")).to_contain_text(ATTACK)
    expect(page.locator("#input pre")).to_contain_text(ATTACK)
    assert page.locator("#view").inner_text().count("No such file") == 1
    picture(page, "failed-task")
    for file in missing:
        file.write_text("found")
    with work("worker-1", "0"):
        press(page, "#title", "Retry")
        expect(page.locator("#output pre")).to_contain_text(hashlib.sha256(b"found").hexdigest())
        expect(page.locator("#times th")).to_contain_text(["pushed", "started", "ended"])
        page.go_back()
        press(page, "#failures", "Retry all")
        expect(page.locator("#failures")).to_have_count(0)
        expect(page.locator("#estimate")).to_have_text("All tasks have finished.")


def each_task_can_be_found(page):
    tasks, links = ("--space", "photos", "tasks"), page.locator("#tasks [data-task]")
    page.locator("#tasks .tabs").get_by_text("done").click()
    seen = []
    for count in 50, 50, 20:
        if seen:
            page.get_by_text("Next page").click()
            expect(links.first).not_to_have_attribute("data-task", seen[-50])
        expect(page.locator("#tasks [data-state=done]")).to_have_count(count)
        seen += links.evaluate_all("all => all.map(it => it.dataset.task)")
    assert len(set(seen)) == 120
    page.reload()
    expect(links).to_have_count(20)

    bts(*as_client("producer"), *tasks, "push", "hashes", "--id", "night-7", stdin="of the producer")
    Path("albums").write_text("one\ntwo\n")
    with open("albums") as inputs, running(*tasks, "map", "hashes", "--job", "albums", stdin=inputs):
        expect(page.locator("#jobs [data-figure=waiting]")).to_have_text("2")
    Path("albums").write_text("three\n")
    with open("albums") as inputs, running(*as_client("worker-3"), *tasks, "map", "hashes", "--job", "albums", stdin=inputs):
        expect(page.locator("#jobs [data-figure=waiting]")).to_have_text(["2", "1"])
    assert re.findall(r"(?m)^\S*albums", bts(*tasks, "ls")) == ["albums", "worker-3/albums"]
    go(page, "/spaces/photos/queues/hashes")
    search(page, name="Latecomer")
    expect(page.locator("#tasks")).to_contain_text("No task matches.")
    bts(*tasks, "push", "hashes", "--id", "late", stdin="latecomer")
    search(page, name="Latecomer")
    expect(links).to_have_text(["latecomer"])
    expect(page.locator(".filters input").first).to_be_focused()
    for filters in {"name": "the prod"}, {"name": "", "search": "night-"}, {"search": "producer/night-7"}, {"search": "", "submitter": "producer"}:
        search(page, **filters)
        expect(links).to_have_text(["of the producer"])
    search(page, submitter=ATTACK)
    expect(page.locator("#tasks .note")).to_contain_text(ATTACK)
    page.locator("#jobs").get_by_text("albums", exact=True).click()
    expect(links).to_have_count(2)
    expect(page.locator("#go input")).to_have_value("/spaces/photos/queues/hashes/jobs/alice/albums")
    expect(page.locator("#chart")).to_contain_text("2 waiting")
    picture(page, "job")


def task_has_its_result_files_and_dependencies(page):
    tasks = "--space", "steps", "tasks"
    label = json.dumps({"label": f"align (sample={ATTACK})"})
    bts(*tasks, "push", ATTACK, "--id", "first", "--return", "report.txt", stdin=label)
    bts(*tasks, "push", ATTACK, "--id", "second", "--after", "first", stdin="second step")
    bts(*as_client("producer"), *tasks, "push", ATTACK, "--id", "private", "--workers", "producer", "--readers", "all", stdin="private")
    queue = f"/spaces/steps/queues/{quote(ATTACK, safe='')}"
    go(page, f"{queue}/tasks/producer/private")
    expect(page.locator("#title h2")).to_have_text("private")
    expect(page.locator("#title button")).to_have_count(0)
    go(page, f"http://another.localhost:1/#{queue}/tasks/alice/second")
    expect(page.locator("#dependencies")).to_contain_text("unfinished")
    # The button becomes Retry at the earliest moment, and gets the second click at once.
    page.evaluate("""() => new Promise(done => {
        const button = document.querySelector("#title button");
        new MutationObserver((_, observer) => {
            if (button.disabled) return;
            observer.disconnect();
            button.dataset.action = button.dataset.action.replace('"cancel"', '"retry"');
            done(button.click());
        }).observe(button, { attributeFilter: ["disabled"] });
        button.click();
    })""")
    page.wait_for_timeout(1500)
    assert json.loads(bts("--json", *tasks, "ls", ATTACK))["cancelled"] == 1
    page.locator("#dependencies a").click()
    expect(page.locator("#title h2")).to_have_text(f"align (sample={ATTACK})")

    program = f"echo '{ATTACK}' | tee report.txt >&2; head -c 100000 /dev/zero"
    with running(*as_client("worker-1"), *tasks, "work", ATTACK, "--trust", "alice", "--expose-key", "--", "sh", "-c", program):
        expect(page.locator("#output")).to_contain_text("Binary, 100.0 kB")
    expect(page.locator("#logs pre")).to_have_text(ATTACK)
    assert download(page, page.locator("#output").get_by_text("Download")).read_bytes() == bytes(100_000)
    assert download(page, page.locator("#output").get_by_text("report.txt")).read_text() == f"{ATTACK}\n"
    picture(page, "task")


def dissent_is_not_green(page):
    space = "--space", "rebuilds"
    Path("hello.tar.gz").write_text("sources")
    push = "tasks", "push", "builds", "--id", "hello", "--attesters", "worker-1,worker-2,worker-3"
    bts(*space, *push, "--file", "{}.tar.gz", "--return", "{}.deb", "--return", "README", stdin="hello")

    def attest(name, package):
        build = f"echo 'compiling {ATTACK}' >&2; echo 'linking hello' >&2; echo {package} > hello.deb; echo text > README"
        bts(*as_client(name), *space, "tasks", "work", "builds", "--trust", "alice", "--expose-key", "--until-empty", "--", "sh", "-c", build)

    attest("worker-1", "package")
    attest("worker-2", "package")
    go(page, "/spaces/rebuilds/queues/builds")
    expect(page.locator("#tasks tr", has=page.locator("[data-state=done]"))).to_contain_text("worker-3 silent")
    expect(page.locator("#progress .bar .done")).to_have_count(1)
    attest("worker-3", "back door")
    expect(page.locator("#progress [data-figure=differed]")).to_have_text("attesters differed in 1 task")
    expect(page.locator("#progress .bar .done")).to_have_count(0)

    page.locator("[data-task=hello]").click()
    expect(page.locator("#votes [data-stance]")).to_have_text(["agreed", "agreed", "differed"])
    expect(page.locator("#input .file")).to_contain_text("hello.tar.gz")
    expect(page.locator("#votes code").last).to_have_text(hashlib.sha256(b"back door\n").hexdigest() + "  hello.deb")
    expect(page.locator("#logs pre")).to_contain_text([ATTACK] * 3)
    assert download(page, page.locator("#output").get_by_text("hello.deb")).read_text() == "package\n"
    picture(page, "checked-task")
    receipt = download(page, page.get_by_text("Download the receipt"))
    bts(*space, "tasks", "wait", "builds", "hello", "--receipt", "hello.json", "--results", "built")
    assert receipt.read_text() == Path("hello.json").read_text()
    bts(*space, "tasks", "rm", "builds", "hello")
    expect(page.locator("#view .note")).to_contain_text("This is not current")


def tasks_survive_a_killed_worker(page):
    press(page, "#demo", "Start the demo")
    expect(page.locator("#search")).to_contain_text("can 7 queens stand")
    page.goto(page.url.split("#")[0])
    expect(page.locator("#claims")).to_contain_text("worker-1")
    press(page, "#demo", "Kill a worker")
    expect(page.locator("#demo")).to_contain_text("2 of 3 workers run")
    expect_progress(page)
    expect(page.locator("#blocked")).to_contain_text('wait-none ("board", string)')
    go(page, "/spaces/default")
    expect(page.locator("#timeline a.done").first).to_be_visible()


def search_counts_exactly(page):
    go(page, "/")
    expect(page.locator("#verdict")).to_contain_text("counted 40, which is the known answer", timeout=900_000)
    expect(page.locator("#claims")).to_contain_text("worker-")
    picture(page, "search")


def lying_worker_is_outvoted(page):
    press(page, "#demo", "Make a worker lie")
    done = page.locator("#tasks tr", has=page.locator("[data-state=done]"))
    expect(done.filter(has_text="worker-3 differed").first.locator("[data-stance=agreed]")).to_have_text(["worker-1 agreed", "worker-2 agreed"])
    picture(page, "outvoted")
    press(page, "#demo", "Make the worker honest")
    expect(done.first).to_contain_text("worker-3 agreed")
    go(page, "/spaces/default")


def missing_quorum_is_shown(page):
    press(page, "#replica-0", "Stop")
    expect(page.locator("#health")).to_have_text("3 of 4 replicas answer")
    expect(page.locator("#replica-0 [data-chart=latency]")).to_have_text("–")
    press(page, "#replica-1", "Stop")
    expect(page.locator("#health")).to_contain_text("No quorum")
    expect(page.locator("#alarm")).to_contain_text("not current")
    expect(page.locator("#view")).to_have_css("opacity", "0.45")
    picture(page, "no-quorum")
    for replica in ["#replica-0", "#replica-1"]:
        press(page, replica, "Start")
    expect(page.locator(".state")).to_have_text(["up to date"] * 4)
    expect(page.locator("#alarm")).to_be_hidden()
    for chart in ["latency", "throughput", "disk", "memory"]:
        expect(page.locator(f"#replica-0 [data-chart={chart}]")).to_have_text(re.compile("[1-9]"))


def liar_and_stopped_replica_are_too_many(page):
    go(page, "/spaces/default")
    press(page, "#replica-0", "Stop")
    expect(page.locator("#alarm")).to_contain_text(re.compile("2 of 4 .*replica-0.*replica-3: caught lying.*may be wrong"))
    page.emulate_media(color_scheme="dark")
    expect(page.locator("body")).to_have_css("background-color", "rgb(16, 19, 24)")
    picture(page, "alarm")
    press(page, "#alarm", "Restart all replicas as honest ones")
    expect(page.locator(".state")).to_have_text(["up to date"] * 4)
    expect(page.locator("#alarm")).to_be_hidden()
    expect(page.locator("#evidence")).to_be_hidden()


def main():
    up = subprocess.Popen([BTS, "--json", "up"], stdout=subprocess.PIPE)
    try:
        started = json.loads(up.stdout.readline())
        os.environ["BTS_CONFIG"] = started["config"]
        origin, problems = started["console"].split("?")[0], []
        with sync_playwright() as playwright:
            browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
            page = browser.new_context(viewport={"width": 1360, "height": 800}).new_page()
            page.set_default_timeout(120_000)
            page.on("pageerror", problems.append)
            page.on("dialog", problems.append)
            page.on("console", lambda it: "Content Security Policy" in it.text and problems.append(it.text))
            page.on("request", lambda it: it.url.startswith(origin) or problems.append(it.url))
            # On a busy machine, the page would pause up to half a minute between two polls.
            page.add_init_script("setInterval(() => document.dispatchEvent(new Event('changed')), 4000)")
            page.goto(started["console"])
            for test in [
                empty_cluster_and_blocked_operations,
                missing_quorum_is_shown,
                one_replica_may_lie,
                tuples_are_browsed_by_template,
                keys_are_browsed_by_prefix,
                computation_shows_why_it_does_not_end,
                each_value_can_be_read_whole,
                keys_are_counted_and_sorted_across_pages,
                paging_shows_each_task_once_while_a_worker_finishes_them,
                job_has_an_estimate_and_the_stuck_worker_is_first,
                collected_file_has_no_link,
                queue_shows_progress_failures_and_a_slow_worker,
                each_task_can_be_found,
                task_has_its_result_files_and_dependencies,
                dissent_is_not_green,
                tasks_survive_a_killed_worker,
                lying_worker_is_outvoted,
                liar_is_caught,
                search_counts_exactly,
                liar_and_stopped_replica_are_too_many,
                console_knows_the_rights_of_its_client,
                many_spaces_are_searched,
            ]:
                if sys.argv[3:] and test.__name__ not in sys.argv[3:]:
                    continue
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
