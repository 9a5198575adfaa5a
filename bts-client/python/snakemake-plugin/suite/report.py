"""Reads the results of `.ci/snakemake`: ``report.py DIRECTORY select``, or ``report.py DIRECTORY MODE``."""

import sys
from pathlib import Path
from xml.etree import ElementTree

REQUIRED_PERCENT = {"shared": 97, "private": 88}
# Snakemake's tests use these messages for a run that wrongly claimed success.
WRONG = "wrong result produced", "not produced", "expected error on execution"
# docs/snakemake.md explains why these differ. Any other difference fails the check.
EXPLAINED = {
    "shared": {"test_groupid_expand_local", "test_output_file_cache"},
    # The jobs of the last append to a file that no rule names, which stays on their workers with a warning.
    "private": {"test_groupid_expand_local", "test_priority"},
}


def problems(file: Path) -> dict[str, str | None]:
    """Return each test with its failure message, or with None if the test passed."""
    cases = ElementTree.parse(file).iter("testcase")
    return {case.get("name"): next((it.get("message", "") for it in case if it.tag in ("failure", "error", "skipped")), None) for case in cases}


def main(directory: Path, mode: str) -> bool:
    if mode == "select":
        have_run_jobs = set((directory / "local.log").read_text().splitlines())
        passed = [name for name, problem in problems(directory / "local.xml").items() if problem is None]
        print(*(f"tests/tests.py::{it}" for it in passed if it in have_run_jobs), sep="\n")
        return True
    results = problems(directory / f"{mode}.xml")
    failed = {name: problem for name, problem in results.items() if problem is not None}
    wrong = {name for name, problem in failed.items() if any(it in problem for it in WRONG)}
    for name, problem in sorted(failed.items()):
        print(f"{'DIFFERS' if name in wrong else 'fails  '} {name}: {' '.join(problem.split())[:150]}")
    percent = 100 * (1 - len(failed) / len(results))
    print(f"{mode}: {len(results) - len(failed)} of {len(results)} pass, which is {percent:.1f} %")
    return percent >= REQUIRED_PERCENT[mode] and wrong <= EXPLAINED[mode]


if __name__ == "__main__":
    sys.exit(not main(Path(sys.argv[1]), sys.argv[2]))
