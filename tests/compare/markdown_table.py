"""Formats tables and numbers like docs/performance.md."""

from collections.abc import Iterable, Sequence


def table(header: Sequence[str], rows: Iterable[Iterable[object]]) -> str:
    rule = "|---" * len(header) + "|"
    return "\n".join([line(header), rule, *map(line, rows)])


def number(value: float) -> str:
    """Round to two significant digits, because runs differ by more than the third one."""
    rounded = float(f"{value:.2g}")
    if rounded >= 10:
        return f"{rounded:,.0f}"
    return f"{rounded:#.2g}"


def line(cells: Iterable[object]) -> str:
    return "| " + " | ".join(map(str, cells)) + " |"
