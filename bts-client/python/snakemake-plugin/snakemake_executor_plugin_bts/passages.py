"""Finds the words with which code may name files. Comments and docstrings have none."""

import contextlib
import io
import json
import re
import tokenize
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field

_WORD = re.compile(r"[\w.+@/-]+")
_IDENTIFIER = re.compile(r"\w+")
# The first group is a quotation, or a `#` that begins no comment in a shell.
_COMMENT = re.compile(r"""((?<!\w)"(?:\\.|[^"\\\n])*"|(?<!\w)'[^'\n]*'|[$\\{^]#)|#=.*?=#|<!--.*?-->|#[^\n]*""", re.DOTALL)
_STRING = re.compile(r"""[a-zA-Z]*("{3}|'{3}|"|')(.*)\1""", re.DOTALL)
_LOCAL_BLOCKS = {"onstart", "onsuccess", "onerror"}
# After these headers, a string on its own line is a docstring. After a directive of Snakemake, it is an argument.
_CODE_BLOCKS = {"rule", "checkpoint", "run", "else", "try", "except", "finally", *_LOCAL_BLOCKS}
_DIRECTIVES_OF_CODE = {"include", "configfile", "pepfile", "pepschema", "snakefile", "script", "notebook", "conda", "container"}


@dataclass
class Passage:
    """A rule, a definition, or the rest of a file."""

    name: str | None = None
    """A function, class or constant counts only if a passage that counts uses this name."""
    is_local: bool = False
    words: set[str] = field(default_factory=set)
    identifiers: set[str] = field(default_factory=set)
    code: set[str] = field(default_factory=set)
    """The words that name files which Snakemake runs."""


def words_in(text: str) -> set[str]:
    """Return the words of a command, a script or a configuration."""
    return set(_WORD.findall(_COMMENT.sub(lambda it: it[1] or " ", text)))


def passages_of(text: str, suffix: str, is_python: bool, local_rules: Collection[str]) -> list[Passage]:
    with contextlib.suppress(ValueError, KeyError, TypeError):
        if suffix == ".ipynb":
            text = "\n".join("".join(it["source"]) for it in json.loads(text)["cells"] if it["cell_type"] == "code")
    with contextlib.suppress(tokenize.TokenError, SyntaxError):
        if is_python:
            return _python_passages(text, local_rules)
    return [Passage(words=words_in(text))]


def _python_passages(text: str, local_rules: Collection[str]) -> list[Passage]:
    passages = [Passage()]
    # The header of each enclosing block, and the passage of its lines.
    blocks: list[tuple[list[str], Passage]] = []
    previous = [""]
    for depth, line in _lines(text):
        del blocks[depth:]
        header, passage = blocks[-1] if blocks else ([""], passages[0])
        if passage is passages[0] and (begun := _passage_begun_by(line, previous, local_rules)):
            passages.append(passage := begun)
        blocks.append((line, passage))
        previous = line
        passage.is_local |= "localrule" in (line[0], header[0]) and line[-1] == "True"
        strings = [it[2].replace("\\n", "\n") for it in map(_STRING.fullmatch, line) if it]
        if len(strings) == len(line) and (len(header) != 2 or header[0] in _CODE_BLOCKS):
            continue
        words = set().union(*map(words_in, strings))
        passage.words |= words
        passage.identifiers.update(filter(str.isidentifier, line), _IDENTIFIER.findall(" ".join(words)))
        if "import" in line:
            passage.words.update(word for it in filter(str.isidentifier, line) for word in (f"{it}.py", f"{it}/__init__.py"))
        if _DIRECTIVES_OF_CODE & {line[0], header[0]}:
            passage.code |= words
    return passages


def _passage_begun_by(line: list[str], previous: list[str], local_rules: Collection[str]) -> Passage | None:
    match line:
        case ["rule" | "checkpoint", *name, ":"] if len(name) <= 1:
            return Passage(is_local="".join(name) in local_rules)
        case ["use", "rule", *_, name, "with", ":"]:
            return Passage(is_local=name in local_rules)
        case [name, ":", *_] if name in _LOCAL_BLOCKS:
            return Passage(is_local=True)
        case ["def" | "class", name, *_] if previous[0] != "@":
            return Passage(name)
        case [name, "=", *value] if "(" not in value:
            return Passage(name)
    return None


def _lines(text: str) -> Iterator[tuple[int, list[str]]]:
    """Yield the depth and the tokens of each logical line. A formatted string is one token, as before Python 3.12."""
    depth = open_strings = 0
    line: list[str] = []
    for token in tokenize.generate_tokens(io.StringIO(text).readline):
        kind = tokenize.tok_name[token.type]
        depth += (kind == "INDENT") - (kind == "DEDENT")
        if open_strings:
            line[-1] += token.string
        elif kind == "NEWLINE" and line:
            yield depth, line
            line = []
        elif kind != "COMMENT" and token.string.strip():
            line.append(token.string)
        open_strings += kind.endswith("STRING_START") - kind.endswith("STRING_END")
