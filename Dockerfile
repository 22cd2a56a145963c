# One device of a flockmq mesh, for x86_64 and aarch64. BuildKit is not needed.
FROM python:3.11-slim-bookworm AS builder

WORKDIR /src
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore \
    PIP_CONSTRAINT=/src/constraints.txt

# The version names the commit, which git reads.
RUN apt-get update -qq \
 && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends git

# Dependencies first, so that a change of the code does not download them again. OpenCV is among them, since a swarm's
# folder can gain a camera after the build. A device without a camera does not load it.
COPY pyproject.toml constraints.txt ./
RUN python3 -m venv /build \
 && python3 -m venv --without-pip /opt/flockmq \
 && python3 -c "import tomllib; project = tomllib.load(open('pyproject.toml', 'rb')); \
      print(*project['build-system']['requires'], sep='\n', file=open('/build/requires', 'w')); \
      camera = project['project']['optional-dependencies']['camera']; \
      print(*project['project']['dependencies'], *camera, sep='\n', file=open('/build/dependencies', 'w'))" \
 && /build/bin/pip install -q -r /build/requires \
 && /build/bin/pip --python /opt/flockmq/bin/python install -q -r /build/dependencies

# flockmq itself, as a wheel.
COPY README.md LICENSE ./
COPY broker broker
COPY agent agent
COPY flockmq flockmq
COPY deploy deploy
# The pattern also fits an archive without a repository; then the version names no commit.
COPY LICENSE .gi[t] .git/
RUN /build/bin/pip wheel -q --no-deps --no-build-isolation -w /dist . \
 && /build/bin/pip --python /opt/flockmq/bin/python install -q --no-deps /dist/*.whl \
 && python3 deploy/compose/bundle_rover_control.py /opt/flockmq/lib/*/site-packages/rover_control


FROM python:3.11-slim-bookworm

# mosquitto_sub and mosquitto_pub are for `docker compose exec`. The health check uses mosquitto_sub too, because it takes
# 5 ms of CPU time, where `flockmq status` takes 200 ms, most of it to start Python. socat is for share-amqtt.
RUN apt-get update -qq \
 && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends mosquitto-clients socat \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt/* \
 && useradd --uid 10001 --user-group --no-create-home --home-dir /var/lib/flockmq --shell /usr/sbin/nologin flockmq \
 && install -d -o flockmq -g flockmq -m 700 /var/lib/flockmq

# The image has no bytecode of the standard library. Without it each start takes 0.4 s of CPU time more (measured).
RUN python3 -m compileall -q -x 'idlelib|lib2to3|site-packages|tkinter|turtledemo' /usr/local/lib/python3.11

# Programs for Compose files, so that a project in any folder can use them.
COPY deploy/compose/identities.sh /usr/local/bin/issue-identities
COPY deploy/compose/relay.py /usr/local/bin/relay
COPY deploy/compose/share-amqtt.sh /usr/local/bin/share-amqtt
COPY deploy/compose/with_simulator.py /usr/local/bin/with-simulator
RUN cd /usr/local/bin && chmod 755 issue-identities relay share-amqtt with-simulator

COPY --from=builder /opt/flockmq /opt/flockmq
ENV PATH=/opt/flockmq/bin:$PATH PYTHONUNBUFFERED=1

USER flockmq
EXPOSE 8883 8883/udp
# Ends every command. The first process of a container ignores SIGTERM without a handler, which only devices have.
STOPSIGNAL SIGINT

# Healthy: the device, which publishes a report every second, has done so within four seconds (-R skips retained ones).
# So broker, event loop and agent work. Prints the report's length. Entering the container takes the engine another
# 0.1 s, so the interval is long.
HEALTHCHECK --interval=30s --timeout=5s --start-period=30s --retries=3 \
    CMD ["mosquitto_sub", "-R", "-C", "1", "-W", "4", "-F", "%l", "-t", "local/flockmq/status"]

ENTRYPOINT ["flockmq"]
CMD ["run", "--config", "/etc/flockmq/device.toml"]
