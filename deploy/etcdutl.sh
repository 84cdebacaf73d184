#!/bin/sh
# The image's `etcdutl`. etcd's own would write data directories that trouped cannot open.
# troupectl has the same commands and flags, but keeps `hashkv` and `version` under `snapshot`.
for word; do
    case $word in
    hashkv | version) exec troupectl snapshot "$@" ;;
    snapshot | defrag) break ;;
    esac
done
exec troupectl "$@"
