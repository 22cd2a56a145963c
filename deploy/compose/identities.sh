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

[ -e "$CA/ca.key" ] || ca init "$1"
for folder in "$MEMBERS"/*; do
  name=${folder##*/}
  role=device
  case $name in
    operator) role=operator ;;
    prometheus) role=viewer ;;
  esac
  if [ ! -e "$folder/identity/own.pem" ]; then
    ca issue "$name" --role "$role" --out "$folder/identity" ||
      { ca revoke "$name" && ca issue "$name" --role "$role" --out "$folder/identity"; }
  else
    ca renew --out "$folder/identity" || echo "$name stays as it is" >&2
  fi
done
chown -R "$OWNER" "$CA" "$MEMBERS"/*
