"""Runs the provers on the specification. `.ci/proof` installs them, and starts this program."""

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

HERE = Path(__file__).parent

# Together these include all other files.
ROOTS = ["agreement.ivy", "reads.ivy", "files.ivy"]

# Each edit weakens the formulas of, so some lemma must have a counterexample.
WEAKER_SIZES = {
    "n = 3f": ("(>= n (+ (* 3 f) 1))", "(>= n (* 3 f))"),
    "q - 1": ("(div (+ n f 2) 2)", "(div (+ n f) 2)"),
    "F - 1": ("(+ (div (+ n (* 3 f)) 2) 1)", "(div (+ n (* 3 f)) 2)"),
    "P - 1": ("Int (- n f))", "Int (- n f 1))"),
    "no liars among the promises": ("(- n P) f) F)", "(- n P)) F)"),
}

# Each edit of reads.ivy lets a correct replica or client invent an answer: the action, the old text and the new text.
# Unlike a dropped guard, most of them allow no stale answer, so only a claim about the origin of the answer can fail.
INVENTED_ANSWERS = {
    "a content of a taken version": (
        "report",
        "[reported_version_is_held]",
        "(x_is_taken_here & ~was_gone_at_begin) |",
    ),
    "a quorum for a taken version": (
        "return_version",
        "-> has_reported(N);",
        "-> has_reported(N) | (x_is_taken_here & ~was_gone_at_begin);",
    ),
    "the absence of a contested match": ("answer_empty", "[empty_replica_has_no_match]", "(exists R. backs(n,R)) |"),
    "a reply before the query": ("answer_still_empty", "[check_began_before_query]", "~has_queried |"),
    "None before the query": ("return_none", "-> said_still_empty(N);", "-> said_still_empty(N) | ~has_queried;"),
    "a later version": ("answer_current", "answer(n) := current(n)", "answer(n) := *; assume current(n) < answer(n)"),
    "the result of an undecided swap": ("return_current", "has_won(cause)", "got_vote(cause)"),
}

# Most edits of reads.ivy have small counterexamples. Without bounds, Z3 may search for many minutes.
SMALL_MODEL = "".join(
    f"individual {sort}_a : {sort}\nindividual {sort}_b : {sort}\naxiom X = {sort}_a | X = {sort}_b\n"
    for sort in ["replica", "request", "content", "version"]
)

GUARD = re.compile(r"^    require \[(\w+)\][^;]*;\n", re.MULTILINE)
ACTION = re.compile(r"^export action (\w+)", re.MULTILINE)
VERDICT = re.compile(r"line \d+: (\S+) \.\.\. (PASS|FAIL)")

# Far more than any check needs. It ends a prover that has lost its way.
CPU_SECONDS_MAX = 1800

Files = dict[str, str]


class Failure(Exception):
    """A check has not shown what it should."""


@dataclass
class Check:
    name: str
    run: Callable[[], str]


def read_specification() -> Files:
    return {path.name: path.read_text() for path in HERE.glob("*.ivy")}


def ivy(files: Files, root: str, *options: str) -> Iterator[tuple[str, bool]]:
    """Yields the name of each claim, and whether Ivy has proved it. The others have counterexamples."""
    limited = ["sh", "-c", f'ulimit -t {CPU_SECONDS_MAX} && exec "$@"', "sh"]
    # Z3 is much faster without incremental solving here. The seed of Python's hashes affects the order of the formulas.
    command = [*limited, "ivy_check", "incremental=false", "shrink=false", *options, root]
    environment = os.environ | {"PYTHONHASHSEED": "0", "PYTHONUNBUFFERED": "1"}
    with tempfile.TemporaryDirectory() as directory:
        for name, text in files.items():
            Path(directory, name).write_text(text)
        with subprocess.Popen(
            command, cwd=directory, env=environment, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        ) as prover:
            lines = []
            try:
                for line in prover.stdout:
                    lines.append(line)
                    if verdict := VERDICT.search(line):
                        yield claim_at(files, line) or verdict[1], verdict[2] == "PASS"
            finally:
                prover.terminate()
    if not lines or not lines[-1].startswith(("OK", "error: failed checks")):
        raise Failure("Ivy has not finished:\n" + "".join(lines[-10:]))


def claim_at(files: Files, report: str) -> str | None:
    """Returns the label of the `ensure` that a line of Ivy's output is about."""
    place = re.search(r"(\w+\.ivy): line (\d+): guarantee", report)
    if not place:
        return None
    label = re.search(r"\[(\w+)\]", files[place[1]].splitlines()[int(place[2]) - 1])
    return label[1] if label else f"{place[1]}:{place[2]}"


def cvc5(script: str) -> dict[str, bool]:
    """Returns for each lemma whether cvc5 has proved it. The others have counterexamples."""
    import cvc5

    solver = cvc5.Solver(cvc5.TermManager())
    solver.setOption("incremental", "true")
    parser = cvc5.InputParser(solver)
    parser.setStringInput(cvc5.InputLanguage.SMT_LIB_2_6, script, "quorums.smt2")
    output = ""
    while not (command := parser.nextCommand()).isNull():
        output += command.invoke(solver, parser.getSymbolManager())
    answers = re.findall(r'"(\w+)"\n(sat|unsat)\n', output)
    if len(answers) != script.count("(echo ") or not solver.checkSat().isSat():
        raise Failure(f"a lemma has no answer, or the premises contradict each other:\n{output}")
    return {lemma: answer == "unsat" for lemma, answer in answers}


def prove_quorums() -> str:
    lemmas = cvc5((HERE / "quorums.smt2").read_text())
    axioms = re.findall(r"^axiom \[(\w+)\]", "".join(read_specification().values()), re.MULTILINE)
    if unproved := [axiom for axiom in axioms if not lemmas.get(axiom)]:
        raise Failure(f"not proved: {', '.join(unproved)}")
    return f"{len(axioms)} axioms hold"


def prove(root: str) -> str:
    claims = list(ivy(read_specification(), root))
    if unproved := [claim for claim, is_proved in claims if not is_proved]:
        raise Failure(f"not proved: {', '.join(unproved)}. `ivy_check trace=true {root}` shows why.")
    return f"{len(claims)} claims hold"


def reach(scenarios: Path) -> str:
    """Shows that each scenario can run to its end, where it claims `false`."""
    files = {}
    for name, text in read_specification().items():
        text = re.sub(r"^invariant .*\n(    .*\n)*", "", text, flags=re.MULTILINE)
        text = re.sub(r"\b(require|ensure)\b", "assume", text)
        files[name] = text.replace("export action", "action").replace("after init", "after begin")
    files["total_order.ivy"] += "action begin = {}\n"
    files["four_replicas.ivy"] = (scenarios.parent / "four_replicas.ivy").read_text()
    files["scenarios.ivy"] = scenarios.read_text()
    claims = list(ivy(files, "scenarios.ivy"))
    if unreachable := [claim for claim, is_proved in claims if is_proved]:
        raise Failure(f"unreachable: {', '.join(unreachable)}")
    if len(claims) != len(ACTION.findall(files["scenarios.ivy"])):
        raise Failure("each scenario must end with one claim")
    return f"{len(claims)} outcomes are reachable"


def weaken_sizes(old: str, new: str) -> str:
    lemmas = cvc5((HERE / "quorums.smt2").read_text().replace(old, new))
    if refuted := [lemma for lemma, is_proved in lemmas.items() if not is_proved]:
        return f"breaks {refuted[0]}"
    raise Failure("all lemmas still hold")


def drop_guard(name: str, action: str, guard: re.Match) -> str:
    files = read_specification()
    files[name] = files[name][: guard.start()] + files[name][guard.end() :]
    return refute(files, name, action)


def invent_answer(action: str, old: str, new: str) -> str:
    files = read_specification()
    if files["reads.ivy"].count(old) != 1:
        raise Failure(f"reads.ivy must contain {old!r} exactly once")
    files["reads.ivy"] = files["reads.ivy"].replace(old, new)
    return refute(files, "reads.ivy", action)


def refute(files: Files, edited: str, action: str) -> str:
    """Shows that an edited action breaks a claim."""
    root = edited if edited in ROOTS else "reads.ivy"
    for bounds in [SMALL_MODEL, ""] if edited == "reads.ivy" else [""]:
        for claim, is_proved in ivy(files | {root: files[root] + bounds}, root, f"action={action}"):
            if not is_proved:
                return f"breaks {claim}"
    raise Failure("all claims still hold")


def proofs() -> Iterator[Check]:
    for root in ROOTS:
        yield Check(root, partial(prove, root))
    yield Check("quorums.smt2", prove_quorums)


def checks_of_the_proof() -> Iterator[Check]:
    for root in ROOTS:
        yield Check(f"scenarios/{root}", partial(reach, HERE / "scenarios" / root))
    for name, edit in WEAKER_SIZES.items():
        yield Check(f"quorums with {name}", partial(weaken_sizes, *edit))
    for name, (action, old, new) in INVENTED_ANSWERS.items():
        yield Check(f"{action} invents {name}", partial(invent_answer, action, old, new))
    for name, text in sorted(read_specification().items()):
        for guard in GUARD.finditer(text):
            action = ACTION.findall(text, 0, guard.start())[-1]
            yield Check(f"{action} without {guard[1]}", partial(drop_guard, name, action, guard))


def run(check: Check) -> bool:
    began = time.monotonic()
    try:
        print(f"ok      {check.name}: {check.run()} ({time.monotonic() - began:.0f} s)", flush=True)
    except Failure as failure:
        print(f"FAILED  {check.name}: {failure}", flush=True)
        return False
    return True


def main() -> int:
    parser = argparse.ArgumentParser(prog=".ci/proof", description="Checks the proof in tests/proof.")
    parser.add_argument("--all", action="store_true", help="also check the scenarios and the weakened rules")
    parser.add_argument("--processes", type=int, default=os.cpu_count(), help="checks at once (default: all cores)")
    parser.add_argument("only", nargs="?", default="", help="run only the checks whose names contain this text")
    arguments = parser.parse_args()

    checks = [*proofs(), *(checks_of_the_proof() if arguments.all else [])]
    checks = [check for check in checks if arguments.only in check.name]
    if not checks:
        parser.error(f"no check has {arguments.only!r} in its name")
    with ThreadPoolExecutor(arguments.processes) as pool:
        failures = list(pool.map(run, checks)).count(False)
    print(f"{len(checks)} checks, {failures} failed")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
