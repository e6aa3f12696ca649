#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Runs a test store and Polylog nodes in the background, for the tutorials. Node N listens on 127.0.0.N.
set -euo pipefail

demo=target/cluster-demo
bucket=s3://demo/polylog
export AWS_ENDPOINT_URL=http://127.0.0.1:9000 AWS_ACCESS_KEY_ID=demo AWS_SECRET_ACCESS_KEY=demo-secret
export NO_PROXY=127.0.0.1
unset AWS_SESSION_TOKEN AWS_ENDPOINT_URL_S3

fail() {
    echo "$1" >&2
    exit 1
}

# Starts a command under a name. The lock shows whether the process still runs.
launch() {
    name=$1
    if runs "$name"; then fail "$name runs already"; fi
    rm -f "$demo/$name.log"
    setsid flock --no-fork "$demo/$name.pid" "${@:2}" >"$demo/$name.log" 2>&1 </dev/null &
    echo $! >"$demo/$name.pid"
}

runs() { ! flock --nonblock "$demo/$1.pid" true; }

# Repeats a check until the launched process is ready.
await() {
    until "$@" >/dev/null 2>&1; do
        if ! kill -0 $! 2>/dev/null || ((SECONDS > 120)); then fail "$(cat "$demo/$name.log")"; fi
        sleep 0.1
    done
    echo "$name is ready and logs to $demo/$name.log"
}

# The log comes first, because another broker on the same port would also answer.
is_ready() { grep -q ' is ready\.' "$demo/$name.log" && polylog ready --http "$host:7070"; }

# Succeeds if each named node sees that the named nodes serve all shards in equal shares.
is_balanced() {
    for id in "$@"; do
        polylog shard list --api "127.0.0.$id:7070" --data-dir "$demo/node-$id" | awk -v ids="$*" '
            $4 == "serving" { served[$2]++ }
            END {
                count = split(ids, nodes)
                for (at in nodes) if (served[nodes[at]] != (NR - 1) / count) exit 1
            }' || return 1
    done
}

signal() {
    if runs "$2"; then kill "-$1" "$(cat "$demo/$2.pid")"; fi
    flock "$demo/$2.pid" true
}

clean() {
    for file in "$demo"/*.pid; do
        if [ -e "$file" ]; then signal KILL "$(basename "$file" .pid)"; fi
    done
    rm -rf "$demo"
}

case ${1:-} in
store)
    clean
    mkdir -p "$demo/store/demo"
    export MINIO_ROOT_USER=demo MINIO_ROOT_PASSWORD=demo-secret MINIO_BROWSER=off MINIO_UPDATE=off
    launch store "${POLYLOG_MINIO:-minio}" server "$demo/store" --address 127.0.0.1:9000 --certs-dir "$demo/certs"
    await curl --fail --noproxy '*' "$AWS_ENDPOINT_URL/minio/health/cluster"
    ;;
node)
    [ -d "$demo" ] || fail "run '$0 store' first"
    host=127.0.0.$2
    export POLYLOG_STORAGE=bucket POLYLOG_AMQP_MANAGEMENT_BIND=$host:15672
    # A busy machine can stall one node for seconds. A killed node closes its port, and is still dead after 1 s.
    export POLYLOG_CLUSTER_DEAD_AFTER_MS=${POLYLOG_CLUSTER_DEAD_AFTER_MS:-30s}
    launch "node-$2" polylog serve --bucket "$bucket" --node-id "$2" \
        --data-dir "$demo/node-$2" --cluster "$host:7071" --http "$host:7070" --web "$host:7080" \
        --kafka "$host:9092" --amqp "$host:5672" --rocketmq "$host:9876" --mqtt "$host:1883" "${@:3}"
    await is_ready
    ;;
owners)
    until is_balanced "${@:2}"; do
        if ((SECONDS > 180)); then fail "the nodes ${*:2} do not serve all shards in equal shares"; fi
        sleep 0.5
    done
    ;;
served)
    until polylog shard list | awk 'NR > 1 && $4 != "serving" { waits = 1 } END { exit waits || NR < 2 }'; do
        if ((SECONDS > 180)); then fail "a shard has no owner"; fi
        sleep 0.5
    done
    ;;
restore) polylog restore "$bucket" --data-dir "$demo/node-$2" "${@:3}" ;;
backup) polylog backup "$bucket" "${@:2}" ;;
salvage) polylog salvage "$bucket" "${@:2}" ;;
stop) signal TERM "node-$2" ;;
kill) signal KILL "node-$2" ;;
clean) clean ;;
*)
    echo "usage: $0 store | node N [FLAGS] | owners N... | served | restore N [FLAGS]" \
        "| salvage [FLAGS] | backup FLAGS | stop N | kill N | clean" >&2
    exit 2
    ;;
esac
