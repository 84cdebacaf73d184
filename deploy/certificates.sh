#!/bin/sh
# Uses openssl to create a CA, a certificate for the members, and a client certificate.
#   deploy/certificates.sh DIR HOST...      HOST: a name or address by which clients reach members
# Running it again renews the certificates with the same CA, and members reload them
# automatically. Only this script needs ca.key.
set -eu
if [ $# -lt 2 ]; then
    echo "usage: $0 DIR HOST..." >&2
    exit 2
fi
umask 077
mkdir -p "$1"
chmod 700 "$1"
cd "$1"
shift

names=
for host; do
    case $host in
    *:*) kind=IP ;;
    *[!0-9.]*) kind=DNS ;;
    *) kind=IP ;;
    esac
    names=${names:+$names,}$kind:$host
done

request() { # NAME OPENSSL_ARGS...: runs `openssl req` with a new key
    name=$1
    shift
    openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$name" \
        -keyout "$name.key" "$@"
}

sign() { # NAME EXTENSIONS: issues a certificate that is valid for one year
    request "$1" -new -out request
    printf 'authorityKeyIdentifier=keyid\n%s\n' "$2" >extensions
    openssl x509 -req -in request -CA ca.crt -CAkey ca.key -set_serial "0x$(openssl rand -hex 16)" \
        -days 365 -extfile extensions -out "$1.crt"
    rm request extensions
}

if [ ! -e ca.crt ]; then
    request ca -x509 -days 3650 -addext keyUsage=critical,keyCertSign,cRLSign -out ca.crt
fi
# Health checks also present the member certificate, as a client certificate.
sign member "subjectAltName=$names
extendedKeyUsage=serverAuth,clientAuth"
sign client "extendedKeyUsage=clientAuth"
# The container's user must be able to read these. On the host, the directory's mode protects them.
chmod 644 member.key ./*.crt
