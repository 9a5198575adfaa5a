"""Derives bts/_blocking.py from bts/aio.py, so that both have the same names and documentation."""

import re
from pathlib import Path

PACKAGE = Path(__file__).parent / "bts"
HEADER = '"""The blocking client. generate.py derives this file from aio.py: do not edit it."""\n\n'
REPLACEMENTS = {
    r"(?m)^.*# asyncio only\n": "",
    r"\S.*# blocking: ": "",
    r"\basync (def|with)\b": r"\1",
    r"\bawait (?!it first)": "",
    r"__a(enter|exit|next)__": r"__\1__",
    r"AsyncIterator, (?=Callable)": "",
    r"Async(Iterat)": r"\1",
    r"wait_async": "wait",
    r"\n\n\n(?= )": "\n\n",
}


def blocking() -> str:
    text = (PACKAGE / "aio.py").read_text()
    text = text[text.index("from __future__") :]
    for old, new in REPLACEMENTS.items():
        text = re.sub(old, new, text)
    return HEADER + text


if __name__ == "__main__":
    (PACKAGE / "_blocking.py").write_text(blocking())
