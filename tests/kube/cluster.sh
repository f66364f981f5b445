#!/usr/bin/env bash
# A Kubernetes cluster of one node, in namespaces of its own and without a route to the outside. Run it as root.
#
#     cluster.sh check                                 says what this machine lacks
#     cluster.sh up     STATE TOOLS                    STATE is a new folder, TOOLS the folder of tools.sh
#     cluster.sh image  STATE NAME PROGRAM...          makes an image of programs and gives it to the node
#     cluster.sh run    STATE COMMAND...               runs kubectl, helm or a client in the cluster's network
#     cluster.sh usage  STATE                          CPU seconds and memory so far
#     cluster.sh down   STATE                          stops the cluster and removes STATE
set -euo pipefail

# The cluster's root is this user of the machine. It has no privileges, so the kernel refuses it any global setting.
readonly FIRST_USER=1000000 USERS=65536 MEMORY=3G
readonly CONTROLLERS=(cpu cpuacct cpuset memory pids freezer devices blkio)
here=$(dirname "$(realpath "$0")")

fail() { echo "cluster.sh: $*" >&2; exit 2; }

# Waits up to SECONDS until a command succeeds.
await() {
    local deadline=$((SECONDS + $1))
    shift
    until "$@" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || fail "timed out: $*; see $state/log"
        sleep 0.5
    done
}

# Prints a process's start time. With the id, it names a process even if ids are used again.
started() { sed 's/.*) //' "/proc/$1/stat" | cut -d' ' -f20; }

# Prints the id of the cluster's first process, and fails if that has ended.
first() {
    local id time
    read -r id time <"$state/first" && [ "$(started "$id" 2>/dev/null)" = "$time" ] && echo "$id"
}

ended() { ! first; }
has_own_users() { [ "$(readlink "/proc/$1/ns/user")" != "$(readlink /proc/self/ns/user)" ]; }
join_cgroups() { while read -r group; do echo "$BASHPID" >"$group/cgroup.procs"; done <"$state/cgroups"; }

# Creates a cgroup below the caller's own in each hierarchy, so the caller's limits still hold.
make_cgroups() {
    local controller parent group
    for controller in "${CONTROLLERS[@]}"; do
        parent=/sys/fs/cgroup/$controller$(sed -n "s/^[0-9]*:$controller://p" /proc/self/cgroup)
        group=${parent%/}/assay-kube-$$
        mkdir "$group"
        echo "$group" >>"$state/cgroups"
        case $controller in
            # by default a cgroup weighs as much as one process, and the cluster has some twenty
            cpu) echo 8192 >"$group/cpu.shares" ;;
            cpuset) cat "$parent/cpuset.cpus" >"$group/cpuset.cpus"; cat "$parent/cpuset.mems" >"$group/cpuset.mems" ;;
            memory) echo "$MEMORY" >"$group/memory.limit_in_bytes" ;;
        esac
        chown "$FIRST_USER:$FIRST_USER" "$group" "$group/cgroup.procs" "$group/tasks"
    done
}

check() {
    local lacks=() controller program
    [ "$(uname -s)" = Linux ] || fail "needs Linux"
    [ "$(id -u)" -eq 0 ] || lacks+=("root, to create cgroups and to map users")
    for controller in "${CONTROLLERS[@]}"; do
        grep -q "^[0-9]*:$controller:" /proc/self/cgroup && continue
        lacks+=("cgroup v1 with a hierarchy for each of: ${CONTROLLERS[*]}; $controller has none")
        break
    done
    unshare --user true 2>/dev/null || lacks+=("user namespaces, which the kernel or this container forbids")
    grep -qsx VERSION_CODENAME=bookworm /etc/os-release || lacks+=("Debian 12, whose containerd, runc and nftables it unpacks")
    command -v micromamba >/dev/null || lacks+=("micromamba, which fetches Kubernetes and Helm from conda-forge")
    for program in ip nsenter setpriv pgrep openssl; do
        command -v "$program" >/dev/null || lacks+=("$program (apt: iproute2, util-linux, procps, openssl)")
    done
    [ ${#lacks[@]} -eq 0 ] || fail "the cluster cannot start on this machine. It needs$(printf '\n  - %s' "${lacks[@]}")"
}

is_reachable() { setpriv --reuid "$FIRST_USER" --regid "$FIRST_USER" --clear-groups test -x "$1"; }

up() {
    [[ $# -eq 1 && $1 == /* && -x $1/bin/kubelet ]] || fail "TOOLS must be the absolute path of a folder of tools.sh"
    is_reachable "$1/bin/kubelet" || fail "user $FIRST_USER cannot enter $1: set KUBE_TOOLS to a folder that all users can read"
    is_reachable "$(dirname "$state")" || fail "user $FIRST_USER cannot enter the folder above $state: set TMPDIR to another one"

    local holder parent id
    mkdir "$state"
    mkdir "$state"/{log,node}
    ln -s "$1" "$state/tools"
    install -m 755 "$here/node.sh" "$state/node.sh"
    chown "$FIRST_USER:$FIRST_USER" "$state"/{log,node}
    make_cgroups

    unshare --user sleep 60 &
    holder=$!
    await 10 has_own_users "$holder"
    echo "0 $FIRST_USER $USERS" >"/proc/$holder/uid_map"
    echo "0 $FIRST_USER $USERS" >"/proc/$holder/gid_map"
    (
        join_cgroups
        cd "$state/node"
        exec setsid env -i PATH="$state/tools/bin:/usr/sbin:/usr/bin:/sbin:/bin" LD_LIBRARY_PATH="$state/tools/lib" \
            nsenter --target "$holder" --user \
            unshare --net --mount --pid --ipc --uts --cgroup --fork --kill-child --mount-proc \
            "$state/node.sh" "$state" "${CONTROLLERS[@]}"
    ) </dev/null >"$state/log/node.log" 2>&1 &
    parent=$!
    await 10 pgrep --parent "$parent"
    id=$(pgrep --parent "$parent")
    echo "$id $(started "$id")" >"$state/first"
    kill "$holder"

    await 60 run test -S "$state/node/containerd.sock"
    image localhost/pause:1 "$state/tools/bin/pause"
    await 180 run kubectl wait --for condition=Ready node/node --timeout 1s
    await 60 run kubectl get serviceaccount default
}

run() {
    [ $# -ge 1 ] || fail "COMMAND is missing"
    local id
    id=$(first) || fail "the cluster of $state is not running"
    (
        join_cgroups
        exec nsenter --target "$id" --net --mount --pid --wdns="$PWD" \
            env -i PATH="$state/tools/bin:$PATH" HOME="$state/home" KUBECONFIG="$state/node/kubeconfig" "$@"
    )
}

image() {
    [[ $# -ge 2 && $1 == */*:* ]] || fail "expected HOST/NAME:TAG PROGRAM..."
    "$here/image.py" "$@" | run ctr --address "$state/node/containerd.sock" --namespace k8s.io images import - >/dev/null
}

usage() {
    echo "CPU seconds: $(($(cat "$(grep /cpuacct/ "$state/cgroups")/cpuacct.usage") / 1000000000))"
    awk '$1 ~ /^total_(rss|shmem)$/ { printf "%s: %d MiB\n", $1, $2 / 1048576 }' "$(grep /memory/ "$state/cgroups")/memory.stat"
}

# The end of a pid namespace's first process ends all others in it. Mounts, links and firewall rules go with them.
down() {
    [[ -f $state/cgroups && -f $state/node.sh ]] || fail "$state is not the folder of a cluster"
    local id group
    if id=$(first 2>/dev/null); then
        kill -KILL "$id"
        await 60 ended
    fi
    while read -r group; do
        [ ! -d "$group" ] || await 30 find "$group" -depth -type d -delete
    done <"$state/cgroups"
    rm -rf --one-file-system "$state"
}

if [ "$*" = check ]; then check; exit; fi
[[ $# -ge 2 && $2 =~ ^/[A-Za-z0-9_./-]+$ ]] || fail "usage: cluster.sh up|image|run|usage|down STATE ...; STATE is an absolute path"
[ "$(id -u)" -eq 0 ] || fail "needs root"
verb=$1 state=${2%/}
shift 2
case $verb in
    up) up "$@" ;;
    image) image "$@" ;;
    run) run "$@" ;;
    usage) usage ;;
    down) down ;;
    *) fail "unknown command: $verb" ;;
esac
