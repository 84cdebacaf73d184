# Creates the user root and enables authentication. It can be repeated after any step.
# The endpoint, the certificates and root's password are in ETCDCTL_ variables.
set -eu
fail() {
    echo "$1" >&2
    exit 1
}
# Members ignore the line's end too.
ETCDCTL_PASSWORD=$(printf %s "$ETCDCTL_PASSWORD" | tr -d '\r')
command -v etcdctl >/dev/null || fail "auth.enabled needs an image built with WITH_ETCDCTL=true"

until ETCDCTL_USER='' ETCDCTL_PASSWORD='' troupectl health; do sleep 2; done
status=$(etcdctl auth status) ||
    fail "cannot log in as root: check that auth.existingSecret has the current password"
case $status in
*'Status: true'*) echo "Authentication is already enabled" && exit ;;
esac

# etcdctl reads a new password only up to the first space.
case $ETCDCTL_PASSWORD in
'' | *[![:graph:]]*) fail "root's password must be printable ASCII without spaces or a newline" ;;
esac
if etcdctl user get root >/dev/null 2>&1; then verb=passwd; else verb=add; fi
# printf is built into the shell, so the password appears in no command line.
printf '%s\n' "$ETCDCTL_PASSWORD" | etcdctl user "$verb" root --interactive=false
etcdctl user grant-role root root
etcdctl auth enable
