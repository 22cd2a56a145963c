# The rovers, each with a device and an agent. `docker compose up -d --build` builds the images and starts them.
# `flockmq swarm run` also reads the names of the rovers from this file.
#
# Only one rover is in both networks, `west` and `east`, so disconnecting it partitions the swarm.
# On your machine, rover N has its MQTT broker on port 1900 + N, and its dashboard on port 8100 + N.

x-container: &container
  image: flockmq                # built by `identities`
  pull_policy: never
  volumes: [&folder ".:/swarm:ro", &sockets "sockets:/run/amqtt"]
  environment: &pretend {FLOCKMQ_PRETEND: "1"}   # simulated motors, an automatic `go`, and videos instead of cameras
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: {driver: json-file, options: {max-size: 5m, max-file: "2"}}
  restart: unless-stopped

# A device: amqtt, the links, the reducer and the inference loop. `command` lists its name, then the neighbours that it connects to.
x-device: &device
  <<: *container
  working_dir: /tmp
  entrypoint:
    - sh
    - -ec
    - |
      cat > device.toml <<END
      device = "$$0"
      swarm = "/swarm"
      state = "/var/lib/flockmq"
      tls.identity = "/var/lib/flockmq/identity"
      http = { host = "0.0.0.0", port = 8080 }
      END
      for name; do printf "\n[[neighbour]]\nname = '%s'\nhost = '%s'\n" $$name $$name >> device.toml; done
      exec share-amqtt /run/amqtt/$$0 1883 flockmq run
  depends_on: {identities: {condition: service_completed_successfully}}
  dns_opt: ["timeout:1", "attempts:1"]   # otherwise, looking up an unreachable rover takes ten seconds

# An agent connects to its device through a Unix socket. Any image with an MQTT client works, as long as it runs as this user.
x-agent: &agent
  <<: *container
  image: ${COMPOSE_PROJECT_NAME}-agent   # built by `agent-1`, with requirements.txt
  user: "10001"
  network_mode: none
  entrypoint: [python3, /supplied/with-simulator, /swarm/agent.py]
  environment: {<<: *pretend, PYTHONPATH: /supplied}
  volumes: [*folder, *sockets, "supplied:/supplied:ro"]
  depends_on: {supply: {condition: service_completed_successfully, restart: true}}

services:
  r1: {<<: *device, command: [r1, r2], networks: [west], volumes: [*folder, *sockets, "r1:/var/lib/flockmq"]}
  r2: {<<: *device, command: [r2], networks: [west], volumes: [*folder, *sockets, "r2:/var/lib/flockmq"]}
  r3: {<<: *device, command: [r3, r1, r2, r4, r5], networks: [west, east], volumes: [*folder, *sockets, "r3:/var/lib/flockmq"]}
  r4: {<<: *device, command: [r4, r5], networks: [east], volumes: [*folder, *sockets, "r4:/var/lib/flockmq"]}
  r5: {<<: *device, command: [r5], networks: [east], volumes: [*folder, *sockets, "r5:/var/lib/flockmq"]}

  agent-1: {<<: *agent, command: [r1], build: .}
  agent-2: {<<: *agent, command: [r2]}
  agent-3: {<<: *agent, command: [r3]}
  agent-4: {<<: *agent, command: [r4]}
  agent-5: {<<: *agent, command: [r5]}

  # Runs shared_simulator.py, or exits at once if the folder has none. `with-simulator` connects the agents to it.
  simulator:
    <<: *agent
    entrypoint: [python3, /supplied/with-simulator, /swarm/shared_simulator.py]
    restart: on-failure

  # Copies rover_control.py and `with-simulator` from the device image for the agents.
  supply:
    <<: *container
    user: root
    network_mode: none
    volumes: ["supplied:/supplied"]
    entrypoint: [sh, -c]
    command: ["install -C -m 644 /opt/flockmq/lib/*/site-packages/rover_control.py /usr/local/bin/with-simulator /supplied"]
    healthcheck: {disable: true}
    restart: "no"

  # Publishes the lowest version of each model that the rovers do not have yet, signed by the operator.
  # `docker compose run --rm model drive-2` publishes a specific version.
  model:
    <<: *container
    networks: [west]
    volumes: [*folder, "operator:/var/lib/flockmq"]
    entrypoint: [flockmq, swarm, publish, /swarm, --host, r1, --identity, /var/lib/flockmq/identity]
    depends_on: [r1]
    healthcheck: {disable: true}
    restart: on-failure

  # `docker compose run --rm swarm stop` stops the rovers. Replace `stop` with `go` to let them resume.
  swarm:
    <<: *container
    profiles: [by-hand]
    networks: [west]
    volumes: ["operator:/var/lib/flockmq"]
    environment: {FLOCKMQ_HOST: r1, FLOCKMQ_IDENTITY: /var/lib/flockmq/identity}
    entrypoint: [flockmq, swarm]
    healthcheck: {disable: true}
    restart: "no"

  # Forwards ports on 127.0.0.1 to the rovers, whose networks cannot be reached from outside.
  relay:
    <<: *container
    networks: [west, east, published]
    ports: ["127.0.0.1:${MQTT_PORTS-1901-1905}:1901-1905", "127.0.0.1:${PAGE_PORTS-8101-8105}:8101-8105"]
    volumes: ["relay:/var/lib/flockmq", *sockets]
    entrypoint: [relay]
    command: >-
      1901=/run/amqtt/r1 8101=r1:8080
      1902=/run/amqtt/r2 8102=r2:8080
      1903=/run/amqtt/r3 8103=r3:8080
      1904=/run/amqtt/r4 8104=r4:8080
      1905=/run/amqtt/r5 8105=r5:8080
    depends_on: {identities: {condition: service_completed_successfully}}
    healthcheck: {disable: true}

  # Creates the certificate authority and all certificates. On later starts, it renews those that are about to expire.
  identities:
    <<: *container
    build: ${FLOCKMQ_CLONE:?the image flockmq is built from source. Clone the repository of flockmq, and write its path into the file .env}
    user: root
    cap_add: [CHOWN, DAC_OVERRIDE]
    network_mode: none
    volumes:
      - ca:/ca
      - r1:/members/r1
      - r2:/members/r2
      - r3:/members/r3
      - r4:/members/r4
      - r5:/members/r5
      - operator:/members/operator
      - relay:/members/relay
    entrypoint: [issue-identities, swarm]
    healthcheck: {disable: true}
    restart: on-failure

networks:
  west: {internal: true}
  east: {internal: true}
  published: {}                 # only for `relay`, because Docker does not publish ports on an internal network

volumes:
  r1: {}
  r2: {}
  r3: {}
  r4: {}
  r5: {}
  ca: {}
  operator: {}
  relay: {}
  supplied: {}
  sockets:                      # any container that mounts this has local access to every device
    driver_opts: {type: tmpfs, device: tmpfs, o: "size=64k,uid=10001,mode=700"}
