#!/bin/sh
# issue-identities FLEET: creates the fleet's authority, and an identity in each folder of $MEMBERS that has none; the
# folder's name is the member's. A member that lost its folder gets a new identity, and the old one is revoked.
# Certificates that are due are renewed. If one is revoked, that fails, and the fleet still starts.
set -eu
CA=${CA:-/ca}
MEMBERS=${MEMBERS:-/members}
OWNER=${OWNER:-flockmq:flockmq}

ca() {
  command=$1
  shift
  flockmq fleet "$command" --directory "$CA" "$@"
}

provide() {  # provide NAME ROLE FOLDER
  if [ ! -e "$3/own.pem" ]; then
    ca issue "$1" --role "$2" --out "$3" || { ca revoke "$1" && ca issue "$1" --role "$2" --out "$3"; }
  else
    ca renew --out "$3" || echo "$1 stays as it is" >&2
  fi
}

[ -e "$CA/ca.key" ] || ca init "$1"
for folder in "$MEMBERS"/*; do
  name=${folder##*/}
  role=device
  case $name in
    operator) role=operator ;;
    prometheus) role=viewer ;;
  esac
  provide "$name" "$role" "$folder/identity"
done
# The relay sends the `go` for simulated rovers, which only an operator can sign.
if [ "${FLOCKMQ_PRETEND-}" = 1 ] && [ -d "$MEMBERS/relay" ]; then
  provide relay-starter operator "$MEMBERS/relay/starter"
fi
chown -R "$OWNER" "$CA" "$MEMBERS"/*
