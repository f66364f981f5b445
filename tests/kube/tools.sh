#!/usr/bin/env bash
# Unpack the programs of a Kubernetes cluster into a folder. Nothing is installed on the machine.
#
#     tools.sh FOLDER      needs micromamba, gcc, etcd, and the package lists of Debian 12
set -euo pipefail

if [ $# -ne 1 ] || [[ $1 != /* ]]; then echo "usage: $0 FOLDER (an absolute path)" >&2; exit 2; fi
tools=$1
here=$(dirname "$(realpath "$0")")
mkdir -p "$tools"/{bin,debs,debian}

[ -x "$tools/conda/bin/kubelet" ] || micromamba create --yes --quiet --prefix "$tools/conda" --override-channels --channel conda-forge \
    kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm=4 coredns
(cd "$tools/debs" && apt-get download --quiet=2 busybox-static containerd runc containernetworking-plugins nftables libnftables1 libnftnl11 prometheus)
for package in "$tools"/debs/*.deb; do dpkg --extract "$package" "$tools/debian"; done

for name in kube-apiserver kube-controller-manager kube-scheduler kube-proxy kubelet kubectl helm coredns; do
    ln -sf "../conda/bin/$name" "$tools/bin/"
done
for name in bin/containerd bin/containerd-shim-runc-v2 bin/ctr bin/prometheus sbin/runc sbin/nft; do
    ln -sf "../debian/usr/$name" "$tools/bin/"
done
ln -sf ../debian/bin/busybox "$tools/bin/"
ln -sf "$(command -v etcd)" "$(command -v etcdctl)" "$tools/bin/"
ln -sfn debian/usr/lib/cni "$tools/cni"
ln -sfn "debian/usr/lib/$(gcc -print-multiarch)" "$tools/lib"
gcc -Os -static -o "$tools/bin/pause" "$here/pause.c"
