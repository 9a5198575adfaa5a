"""What the submitter and the program of a task share."""

import os

VERSION = 4
# The result of a worker that does not see the submitter's directory.
UNSHARED = "/unshared"
IN_SANDBOX = "sandbox"
# The prefix of the stderr line with a checked job's logs, as JSON.
LOGS_MARK = "bts-snakemake logs: "
EXCHANGE = "BTS_SNAKEMAKE_EXCHANGE"
# A message lists at most this many files.
NAMES_MAX = 10
# A task can have this many input files, and as many output files.
FILES_MAX = 1000
# Python, R or Snakemake runs files with these suffixes although no rule names them.
IMPLICIT_CODE = ".py", ".pyc", ".so", ".Rprofile", ".Renviron", ".post-deploy.sh", ".pin.txt"


def stem_of(path: str) -> str:
    """Return a path without its suffixes. An index has the stem of its data."""
    directory, name = os.path.split(path)
    return os.path.join(directory, name[:1] + name[1:].partition(".")[0])
