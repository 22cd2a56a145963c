# The image for the agents in Compose. It only needs their packages, because Compose mounts this folder at /swarm.
FROM python:3.11-slim-bookworm
ENV PYTHONUNBUFFERED=1 PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore
WORKDIR /swarm

# These packages are also installed on a board. `rover_control` relies on details of the two MQTT clients, so they have
# the versions in flockmq's constraints.txt.
RUN pip install aiomqtt==2.5.1 paho-mqtt==2.2.1 numpy

# .dockerignore includes only what pip needs, so editing the agent does not reinstall the packages.
COPY . .
RUN pip install -r requirements.txt

# Send the same signal as Ctrl-C, so that the agent can stop its motors.
STOPSIGNAL SIGINT
