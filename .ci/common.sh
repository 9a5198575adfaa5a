# shellcheck shell=bash
# Functions for the test scripts of this directory.

# The published crates.
# shellcheck disable=SC2034
CRATES=(bts-core bts-link bts-certs bts-replica bts-client bts-cluster bts-bench bts-command)

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# Reports a check that cannot run here. In CI that is a failure. `.ci/run` lists the others at its end.
skip() {
    [[ -z ${CI:-} ]] || fail "CI must not skip $*"
    echo "skipped $*" | tee -a "${SKIPPED:-/dev/null}"
}

# The programs that `install_crate` installs.
TOOLS=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools")
PATH=$PATH:$TOOLS/bin

# Installs the program of a crate, unless it exists: `install_crate NAME [OPTIONS]`.
install_crate() {
    command -v "$1" >/dev/null || CARGO_PROFILE_DEV_DEBUG=false cargo install --quiet --locked --debug --root "$TOOLS" "$@"
}

# Without its default features, cargo-deb calls the program xz instead of compiling the library.
install_cargo_deb() {
    install_crate cargo-deb --version ^3.8 --no-default-features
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
    [[ $("$@" cluster status | grep -c ' ok  *up to date') == 4 ]]
}

# Prints a loopback address that keeps concurrent runs apart.
random_loopback() {
    echo "127.$((RANDOM % 250 + 1)).$((RANDOM % 250)).1"
}

# Runs a command in its own namespaces. All its processes, mounts and networks end with it.
isolated() {
    timeout --signal=KILL 1800 unshare --mount --net --pid --fork --kill-child --mount-proc "$@"
}

# Runs a command, and prints its name and its time.
step() {
    local name=$1
    local TIMEFORMAT="== $name: %0R s, and %0U + %0S s of CPU time"
    shift
    printf '\n== %s: %s\n' "$name" "$*"
    time "$@"
}

# Runs functions together, because many tests mostly wait. All but the first print their output afterwards.
together() (
    logs=$(mktemp -d) status=0
    trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$logs"' EXIT
    declare -A processes
    for name in "${@:2}"; do
        "$name" &>"$logs/$name" &
        processes[$name]=$!
    done
    "$1"
    for name in "${@:2}"; do
        wait "${processes[$name]}" || status=$?
        cat "$logs/$name"
    done
    exit "$status"
)

# The tests of the console, the packages and the alerts need programs besides Rust.
install_tools() {
    [[ -n "${CI:-}" && $EUID == 0 ]] && command -v apt-get >/dev/null || return 0
    local packages=(chromium curl jq fonts-dejavu-core dpkg-dev iproute2 systemd procps shellcheck python3-venv python3-yaml prometheus postfix)
    packages+=(e2fsprogs xfsprogs) # the power cuts
    packages+=(bubblewrap make) # the sandbox, and what it builds
    packages+=(nftables openssh-server openssl tinyproxy-bin) # the network of .ci/packages-hosts
    packages+=('?name(^libpython3.*-testsuite$)') # the tests of CPython's executor
    apt-get update -qq &&
        DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends --no-upgrade "${packages[@]}" >/dev/null ||
        echo "cannot install ${packages[*]}"
}
