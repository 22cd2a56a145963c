#!/bin/sh
# Starts boat 1, 2 or 3 on this machine: its device on port 1881, 1882 or 1883, and its agent. Ctrl-C stops both.
set -e
boat="boat-${1:?give the number of a boat}" port="188$1"
{
    echo "device = '$boat'"
    cat boat.toml
    printf '\n[broker]\nport = %s\n' "$port"
    for other in $(seq $(($1 - 1))); do
        printf "\n[[neighbour]]\nname = 'boat-%s'\nhost = '127.0.0.1'\nport = 188%s\n" "$other" "$other"
    done
} > "$boat.toml"

flockmq run --config "$boat.toml" &
started=$!
trap 'kill $started 2> /dev/null; wait' EXIT
trap exit INT TERM
until flockmq sub -p "$port" -C 1 local/flockmq/device > /dev/null 2>&1; do kill -0 "$started"; sleep 1; done
python boat.py "$boat" "$port" &
started="$started $!"
wait $!
