#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Runs brokers as sites in the background, for the tutorial. Site N listens on 127.0.0.N.
set -euo pipefail

demo=target/sites-demo

stop() {
    if ! flock --nonblock "$demo/$1.pid" true; then kill -KILL "$(cat "$demo/$1.pid")"; fi
    flock "$demo/$1.pid" true
}

case ${1:-} in
start)
    mkdir -p "$demo"
    host=127.0.0.$2
    export POLYLOG_AMQP_MANAGEMENT_BIND=$host:15672 POLYLOG_SQL_ENABLED=false POLYLOG_AUTH_KEY_FILE=$demo/master.key
    [ -e "$demo/master.key" ] || (umask 077 && head -c 32 /dev/urandom | base64 >"$demo/master.key")
    setsid flock --no-fork "$demo/$2.pid" polylog serve --data-dir "$demo/site-$2" --links "$host:7072" \
        --http "$host:7070" --web "$host:7080" --kafka "$host:9092" --amqp "$host:5672" --rocketmq "$host:9876" \
        --mqtt "$host:1883" >"$demo/$2.log" 2>&1 </dev/null &
    echo $! >"$demo/$2.pid"
    until grep -qs ' is ready\.' "$demo/$2.log"; do
        if ! kill -0 $! 2>/dev/null || ((SECONDS > 120)); then cat "$demo/$2.log" >&2 && exit 1; fi
        sleep 0.05
    done
    echo "site $2 is ready and logs to $demo/$2.log" >&2
    ;;
kill) stop "$2" && rm "$demo/$2.log" ;;
clean)
    for file in "$demo"/*.pid; do
        if [ -e "$file" ]; then stop "$(basename "$file" .pid)"; fi
    done
    rm -rf "$demo"
    ;;
*)
    echo "usage: $0 start N | kill N | clean" >&2
    exit 2
    ;;
esac
