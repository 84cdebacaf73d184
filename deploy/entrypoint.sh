#!/bin/sh
# The image's entry point. Flags and trouped's subcommands go to trouped. Anything else is a command
# to run, as in etcd's image: `etcd --name m1`, `etcdctl version`, `sh`.
case ${1--} in
-* | demo | sandbox | gateway | grpc-proxy | help | version) exec trouped "$@" ;;
*) exec "$@" ;;
esac
