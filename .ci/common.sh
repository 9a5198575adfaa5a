# shellcheck shell=bash
# Functions for the test scripts of this directory.

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# Reports a check that cannot run here. In CI that is a failure. `.ci/run` lists the others at its end.
skip() {
    [[ -z ${CI:-} ]] || fail "CI must not skip $*"
    echo "skipped $*" | tee -a "${SKIPPED:-/dev/null}"
}

# Repeats a command until it succeeds, for at most two minutes.
eventually() {
    local deadline=$((SECONDS + 120))
    until "$@"; do
        ((SECONDS < deadline)) || fail "timeout while waiting for: $*"
        sleep 0.1
    done
}

# Succeeds if the command (`bts` with its options) shows four replicas that are up to date.
all_up_to_date() {
    [[ $("$@" status | grep -c ' ok  *up to date') == 4 ]]
}
