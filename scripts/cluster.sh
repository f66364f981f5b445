#!/usr/bin/env bash
# Functions for scripts that run a cluster on loopback. Its processes and $folder end with the script, also on Ctrl-C.
#
#     source scripts/cluster.sh

folder=$(mktemp -d)
pids=() names=()

stop_cluster() {
    trap '' INT TERM
    local pid
    for pid in $(jobs -p); do
        kill -9 "$pid" || continue
        wait "$pid" || true
    done 2>/dev/null
    rm -rf "$folder"
}
trap stop_cluster EXIT
trap 'exit 130' INT TERM HUP

fail() {
    echo "error: $*" >&2
    exit 1
}

# Prints an unused address. Its port is below the range of outgoing connections, which could take it in the meantime.
free_address() {
    local port
    while true; do
        port=$((10000 + RANDOM % 10000))
        if ! (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null && mkdir "$folder/port-$port" 2>/dev/null; then
            echo "127.0.0.1:$port"
            return
        fi
    done
}

start() { # name, command...
    "${@:2}" &>"$folder/$1.log" &
    pids+=($!) names+=("$1")
}

# Fails with the log of the first process that has ended.
check_processes() {
    local index
    for index in "${!pids[@]}"; do
        kill -0 "${pids[index]}" 2>/dev/null && continue
        tail -n 20 "$folder/${names[index]}.log" >&2
        fail "${names[index]} has ended: its log is above"
    done
}

start_etcd() { # URL for clients
    local peer
    peer=http://$(free_address)
    start etcd etcd --data-dir "$folder/etcd" --listen-client-urls "$1" --advertise-client-urls "$1" \
        --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" --initial-cluster "default=$peer"
    until etcdctl --endpoints "$1" endpoint health &>/dev/null; do check_processes; done
}

# There is no timeout, because a download can take hours.
wait_for_replicas() { # binary, endpoint, count
    local next_report=$((SECONDS + 20))
    until [[ $("$1" status --endpoint "$2" --json 2>/dev/null) =~ \"replicas_ready\":\ $3[^0-9] ]]; do
        check_processes
        if [ $SECONDS -ge $next_report ]; then
            echo "waiting for the model to load; the logs are in $folder" >&2
            next_report=$((SECONDS + 60))
        fi
        sleep 0.2
    done
}
