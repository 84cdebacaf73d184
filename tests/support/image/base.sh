#!/bin/bash
# base.sh TREE NAME: imports a stand-in for the official Python image, for an engine without a registry.
#
# Like the official image, it is Debian 13 with Python 3.15 in /usr/local, and has no bytecode. Debian
# comes from the node's TREE, and Python from conda-forge. Its only apt source is local, with etcd-client.
set -euo pipefail
tree=$1 name=$2 work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Another run would link the same files from conda's cache, which tar takes for a change.
exec 9<"$0" && flock 9
umask 022
mkdir -p "$work"/{etc/apt,srv/apt,usr,var/cache/apt,var/lib/apt/lists} && mkdir -m 1777 "$work/tmp"

micromamba create -qy -p "$work/usr/local" --relocate-prefix /usr/local --no-pyc -c conda-forge python=3.15

cd "$work/srv/apt"
apt=(-q -o "Dir=$tree" -o "Dir::State::status=$tree/var/lib/dpkg/status" -o APT::Sandbox::User=root)
# The tree's index may be old enough to name a version that Debian has replaced.
apt-get "${apt[@]}" download etcd-client || { apt-get "${apt[@]}" update && apt-get "${apt[@]}" download etcd-client; }
mv ./*.deb etcd-client.deb
cat >Packages <<END
$(dpkg-deb --field etcd-client.deb)
Filename: ./etcd-client.deb
Size: $(stat -c %s etcd-client.deb)
SHA256: $(sha256sum <etcd-client.deb | cut -c-64)
END
echo 'deb [trusted=yes] file:/srv/apt ./' >"$work/etc/apt/sources.list"

tar -c --exclude=__pycache__ \
    --exclude=./{old,pause.tar,root/\*,tmp,etc/apt/sources.list\*,var/cache/apt,var/lib/{apt/lists,kubelet},var/log/containers} \
    --exclude=./usr/{local,lib/cni,libexec/docker,\*bin/{containerd\*,ctr,docker\*,runc},share/{doc,locale,man}} \
    -C "$tree" . -C "$work" etc/apt/sources.list srv/apt tmp usr/local var/cache/apt var/lib/apt/lists |
    docker import --change='ENV PATH=/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8' - "$name"
