# shellcheck shell=bash
# A laboratory on one machine, for the scripts beside this one. It needs Linux, `ip`, Rust, and a Python with bts-client. All its processes
# and networks end with the script that includes this file.
set -euo pipefail
examples=$(realpath "$(dirname "$0")")
if [[ $$ != 1 ]]; then
    if [[ -z ${REPLICA:-} ]]; then
        # The example `replica` can lie.
        cargo build --manifest-path "$examples/Cargo.toml" --release --bin replica
        REPLICA=$(realpath "${CARGO_TARGET_DIR:-$examples/../target}/release/replica")
    fi
    export REPLICA
    as_root=(--map-root-user)
    ((EUID != 0)) || as_root=()
    exec unshare "${as_root[@]}" --mount --net --pid --fork --kill-child --mount-proc bash "$0"
fi
python=$(realpath --no-symlinks "$(command -v "${PYTHON:-python3}")")
bts() { "$python" -m bts "$@"; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mount -t tmpfs none /run
cd "$work"

# Starts four replicas for alice and these clients. Each of the latter gets a network namespace with its name. A bridge connects them to
# this namespace, which the replicas and alice use.
start_lab() {
    local index name address=10
    ip link set lo up
    ip link add switch up type bridge
    ip address add 10.0.0.1/24 dev switch
    bts certs cluster . --replicas 4 --clients "$(IFS=,; echo "alice,$*")" --addresses "$(echo 10.0.0.1:740{0..3} | tr ' ' ,)" &>/dev/null
    for index in 0 1 2 3; do
        "$python" -m bts replica --config "replica-$index.toml" 2>/dev/null &
    done
    last_replica=$!
    for name; do
        ip netns add "$name"
        ip link add "$name" up master switch type veth peer name eth0 netns "$name"
        ip -netns "$name" address add "10.0.0.$((++address))/24" dev eth0
        ip -netns "$name" link set eth0 up
    done
    export BTS_CONFIG=$PWD/alice.toml XDG_STATE_HOME=$PWD/state
}

let_a_replica_lie() {
    kill "$last_replica"
    wait "$last_replica" || true
    "$REPLICA" --lie --config "$work/replica-3.toml" 2>/dev/null &
}

# `kill_during QUEUE CLIENT PROCESS NUMBER` waits until the worker of this client runs its task with this number, and kills it.
kill_during() {
    "$python" -c '
import bts, os, sys, time
queue, name, process, number = sys.argv[1:]
with bts.connect() as client:
    queue, seen = client.space().queue(queue), set()
    while len(seen) < int(number):
        time.sleep(0.2)
        seen.update(it.id for it in queue.tasks("running") if it.author == name)
    os.kill(int(process), 9)
    print(f"== killed {name} during its task {number}")' "$@"
}
