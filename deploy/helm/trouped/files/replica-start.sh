# Starts a read replica. One that has left its cluster (replica-stop.sh) joins again without data.
set -eu
if [ -e /var/lib/trouped/left ]; then
    rm -rf /var/lib/trouped/member.etcd
    rm /var/lib/trouped/left
fi
exec trouped "$@"
