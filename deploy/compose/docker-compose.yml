# This is the fleet of road junctions. Run `docker compose up -d --build` in this folder.
#
# It runs five devices, each in a container with its own address and disk: a ring with one chord.
#
#         j-0-1 ─── j-1-0
#           │         │
#         j-1-1 ─── j-2-1
#             ╲     ╱
#              j-1-2
#
# Links use mutual TLS; `identities` creates the certificates at the first start, and `authority` renews them. The
# devices' network is internal, so devices and other machines cannot reach each other. `relay` lets programs of this
# machine use j-1-1:
#
#     mosquitto_sub -v -t 'flock/v1/+/heartbeat/+'       and the page at http://127.0.0.1:8080
#
# At a second port, amqtt admits the clients. There, j-1-1 also takes its readings and obstacles from this machine:
#
#     mosquitto_sub -p 1884 -t 'flock/v1/#' -v
#
# If the host's ports are taken, set MQTT_PORT, AMQTT_PORT and PAGE_PORT. docs/features/compose.md has more.

name: flockmq                   # the prefix of the volumes, so it must not change

x-container: &container
  image: flockmq
  pull_policy: never            # built here by j-1-1; a registry may have another image of this name
  mem_limit: 256m               # a device and its worker need up to 150 MB
  cpus: 1.0                     # at most one core each, so that a Raspberry Pi stays responsive
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: {driver: json-file, options: {max-size: 5m, max-file: "2"}}   # by default, logs grow until the disk is full

x-device: &device
  <<: *container
  networks: [mesh]
  depends_on: {identities: {condition: service_completed_successfully}}
  # On an internal network, some engines only time out when they look up a device that is off. With the default settings
  # this takes ten seconds, and lookups of other neighbours wait meanwhile.
  dns_opt: ["timeout:1", "attempts:1"]
  restart: unless-stopped

x-foreign: &foreign
  <<: *container
  pull_policy: missing
  user: "10001:10001"           # the devices' user, who may read the identities
  depends_on: {identities: {condition: service_completed_successfully}}
  restart: unless-stopped

services:
  j-1-1:
    <<: *device
    build: ../..
    entrypoint: ["share-amqtt", "/run/amqtt/socket", "1884", "flockmq"]
    command: ["run", "--config", "/etc/flockmq/device.toml"]
    volumes:
      - ./j-1-1.toml:/etc/flockmq/device.toml:ro
      - j-1-1:/var/lib/flockmq
      - ../../agent/flockmq_agent/apps/traffic/city.png:/etc/flockmq/city.png:ro   # the roads on the page's map
      - amqtt-socket:/run/amqtt
  j-0-1:
    <<: *device
    volumes: ["./j-0-1.toml:/etc/flockmq/device.toml:ro", "j-0-1:/var/lib/flockmq"]
  j-1-0:
    <<: *device
    volumes: ["./j-1-0.toml:/etc/flockmq/device.toml:ro", "j-1-0:/var/lib/flockmq"]
  j-1-2:
    <<: *device
    volumes: ["./j-1-2.toml:/etc/flockmq/device.toml:ro", "j-1-2:/var/lib/flockmq"]
  j-2-1:
    <<: *device
    volumes: ["./j-2-1.toml:/etc/flockmq/device.toml:ro", "j-2-1:/var/lib/flockmq"]

  # Creates the authority, and each member's key and certificate; later starts change nothing. It sees all keys, so it
  # has no network. It is root to give each volume to the user of its container.
  identities:
    <<: *container
    user: root
    cap_add: [CHOWN, DAC_OVERRIDE]
    network_mode: none
    restart: on-failure
    healthcheck: {disable: true}
    entrypoint: ["issue-identities"]
    command: ["city"]
    volumes:
      - ca:/ca
      - j-1-1:/members/j-1-1
      - j-0-1:/members/j-0-1
      - j-1-0:/members/j-1-0
      - j-1-2:/members/j-1-2
      - j-2-1:/members/j-2-1
      - operator:/members/operator
      - relay:/members/relay
      - prometheus:/members/prometheus
      - mosquitto:/members/mosquitto

  # Renews certificates before they expire, and publishes them through one device.
  authority:
    <<: *device
    volumes: ["ca:/ca"]
    healthcheck: {disable: true}
    command: ["fleet", "keep", "--directory", "/ca", "--via", "j-1-1"]

  # Publishes the first model version, without which no device forecasts. Retries until a device has acknowledged it.
  operator:
    <<: *device
    restart: on-failure
    depends_on: {identities: {condition: service_completed_successfully}, j-1-1: {condition: service_started}}
    volumes: ["operator:/var/lib/flockmq"]
    healthcheck: {disable: true}
    entrypoint: ["flockmq", "model", "publish", "--host", "j-1-1", "--identity", "/var/lib/flockmq/identity"]
    command: ["forecaster-1", "--first"]

  # Publishes the text above the page's map. Retries until a device has acknowledged it.
  caption:
    <<: *device
    restart: on-failure
    depends_on: {identities: {condition: service_completed_successfully}, j-1-1: {condition: service_started}}
    volumes: ["relay:/var/lib/flockmq"]
    healthcheck: {disable: true}
    entrypoint: ["flockmq", "pub", "--host", "j-1-1", "--identity", "/var/lib/flockmq/identity", "--retain", "demo/caption"]
    command:
      - >-
        {"text": "Five devices each watch a junction, share its waiting vehicles, and forecast its queues.
        Kill one, and its junction becomes unwatched.",
        "command": "docker compose kill j-1-0; sleep 15; docker compose start j-1-0"}

  # Forwards three ports of this machine's loopback to j-1-1, and adds the TLS and the certificate that a device requires.
  relay:
    <<: *device
    networks: [mesh, published]
    ports:
      - "127.0.0.1:${MQTT_PORT:-1883}:1883"
      - "127.0.0.1:${AMQTT_PORT:-1884}:1884"
      - "127.0.0.1:${PAGE_PORT:-8080}:8080"
    volumes: ["relay:/var/lib/flockmq", "amqtt-socket:/run/amqtt"]
    healthcheck: {disable: true}
    entrypoint: ["relay"]
    command: ["1883=j-1-1:8883", "1884=/run/amqtt/socket", "8080=j-1-1:8080"]

  # `docker compose --profile monitoring up -d`: the devices' metrics at http://127.0.0.1:3000, without a login.
  prometheus:
    <<: *foreign
    image: prom/prometheus:v3.13.5     # supported until July 2027
    profiles: [monitoring]
    networks: [mesh, monitoring]
    tmpfs: [/tmp, /prometheus]    # the image's own volume, unused
    volumes:
      - ../monitoring/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../monitoring/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/var/lib/flockmq
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/var/lib/flockmq/metrics
      - --storage.tsdb.retention.time=30d
      - --storage.tsdb.retention.size=1GB
  grafana:
    <<: *foreign
    image: grafana/grafana:12.4.14      # supported until May 2027
    profiles: [monitoring]
    mem_limit: 512m
    networks: [monitoring]
    depends_on: [prometheus]
    ports: ["127.0.0.1:3000:3000"]
    tmpfs: [/tmp, "/var/lib/grafana:uid=10001"]   # everything is configured by files
    volumes:
      - ../monitoring/datasource.yml:/etc/grafana/provisioning/datasources/flockmq.yml:ro
      - ../monitoring/dashboards.yml:/etc/grafana/provisioning/dashboards/flockmq.yml:ro
      - ../monitoring/flockmq.json:/etc/grafana/dashboards/flockmq.json:ro
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"           # as a viewer
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_AUTH_BASIC_ENABLED: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/flockmq.json
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_CHECK_FOR_PLUGIN_UPDATES: "false"
      GF_NEWS_NEWS_FEED_ENABLED: "false"
      GF_PLUGINS_PREINSTALL_DISABLED: "true"

  # `docker compose --profile mosquitto up -d`: a stock broker whose clients join the mesh.
  mosquitto:
    <<: *foreign
    image: eclipse-mosquitto:2.0.22
    profiles: [mosquitto]
    networks: [mesh]
    tmpfs: [/tmp, /mosquitto/data, /mosquitto/log]
    volumes:
      - ../mosquitto/mosquitto.conf:/mosquitto/config/mosquitto.conf:ro
      - mosquitto:/var/lib/flockmq

networks:
  mesh:
    internal: true
  published: {}                 # only for `relay`, because Docker publishes no port of an internal network
  monitoring: {}                # not internal, so that a browser on this machine reaches Grafana

volumes:
  j-1-1: {}
  j-0-1: {}
  j-1-0: {}
  j-1-2: {}
  j-2-1: {}
  ca: {}
  operator: {}
  relay: {}
  prometheus: {}
  mosquitto: {}
  amqtt-socket:                 # whoever mounts it can use j-1-1's amqtt
    driver_opts: {type: tmpfs, device: tmpfs, o: "size=64k,uid=10001,mode=700"}
