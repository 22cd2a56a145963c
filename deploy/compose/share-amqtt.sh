#!/bin/sh
# share-amqtt SOCKET PORT COMMAND...: runs COMMAND, which is a device, and forwards a Unix socket to its amqtt at PORT.
#
# Another container that mounts the socket's folder is then a local program of the device, and needs neither a login nor
# a network. Sharing the device's network would do the same, but such a container stays cut off after the device has
# restarted. A client waits for up to 30 s while the device starts.
set -eu
socat "UNIX-LISTEN:$1,fork,unlink-early,backlog=128" "TCP:127.0.0.1:$2,nodelay,retry=150,interval=0.2" &
shift 2
exec "$@"
