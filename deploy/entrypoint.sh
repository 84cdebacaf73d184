#!/bin/sh
# The image's entry point. Flags and trouped's subcommands go to trouped. Anything else is a command
# to run, as in etcd's image: `etcd --name m1`, `etcdctl version`, `sh`. It gets the working
# directory that trouped's own programs choose.
case ${1--} in
-* | demo | sandbox | gateway | grpc-proxy | help | version) exec trouped "$@" ;;
esac
directory=$("${0%/*}/python3" -Im trouped.supervisor.image) && cd "$directory" && exec "$@"
