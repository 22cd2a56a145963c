# A device with your own sensor, model and agent. It joins the running fleet of deploy/compose/.
# Copy this folder anywhere, and run these commands in the copy:
#
#     docker compose up -d                 adds the device, and publishes version 1 of its model
#     docker compose run --rm model 2      rolls out version 2
#     docker compose logs agent
#     docker compose restart pump agent    after you have changed a file
#     docker compose down --volumes        before you remove the fleet

x-container: &container
  image: flockmq                # built with the fleet; it contains aiomqtt, paho-mqtt, numpy and orjson
  pull_policy: never
  working_dir: /etc/flockmq
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: {driver: json-file, options: {max-size: 5m, max-file: "2"}}   # by default, logs grow until the disk is full

services:
  # The device: broker, sensor.py and the inference loop.
  pump:
    <<: *container
    networks: [mesh]
    volumes: [".:/etc/flockmq:ro", "state:/var/lib/flockmq", "amqtt-socket:/run/amqtt"]
    entrypoint: ["share-amqtt", "/run/amqtt/socket", "1884", "flockmq"]
    command: ["run"]
    depends_on: {identity: {condition: service_completed_successfully}}
    restart: unless-stopped

  # Any image with an MQTT client will do, if it runs as this user. It connects through the socket, so it counts as
  # a local program of the device and needs no login.
  agent:
    <<: *container
    user: "10001"
    network_mode: none
    volumes: [".:/etc/flockmq:ro", "amqtt-socket:/run/amqtt"]
    entrypoint: ["python3", "agent.py"]
    healthcheck: {disable: true}
    restart: unless-stopped

  # Packs wear-VERSION.tflite with its test cases, and publishes it as the fleet's operator. With --first, starting this
  # service again does not replace a newer version.
  model:
    <<: *container
    networks: [mesh]
    volumes: [".:/etc/flockmq:ro", "operator:/var/lib/flockmq"]
    entrypoint:
      - sh
      - -ec
      - |
        flockmq model pack "wear-$$0.tflite" --name wear --version "$$0" --task "wear of a bearing" --cases cases.toml -o /tmp/package
        flockmq model publish /tmp/package --host j-1-1 --identity /var/lib/flockmq/identity --wait-for 1 "$$@"
    command: ["1", "--first"]
    depends_on: [pump]
    healthcheck: {disable: true}
    restart: on-failure:5

  # Issues the device's certificate from the fleet's authority, once. If an earlier pump was removed, it revokes the old
  # certificate first.
  identity:
    <<: *container
    network_mode: none
    working_dir: /
    volumes: ["ca:/ca", "state:/var/lib/flockmq"]
    entrypoint:
      - sh
      - -ec
      - |
        issue() { flockmq fleet issue pump --role device --out /var/lib/flockmq/identity; }
        [ -e /var/lib/flockmq/identity/own.pem ] || issue || { flockmq fleet revoke pump && issue; }
    healthcheck: {disable: true}

# FLEET is the name of the fleet's Compose project.
networks:
  mesh: {external: true, name: "${FLEET:-flockmq}_mesh"}

volumes:
  state: {}
  amqtt-socket: {driver_opts: {type: tmpfs, device: tmpfs, o: "size=64k,uid=10001,mode=700"}}
  ca: {external: true, name: "${FLEET:-flockmq}_ca"}
  operator: {external: true, name: "${FLEET:-flockmq}_operator"}
