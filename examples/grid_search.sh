#!/usr/bin/env bash
# Runs grid_search.py on two workers, each in a network namespace of its own. Then runs it again while one replica lies and one worker is
# killed. Needs Linux, `ip`, Rust, and a Python with bts-client and scikit-learn. All processes and networks end with the script.
set -euo pipefail
if [[ $$ != 1 ]]; then
    if [[ -z ${REPLICA:-} ]]; then
        # The example `replica` can lie.
        cargo build --manifest-path "$(dirname "$0")/Cargo.toml" --release --bin replica
        REPLICA=$(realpath "${CARGO_TARGET_DIR:-$(dirname "$0")/../target}/release/replica")
    fi
    export REPLICA
    exec unshare --map-root-user --mount --net --pid --fork --kill-child --mount-proc bash "$0"
fi
search=$(realpath "$(dirname "$0")/grid_search.py")
python=$(realpath --no-symlinks "$(command -v "${PYTHON:-python3}")")
bts() { "$python" -m bts "$@"; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mount -t tmpfs none /run
cd "$work"

# The replicas and the submitter use this namespace. A bridge connects it to those of the workers.
ip link set lo up
ip link add switch up type bridge
ip address add 10.0.0.1/24 dev switch
bts certs cluster . --replicas 4 --clients alice,lab1,lab2 --addresses "$(echo 10.0.0.1:740{0..3} | tr ' ' ,)" >/dev/null 2>&1
for index in 0 1 2 3; do
    "$python" -m bts replica --config "replica-$index.toml" 2>/dev/null &
done
last_replica=$!
for index in 1 2; do
    ip netns add "lab$index"
    ip link add "lab$index" up master switch type veth peer name eth0 netns "lab$index"
    ip -netns "lab$index" address add "10.0.0.1$index/24" dev eth0
    ip -netns "lab$index" link set eth0 up
    OMP_NUM_THREADS=1 ip netns exec "lab$index" "$python" -m bts worker fits --trust alice -j 1 --config "lab$index.toml" &
done
last_worker=$!
export BTS_CONFIG=$PWD/alice.toml

echo "== without faults"
"$python" "$search" fits lab1 lab2

echo "== one replica lies, and lab2 is killed during the search"
kill $last_replica
wait $last_replica || true
"$REPLICA" --lie --config replica-3.toml 2>/dev/null &
"$python" - $last_worker <<'END' &
import bts, os, sys, time
with bts.connect() as client:
    queue, seen = client.space().queue("fits"), set()
    while len(seen) < 4:
        seen.update(it.id for it in queue.tasks("running") if it.author == "lab2")
        time.sleep(0.3)
    os.kill(int(sys.argv[1]), 9)
    print("killed lab2 during its fourth task")
END
killer=$!
disown $last_worker
"$python" "$search" fits lab1 lab2
wait $killer
bts status || true
