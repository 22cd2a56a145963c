# The README's five rovers. In a clone, `docker compose up -d --build` builds the images and starts them. Then:
#
#     mosquitto_sub -p 1901 -v -t 'flock/v1/+/heartbeat/+'       and the dashboard at http://127.0.0.1:8101
#
# docs/features/swarm-in-compose.md has more commands. deploy/compose/ has another fleet, of road junctions.

name: flockmq-rovers            # the junctions' project is called flockmq, and has volumes with the same names

include: [deploy/swarm/docker-compose.yml]
