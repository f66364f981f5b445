#!/bin/sh
# Start a node of etcd with the given flags. It needs etcdctl, and the programs of BusyBox in /shell.
#
# A node with data starts at once. A node without data has forgotten its votes and must not take its old place, so it
# waits until one of these is true:
# - All other nodes are new too. This is an installation, and they found a cluster.
# - The other nodes have a quorum. It leaves their cluster, and joins it as a new member.
set -eu

PATH=$PATH:/shell
DATA=/data/etcd
# exists until this disk has been part of a cluster with a quorum; other nodes read it at NEW_PORT
NEW=/data/new
NEW_PORT=2382
TLS=/etc/assay/inner-tls

log() { echo "start-etcd: $*" >&2; }

has_data() { ls "$DATA"/member/wal/*.wal >/dev/null 2>&1; }

is_new() { # host
    [ "$(timeout 2 wget -q -Y off -O - "http://$1:$NEW_PORT/state" 2>/dev/null)" = new ]
}

ask() { # host, command of etcdctl...
    endpoint=$scheme://$1:2379
    shift
    etcdctl --endpoints "$endpoint" --command-timeout 3s "$@"
}

has_quorum() { ask "$1" endpoint health >/dev/null 2>&1; }

# Tells other nodes that this one is new, also after etcd has started: they may not have asked yet.
announce() {
    httpd -f -p "$NEW_PORT" -h "$NEW" &
    until has_data && has_quorum "$own_host"; do sleep 1; done
    rm -r "$NEW"
    kill $!
}

# Takes one step into the cluster of a host, and succeeds if etcd can start. Each step is safe to repeat.
# Removing a member that does not run costs no quorum, and etcd refuses to add one while another is away.
join() { # host
    # ID, status, name, peer URL, client URL; a member has a client URL once it has run
    members=$(ask "$1" member list) || return 1
    own=$(echo "$members" | grep -F ", $own_url,") || true

    if [ -z "$own" ]; then
        log "adding this node as a new member"
        ask "$1" member add "$name" --peer-urls "$own_url" >/dev/null
        return 1
    fi
    if [ -n "$(echo "$own" | awk -F ', ' '{ print $5 }')" ]; then
        log "the data of member ${own%%,*} is lost: removing it"
        ask "$1" member remove "${own%%,*}"
        return 1
    fi

    # the list may lack other nodes that have lost their disks, and a member that has not run has no name
    cluster=$(echo "$members" | awk -F ', ' '{ split($4, url, "[/.]"); printf "%s%s=%s", (NR > 1 ? "," : ""), url[3], $4 }')
}

# Waits until etcd can start without data. Sets $cluster if it joins one.
wait_for_others() {
    reported=
    while true; do
        awaited=
        for host in $hosts; do
            if [ "$host" = "$own_host" ] || is_new "$host"; then continue; fi
            if has_quorum "$host" && join "$host"; then return; fi
            awaited="$awaited ${host%%.*}"
        done
        [ -n "$awaited" ] || return 0

        [ "$awaited" = "$reported" ] || log "this node has no data, and waits until these are new too or let it join:$awaited"
        reported=$awaited
        sleep 1
    done
}

for flag; do
    case $flag in
        --name=*) name=${flag#*=} ;;
        --initial-advertise-peer-urls=*) own_url=${flag#*=} ;;
        --initial-cluster=*) hosts=$(echo "$flag" | tr , '\n' | sed 's|.*//||; s|:.*||') ;;
    esac
done
scheme=${own_url%%:*}
own_host=$(echo "$own_url" | sed 's|.*//||; s|:.*||')
[ "$scheme" = http ] || export ETCDCTL_CACERT=$TLS/ca.crt ETCDCTL_CERT=$TLS/tls.crt ETCDCTL_KEY=$TLS/tls.key

if ! echo "$hosts" | grep -qFx "$own_host"; then
    log "$name is not one of the nodes of etcd.replicas: scale the StatefulSet back"
    exit 1
fi

# the first process of a container has no default action for signals
trap 'exit 1' TERM

if ! has_data; then
    mkdir -p "$NEW"
    echo new >"$NEW/state"
fi
[ ! -d "$NEW" ] || announce &

cluster=
has_data || wait_for_others
if [ -n "$cluster" ]; then
    log "joining $cluster"
    # a database without its log would make etcd skip entries
    rm -rf "$DATA"
    exec etcd "$@" --initial-cluster-state=existing --initial-cluster="$cluster"
fi
exec etcd "$@"
