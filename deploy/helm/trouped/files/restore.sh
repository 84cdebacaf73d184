# Restores a backup unless the volume has data. The arguments are for `troupectl backup restore`.
set -eu
cd /var/lib/trouped
if [ -d member.etcd ]; then
    echo "Nothing is restored, because a member has already used this volume"
    exit
fi
rm -rf restoring
mkdir restoring
TMPDIR=$PWD/restoring troupectl backup restore "$@" --data-dir=restoring/member.etcd
mv restoring/member.etcd .
rm -r restoring
sync .
