# The agents' image in Compose. It has only packages, since Compose mounts this folder at /swarm.
FROM python:3.11-slim-bookworm
ENV PYTHONUNBUFFERED=1 PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore
WORKDIR /swarm

# An agent has these on a board, too.
RUN pip install "aiomqtt>=2.5,<3" numpy

# .dockerignore admits only what pip needs, so that an edit of the agent installs nothing again.
COPY . .
RUN pip install -r requirements.txt

# As with Ctrl-C, so that the agent can stop its motors.
STOPSIGNAL SIGINT
