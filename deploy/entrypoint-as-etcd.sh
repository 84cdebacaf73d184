#!/bin/sh
# The entry point of the build target `as-etcd`. With ALLOW_NONE_AUTHENTICATION, a member gets the
# default client URLs of Bitnami's image, and so accepts clients on all addresses. They are passed
# as variables, which a member ignores beside a configuration file.

allows_everyone() {
    case $ALLOW_NONE_AUTHENTICATION in
    1 | [Yy][Ee][Ss] | [Tt][Rr][Uu][Ee]) ;;
    *) return 1 ;;
    esac
}

# Any other command, such as `sh -c`, may start a member with flags that this script cannot see.
starts_member() {
    case $1 in
    -*) ;;
    etcd | */etcd | trouped | */trouped) shift ;;
    esac
    case ${1--} in
    -*) ;;
    *) return 1 ;;
    esac
}

has_flag() {
    flag=$1
    shift
    for word; do
        case ${word%%=*} in
        "-$flag" | "--$flag") return ;;
        esac
    done
    return 1
}

if allows_everyone && starts_member "$@"; then
    has_flag listen-client-urls "$@" ||
        export ETCD_LISTEN_CLIENT_URLS="${ETCD_LISTEN_CLIENT_URLS:-http://0.0.0.0:2379}"
    has_flag advertise-client-urls "$@" ||
        export ETCD_ADVERTISE_CLIENT_URLS="${ETCD_ADVERTISE_CLIENT_URLS:-http://127.0.0.1:2379}"
fi
exec "${0%/*}/trouped-entrypoint" "$@"
