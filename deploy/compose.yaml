# Three secure nodes on one Docker host. Build the image as the Dockerfile says.
# Then, in this directory:
#
#     liferaft init n1=n1 n2=n2 n3=n3
#     echo "OWNER=$(id -u):$(id -g)" > .env
#     docker compose up -d
#     docker compose run --rm admin status
#
# Each node keeps its data and its backups in its folder. Nodes send clients to the leader by its
# name, so clients must run in the same network, with the folder cluster/client.
name: liferaft

x-image: &image
  image: liferaft:0.3.0.dev0
  pull_policy: never
  # Only the owner of the folders can read their keys.
  user: "${OWNER:?set it in .env to the owner of the folders, as UID:GID}"

x-node: &node
  <<: *image
  # A node that cannot continue ends again at once, and repeats the reason in its log.
  restart: unless-stopped
  init: true
  stop_grace_period: 5m
  healthcheck:
    test: [CMD, python, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:7500/readyz')"]
    interval: 10s

services:
  n1:
    <<: *node
    volumes: ["./cluster/n1:/var/lib/liferaft"]
  n2:
    <<: *node
    volumes: ["./cluster/n2:/var/lib/liferaft"]
  n3:
    <<: *node
    volumes: ["./cluster/n3:/var/lib/liferaft"]
  admin:
    <<: *image
    profiles: [tools]
    volumes: ["./cluster/admin:/var/lib/liferaft"]
