# Removes a read replica from its cluster, because a pod cannot tell a restart from a scale-down.
# The arguments are the seconds for which the replica keeps serving, and the voters' client URL.
set -eu
sleep "$1"
export ETCDCTL_ENDPOINTS="$2"
if [ -e /etc/trouped/root/password ]; then
    ETCDCTL_PASSWORD=$(tr -d '\r' </etc/trouped/root/password)
    export ETCDCTL_USER=root ETCDCTL_PASSWORD
fi
# The mark comes first, because the removal ends this container. Without a quorum, the data stays.
touch /var/lib/trouped/left
troupectl leave "$POD_NAME" --yes --wait=10s || { rm /var/lib/trouped/left && exit 1; }
