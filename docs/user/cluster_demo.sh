#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Runs a test store and Polylog nodes in the background, for cluster.md. Node N listens on 127.0.0.N.
set -euo pipefail

demo=target/cluster-demo
export AWS_ENDPOINT_URL=http://127.0.0.1:9000 AWS_ACCESS_KEY_ID=demo AWS_SECRET_ACCESS_KEY=demo-secret

# Starts a command under a name. The lock shows whether the process still runs.
launch() {
    name=$1
    if runs "$name"; then echo "$name runs already" >&2; exit 1; fi
    setsid flock --no-fork "$demo/$name.pid" "${@:2}" >"$demo/$name.log" 2>&1 </dev/null &
    echo $! >"$demo/$name.pid"
}

runs() { ! flock --nonblock "$demo/$1.pid" true; }

# Repeats a check until the launched process is ready.
await() {
    until "$@" >/dev/null 2>&1; do
        if ! kill -0 $! 2>/dev/null || ((SECONDS > 120)); then cat "$demo/$name.log" >&2; exit 1; fi
        sleep 0.1
    done
    echo "$name is ready and logs to $demo/$name.log"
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
    host=127.0.0.$2
    export POLYLOG_AMQP_MANAGEMENT_BIND=$host:15672
    launch "node-$2" polylog serve --storage bucket --bucket s3://demo/polylog --node-id "$2" \
        --data-dir "$demo/node-$2" --cluster "$host:7071" --http "$host:7070" \
        --kafka "$host:9092" --amqp "$host:5672" --rocketmq "$host:9876" --mqtt "$host:1883" "${@:3}"
    await polylog ready --http "$host:7070"
    ;;
stop) signal TERM "node-$2" ;;
kill) signal KILL "node-$2" ;;
clean) clean ;;
*)
    echo "usage: $0 store | node N [FLAGS] | stop N | kill N | clean" >&2
    exit 2
    ;;
esac
